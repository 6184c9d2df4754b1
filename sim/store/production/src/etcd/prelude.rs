//! The script before the random faults.

use std::sync::OnceLock;
use std::time::Duration;

use eraft_etcd::proto::pb;
use eraft_testbed::{Node, NodeId, Script};

use super::leases::Holder;
use super::operations::{Operation, Operations, key, wrap};
use super::relay::{DISTURBED, Disturbance};
use crate::lock;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Prelude {
    /// The random faults may hit the bootstrap, which needs all members.
    Nothing,
    AwaitLeader,
    /// Requests wait at a paused leader while another one takes over. Random faults rarely get this timing right.
    PauseLeader,
    /// A follower must answer a read although it lags by more than an election timeout, and a renewal although it is lost once.
    BadLinks,
}

/// A script cannot read settings.
static CHOSEN: OnceLock<Prelude> = OnceLock::new();

pub fn choose(node: &Node) {
    use Prelude::{AwaitLeader, BadLinks, Nothing, PauseLeader};
    let choices = [AwaitLeader, AwaitLeader, AwaitLeader, AwaitLeader, PauseLeader, Nothing, BadLinks];
    CHOSEN.get_or_init(|| node.setting("prelude", choices));
}

pub fn run(script: &mut Script<'_, Operations>) {
    script.wait_until("a member starts", |_| CHOSEN.get().is_some());
    if CHOSEN.get() == Some(&Prelude::Nothing) {
        return;
    }
    let leader = script.wait_for_leader();
    let follower = script.members().into_iter().find(|member| *member != leader).unwrap_or(leader);
    if needs_relays() {
        disturb_links(script, leader, follower);
    } else if CHOSEN.get() == Some(&Prelude::PauseLeader) {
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

pub fn needs_relays() -> bool {
    CHOSEN.get() == Some(&Prelude::BadLinks)
}

fn disturb_links(script: &mut Script<'_, Operations>, leader: NodeId, follower: NodeId) {
    const STEP: Duration = Duration::from_millis(100);
    const LAG_STEPS: u32 = 5;
    let put = pb::PutRequest { key: key(1), ..Default::default() };
    script.call(follower, Operation::PutAndRead(put.clone()));
    *lock(&DISTURBED) = Some((leader, Disturbance::LoseCall));
    script.call(follower, Operation::RequireRenewal);
    // The lag grows slowly, so that no heartbeat seems to be missing. The writes outlast the read's timeout.
    for step in 1..=LAG_STEPS + 20 {
        *lock(&DISTURBED) = Some((follower, Disturbance::Lag(STEP * step.min(LAG_STEPS))));
        script.request(leader, Operation::Request(wrap(pb::request_op::Request::RequestPut(put.clone()))));
        script.sleep(STEP);
        if step == LAG_STEPS {
            script.request(follower, Operation::RequireRead);
        }
    }
    *lock(&DISTURBED) = None;
}
