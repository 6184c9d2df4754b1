//! Tests of data directories that were copied.

use std::sync::Arc;

use eraft_base::types::NodeId;
use eraft_client::Outcome;
use eraft_node::replica::Options;
use eraft_storage::memory::MemoryVolume;

use super::common::{PATIENCE, free_addresses, wait_for, wait_until};
use super::nodes::Group;
use super::volume::copy;

/// Three nodes, with the disk of each, and the id of one that follows.
fn started() -> (Group, [MemoryVolume; 3], u64) {
    let options = Options {
        heartbeat_ms: 20,
        election_timeout_ms: (150, 300),
        peer_silence_ms: 300,
        reconnect_backoff_ms: (5, 20),
        ..Options::default()
    };
    let mut group = Group::new(3, options);
    let disks = [(); 3].map(|()| MemoryVolume::default());
    for (id, disk) in (1..).zip(&disks) {
        group.start_on(id, Arc::new(disk.clone()));
    }
    put(&group, "first");
    let follows = |id: &u64| group.status(*id).is_some_and(|status| status.role == "follower");
    let follower = wait_for("somebody follows", || (1..=3).find(follows));
    (group, disks, follower)
}

fn put(group: &Group, value: &'static str) {
    let client = group.client();
    assert_eq!(group.here.block_on(client.put("a".into(), value.into())), Outcome::Ok(()));
}

/// Waits until node `id` has applied all that the others have.
fn catches_up(group: &Group, id: u64) {
    let applied = |id| group.status(id).map_or(0, |status| status.applied);
    wait_until(|| {
        let (own, last) = (applied(id), (1..=3).map(applied).max());
        if Some(own) == last { Ok(()) } else { Err((own, last)) }
    });
}

/// The leader once sent such a member nothing at all, for as long as it led, and nothing said so.
#[test]
fn a_member_on_an_older_copy_of_its_disk_gets_what_it_lacks() {
    let (mut group, disks, id) = started();
    let disk = &disks[id as usize - 1];
    group.end(id);
    let older = group.here.block_on(copy(disk));
    group.start_on(id, Arc::new(disk.clone()));
    for value in ["second", "third", "fourth"] {
        put(&group, value);
    }
    catches_up(&group, id);
    group.end(id);
    group.start_on(id, Arc::new(older));
    catches_up(&group, id);
}

/// Both once voted as one member, and acknowledged writes were lost when one of the others failed. When the second one was
/// started again just while the first one restarted, it took its place and kept it out.
#[test]
fn a_second_process_on_a_copy_of_a_disk_ends() {
    let (mut group, disks, id) = started();
    let disk = &disks[id as usize - 1];
    group.end(id);
    let [copied, again] = [(); 2].map(|()| group.here.block_on(copy(disk)));
    group.start_on(id, Arc::new(disk.clone()));
    catches_up(&group, id);
    let recorded = group.nodes.insert(NodeId(id), free_addresses(1)[&NodeId(1)]).expect("it was there");
    let second = group.process(id, Arc::new(copied));
    let ended = group.here.block_on(async { tokio::time::timeout(PATIENCE, second).await });
    let Ok(Err(error)) = &ended else { panic!("it must not go on: {ended:?}") };
    let says = format!("n{id} runs at {recorded} already");
    assert!(error.to_string().starts_with(&says), "{error}");

    group.end(id);
    group.nodes.insert(NodeId(id), free_addresses(1)[&NodeId(1)]);
    let _second = group.here.spawn(group.process(id, Arc::new(again)));
    let mut asked = 0;
    wait_for("it asks for votes, and nobody hears it", || {
        let asks = group.status(id).is_some_and(|status| status.role == "pre-candidate");
        asked = if asks { asked + 1 } else { 0 };
        (asked == 30).then_some(())
    });
    group.nodes.insert(NodeId(id), recorded);
    group.start_on(id, Arc::new(disk.clone()));
    put(&group, "second");
    catches_up(&group, id);
}
