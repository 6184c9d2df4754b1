//! A model of the disk of one node: from the calls that the shim recorded, it derives what a loss of power may leave.
//!
//! It assumes this and no more:
//! - A file keeps what was written before a successful fsync or fdatasync of it *began*. Of what was appended since,
//!   any prefix is left, perhaps with zeros behind it up to the length that the file had.
//! - A directory keeps the names that it had when a successful sync of the directory began. Of what was done to its
//!   names since, any prefix is left: changes to one directory keep their order, as on every journalling file system,
//!   so a name that was changed and then removed is not found unchanged. Each directory has a prefix of its own.
//!   A sync of a file does not keep the file's name.
//! - Each overwrite of existing bytes may be undone until the file is synced.
//! - A file that was cut or truncated may have its old content back until it is synced.
//!
//! It does not model files that are written through stdio (only LevelDB's LOG, which is never read), sectors that are
//! torn inside a prefix, and devices that acknowledge a flush without doing it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use eraft_env::random::Draw;

use super::records::{Call, Record};

/// Files with their content, and directories (`None`), by path. The root itself is not included.
pub type Tree = BTreeMap<PathBuf, Option<Vec<u8>>>;

/// Reads what is below `root`.
pub fn read_tree(root: &Path) -> Tree {
    let mut tree = Tree::new();
    for entry in fs::read_dir(root).unwrap_or_else(|error| panic!("{}: {error}", root.display())) {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            tree.append(&mut read_tree(&path));
            tree.insert(path, None);
        } else {
            let content = fs::read(&path).expect("a readable file");
            tree.insert(path, Some(content));
        }
    }
    tree
}

/// Replaces what is below `root` by `tree`.
pub fn write_tree(root: &Path, tree: &Tree) {
    fs::remove_dir_all(root).expect("the old tree goes");
    fs::create_dir(root).expect("a directory");
    for (path, content) in tree {
        match content {
            None => fs::create_dir(path).expect("a directory"),
            Some(content) => fs::write(path, content).expect("a file"),
        }
    }
}

type Names = BTreeMap<String, usize>;

/// A file or a directory. Objects are never removed from the model, because their names may come back.
#[derive(Clone)]
enum Object {
    File(File),
    Directory(Directory),
}

#[derive(Clone, Default)]
struct File {
    content: Vec<u8>,
    /// The number of bytes of `content` that are durable.
    synced_bytes: usize,
    /// The end and the time of each append since the last sync.
    appends: Vec<(usize, u64)>,
    /// The offset, the previous bytes and the time of each overwrite since the last sync.
    overwrites: Vec<(usize, Vec<u8>, u64)>,
    /// The durable content before a truncation that is not durable yet, and the time of the truncation.
    before: Option<(Vec<u8>, u64)>,
}

/// The names as they were at the last sync, and each state since then with its time.
#[derive(Clone)]
struct Directory {
    states: Vec<(u64, Names)>,
}

/// The model of a disk, as of the last record.
#[derive(Clone)]
pub struct Disk {
    root: PathBuf,
    objects: Vec<Object>,
    open: BTreeMap<i32, usize>,
}

impl Disk {
    /// A disk on which everything in `tree`, below `root`, is durable.
    pub fn new(root: &Path, tree: &Tree) -> Self {
        let mut disk = Self { root: root.to_path_buf(), objects: Vec::new(), open: BTreeMap::new() };
        disk.add_directory();
        for (path, content) in tree {
            let object = match content {
                None => disk.add_directory(),
                Some(content) => {
                    let file =
                        File { synced_bytes: content.len(), content: content.clone(), ..File::default() };
                    disk.add(Object::File(file))
                }
            };
            let (parent, name) = disk.place(path).expect("parents come before what is in them");
            disk.names_mut(parent).insert(name, object);
        }
        disk
    }

    fn add(&mut self, object: Object) -> usize {
        self.objects.push(object);
        self.objects.len() - 1
    }

    fn add_directory(&mut self) -> usize {
        self.add(Object::Directory(Directory { states: vec![(0, Names::new())] }))
    }

    fn directory(&self, object: usize) -> &Directory {
        match &self.objects[object] {
            Object::Directory(directory) => directory,
            Object::File(_) => panic!("a file is used as a directory"),
        }
    }

    /// The newest names in a directory. Changes to them are not recorded as a new state.
    fn names_mut(&mut self, object: usize) -> &mut Names {
        match &mut self.objects[object] {
            Object::Directory(directory) => &mut directory.states.last_mut().expect("never empty").1,
            Object::File(_) => panic!("a file is used as a directory"),
        }
    }

    fn names(&self, object: usize) -> &Names {
        &self.directory(object).states.last().expect("never empty").1
    }

    /// The object at `path`, by the newest names.
    fn find(&self, path: &Path) -> Option<usize> {
        let mut object = 0;
        for name in path.strip_prefix(&self.root).ok()? {
            object = *self.names(object).get(name.to_str()?)?;
        }
        Some(object)
    }

    /// The directory that holds the name of `path`, and that name.
    fn place(&self, path: &Path) -> Option<(usize, String)> {
        Some((self.find(path.parent()?)?, path.file_name()?.to_str()?.to_owned()))
    }

    /// Changes the names in a directory at `time_ns`.
    fn change(&mut self, directory: usize, time_ns: u64, change: impl FnOnce(&mut Names) -> Option<usize>) {
        let mut names = self.names(directory).clone();
        change(&mut names);
        if let Object::Directory(directory) = &mut self.objects[directory] {
            directory.states.push((time_ns, names));
        }
    }

    /// Notes that the process has ended. What it wrote is still there, and no more durable than before.
    pub fn close_all(&mut self) {
        self.open.clear();
    }

    /// Applies one record.
    pub fn replay(&mut self, record: &Record) {
        let Record { begin_ns, end_ns, call } = record;
        match call {
            Call::Open { descriptor, path, creates, truncates } => {
                self.opened(*descriptor, path, *creates, *truncates, *end_ns);
            }
            Call::Close { descriptor } => {
                self.open.remove(descriptor);
            }
            Call::Write { descriptor, offset, data, error: 0 } => {
                if let Some(Object::File(file)) = self.opened_mut(*descriptor) {
                    file.write(*offset as usize, data, *end_ns);
                }
            }
            Call::Truncate { descriptor, length } => {
                if let Some(Object::File(file)) = self.opened_mut(*descriptor) {
                    file.truncate(*length as usize, *end_ns);
                }
            }
            Call::Sync { descriptor, error: 0, .. } => match self.opened_mut(*descriptor) {
                Some(Object::File(file)) => file.synced(*begin_ns),
                Some(Object::Directory(directory)) => directory.synced(*begin_ns),
                None => {}
            },
            Call::Write { .. } | Call::Sync { .. } => {}
            Call::Rename { from, to } => self.rename(from, to, *end_ns),
            Call::Unlink { path } | Call::RemoveDirectory { path } => {
                if let Some((parent, name)) = self.place(path) {
                    self.change(parent, *end_ns, |names| names.remove(&name));
                }
            }
            Call::MakeDirectory { path } => {
                let object = self.add_directory();
                if let Some((parent, name)) = self.place(path) {
                    self.change(parent, *end_ns, |names| names.insert(name, object));
                }
            }
        }
    }

    fn opened_mut(&mut self, descriptor: i32) -> Option<&mut Object> {
        self.open.get(&descriptor).map(|object| &mut self.objects[*object])
    }

    fn opened(&mut self, descriptor: i32, path: &Path, creates: bool, truncates: bool, time_ns: u64) {
        let object = match self.find(path) {
            Some(object) => object,
            None if creates => {
                let object = self.add(Object::File(File::default()));
                let (parent, name) = self.place(path).expect("a file is made in a directory");
                self.change(parent, time_ns, |names| names.insert(name, object));
                object
            }
            // The file was opened through stdio.
            None => {
                self.open.remove(&descriptor);
                return;
            }
        };
        if let (true, Object::File(file)) = (truncates, &mut self.objects[object]) {
            file.truncate(0, time_ns);
        }
        self.open.insert(descriptor, object);
    }

    fn rename(&mut self, from: &Path, to: &Path, time_ns: u64) {
        let (Some(object), Some((source, old)), Some((target, new))) =
            (self.find(from), self.place(from), self.place(to))
        else {
            return; // the file was opened through stdio
        };
        assert_eq!(source, target, "the model knows renames within one directory only");
        self.change(source, time_ns, |names| {
            names.remove(&old);
            names.insert(new, object)
        });
    }

    /// Returns the files that a new process would find without a loss of power.
    pub fn now(&self) -> Tree {
        self.tree(|directory| directory.states.len() - 1, |file| file.content.clone())
    }

    /// Returns the least that a loss of power leaves.
    pub fn durable(&self) -> Tree {
        self.tree(|_| 0, |file| file.prefix(file.synced_bytes, || true))
    }

    /// Returns what a loss of power leaves in one random case. Half of all files and directories have exactly their
    /// durable content.
    pub fn after_power_loss(&self, draw: &mut Draw) -> Tree {
        let draw = std::cell::RefCell::new(draw);
        self.tree(
            |directory| {
                let mut draw = draw.borrow_mut();
                if draw.chance(0.5) { 0 } else { draw.below(directory.states.len() as u64) as usize }
            },
            |file| file.after_power_loss(&mut draw.borrow_mut()),
        )
    }

    fn tree(&self, state: impl Fn(&Directory) -> usize, content: impl Fn(&File) -> Vec<u8>) -> Tree {
        let mut tree = Tree::new();
        let mut left = vec![(self.root.clone(), 0)];
        while let Some((path, object)) = left.pop() {
            match &self.objects[object] {
                Object::File(file) => drop(tree.insert(path, Some(content(file)))),
                Object::Directory(directory) => {
                    let names = &directory.states[state(directory)].1;
                    left.extend(names.iter().map(|(name, object)| (path.join(name), *object)));
                    if object != 0 {
                        tree.insert(path, None);
                    }
                }
            }
        }
        tree
    }
}

impl File {
    fn write(&mut self, offset: usize, data: &[u8], time_ns: u64) {
        let existing = self.content.get_mut(offset..).expect("the model knows no holes");
        let (replacing, appended) = data.split_at(data.len().min(existing.len()));
        if !replacing.is_empty() {
            self.overwrites.push((offset, existing[..replacing.len()].to_vec(), time_ns));
            existing[..replacing.len()].copy_from_slice(replacing);
        }
        self.content.extend_from_slice(appended);
        self.appends.push((self.content.len(), time_ns));
    }

    /// The first `length` bytes, without the overwrites for which `is_undone` returns true.
    fn prefix(&self, length: usize, mut is_undone: impl FnMut() -> bool) -> Vec<u8> {
        let mut content = self.content[..length].to_vec();
        for (offset, previous, _) in self.overwrites.iter().rev().filter(|_| is_undone()) {
            content.iter_mut().skip(*offset).zip(previous).for_each(|(byte, previous)| *byte = *previous);
        }
        content
    }

    fn truncate(&mut self, length: usize, time_ns: u64) {
        if length < self.synced_bytes && self.before.is_none() {
            self.before = Some((self.content[..self.synced_bytes].to_vec(), time_ns));
        }
        self.content.resize(length, 0);
        self.synced_bytes = self.synced_bytes.min(length);
        self.appends.retain(|(end, _)| *end <= length);
    }

    fn synced(&mut self, begin_ns: u64) {
        if self.before.as_ref().is_some_and(|(_, time_ns)| *time_ns <= begin_ns) {
            self.before = None;
        }
        self.overwrites.retain(|(.., time_ns)| *time_ns > begin_ns);
        let covered = self.appends.iter().take_while(|(_, time_ns)| *time_ns <= begin_ns).count();
        if let Some((end, _)) = self.appends.drain(..covered).next_back() {
            self.synced_bytes = end;
        }
    }

    fn after_power_loss(&self, draw: &mut Draw) -> Vec<u8> {
        if let Some((before, _)) = &self.before
            && draw.chance(0.5)
        {
            return before.clone();
        }
        let unsynced = (self.content.len() - self.synced_bytes) as u64;
        let kept = if draw.chance(0.5) { 0 } else { draw.between(0, unsynced) };
        let mut content = self.prefix(self.synced_bytes + kept as usize, || draw.chance(0.5));
        if draw.chance(0.25) {
            content.resize(self.content.len(), 0);
        }
        content
    }
}

impl Directory {
    fn synced(&mut self, begin_ns: u64) {
        let covered = self.states.iter().take_while(|(time_ns, _)| *time_ns <= begin_ns).count();
        self.states.drain(..covered - 1);
    }
}

#[cfg(test)]
#[path = "disk_tests.rs"]
mod tests;
