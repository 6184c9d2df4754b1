//! Starting on a directory that a crash, corruption or an operator has left in each possible state.

use std::sync::Arc;

use eraft_base::types::{Index, Term};
use eraft_machine::kv::KvMachine;
use eraft_node::observe::NoObserver;
use eraft_node::replica::{APPLIED_KEY, Decision, Denial, FORMAT_VERSION, Options, Replica, Setup};
use eraft_node::service::recovery::force_new_group;
use eraft_proto::raft as pb;
use eraft_raft::{Entry, HardState, Payload};
use eraft_storage::StorageError;
use prost::Message as _;

use super::bench::{Bench, DONE, N1, N2, at, entry_key, filler};
use crate::drills::rig::{Disk, Pending};
use crate::drills::{Checked, in_case, mentions, ms, same};

/// A change to a directory whose log has the entries 11 to 14 of term 2, and whose state is at entry 12.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    Intact,
    StateAtLogStart,
    StateAtLogEnd,
    /// The node crashed while it switched to a snapshot.
    PreviousStoreLeft,
    PartialSnapshot,
    StateAheadOfLog,
    StateConflictsWithLog,
    StateBehindLog,
    OutdatedPointer,
    PreviousPointerAlone,
    UnknownTrust,
    SuspectButIntact,
    SuspectAndCorrupt,
    MissingState,
    MissingStateAlone,
    MissingStateWithCompleteLog,
    CorruptRecord,
    IncompleteRecord,
    CorruptRecordAlone,
    CorruptRecordWithCompleteLog,
    CorruptTwice,
    CorruptAtOpen,
    IoErrorAtOpen,
    PermissionDenied,
    MissingHardState,
    IncompleteHardState,
    TermBelowLog,
    EntryUnderOtherKey,
    EntryOfEarlierTerm,
    OtherFormat,
    InUse,
}

#[rustfmt::skip]
const CASES: [Case; 31] = {
    use Case::*;
    [
        Intact, StateAtLogStart, StateAtLogEnd, PreviousStoreLeft, PartialSnapshot, StateAheadOfLog,
        StateConflictsWithLog, StateBehindLog, OutdatedPointer, PreviousPointerAlone, UnknownTrust, SuspectButIntact,
        SuspectAndCorrupt, MissingState, MissingStateAlone, MissingStateWithCompleteLog, CorruptRecord, IncompleteRecord,
        CorruptRecordAlone, CorruptRecordWithCompleteLog, CorruptTwice, CorruptAtOpen, IoErrorAtOpen, PermissionDenied,
        MissingHardState, IncompleteHardState, TermBelowLog, EntryUnderOtherKey, EntryOfEarlierTerm, OtherFormat, InUse,
    ]
};

/// The state of a node that has started.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Started {
    applied: u64,
    /// The first and the last index.
    log: (u64, u64),
    hard: HardState,
    pointer: String,
    stores: Vec<u64>,
    waits_for_snapshot: bool,
    keeps_corrupt_store: bool,
}

pub(super) async fn directories(bench: &mut Bench) -> Checked {
    bench.directory.extend_log(14, 2);
    bench.directory.applied = at(12, 2);
    let directory = bench.directory.clone();
    for case in CASES {
        bench.directory = directory.clone();
        in_case(case, start(bench, case).await)?;
    }
    Ok(())
}

async fn start(bench: &mut Bench, case: Case) -> Checked {
    change_directory(bench, case);
    bench.format();
    change_disk(bench, case);
    let _other_process = (case == Case::InUse).then(|| bench.disk.memory.open_store("log"));
    let expected = match expected(case, bench.directory.number) {
        Ok(expected) => expected,
        Err(phrase) => {
            let stores = bench.disk.state_stores();
            mentions("the error", &bench.restart().await.err().unwrap_or_default(), &phrase, true)?;
            let left = bench.disk.state_stores();
            return same(
                "whether all stores are kept",
                stores.iter().all(|store| left.contains(store)),
                true,
            );
        }
    };
    // The repair is durable, so a second start finds the same.
    for _ in 0..2 {
        let node = bench.restart().await?;
        let status = node.status().await?;
        let found = Started {
            applied: status.applied,
            log: (status.log_first, status.log_last),
            hard: node.events().opened[0],
            pointer: node.disk.pointer(),
            stores: node.disk.state_stores(),
            waits_for_snapshot: status.behind.contains("snapshot"),
            keeps_corrupt_store: status
                .notice
                .contains(&format!("kept in stores/{}", bench.directory.store())),
        };
        same("the node", &found, &expected)?;
        let read = if found.waits_for_snapshot { Some(Decision::Refused(Denial::Unhealthy)) } else { DONE };
        same("a stale read", node.read_by(true, node.deadline()).settled().await, read)?;
    }
    Ok(())
}

fn change_directory(bench: &mut Bench, case: Case) {
    use Case::*;
    let is_alone = matches!(case, PreviousPointerAlone | MissingStateAlone | CorruptRecordAlone);
    let voters = if is_alone { 1 } else { bench.draw.between(2, 3) };
    bench.set_voters(voters);
    let directory = &mut bench.directory;
    match case {
        StateAtLogStart => directory.applied = at(10, 1),
        StateAtLogEnd => directory.applied = at(14, 2),
        StateAheadOfLog => directory.applied = at(15, 3),
        StateConflictsWithLog => (directory.applied, directory.hard.term) = (at(12, 3), Term(3)),
        StateBehindLog => directory.applied = at(9, 1),
        SuspectAndCorrupt => directory.is_corrupt = true,
        MissingStateWithCompleteLog | CorruptRecordWithCompleteLog => directory.complete_log(),
        TermBelowLog => directory.hard.term = Term(1),
        EntryOfEarlierTerm => directory.entries[2].term = Term(1),
        _ => {}
    }
}

fn change_disk(bench: &Bench, case: Case) {
    use Case::*;
    let (disk, store, number) = (&bench.disk, bench.directory.store(), bench.directory.number);
    let set =
        |store: &str, key: &[u8], value: Vec<u8>| disk.set_keys(store, vec![(key.to_vec(), Some(value))]);
    let corrupt_record = |number: u64| set(&format!("state.{number}"), APPLIED_KEY, vec![0xff; 3]);
    let create = |number: u64| set(&format!("state.{number}"), b"k/other", Vec::new());
    let fail_open = |error| disk.faults().open_error = Some((store.clone(), error));
    match case {
        PreviousStoreLeft => create(number - 1),
        PartialSnapshot => create(number + 1),
        OutdatedPointer => create(number + 2),
        PreviousPointerAlone => disk.set_file("state", format!("state.{}", number - 1)),
        UnknownTrust => disk.set_file("state", format!("{store} unknown")),
        SuspectButIntact | SuspectAndCorrupt => disk.set_file("state", format!("{store} suspect")),
        MissingState | MissingStateAlone | MissingStateWithCompleteLog => disk.remove_store(&store),
        CorruptRecord | CorruptRecordAlone | CorruptRecordWithCompleteLog => {
            corrupt_record(number);
            corrupt_record(number + 1);
        }
        IncompleteRecord => set(&store, APPLIED_KEY, pb::AppliedState::default().encode_to_vec()),
        CorruptTwice => {
            disk.set_file("state", format!("state.{} rebuilding", number + 1));
            corrupt_record(number + 1);
        }
        CorruptAtOpen => {
            fail_open(StorageError::Corrupt { path: store.clone(), offset: 0, reason: "checksum".into() })
        }
        IoErrorAtOpen => {
            fail_open(StorageError::Io { action: "opening".into(), reason: "input/output error".into() })
        }
        PermissionDenied => disk.faults().read_error = Some("Permission denied"),
        MissingHardState => {
            disk.remove_store("log");
            disk.set_keys("log", Vec::new());
        }
        IncompleteHardState => {
            set("log", b"h", pb::HardState { term: 2, ..Default::default() }.encode_to_vec())
        }
        EntryUnderOtherKey => {
            let entry = Entry { index: Index(15), term: Term(2), payload: Payload::Noop };
            set("log", &entry_key(16), pb::Entry::from(&entry).encode_to_vec());
        }
        OtherFormat => {
            let identity = pb::Identity { format_version: FORMAT_VERSION + 1, ..Default::default() };
            disk.set_file("identity", identity.encode_to_vec());
        }
        _ => {}
    }
}

/// Returns the node's state after the start, or a phrase of the error with which it must refuse to start.
fn expected(case: Case, number: u64) -> Result<Started, String> {
    use Case::*;
    let intact = Started {
        applied: 12,
        log: (11, 14),
        hard: HardState { term: Term(2), vote: Some(N2) },
        pointer: format!("state.{number}"),
        stores: vec![number],
        waits_for_snapshot: false,
        keeps_corrupt_store: false,
    };
    let next = number + 1;
    Ok(match case {
        Intact | PreviousStoreLeft | SuspectButIntact => intact,
        StateAtLogStart => Started { applied: 10, ..intact },
        StateAtLogEnd => Started { applied: 14, ..intact },
        PartialSnapshot => Started { stores: vec![number, next], ..intact },
        StateAheadOfLog => {
            Started { applied: 15, log: (16, 15), hard: HardState { term: Term(3), vote: None }, ..intact }
        }
        StateConflictsWithLog => {
            Started { log: (13, 12), hard: HardState { term: Term(3), ..intact.hard }, ..intact }
        }
        MissingState => Started {
            applied: 0,
            pointer: format!("state.{number} rebuilding"),
            waits_for_snapshot: true,
            ..intact
        },
        MissingStateWithCompleteLog => Started { applied: 0, log: (1, 14), ..intact },
        CorruptRecordWithCompleteLog => Started {
            applied: 0,
            log: (1, 14),
            pointer: format!("state.{next}"),
            stores: vec![next],
            ..intact
        },
        SuspectAndCorrupt | CorruptRecord | IncompleteRecord | CorruptTwice | CorruptAtOpen => Started {
            applied: 0,
            pointer: format!("state.{next} rebuilding"),
            stores: vec![number, next],
            waits_for_snapshot: true,
            keeps_corrupt_store: true,
            ..intact
        },
        StateBehindLog | MissingStateAlone => return Err("restore the missing files".into()),
        OutdatedPointer => return Err(format!("with the content state.{}", number + 2)),
        PreviousPointerAlone => return Err(format!("with the content state.{number}")),
        UnknownTrust => return Err("invalid content".into()),
        CorruptRecordAlone | IncompleteHardState | TermBelowLog | EntryUnderOtherKey | EntryOfEarlierTerm => {
            return Err("corrupt".into());
        }
        IoErrorAtOpen => return Err("input/output error".into()),
        PermissionDenied => return Err("Permission denied".into()),
        MissingHardState => return Err("the Raft log is missing".into()),
        OtherFormat => return Err("format mismatch".into()),
        InUse => return Err("already open".into()),
    })
}

/// A node names the option that keeps it from starting.
pub(super) async fn invalid_options(bench: &mut Bench) -> Checked {
    let valid = bench.options.replica.clone();
    for (name, options) in [
        ("inbox_capacity", Options { inbox_capacity: 0, ..valid.clone() }),
        ("inbox_batch_max", Options { inbox_batch_max: 0, ..valid.clone() }),
        ("reads_max", Options { reads_max: 0, ..valid.clone() }),
        ("client_streams_max", Options { client_streams_max: 0, ..valid.clone() }),
        ("peer_queue_capacity", Options { peer_queue_capacity: 0, ..valid.clone() }),
        ("snapshot_chunk_bytes_max", Options { snapshot_chunk_bytes_max: 0, ..valid.clone() }),
    ] {
        bench.options.replica = options;
        mentions("the error", &bench.start().await.err().unwrap_or_default(), name, true)?;
    }
    bench.options.replica = valid;
    bench.options.identity.nodes.remove(&N1);
    mentions("the error", &bench.start().await.err().unwrap_or_default(), "not among the 2", true)
}

/// An application opens a replica without a server on an empty volume. The replica stops with its last handle.
pub(super) async fn embedded(bench: &mut Bench) -> Checked {
    bench.set_voters(1);
    bench.set_election_ms(100);
    let (options, disk) = (bench.options.clone(), Disk::new(bench.clock.clone()));
    let setup = Setup {
        machine: KvMachine::default(),
        config: options.raft,
        identity: options.identity,
        options: options.replica,
        surroundings: bench.surroundings(),
        observer: Arc::new(NoObserver),
        volume: Arc::new(disk),
    };
    let replica = Replica::open(setup).await.map_err(|error| error.to_string())?;
    let handle = replica.handle();
    let never: eraft_env::BoxFuture<()> = Box::pin(std::future::pending());
    let exit = Pending::start(async move { replica.run(never).await.is_ok() });
    same("the first term", handle.leadership().begin().await, Term(1))?;
    let before = handle.disk_bytes().await.unwrap_or_default();
    let decision = handle.propose(filler(1_000), bench.clock.now().after(ms(10))).await;
    same("whether a proposal is entry 2", matches!(decision, Decision::Done(_, Index(2))), true)?;
    let grown = handle.disk_bytes().await.unwrap_or_default().saturating_sub(before);
    same("whether the disk usage includes the entry", (1_000..1_200).contains(&grown), true)?;
    drop(handle);
    same("the exit after the last handle is dropped", exit.settled().await, Some(true))
}

/// Forced recovery returns to a store that was set aside as corrupt if it is intact after all, and never discards a state.
pub(super) async fn recovery(bench: &mut Bench) -> Checked {
    let (number, surroundings) = (bench.directory.number, bench.surroundings());
    for (is_set_aside, is_corrupt) in [(true, false), (true, true), (false, true)] {
        bench.directory.is_corrupt = is_corrupt;
        bench.format();
        let pointer = if is_set_aside {
            format!("state.{} rebuilding", number + 1)
        } else {
            format!("state.{number} suspect")
        };
        bench.disk.set_file("state", pointer.clone());
        if is_set_aside {
            bench.disk.set_keys(&format!("state.{}", number + 2), Vec::new());
        }
        let is_recovered = force_new_group(&bench.disk, "bench~2", &surroundings).await.is_ok();
        let (pointer, stores) = match (is_set_aside, is_corrupt) {
            (true, false) => (bench.directory.store(), vec![number]),
            (true, true) => (pointer, vec![number, number + 2]),
            (false, _) => (pointer, vec![number]),
        };
        let found = (is_recovered, bench.disk.pointer(), bench.disk.state_stores());
        in_case(
            (is_set_aside, is_corrupt),
            same("the success, pointer and stores", found, (!is_corrupt, pointer, stores)),
        )?;
    }
    let error = force_new_group(&Disk::new(bench.clock.clone()), "bench~2", &surroundings).await.err();
    mentions(
        "the error for an empty directory",
        &error.map(|error| error.to_string()).unwrap_or_default(),
        "no file",
        true,
    )
}
