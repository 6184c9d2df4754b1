//! Tests of a follower that has lost everything: it gets the state back, even if it crashes on the way.

use std::collections::BTreeSet;
use std::time::Duration;

use eraft_client::Outcome;
use eraft_node::replica::Options;
use eraft_proto::admin::Status;
use eraft_storage::memory::MemoryVolume;

use super::common::wait_for;
use super::nodes::{Group, short_log};
use super::volume::{Orders, Watched, copy};

const KEYS: usize = 8;
const VALUE_BYTES: usize = 1 << 10;

/// The steps of installing a snapshot, in order.
const ARROWS: [&str; 5] = ["open state.1", "write state.1", "replace state", "write log", "remove state.0"];

/// The number of writes before the snapshot comes differs between processes, so some rounds may end too early.
const ROUNDS_MAX: usize = 5;

/// Snapshots come in several chunks.
fn options() -> Options {
    Options { snapshot_chunk_bytes_max: 2 << 10, ..short_log() }
}

/// Starts two of three nodes. They hold all keys but only the end of the log. Also returns the disk of the third node,
/// which stopped right after the bootstrap.
fn group(options: Options) -> (Group, [Watched; 2], MemoryVolume) {
    let mut group = Group::new(3, options);
    let volumes = [(); 2].map(|()| Watched::new(MemoryVolume::new(), Orders::default()));
    for (id, volume) in (1..).zip(&volumes) {
        group.start(id, volume);
    }
    let early = MemoryVolume::new();
    group.start(3, &Watched::new(early.clone(), Orders::default()));
    wait_for("the third follows", || group.status(3).filter(|status| status.leader != 0));
    group.end(3);
    let client = group.client();
    for number in 0..KEYS {
        let put = client.put(format!("key {number}").into(), vec![number as u8; VALUE_BYTES].into());
        assert_eq!(group.here.block_on(put), Outcome::Ok(()));
    }
    let is_compacted = |status: Status| status.role == "leader" && status.log_first > 4;
    wait_for("the leader's log is compacted", || {
        [1, 2].into_iter().filter_map(|id| group.status(id)).any(is_compacted).then_some(())
    });
    (group, volumes, early)
}

fn leader(group: &Group) -> Status {
    wait_for("a leader", || {
        [1, 2].into_iter().filter_map(|id| group.status(id)).find(|status| status.role == "leader")
    })
}

/// Returns the status of node 3 once it holds the same as node 1.
fn caught_up(group: &Group) -> Option<Status> {
    let (one, three) = (group.status(1)?, group.status(3)?);
    (one.applied == three.applied && one.replica_hash == three.replica_hash).then_some(three)
}

/// To install a snapshot a node receives, verifies and syncs it, switches the pointer, resets the log and removes the
/// old state. The process ends at each of these steps, once before the step happens and once just after it. The next
/// process completes the installation each time.
#[test]
#[ignore = "slow"]
fn eraft_b29_a_crash_at_each_step_of_installing_a_snapshot() {
    let (mut group, volumes, early) = group(options());
    let (mut crashed_at, mut resumed) = (BTreeSet::new(), 0);
    for _ in 0..ROUNDS_MAX {
        if ARROWS.iter().all(|arrow| crashed_at.contains(*arrow)) {
            break;
        }
        resumed += crash_at_each_step(&mut group, &volumes, &early, &mut crashed_at);
    }
    for arrow in ARROWS {
        assert!(crashed_at.contains(arrow), "no crash at {arrow:?}: {crashed_at:?}");
    }
    assert!(resumed > 2, "{resumed} of the second processes went on where the first had ended");
}

/// Ends the process at each step. Returns how many of the second processes went on where the first had ended.
fn crash_at_each_step(
    group: &mut Group,
    volumes: &[Watched; 2],
    early: &MemoryVolume,
    crashed_at: &mut BTreeSet<String>,
) -> usize {
    let mut resumed = 0;
    for step in 0.. {
        for happens in [false, true] {
            let disk = group.here.block_on(copy(early));
            let volume =
                Watched::new(disk.clone(), Orders { crash_at: Some(step), happens, ..Orders::default() });
            group.start(3, &volume);
            wait_for("it crashes or catches up", || {
                (volume.crashed().is_some() || caught_up(group).is_some()).then_some(())
            });
            group.end(3);
            // The last steps run in the background, so a node can report that it has caught up and still crash at one.
            let Some(what) = volume.crashed() else {
                change_leader(group, volumes);
                return resumed;
            };
            group.start(3, &Watched::new(disk, Orders::default()));
            let status = wait_for("the next process catches up", || caught_up(group));
            resumed +=
                usize::from((1..(KEYS * VALUE_BYTES) as u64).contains(&status.snapshot_received_bytes));
            group.end(3);
            crashed_at.insert(what);
            change_leader(group, volumes);
        }
    }
    resumed
}

/// Makes another node lead. The next round starts node 3 from an early disk again, and a leader relies on what a
/// follower has acknowledged to it. (The votes that the disk has forgotten do no harm, because the other two nodes
/// decide.)
fn change_leader(group: &mut Group, volumes: &[Watched; 2]) {
    let led = leader(group).node_id;
    group.end(led);
    group.start(led, &volumes[led as usize - 1]);
}

/// A snapshot may take much longer than one silence, as long as it makes progress. A limit of six silences would make a
/// slow one begin anew for ever.
#[test]
fn eraft_b16_a_snapshot_that_is_slow_but_moves_is_not_given_up() {
    let options = Options { snapshot_silence_ms: 100, snapshot_chunk_bytes_max: 512, ..options() };
    let (mut group, _volumes, early) = group(options);
    let write_time = Duration::from_millis(90);
    group.start(3, &Watched::new(early, Orders { write_time, ..Orders::default() }));
    let status = wait_for("it catches up", || caught_up(&group));
    let leader = leader(&group);
    assert!(status.snapshot_received_bytes > (KEYS * VALUE_BYTES) as u64 - 1, "in one process");
    assert!(leader.snapshot_sent_bytes < 2 * (KEYS * VALUE_BYTES) as u64, "{leader:?}");
}

/// A receiver whose sender has given up goes on writing what has come, and meanwhile refuses the next stream. It gets the
/// rest of the same snapshot all the same, though the group has gone on.
#[test]
fn a_receiver_that_was_busy_gets_the_rest_of_the_same_snapshot() {
    const LARGE_KEYS: usize = 12;
    const LARGE_BYTES: usize = 512 << 10;
    // The sender gives up as soon as the buffers are full, because each chunk takes longer to write than its patience.
    let options = Options {
        election_timeout_ms: (300, 600),
        snapshot_chunk_bytes_max: LARGE_BYTES,
        snapshot_silence_ms: 100,
        ..options()
    };
    let write_time = Duration::from_millis(200);
    let (mut group, _volumes, early) = group(options);
    let client = group.client();
    let put = |group: &Group, key: String, value: Vec<u8>| {
        assert_eq!(group.here.block_on(client.put(key.into(), value.into())), Outcome::Ok(()));
    };
    for number in 0..LARGE_KEYS {
        put(&group, format!("large {number}"), vec![7; LARGE_BYTES]);
    }
    wait_for("the log is compacted", || (leader(&group).log_bytes < 4 << 10).then_some(()));
    group.start(3, &Watched::new(early, Orders { write_time, ..Orders::default() }));
    for number in 0..10 {
        put(&group, format!("later {number}"), vec![7]);
        std::thread::sleep(Duration::from_millis(100));
    }
    let status = wait_for("it catches up", || caught_up(&group));
    // What was under way when a stream ended comes again.
    let received_bytes = status.snapshot_received_bytes;
    assert!(received_bytes < (2 * LARGE_KEYS * LARGE_BYTES) as u64, "{received_bytes} bytes came");
}
