//! The script before the random faults.

use std::sync::OnceLock;
use std::time::Duration;

use eraft_etcd::proto::pb;
use eraft_testbed::{Node, Script};

use super::leases::Holder;
use super::operations::{Operation, Operations, key};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Prelude {
    /// The random faults may hit the bootstrap, which needs all members.
    Nothing,
    AwaitLeader,
    /// Requests wait at a paused leader while another one takes over. Random faults rarely get this timing right.
    PauseLeader,
}

/// A script cannot read settings.
static CHOSEN: OnceLock<Prelude> = OnceLock::new();

pub fn choose(node: &Node) {
    use Prelude::{AwaitLeader, Nothing, PauseLeader};
    let choices = [AwaitLeader, AwaitLeader, AwaitLeader, AwaitLeader, PauseLeader, Nothing];
    CHOSEN.get_or_init(|| node.setting("prelude", choices));
}

pub fn run(script: &mut Script<'_, Operations>) {
    script.wait_until("a member starts", |_| CHOSEN.get().is_some());
    if CHOSEN.get() == Some(&Prelude::Nothing) {
        return;
    }
    let leader = script.wait_for_leader();
    if CHOSEN.get() == Some(&Prelude::PauseLeader) {
        let follower = script.members().into_iter().find(|member| *member != leader).unwrap_or(leader);
        for (member, renewals) in [(leader, 3), (follower, 5)] {
            script
                .request(member, Operation::Lease(Holder { key: 0, renewals, stays: true, revokes: false }));
        }
        script.sleep(Duration::from_millis(150));
        let pause = script.fault("node.pause", &[leader], 0);
        script.sleep(Duration::from_millis(700));
        script.request(follower, Operation::PutAndRead(pb::PutRequest { key: key(1), ..Default::default() }));
        script.sleep(Duration::from_millis(400));
        script.end(pause);
    }
}
