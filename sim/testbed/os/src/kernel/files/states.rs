//! The states in which a crash can leave a disk. `docs/testbed/CRASH_TESTS.md` says which of them a test tries.

use std::collections::{BTreeMap, BTreeSet};

use super::Files;
use super::disk::{Disk, Inode, Kind, Name, ROOT, Storage, apply};
use super::pages::hash;
use super::remains::{Unsynced, position, some_of};
use crate::kernel::interface::{DiskModel, DiskNotes, Host, Loss, LossKind, States, Syncs, Wanted};
use crate::kernel::waiting::Random;

/// The number of places at which the last write of a file is torn.
const CUTS: usize = 4;
/// A campaign chooses among this many files, writes and changes to directories.
const CAMPAIGN_WIDTH: usize = 16;

/// The files with unsynced changes that some names lead to, each with a hash of its path, and a hash of everything else.
type Tree = (Vec<(Inode, u64)>, u64);

pub(super) fn by_file(losses: &[Loss]) -> BTreeMap<Inode, Vec<Loss>> {
    let mut files = BTreeMap::<Inode, Vec<Loss>>::new();
    for loss in losses.iter().filter(|loss| loss.kind != LossKind::Names) {
        files.entry(loss.file).or_default().push(*loss);
    }
    files
}

/// A disk at the moment of a crash.
pub(super) struct Crash<'a> {
    disk: &'a Disk,
    /// The files with unsynced changes, beginning with the one that was changed longest ago.
    files: Vec<(Inode, Unsynced<'a>)>,
}

impl<'a> Crash<'a> {
    pub fn new(disk: &'a Disk) -> Self {
        let mut inodes: Vec<Inode> = (0..disk.files.len()).filter(|it| disk.is_at_risk(*it)).collect();
        inodes.sort_by_key(|inode| disk.files[*inode].times.modified);
        let files = inodes.into_iter().map(|inode| (inode, disk.unsynced(inode)));
        Self { disk, files: files.filter(|(_, file)| !file.is_empty()).collect() }
    }

    /// The loss of some transactions, by their places in the journal.
    fn names(&self, places: std::ops::Range<usize>) -> Vec<Loss> {
        let number = |place: usize| self.disk.journal.get(place).map_or(self.disk.transactions, |it| it.0);
        let loss =
            Loss { kind: LossKind::Names, file: 0, from: number(places.start), to: number(places.end) };
        Vec::from_iter((!places.is_empty()).then_some(loss))
    }

    fn all_names(&self) -> Vec<Loss> {
        self.names(0..self.disk.journal.len())
    }

    /// The loss of the data of all files, except for one.
    fn data_except(&self, kept: Option<Inode>) -> Vec<Loss> {
        self.files.iter().filter(|(inode, _)| Some(*inode) != kept).map(|(_, it)| it.everything()).collect()
    }

    /// Nothing is lost, all data, all names, or both.
    fn corners(&self) -> Vec<Vec<Loss>> {
        let (data, names) = (self.data_except(None), self.all_names());
        vec![Vec::new(), data.clone(), names.clone(), [data, names].concat()]
    }

    /// The other extreme states, in groups. They concern `width` of the files, of the changes to directories and of the writes.
    fn extremes(&self, width: usize, has_small_zeros: bool) -> Vec<Vec<Vec<Loss>>> {
        let (count, files) =
            (self.disk.journal.len(), some_of(&self.files.iter().collect::<Vec<_>>(), width));
        let alone = |(inode, file): &&(Inode, Unsynced<'_>)| {
            let others = self.data_except(Some(*inode));
            [vec![file.everything()], [others.clone(), self.all_names()].concat(), others]
        };
        let prefix = |place: usize| {
            let (later, earlier) = (self.names(place + 1..count), self.names(0..place));
            let kept_alone = [earlier, later.clone()].concat();
            [self.names(place..place + 1), [later, self.data_except(None)].concat(), kept_alone]
        };
        // The files share the width.
        let writes = (width / files.len().max(1)).max(2);
        let of_each = |losses: &dyn Fn(&Unsynced<'_>) -> Vec<Vec<Loss>>| {
            files.iter().flat_map(|(_, file)| losses(file)).collect()
        };
        vec![
            files.iter().flat_map(alone).collect(),
            some_of(&Vec::from_iter(0..count), width).into_iter().flat_map(prefix).collect(),
            of_each(&|file| file.torn_writes(CUTS)),
            of_each(&|file| file.single_writes(writes)),
            of_each(&|file| file.missing_data(writes.min(CUTS), !has_small_zeros)),
            of_each(&|file| file.torn_truncations(if has_small_zeros { writes } else { 0 })),
        ]
    }

    /// One of the extreme states, for a campaign.
    pub fn random_extreme(&self, random: &mut Random) -> Vec<Loss> {
        let mut groups = match random.percent(50) {
            true => vec![self.corners().split_off(1)],
            false => self.extremes(CAMPAIGN_WIDTH, false),
        };
        groups.retain(|group| !group.is_empty());
        let group = groups.get(random.below(groups.len() as u64) as usize);
        group.map(|group| group[random.below(group.len() as u64) as usize].clone()).unwrap_or_default()
    }

    fn sample(&self, random: &mut Random) -> Vec<Loss> {
        let (count, mut losses) = (self.disk.journal.len() as u64, Vec::new());
        for _ in 0..random.below(if self.disk.model == DiskModel::Linux { 2 } else { count + 1 }) {
            let place = random.below(count) as usize;
            losses.extend(self.names(place..place + usize::from(count > 0)));
        }
        for (_, file) in &self.files {
            match random.below(4) {
                0 => {}
                1 => losses.push(file.everything()),
                _ => losses.extend(file.sample(random)),
            }
        }
        losses
    }

    /// The losses that lead to each set of kept transactions, unless there are more than `most`.
    fn all_journals(&self, most: usize) -> Option<Vec<Vec<Loss>>> {
        let (count, mut all) = (self.disk.journal.len(), vec![Vec::new()]);
        if self.disk.model == DiskModel::Linux {
            return (count < most).then(|| (0..=count).rev().map(|place| self.names(place..count)).collect());
        }
        for place in 0..count {
            let keeping =
                all.iter().filter(|losses: &&Vec<Loss>| !self.disk.lost_transactions(losses)[place]);
            let more: Vec<_> =
                keeping.map(|it| [it.clone(), self.names(place..place + 1)].concat()).collect();
            all.extend(more);
            (all.len() <= most).then_some(())?;
        }
        Some(all)
    }
}

/// Tells states apart by their names, permissions, owners, contents and modification times.
struct Hashes<'a> {
    crash: &'a Crash<'a>,
    /// The durable names of the files that the crash can leave, other than mounted ones.
    durable: BTreeMap<Name, Inode>,
    unsynced: BTreeMap<Inode, &'a Unsynced<'a>>,
    trees: BTreeMap<Vec<bool>, Tree>,
    contents: BTreeMap<(Inode, Vec<Loss>), u64>,
}

impl<'a> Hashes<'a> {
    fn new(crash: &'a Crash<'a>, keeps_memory: bool) -> Self {
        let own = crash.disk.durable_names.iter().filter(|(_, inode)| {
            let file = &crash.disk.files[**inode];
            !file.is_mounted()
                && (file.storage == Storage::Disk
                    || (file.storage == Storage::Memory && (keeps_memory || file.is_restored)))
        });
        let durable = own.map(|(name, inode)| (name.clone(), *inode)).collect();
        let unsynced = crash.files.iter().map(|(inode, file)| (*inode, file)).collect();
        Self { crash, durable, unsynced, trees: BTreeMap::new(), contents: BTreeMap::new() }
    }

    fn tree(&mut self, losses: &[Loss]) -> Tree {
        let (disk, lost) = (self.crash.disk, self.crash.disk.lost_transactions(losses));
        if let Some(tree) = self.trees.get(&lost) {
            return tree.clone();
        }
        let mut names = self.durable.clone();
        for ((_, transaction), _) in disk.journal.iter().zip(&lost).filter(|(_, is_lost)| !**is_lost) {
            apply(&mut names, transaction.clone());
        }
        let (mut pending, mut paths, mut tree) = (vec![(ROOT, 0, false)], BTreeMap::new(), Tree::default());
        while let Some((inode, path, is_original)) = pending.pop() {
            let (file, range) = (&disk.files[inode], (inode, Vec::new())..(inode + 1, Vec::new()));
            // Only differences from an image count, because reading its files must not make a new state.
            let is_pristine = is_original && disk.is_pristine(inode);
            let first = if is_pristine { path } else { *paths.entry(inode).or_insert(path) };
            let own = match &file.kind {
                // A hard link stands for the first path of its file.
                _ if first != path => first,
                Kind::Link(target) => hash(target),
                Kind::Regular if self.unsynced.contains_key(&inode) => {
                    tree.0.push((inode, path));
                    continue;
                }
                Kind::Regular if file.source.is_some() => hash(file.origin),
                Kind::Regular => file.contents.cached.hash(),
                _ => {
                    for (name, child) in names.range(range.clone()) {
                        pending.push((
                            *child,
                            hash((path, &name.1)),
                            disk.originals.get(name) == Some(child),
                        ));
                    }
                    let removed = disk.originals.range(range).filter(|(name, _)| !names.contains_key(name));
                    tree.1 = removed.fold(tree.1, |sum, (name, _)| sum.wrapping_add(hash((path, &name.1))));
                    0
                }
            };
            if !is_pristine {
                tree.1 = tree.1.wrapping_add(disk.hash_file(inode, path, own));
            }
        }
        tree.1 = tree.1.wrapping_add(disk.hash_times(&paths));
        self.trees.entry(lost).or_insert(tree).clone()
    }

    /// `losses` must be those of this file.
    fn contents(&mut self, inode: Inode, losses: Vec<Loss>) -> u64 {
        *self.contents.entry((inode, losses)).or_insert_with_key(|(_, losses)| {
            match self.unsynced.get(&inode) {
                Some(file) if !losses.is_empty() => file.after(losses).hash(),
                _ => self.crash.disk.files[inode].contents.cached.hash(),
            }
        })
    }

    fn state(&mut self, losses: &[Loss]) -> u64 {
        let ((files, rest), mut losses) = (self.tree(losses), by_file(losses));
        files.into_iter().fold(rest, |sum, (inode, path)| {
            let contents = self.contents(inode, losses.remove(&inode).unwrap_or_default());
            sum.wrapping_add(self.crash.disk.hash_file(inode, path, contents))
        })
    }

    /// The losses that lead to each state, unless there are more than `most`.
    fn all_losses(&mut self, most: usize) -> Option<Vec<Vec<Loss>>> {
        let (mut all, mut trees, mut of_files) = (Vec::new(), BTreeSet::new(), BTreeMap::new());
        for names in self.crash.all_journals(most)? {
            let tree = self.tree(&names);
            if !trees.insert(tree.clone()) {
                continue;
            }
            let mut states = vec![names];
            for (inode, _) in &tree.0 {
                if !of_files.contains_key(inode) {
                    let (mut options, mut seen) = (self.unsynced[inode].all_losses(most)?, BTreeSet::new());
                    options.retain(|losses| seen.insert(self.contents(*inode, losses.clone())));
                    of_files.insert(*inode, options);
                }
                let options = &of_files[inode];
                (all.len() + states.len() * options.len() <= most).then_some(())?;
                states =
                    options.iter().flat_map(|it| states.iter().map(|own| [&own[..], it].concat())).collect();
            }
            all.append(&mut states);
        }
        (all.len() <= most).then_some(all)
    }
}

impl Disk {
    /// Whether a file has unsynced changes, and can have a name after a power loss.
    fn is_at_risk(&self, inode: Inode) -> bool {
        self.files[inode].pins > 0 && self.files[inode].contents.unsynced_changes().is_some()
    }

    /// Combines the hashes of a file's path and contents with its attributes.
    fn hash_file(&self, inode: Inode, path: u64, contents: u64) -> u64 {
        let (file, is_container) = (&self.files[inode], self.is_container());
        hash((path, file.mode(), contents)) ^ if is_container { hash((path, file.owner)) } else { 0 }
    }

    /// A hash of what a check can conclude from the modification times of the regular files with these paths: their order, which
    /// of them the command has changed, and the times that were set explicitly. Exact times would make most states differ.
    fn hash_times(&self, paths: &BTreeMap<Inode, u64>) -> u64 {
        let files = paths.iter().filter(|(inode, _)| self.files[**inode].kind == Kind::Regular);
        let mut by_time = BTreeMap::<u64, BTreeSet<_>>::new();
        for (times, path) in files.map(|(inode, path)| (self.files[*inode].times, *path)) {
            by_time.entry(times.modified).or_default().insert((
                path,
                times.modified > self.watched_since,
                times.given,
            ));
        }
        hash(Vec::from_iter(by_time.into_values()))
    }

    pub fn unsynced(&self, inode: Inode) -> Unsynced<'_> {
        Unsynced::new(inode, &self.files[inode].contents, self.model, self.sector_bytes)
    }

    /// For each transaction in the journal, whether it is among `losses` or cannot persist without one that is.
    pub fn lost_transactions(&self, losses: &[Loss]) -> Vec<bool> {
        let (mut names, mut lost) = (BTreeSet::new(), Vec::new());
        let losses: Vec<&Loss> = losses.iter().filter(|loss| loss.kind == LossKind::Names).collect();
        for (number, transaction) in &self.journal {
            let is_lost = losses.iter().any(|it| (it.from..it.to).contains(number))
                || match self.model {
                    DiskModel::Linux => !names.is_empty(),
                    DiskModel::Posix => transaction.iter().any(|(name, _)| names.contains(name)),
                };
            names.extend(transaction.iter().map(|(name, _)| name).filter(|_| is_lost));
            lost.push(is_lost);
        }
        lost
    }

    /// The losses of a kill between two pages of the last write.
    fn tears(&self) -> Vec<Vec<Loss>> {
        let Some(file) = self.tearable.filter(|inode| self.is_at_risk(*inode)) else { return Vec::new() };
        let changes = self.files[file].contents.last_write.clone();
        let loss =
            |first| Loss { kind: LossKind::Torn, file, from: position(first), to: position(changes.end) };
        changes.clone().skip(1).map(|first| vec![loss(first)]).collect()
    }

    pub fn crash_states(&self, wanted: Wanted) -> States {
        let crash = Crash::new(self);
        let mut hashes = Hashes::new(&crash, matches!(wanted, Wanted::Kill | Wanted::Tears { .. }));
        let (all, is_complete) = match wanted {
            Wanted::Kill => (vec![Vec::new()], true),
            Wanted::Tears { few } => {
                let tears = self.tears();
                (some_of(&tears, few), tears.len() <= few)
            }
            Wanted::Corners => (crash.corners(), false),
            Wanted::Power { few, width, samples, seed } => match hashes.all_losses(few) {
                Some(all) => (all, true),
                None => {
                    let (extremes, mut random) = (crash.extremes(width, true).concat(), Random(seed));
                    let samples = (0..samples).map(|_| crash.sample(&mut random));
                    (crash.corners().into_iter().chain(extremes).chain(samples).collect(), false)
                }
            },
        };
        let (all, mut seen) =
            (all.into_iter().map(|losses| (hashes.state(&losses), losses)), BTreeSet::new());
        let sectors = crash.files.iter().map(|(_, file)| file.len()).sum();
        States { list: all.filter(|(hash, _)| seen.insert(*hash)).collect(), is_complete, sectors }
    }

    /// The files and directories of which a sync would each prevent some of `losses`.
    fn preventing_syncs(&self, losses: &[Loss]) -> BTreeSet<Inode> {
        let crash = Crash::new(self);
        let (mut hashes, mut files) = (Hashes::new(&crash, false), by_file(losses));
        files.retain(|file, own| {
            self.files
                .get(*file)
                .is_some_and(|it| it.contents.cached.hash() != hashes.contents(*file, own.clone()))
        });
        let most = if self.model == DiskModel::Linux { 1 } else { usize::MAX };
        let directories = losses.iter().filter(|loss| loss.kind == LossKind::Names).flat_map(|loss| {
            let lost = self.journal.iter().filter(|(number, _)| (loss.from..loss.to).contains(number));
            lost.take(most).filter_map(|(_, changes)| Some(changes.last()?.0.0))
        });
        files.into_keys().chain(directories).collect()
    }

    /// The loss of the data of the files whose names `losses` undo, and of the names that a sync of their data would not commit.
    fn remaining_losses(&self, losses: &[Loss]) -> Vec<Loss> {
        let (crash, files, mut remaining) = (Crash::new(self), by_file(losses), BTreeSet::new());
        for (place, is_lost) in self.lost_transactions(losses).into_iter().enumerate() {
            for inode in self.journal[place].1.iter().filter_map(|(_, inode)| *inode) {
                if is_lost && self.is_at_risk(inode) {
                    remaining.insert(self.unsynced(inode).everything());
                } else if self.model == DiskModel::Posix && files.contains_key(&inode) {
                    remaining.extend(crash.names(place..place + 1));
                }
            }
        }
        remaining.into_iter().collect()
    }
}

impl Files {
    pub fn watch_crash_points(&mut self, host: Host, is_watched: bool) {
        (self.disks[host].has_crash_points, self.disks[host].watched_since) =
            (is_watched, self.wall_time(host));
    }

    pub fn disk_notes(&self, host: Host) -> DiskNotes {
        self.disks[host].notes.clone()
    }

    pub fn choose_extreme_losses(&mut self, host: Host) {
        self.disks[host].has_extreme_losses = true;
    }

    pub fn crash_states(&mut self, host: Host, wanted: Wanted) -> States {
        self.disks[host].crash_states(wanted)
    }

    pub fn plan_losses(&mut self, host: Host, losses: Vec<Loss>) -> Syncs {
        let disk = &mut self.disks[host];
        let describe = |inode: Inode| {
            let what = if disk.files[inode].is_directory() { "the directory " } else { "" };
            let path = disk.path(inode).unwrap_or_else(|| b"a deleted file".to_vec());
            format!("{what}{}", String::from_utf8_lossy(&path))
        };
        let preventing = disk.preventing_syncs(&losses).into_iter().map(describe).collect();
        let syncs = Syncs { preventing, remaining: disk.remaining_losses(&losses) };
        disk.planned_losses = Some(losses);
        syncs
    }

    pub fn tear_write(&mut self, host: Host, losses: &[Loss]) -> Option<String> {
        let disk = &mut self.disks[host];
        let loss = *losses.iter().find(|loss| loss.kind == LossKind::Torn)?;
        let file = disk.tearable.filter(|file| *file == loss.file)?;
        disk.files[file].contents.durable = disk.unsynced(file).after(&[loss]);
        let (lost, path) = (disk.files[file].contents.lose_unsynced()?, disk.path(file)?);
        Some(lost.describe(&String::from_utf8_lossy(&path)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::contents::EVERYTHING;
    use super::super::remains::GARBAGE;
    use super::*;

    const DATA: Inode = 2;
    const SECTOR: usize = 2;
    const ALL: Wanted = Wanted::Power { few: 40, width: 0, samples: 0, seed: 0 };

    /// The name and the bytes of each file.
    type State = Vec<(u8, Vec<u8>)>;

    fn sync(disk: &mut Disk, file: Inode) {
        let count = disk.files[file].contents.begin_sync(EVERYTHING);
        disk.files[file].contents.finish_sync(count, EVERYTHING);
        disk.sync_names(Some(file), disk.transactions, true);
    }

    fn create(disk: &mut Disk, name: u8, bytes: &[u8]) -> Inode {
        let file = disk.create((DATA, vec![name]), Kind::Regular, 0, 0);
        disk.files[file].contents.write(0, bytes);
        file
    }

    /// A disk with the durable file `a`, after a few random operations.
    fn generate(model: DiskModel, seed: u64) -> Disk {
        let (mut disk, mut random) = (Disk::new(0), Random(seed));
        (disk.model, disk.sector_bytes) = (model, SECTOR);
        let first = create(&mut disk, b'a', b"000");
        [first, DATA].into_iter().for_each(|file| sync(&mut disk, file));
        for step in 1..=4 {
            let [name, other] = [0; 2].map(|_| (DATA, vec![b'a' + random.below(2) as u8]));
            let bytes = vec![b'0' + step; 1 + random.below(3) as usize];
            let Some(file) = disk.names.get(&name).copied() else {
                create(&mut disk, name.1[0], &bytes);
                continue;
            };
            let contents = &mut disk.files[file].contents;
            match random.below(9) {
                0 | 1 => contents.write(contents.len(), &bytes),
                2 | 3 => contents.write(random.below(5) as usize, &bytes),
                4 => contents.resize(random.below(6) as usize),
                5 => sync(&mut disk, if random.percent(50) { file } else { DATA }),
                6 if name != other => disk.change_names(vec![(other, Some(file))], 0),
                7 if name != other => disk.change_names(vec![(name, None), (other, Some(file))], 0),
                _ => disk.change_names(vec![(name, None)], 0),
            }
        }
        disk
    }

    fn state(mut disk: Disk, seed: u64) -> State {
        disk.lose_power(&mut Random(seed));
        let files: Vec<_> = disk.entries(DATA).map(|(name, file)| (name[0], file)).collect();
        files.into_iter().map(|(name, file)| (name, disk.files[file].contents.read(EVERYTHING))).collect()
    }

    fn after(mut disk: Disk, losses: &[Loss]) -> State {
        disk.planned_losses = Some(losses.to_vec());
        state(disk, 0)
    }

    /// Whether a random state is a listed one, whose garbage stands for any byte.
    fn matches(listed: &State, drawn: &State) -> bool {
        listed.len() == drawn.len()
            && listed.iter().zip(drawn).all(|((name, ours), (other, theirs))| {
                (name, ours.len()) == (other, theirs.len())
                    && ours.iter().zip(theirs).all(|(our, their)| our == their || *our == GARBAGE)
            })
    }

    /// The independent random power loss is the reference. It lacks the zeros of appends and truncations, which other tests cover.
    #[test]
    fn enumeration_has_exactly_the_states_of_random_power_losses() {
        let mut total = 0;
        for (model, seed) in (0..60).flat_map(|seed| [(DiskModel::Linux, seed), (DiskModel::Posix, seed)]) {
            let (disk, place) = (|| generate(model, seed), format!("{model:?}, seed {seed}"));
            let States { list, is_complete, .. } = disk().crash_states(ALL);
            if !is_complete {
                continue;
            }
            let listed: Vec<State> = list.iter().map(|(_, losses)| after(disk(), losses)).collect();
            let has_zeros = |losses: &[Loss]| {
                losses.iter().any(|loss| matches!(loss.kind, LossKind::Zeros | LossKind::Tail))
            };
            let ordinary = list.iter().zip(&listed).filter(|((_, losses), _)| !has_zeros(losses));
            let mut unreached: Vec<&State> = ordinary.map(|(_, state)| state).collect();
            total += unreached.len();
            for draw in 0..200_000 {
                let mut disk = disk();
                disk.has_extreme_losses = draw < 50;
                let drawn = state(disk, draw);
                assert!(listed.iter().any(|it| matches(it, &drawn)), "{place}: {drawn:?} is not listed");
                unreached.retain(|it| draw < 50 || !matches(it, &drawn));
                if unreached.is_empty() && draw > 200 {
                    break;
                }
            }
            assert!(unreached.is_empty(), "{place}: no power loss leaves {unreached:?}");
            let sampled = disk().crash_states(Wanted::Power { few: 0, width: 8, samples: 30, seed });
            for (hash, losses) in &sampled.list {
                let known = list.iter().position(|(other, _)| other == hash);
                assert_eq!(known.map(|it| &listed[it]), Some(&after(disk(), losses)), "{place}: {losses:?}");
            }
        }
        assert!(total > 500, "{total}");
    }

    fn states(disk: impl Fn() -> Disk, wanted: Wanted) -> BTreeSet<State> {
        disk().crash_states(wanted).list.iter().map(|(_, losses)| after(disk(), losses)).collect()
    }

    #[test]
    fn appends_can_end_in_zeros_from_the_start_of_a_write() {
        let disk = || {
            let mut disk = Disk::new(0);
            let file = create(&mut disk, b'a', b"0");
            sync(&mut disk, file);
            [(1, b"1"), (2, b"2")]
                .into_iter()
                .for_each(|(at, bytes)| disk.files[file].contents.write(at, bytes));
            disk
        };
        let files: Vec<Vec<u8>> = states(disk, ALL).into_iter().map(|mut state| state.remove(0).1).collect();
        assert_eq!(files, [&b"0"[..], b"0\0", b"0\0\0", b"01", b"01\0", b"012"]);
    }

    #[test]
    fn lost_truncation_can_clear_the_rest_of_its_page_and_let_later_writes_in() {
        let disk = || {
            let mut disk = Disk::new(0);
            let file = create(&mut disk, b'a', b"000");
            sync(&mut disk, file);
            disk.files[file].contents.resize(1);
            disk.files[file].contents.write(1, b"1");
            disk
        };
        let files: Vec<Vec<u8>> = states(disk, ALL).into_iter().map(|mut state| state.remove(0).1).collect();
        assert_eq!(files, [&b"0"[..], b"0\0", b"0\0\0", b"000", b"01", b"01\0"]);
    }

    #[test]
    fn extreme_states_lose_and_keep_each_file_alone() {
        let disk = || {
            let mut disk = Disk::new(0);
            (0..10).for_each(|name| _ = create(&mut disk, name, &[1; 2_000]));
            disk
        };
        let wanted = Wanted::Power { few: 100, width: 10, samples: 0, seed: 0 };
        assert!(!disk().crash_states(wanted).is_complete);
        let all = states(disk, wanted);
        for (alone, is_kept) in (0..10).flat_map(|name| [(name, false), (name, true)]) {
            let file = |name| (name, vec![1; if (name == alone) == is_kept { 2_000 } else { 0 }]);
            assert!(all.contains(&(0..10).map(file).collect::<State>()), "file {alone}");
        }
    }

    #[test]
    fn campaign_leaves_zeros_only_with_extreme_losses_and_in_place_of_a_whole_page() {
        let count = |has_extreme_losses, bytes: usize| {
            let has_zeros = |seed: &u64| {
                let mut disk = Disk::new(0);
                disk.has_extreme_losses = has_extreme_losses;
                create(&mut disk, b'a', &vec![1; bytes]);
                state(disk, *seed).iter().any(|(_, bytes)| bytes.contains(&0))
            };
            (0..200).filter(has_zeros).count()
        };
        assert_eq!((count(false, 10_000), count(true, 4_000)), (0, 0));
        assert!(count(true, 10_000) > 4);
    }

    #[test]
    fn campaign_with_extreme_losses_often_keeps_all_names_and_no_data() {
        let count = |has_extreme_losses| {
            let is_extreme = |seed: &u64| {
                let mut disk = Disk::new(0);
                disk.has_extreme_losses = has_extreme_losses;
                (0..5).for_each(|name| _ = create(&mut disk, name, b"data"));
                state(disk, *seed) == (0..5).map(|name| (name, Vec::new())).collect::<State>()
            };
            (0..300).filter(is_extreme).count()
        };
        assert!(count(false) < 3 && count(true) > 18, "{} and {}", count(false), count(true));
    }
}
