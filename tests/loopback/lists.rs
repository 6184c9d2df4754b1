//! Tests of nodes that are started with another list of addresses than before.

use std::sync::Arc;

use eraft_base::types::NodeId;
use eraft_client::Outcome;
use eraft_node::replica::Options;
use eraft_storage::memory::MemoryVolume;

use super::common::{free_addresses, wait_until};
use super::nodes::Group;

fn put(group: &Group, value: &'static str) {
    let client = group.client();
    assert_eq!(group.here.block_on(client.put("a".into(), value.into())), Outcome::Ok(()));
}

/// Only the member's own list says where it is now. The others once sent to the old address for as long as they ran.
#[test]
fn a_member_is_found_where_it_says_that_it_is() {
    let mut group = Group::new(3, Options::default());
    let disks = [1, 2, 3].map(|id| (id, MemoryVolume::default()));
    for (id, disk) in &disks {
        group.start_on(*id, Arc::new(disk.clone()));
    }
    put(&group, "1");
    group.end(3);
    group.nodes.insert(NodeId(3), free_addresses(1)[&NodeId(1)]);
    group.start_on(3, Arc::new(disks[2].1.clone()));
    put(&group, "2");
    let applied = |id| group.status(id).map_or(0, |status| status.applied);
    let last = applied(1).max(applied(2));
    wait_until(|| if applied(3) >= last { Ok(()) } else { Err((applied(3), last)) });
}

/// The two new nodes of the list must not form a majority without the one that has the data.
#[test]
fn a_group_of_one_with_a_list_of_three_stays_one_and_keeps_its_data() {
    let mut group = Group::new(3, Options::default());
    let (all, disk) = (group.nodes.clone(), MemoryVolume::default());
    group.nodes.retain(|node, _| *node == NodeId(1));
    group.start_on(1, Arc::new(disk.clone()));
    put(&group, "1");
    group.end(1);
    group.nodes = all;
    for (id, disk) in [(1, disk), (2, MemoryVolume::default()), (3, MemoryVolume::default())] {
        group.start_on(id, Arc::new(disk));
    }
    let says = |id, words: &str| {
        wait_until(|| match group.status(id) {
            Some(status) if status.notice.contains(words) => Ok(()),
            status => Err(status.map(|status| status.notice)),
        });
    };
    says(2, "n1 belongs to a group that does not include this node (members: n1)");
    says(1, "the group's members are n1, but --cluster lists n1, n2, n3");
    assert_eq!(group.here.block_on(group.client().get("a".into())), Outcome::Ok(Some("1".into())));
}
