//! Injects disk faults, clock faults and power failures.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use eraft_env::link::Party;
use eraft_env::random::Draw;
use eraft_sim_plan::scenario::places::nodes;
use eraft_sim_plan::scenario::{Action, RotStore};

use super::World;
use crate::delivery::injection::{self, Condition, Injection};
use crate::shim::{Order, lose_power};

/// A file that is smaller than this does not rot: what was written last has to stay.
const ROTTING_BYTES_MIN: u64 = 1_000;

fn words(error: io::Error) -> String {
    format!("the disk of a node: {error}")
}

impl World {
    /// Kills nodes, and takes away what they had not synced; `owner` starts them again. With `torn` a part of the last write
    /// may be there.
    pub(super) fn lose_power(
        &self,
        hit: &[Party],
        owner: &str,
        mut torn: Option<&mut Draw>,
    ) -> Result<usize, String> {
        // All go at the same time.
        let ended = self.cluster.kill_and(nodes(hit), owner, |directory, control| match control {
            Some(control) if directory.exists() => {
                lose_power(control, directory, torn.as_deref_mut()).map(drop)
            }
            _ => Ok(()),
        });
        ended.map_err(words)
    }

    /// Gives nodes an empty disk, a minority of each group at most.
    pub(super) fn replace_disks(&self, hit: &[Party], owner: &str) -> Result<usize, String> {
        let mut replaced = 0;
        for id in nodes(hit) {
            if self.cluster.is_up(id) && self.cluster.may_lose_data(id) {
                let emptied = self.cluster.kill_and([id].into_iter(), owner, |directory, _| {
                    // A node that has only just begun has no directory yet.
                    there(fs::remove_dir_all(directory)).map(drop)
                });
                replaced += emptied.map_err(words)?;
            }
        }
        Ok(replaced)
    }

    /// Turns a bit on disks, on a minority of each group at most.
    pub(super) fn rot(&self, hit: &[Party], store: RotStore, draw: &mut Draw) -> Result<usize, String> {
        let mut rotten = 0;
        for id in nodes(hit) {
            let Some(file) = largest(&self.cluster.directory(id).join("stores"), store).map_err(words)?
            else {
                continue;
            };
            if self.cluster.may_lose_data(id) {
                if there(turn_a_bit(&file, draw)).map_err(words)?.is_none() {
                    continue;
                }
                self.cluster.spoil(id, store == RotStore::Log);
                rotten += 1;
            }
        }
        Ok(rotten)
    }

    /// Lets the clocks of nodes jump ahead.
    pub(super) fn jump(&self, hit: &[Party], jump_ms: u64) -> Result<usize, String> {
        let mut jumped = 0;
        for control in
            nodes(hit).filter(|id| self.cluster.is_up(*id)).filter_map(|id| self.cluster.control(id))
        {
            control.jump(jump_ms).map_err(words)?;
            jumped += 1;
        }
        Ok(jumped)
    }

    /// Returns how many effects of `action` the shim has counted on the nodes of `hit`.
    pub(super) fn shim_effects(&self, action: &Action, hit: &[Party]) -> u64 {
        let Injection::Shim(_, count) = injection::of(action) else { return 0 };
        nodes(hit).filter_map(|id| self.cluster.control(id)).map(|control| control.count(count)).sum()
    }

    /// Sets all disks and clocks from the table of faults.
    pub(super) fn set_disks(&self) -> Result<(), String> {
        let active = self.active.lock();
        for id in self.cluster.layout().nodes().keys() {
            let Some(control) = self.cluster.control(*id) else { continue };
            let own = active.values().filter(|active| active.hit.contains(&Party::Node(*id)));
            let state = Condition::of(own.map(|active| &active.action));
            let is_failing = state.full | state.failing != 0;
            if is_failing {
                self.cluster.let_fail(*id);
            }
            let orders = [
                (Order::Full, state.full),
                (Order::Failing, state.failing),
                (Order::Slowness, state.slowness),
                (Order::Stalled, i64::from(state.is_stalled)),
            ];
            orders.into_iter().try_for_each(|(order, value)| control.order(order, value)).map_err(words)?;
            if !is_failing {
                self.cluster.disk_works(*id);
            }
            control.run_at(state.speed).and_then(|()| control.set_back(state.back_ms)).map_err(words)?;
        }
        Ok(())
    }
}

/// What came of using a file or folder, or `None` if it was not there: nodes delete what they need no more at any moment.
fn there<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// The largest file with data of a store.
fn largest(stores: &Path, store: RotStore) -> io::Result<Option<PathBuf>> {
    let prefix = match store {
        RotStore::Log => "log",
        RotStore::State => "state",
    };
    let mut files = Vec::new();
    if !stores.exists() {
        return Ok(None);
    }
    for folder in fs::read_dir(stores)? {
        let folder = folder?;
        if !folder.file_name().to_string_lossy().starts_with(prefix) {
            continue;
        }
        for file in there(fs::read_dir(folder.path()))?.into_iter().flatten() {
            let file = file?;
            let has_data = file
                .path()
                .extension()
                .is_some_and(|end| ["log", "ldb", "sst"].iter().any(|known| end == *known));
            if let Some(known) = there(file.metadata())?.filter(|_| has_data) {
                files.push((known.len(), file.path()));
            }
        }
    }
    let largest = files.into_iter().max();
    Ok(largest.filter(|(bytes, _)| *bytes >= ROTTING_BYTES_MIN).map(|(_, path)| path))
}

/// Flips a bit in the first half of a file, so that it does not hit what was written last.
fn turn_a_bit(path: &Path, draw: &mut Draw) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let at = draw.below(file.metadata()?.len() / 2);
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    file.write_all_at(&[byte[0] ^ (1 << draw.below(8))], at)
}

#[cfg(test)]
mod tests {
    use eraft_sim_plan::scenario::Stores;

    use super::*;

    #[test]
    fn overlapping_faults_of_a_node_add_up() {
        let (log, state) =
            (Action::DiskFull { stores: Stores::Log }, Action::DiskFull { stores: Stores::State });
        let (slow, slower) = (Action::DiskSlow { factor: 3 }, Action::DiskSlow { factor: 8 });
        let condition =
            Condition::of([&log, &state, &slower, &slow, &Action::ClockSkew { speed: 0.5 }].into_iter());
        assert_eq!((condition.full, condition.slowness, condition.speed), (3, 8, 0.5));
        let healthy = Condition::of([].into_iter());
        assert_eq!((healthy.full, healthy.slowness, healthy.speed, healthy.is_stalled), (0, 1, 1.0, false));
    }
}
