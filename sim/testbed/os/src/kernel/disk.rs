//! The file system of one host, and what a power loss leaves of it.
//!
//! The model follows ext4. Changes to directories enter one journal in order. Syncing a directory commits the journal, and
//! syncing a file commits its data and the journal up to the file's creation. A power loss keeps a random prefix of the
//! journal and of each file's unsynced writes, and may tear the next write.

use std::collections::BTreeMap;

use super::descriptors::Id;
use super::state::Random;

pub(super) type Inode = usize;
pub(super) const ROOT: Inode = 1;

/// A directory and a name in it.
pub(super) type Name = (Inode, Vec<u8>);

pub(super) enum Change {
    Write(usize, Vec<u8>),
    Resize(usize),
}

impl Change {
    fn apply(&self, data: &mut Vec<u8>) {
        match self {
            Change::Write(offset, bytes) => {
                data.resize(data.len().max(offset + bytes.len()), 0);
                data[*offset..][..bytes.len()].copy_from_slice(bytes);
            }
            Change::Resize(length) => data.resize(*length, 0),
        }
    }
}

#[derive(Default)]
pub(super) struct File {
    pub is_directory: bool,
    /// The path that the file refers to, if it is a symbolic link.
    pub target: Option<Vec<u8>>,
    pub mode: u32,
    /// The wall-clock time of the last write, in nanoseconds.
    pub modified: u64,
    pub data: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<Change>,
}

impl File {
    /// The bits of `st_mode` for the file's type.
    pub fn kind(&self) -> u32 {
        match (self.is_directory, &self.target) {
            (true, _) => libc::S_IFDIR,
            (false, Some(_)) => libc::S_IFLNK,
            (false, None) => libc::S_IFREG,
        }
    }
}

/// Changes to directories that are atomic together. `None` removes a name.
type Transaction = Vec<(Name, Option<Inode>)>;

pub(super) struct Disk {
    pub files: Vec<File>,
    pub names: BTreeMap<Name, Inode>,
    /// The description that holds the lock of each locked file.
    pub locks: BTreeMap<Inode, Id>,
    durable_names: BTreeMap<Name, Inode>,
    journal: Vec<Transaction>,
}

fn apply(names: &mut BTreeMap<Name, Inode>, transaction: Transaction) {
    for (name, inode) in transaction {
        match inode {
            Some(inode) => names.insert(name, inode),
            None => names.remove(&name),
        };
    }
}

impl Disk {
    /// A file system with the empty directories `/data` and `/tmp`.
    pub fn new() -> Self {
        let root = File { is_directory: true, mode: 0o755, ..File::default() };
        let (names, locks, durable_names, journal) = Default::default();
        let mut disk = Self { files: vec![File::default(), root], names, locks, durable_names, journal };
        for name in ["data", "tmp"] {
            disk.create((ROOT, name.into()), true, 0o755);
        }
        disk.sync(ROOT);
        disk
    }

    pub fn create(&mut self, name: Name, is_directory: bool, mode: u32) -> Inode {
        self.files.push(File { is_directory, mode, ..File::default() });
        self.rename(vec![(name, Some(self.files.len() - 1))]);
        self.files.len() - 1
    }

    /// Adds and removes names.
    pub fn rename(&mut self, transaction: Transaction) {
        apply(&mut self.names, transaction.clone());
        self.journal.push(transaction);
    }

    /// The entries of a directory, sorted by name.
    pub fn entries(&self, directory: Inode) -> impl Iterator<Item = (&[u8], Inode)> {
        self.names
            .range((directory, Vec::new())..(directory + 1, Vec::new()))
            .map(|((_, name), inode)| (name.as_slice(), *inode))
    }

    pub fn parent(&self, directory: Inode) -> Inode {
        self.names.iter().find(|(_, inode)| **inode == directory).map_or(ROOT, |((parent, _), _)| *parent)
    }

    pub fn change(&mut self, inode: Inode, change: Change) {
        let file = &mut self.files[inode];
        change.apply(&mut file.data);
        file.unsynced.push(change);
    }

    pub fn sync(&mut self, inode: Inode) {
        let file = &mut self.files[inode];
        file.unsynced.drain(..).for_each(|change| change.apply(&mut file.durable));
        let creates =
            |transaction: &Transaction| matches!(transaction[..], [(_, Some(created))] if created == inode);
        let created = self.journal.iter().position(creates).map_or(0, |place| place + 1);
        let committed = if file.is_directory { self.journal.len() } else { created };
        self.journal.drain(..committed).for_each(|transaction| apply(&mut self.durable_names, transaction));
    }

    pub fn lose_power(&mut self, random: &mut Random) {
        let loses_all = random.percent(50);
        let mut kept = |count: usize| if loses_all { 0 } else { random.below(count as u64 + 1) as usize };
        self.journal.truncate(kept(self.journal.len()));
        self.journal.drain(..).for_each(|transaction| apply(&mut self.durable_names, transaction));
        self.names = self.durable_names.clone();
        for file in self.files.iter_mut().filter(|file| !file.unsynced.is_empty()) {
            let count = kept(file.unsynced.len());
            let mut changes = file.unsynced.drain(..);
            changes.by_ref().take(count).for_each(|change| change.apply(&mut file.durable));
            if let Some(Change::Write(offset, mut torn)) = changes.next() {
                torn.truncate(kept(torn.len()));
                if !torn.is_empty() {
                    Change::Write(offset, torn).apply(&mut file.durable);
                }
            }
            file.data = file.durable.clone();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn power_loss_keeps_synced_data_and_loses_or_tears_the_rest() {
        let after_power_loss = |seed| {
            let mut disk = Disk::new();
            let (old, new) = ((ROOT, b"old".to_vec()), (ROOT, b"new".to_vec()));
            let file = disk.create(old.clone(), false, 0);
            disk.change(file, Change::Write(0, b"a".to_vec()));
            disk.sync(file);
            disk.change(file, Change::Write(1, b"bc".to_vec()));
            disk.rename(vec![(old.clone(), None), (new.clone(), Some(file))]);
            disk.lose_power(&mut Random(seed));
            assert_ne!(disk.names.contains_key(&old), disk.names.contains_key(&new), "a rename is atomic");
            (disk.names.contains_key(&new), String::from_utf8(disk.files[file].data.clone()).unwrap())
        };
        let seen: BTreeSet<_> = (0..200).map(after_power_loss).collect();
        let all = [false, true]
            .into_iter()
            .flat_map(|renamed| ["a", "ab", "abc"].map(|data| (renamed, data.to_owned())));
        assert_eq!(seen, all.collect());
    }
}
