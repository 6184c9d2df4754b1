//! Membership drills: directed tests of the rules that decide who belongs to a group.
//!
//! Each drill runs real nodes against scripted peers on a fault-free subnet of its own, so it neither affects nor observes
//! the run's cluster. A scripted peer speaks the peer protocol, and can therefore put a node into states that random faults
//! hardly ever reach: a group with members of an earlier version, for example. The expected results follow
//! docs/internals/DESIGN_MEMBERSHIP.md and do not use the product's own logic. The seed varies the requests.

mod admission;
mod bed;
mod bootstrap;
mod changes;
mod copies;
mod epochs;
mod group;
mod malformed;
mod node;
mod notices;
mod peer;
mod registration;
mod registry;
mod regression;
mod replacement;
mod rpc;
mod upgrade;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use eraft::env::BoxFuture;
use futures_util::future::join_all;
use madsim::task::JoinHandle;
use madsim::time::timeout;

use super::{World, lock};
use crate::scenario::FaultKind;
use crate::scenario::oracles::{MEMBERSHIP_ADMISSION, MEMBERSHIP_CHANGES, MEMBERSHIP_IDENTITY};
use bed::{Bed, Checked};

/// A drill that takes longer than this hangs.
const DURATION_MAX: Duration = Duration::from_secs(60);
/// The drills' deadlines assume that no disk write takes longer than this. It is the maximum of the default disk.
const WRITE_MS_MAX: u64 = 21;

/// The name of a drill, and its function.
type Drill = (&'static str, fn(Arc<Bed>) -> BoxFuture<Checked>);

const ADMISSION: &[Drill] = &[
    ("hellos to a group with an ID", |bed| Box::pin(admission::run(bed, admission::Age::Identified))),
    ("hellos to a group without an ID", |bed| Box::pin(admission::run(bed, admission::Age::Recorded))),
    ("hellos to a group without store IDs", |bed| Box::pin(admission::run(bed, admission::Age::Unrecorded))),
    ("malformed messages", |bed| Box::pin(malformed::run(bed))),
    ("blocked bootstrap", |bed| Box::pin(bootstrap::obstacles(bed))),
    ("bootstrap of three nodes", |bed| Box::pin(bootstrap::agreement(bed, bootstrap::Third::Upgraded))),
    ("bootstrap with an old node", |bed| Box::pin(bootstrap::agreement(bed, bootstrap::Third::Old))),
    ("bootstrap without a node", |bed| Box::pin(bootstrap::agreement(bed, bootstrap::Third::Excluded))),
    ("waiting to join", |bed| Box::pin(bootstrap::joining(bed))),
    ("discovery backoff", |bed| Box::pin(bootstrap::backoff(bed))),
    ("member at a new address", |bed| Box::pin(copies::second_process(bed))),
    ("exit of a rejected copy", |bed| Box::pin(copies::exit(bed))),
    ("copy with another node list", |bed| Box::pin(copies::keeps_away(bed, false))),
    ("copy of a joined node", |bed| Box::pin(copies::keeps_away(bed, true))),
];

const CHANGES: &[Drill] = &[
    ("membership changes", |bed| Box::pin(changes::run(bed))),
    ("member limit", |bed| Box::pin(changes::limit(bed))),
    ("failure detection", |bed| Box::pin(changes::reachability(bed))),
    ("new addresses", |bed| Box::pin(changes::moves(bed))),
    ("disk replacement", |bed| Box::pin(replacement::run(bed))),
    ("lost disk without a majority", |bed| Box::pin(replacement::without_majority(bed))),
    ("notices of a follower", |bed| Box::pin(notices::run(bed))),
    ("committed removal", |bed| Box::pin(notices::removal(bed, notices::Removal::Committed))),
    ("uncommitted removal", |bed| Box::pin(notices::removal(bed, notices::Removal::Appended))),
    ("missed removal", |bed| Box::pin(notices::removal(bed, notices::Removal::Missed))),
    ("log regression", |bed| Box::pin(regression::run(bed))),
];

const IDENTITY: &[Drill] = &[
    ("rolling upgrade", |bed| Box::pin(upgrade::run(bed))),
    ("adoption of an ID", |bed| Box::pin(upgrade::adoption(bed))),
    ("fencing", |bed| Box::pin(epochs::fencing(bed))),
    ("forced recovery", |bed| Box::pin(epochs::recovery(bed))),
    ("registry", |bed| Box::pin(registry::run(bed))),
    ("controllers without an ID", |bed| Box::pin(registry::without_id(bed))),
    ("registration of a shard group", |bed| Box::pin(registration::run(bed))),
];

/// Each fault, with its oracle and its drills.
const SUITES: [(FaultKind, &str, &[Drill]); 3] = [
    (FaultKind::OpsAdmissionDrills, MEMBERSHIP_ADMISSION, ADMISSION),
    (FaultKind::OpsMemberDrills, MEMBERSHIP_CHANGES, CHANGES),
    (FaultKind::OpsIdentityDrills, MEMBERSHIP_IDENTITY, IDENTITY),
];

/// The task that runs the drills of each fault.
#[derive(Default)]
pub(super) struct MembershipDrills(Mutex<BTreeMap<FaultKind, JoinHandle<()>>>);

impl World {
    /// Starts the drills of the fault `kind` concurrently. Does nothing if they have run already or the disks are too slow.
    pub(super) fn start_membership_drills(self: &Arc<Self>, kind: FaultKind) {
        let disk = &self.plan.configuration.disk;
        let mut started = lock(&self.membership_drills.0);
        if started.contains_key(&kind) || disk.latency_ms + 10 * disk.jitter_ms > WRITE_MS_MAX {
            return;
        }
        let all = SUITES
            .into_iter()
            .flat_map(|(kind, oracle, drills)| drills.iter().map(move |drill| (kind, oracle, *drill)));
        let running: Vec<JoinHandle<()>> = (0..=u8::MAX)
            .zip(all)
            .filter(|(_, (of, ..))| *of == kind)
            .map(|(subnet, (_, oracle, drill))| self.spawn(self.clone().run_drill(subnet, oracle, drill)))
            .collect();
        started.insert(kind, self.spawn(async { drop(join_all(running).await) }));
        self.count(kind, true);
    }

    /// Waits until all drills have ended.
    pub(super) async fn await_membership_drills(&self) {
        let started = std::mem::take(&mut *lock(&self.membership_drills.0));
        for task in started.into_values() {
            let _ = task.await;
        }
    }

    async fn run_drill(self: Arc<Self>, subnet: u8, oracle: &'static str, (name, drill): Drill) {
        let bed = Arc::new(Bed::new(self.clone(), subnet));
        let task = bed.add_machine().1.spawn(drill(bed.clone()));
        let result = match timeout(DURATION_MAX, task).await {
            Ok(Ok(result)) => result,
            _ => Err(format!("the drill did not end within {DURATION_MAX:?}")),
        };
        let checks = bed.close();
        self.watcher.note("world", "drill", &format!("{name}: {checks} checks"));
        self.judged(oracle, checks);
        self.check(oracle, result.err().map(|why| format!("in the drill \"{name}\", {why}")));
    }
}
