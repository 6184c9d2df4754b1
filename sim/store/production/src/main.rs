//! Runs eraft as it ships on the simulated kernel: its commands, LevelDB, the TCP transport, TLS, the HTTP and gRPC APIs and
//! name resolution. `docs/test/TESTING.md` has the commands and the limits.
//!
//! # Faults
//!
//! The operator's machine has faults too, and half of the runs interrupt every command after 50 or 300 ms.
//! `members`, `recovery` and `etcd` have all faults. The other scenarios write a log, whose queue all hosts share, so
//! they have no disk errors and no crashes during a sync. In `transactions`, wall clocks jump but no clock
//! drifts, so that any early expiry is a violation.
//!
//! In `members` and `sharded`, one run in six uses mutual TLS, and one in three has elements of 5,000 bytes.
//! The thresholds of value files are a thousandth of the usual ones, so that these runs fill and collect
//! them.
//!
//! # Oracles
//!
//! - The history of the lists is linearizable, so no acknowledged append is lost. The cluster recovers within
//!   3 or 4 s.
//! - Transactions and plain operations are together strictly serializable, as the checker of transactions
//!   verifies.
//! - No lease or key expires before its time to live. Fencing tokens rise, and a write that is guarded by an
//!   old token fails. A prefix watch delivers each key's writes once and in order. After the faults, a lease
//!   expires, the lock is acquired and the watch catches up within 8 s. After a save that has not succeeded,
//!   they and the final transactions get another 10 s, for the hold that it may have left.
//! - After each backup action and each restart of the operator's machine, the backup directory verifies. A
//!   restore holds every append that was acknowledged before the last successful backup began, and no part of
//!   a transaction. Prune keeps the last intact backup.
//! - An import that succeeds has written every key. One that fails has written no wrong value.
//! - A forced recovery keeps every acknowledged write up to the log entry that it declares. Once the old
//!   members can reach the recovered node, only one side acknowledges writes.
//! - No crash or disk error leaves a directory that `eraft data verify` rejects, or replicas that `eraft
//!   compare` finds different.
//! - The second cluster's members never change.
//! - Each request of the `api` scenario gets its documented answer, and a silent connection is closed within
//!   12 s.
//! - The headers of `deletions.rs`, `pauses.rs`, `storage/mod.rs` and `etcd/mod.rs` list the oracles of those scenarios.

mod api;
mod backups;
mod callers;
mod command;
mod coordination;
mod deletions;
mod etcd;
mod http;
mod imports;
mod lists;
mod members;
mod operator;
mod pauses;
mod promise;
mod recovery;
mod security;
mod setup;
mod sharded;
mod storage;
mod tools;
mod transactions;

use std::process::ExitCode;
use std::sync::{Mutex, MutexGuard};

use eraft_base::mutants::{MutantId, Mutants};
use eraft_testbed::{NodeId, Test};

const PORT: u16 = 5001;

/// Creates a test with the given name, in which the given mutant is active.
type Scenario = fn(&str, Mutants) -> Test;

const SCENARIOS: [(&str, Scenario); 11] = [
    ("members", members::test),
    ("sharded", sharded::test),
    ("transactions", sharded::transactions_test),
    ("deletions", deletions::test),
    ("storage", storage::test),
    ("recovery", recovery::test),
    ("api", api::test),
    ("pauses", pauses::test),
    ("etcd", etcd::test),
    ("etcd_restores", etcd::restores::test),
    ("etcd_slow_disks", etcd::slow_disks::test),
];

/// Each mutant is a test of its own, with the scenario that detects it.
const MUTANTS: [(MutantId, Scenario); 28] = [
    (MutantId::BackupBuildsOnOtherCluster, members::test),
    (MutantId::BackupPruneUnverified, members::test),
    (MutantId::OperatorGroupNotPinned, members::test),
    (MutantId::ClientTrustsNamedNodes, members::test),
    (MutantId::TlsRenewalUnchecked, members::test),
    (MutantId::BackupSplitsTransaction, sharded::transactions_test),
    (MutantId::FencingLaterEpochIgnored, recovery::test),
    (MutantId::ListenerNoHandshakeDeadline, api::test),
    (MutantId::ListenerIgnoresPauses, pauses::test),
    (MutantId::EtcdProgressOvertakesEvents, etcd::test),
    (MutantId::EtcdWatchGoesBackwards, etcd::test),
    (MutantId::EtcdEventRepeated, etcd::test),
    (MutantId::EtcdStarvedStreamLosesEvent, etcd::test),
    (MutantId::EtcdCompactionDropsDeletion, etcd::test),
    (MutantId::EtcdFutureWatchGetsOlderEvents, etcd::test),
    (MutantId::EtcdRevisionFromLiveKeys, etcd::test),
    (MutantId::EtcdTxnSplitsReplicas, etcd::test),
    (MutantId::EtcdStaleReadAfterPause, etcd::test),
    (MutantId::EtcdDeposedLeaderRevokes, etcd::test),
    (MutantId::EtcdDeposedLeaderRenews, etcd::test),
    (MutantId::EtcdWriteRepeatedBlindly, etcd::test),
    (MutantId::EtcdBarrierRestarts, etcd::test),
    (MutantId::EtcdLostProposalAwaited, etcd::test),
    (MutantId::EtcdLockOutlivesLease, etcd::test),
    (MutantId::EtcdUpdatedAddressIgnored, etcd::test),
    (MutantId::EtcdRestoreRepeatsRevisions, etcd::restores::test),
    (MutantId::StorageViewHoldsSnapshot, storage::test),
    (MutantId::StorageSplitKeysIgnored, storage::test),
];

/// The addresses of `port` on the hosts `nodes`, as a list for a flag.
fn endpoints(nodes: impl IntoIterator<Item = NodeId>, port: u16) -> String {
    nodes.into_iter().map(|node| format!("n{node}:{port}")).collect::<Vec<_>>().join(",")
}

/// Locks what the oracles know. All hosts share it, and it survives their crashes.
fn lock<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock().expect("a panic ends the run")
}

fn main() -> ExitCode {
    let scenarios = SCENARIOS.map(|(name, scenario)| scenario(name, Mutants::default()));
    // `fuzz` without a name runs all tests, and must not fail because of the mutants.
    let arguments: Vec<_> = std::env::args_os().collect();
    let is_fuzzing = arguments.get(1).is_some_and(|command| command == "fuzz");
    let mutants = MUTANTS.into_iter().map(|(id, scenario)| (id, id.to_string(), scenario));
    let mutants = mutants.filter(|(_, name, _)| !is_fuzzing || arguments.contains(&name.into()));
    let mutants = mutants.map(|(id, name, scenario)| scenario(&name, Mutants::with(id)));
    eraft_testbed::main(scenarios.into_iter().chain(mutants))
}
