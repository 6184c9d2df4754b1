//! The fault `ops.directories`: an operator wipes, copies, restores and moves the data directories of nodes and of whole clusters, in a
//! random order. Some of these acts lose data or make a second history on purpose, so they use a separate cluster.
//!
//! After each act, the oracle admin.directories requires that all members are ready with equal states, and that the cluster has every
//! acknowledged key and none that was written to a copy.

mod cluster;
mod restored_groups;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use eraft_env::random::Draw;
use eraft_proto::admin::notice::Cause;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::ADMIN_DIRECTORIES;
use eraft_sim_pure::statement;
use eraft_sim_pure::timeline::OPERATOR_ACTION;
use madsim::net::NetSim;
use madsim::net::ipvs::{Scheduler, ServiceAddr};
use madsim::time::sleep;

use super::{Admin, Order, while_operator};
use cluster::{Cluster, PATIENCE};

const ACTS_PER_FAULT: usize = 3;
/// The deadline of a write to a copy, which may be refused.
const ATTEMPT: Duration = Duration::from_millis(500);
/// A group reports new addresses, and rejects a duplicate, within this time.
const REACTS_WITHIN: Duration = Duration::from_millis(1_500);
/// A new leader has compared its members with the config twice within this time.
const COMPARES_WITHIN: Duration = Duration::from_secs(6);
/// The prefix of the keys that are written to copies.
const OF_COPY: &str = "copy/";

#[derive(Clone, Copy, PartialEq)]
enum Act {
    MoveAll,
    CopyAll,
    CloneAll,
    Wipe,
    Move,
    ChangeAddresses,
    Duplicate,
    Restore,
    RestoreAll,
}

/// A group of one can only be moved or copied as a whole, by the first three.
const ACTS: [Act; 10] = {
    use Act::*;
    [MoveAll, CopyAll, CloneAll, Wipe, Move, ChangeAddresses, Duplicate, Restore, RestoreAll, RestoreAll]
};

impl Act {
    fn description(self) -> &'static str {
        match self {
            Self::MoveAll => "moves all nodes to new addresses",
            Self::CopyAll => "starts copies of all nodes at new addresses",
            Self::CloneAll => "clones all nodes with `eraft data clone`",
            Self::Wipe => "restarts a member on an empty disk",
            Self::Move => "moves a member to a new address",
            Self::ChangeAddresses => "gives each member a new address, and later removes the old ones",
            Self::Duplicate => "starts a copy of a running member",
            Self::Restore => "restores an older snapshot of a member",
            Self::RestoreAll => "restores snapshots of different times, and starts the latest one last",
        }
    }
}

/// The operator of one separate cluster.
struct Operator {
    cluster: Cluster,
    draw: Draw,
    acknowledged: BTreeSet<Bytes>,
    writes: u64,
    /// Whether a member has been duplicated. Its group then rejects a new address for a minute.
    has_duplicated: bool,
}

impl Admin {
    pub(super) async fn handle_directories(self: Arc<Self>, Order { mut draw, .. }: Order) -> bool {
        let (size, is_sharded) =
            *draw.pick(&[(3, false), (3, true), (3, true), (1, true)]).expect("there are shapes");
        let mut act = "bootstraps";
        let result = async {
            let cluster = Cluster::start(self.clone(), size, is_sharded).await?;
            let mut operator =
                Operator { cluster, draw, acknowledged: BTreeSet::new(), writes: 0, has_duplicated: false };
            operator.check().await?;
            for _ in 0..ACTS_PER_FAULT {
                let next = operator.choose();
                act = next.description();
                self.world.watcher.note(
                    "operator",
                    OPERATOR_ACTION,
                    &format!("{act}, in a separate cluster"),
                );
                operator.perform(next).await?;
                operator.check().await?;
            }
            operator.cluster.discard();
            Ok::<_, Statement>(())
        };
        let failure = result.await.err();
        let kind = if is_sharded { "sharded" } else { "unsharded" };
        let activity = format!("{act}, in a separate {kind} cluster with a group of {size}");
        self.world.verify(ADMIN_DIRECTORIES, failure.map(|what| while_operator(&activity, what)));
        true
    }
}

impl Operator {
    fn choose(&mut self) -> Act {
        let possible = if self.cluster.size == 1 { &ACTS[..3] } else { &ACTS[..] };
        match *self.draw.pick(possible).expect("there are acts") {
            Act::Move | Act::ChangeAddresses if self.has_duplicated => Act::MoveAll,
            act => act,
        }
    }

    async fn perform(&mut self, act: Act) -> Result<(), Statement> {
        let member = self.draw.below(self.cluster.size as u64) as usize;
        match act {
            Act::MoveAll => {
                self.cluster.stop_all();
                self.cluster = self.copy_of_all();
                self.cluster.start_all();
                self.cluster.confirm_move().await?;
            }
            Act::CopyAll | Act::CloneAll => self.run_copy(act == Act::CloneAll).await?,
            Act::Wipe => self.restart_on(member, None),
            Act::Move => self.move_member(member),
            Act::ChangeAddresses => self.change_addresses().await?,
            Act::Duplicate => {
                let mut with_duplicate = self.cluster.clone();
                with_duplicate.copy_to_new_machine(member);
                with_duplicate.start_node(member);
                sleep(REACTS_WITHIN).await;
                self.check().await?;
                with_duplicate.restore(member, None);
                self.has_duplicated = true;
            }
            Act::Restore => {
                let snapshot = self.cluster.snapshot(member);
                self.check().await?;
                self.restart_on(member, Some(snapshot));
            }
            Act::RestoreAll => self.restore_all(member).await?,
        }
        Ok(())
    }

    fn restart_on(&self, member: usize, snapshot: Option<eraft_sim_cluster::disk::DirectoryCopy>) {
        self.cluster.restore(member, snapshot);
        self.cluster.start_node(member);
    }

    fn move_member(&mut self, member: usize) {
        self.cluster.stop(member);
        self.cluster.copy_to_new_machine(member);
        self.cluster.start_node(member);
    }

    fn copy_of_all(&self) -> Cluster {
        let mut copy = self.cluster.clone();
        (0..copy.nodes.len()).for_each(|place| copy.copy_to_new_machine(place));
        copy
    }

    /// Each old address leads to its member until all have new ones, as on a machine with two addresses.
    async fn change_addresses(&mut self) -> Result<(), Statement> {
        // madsim's gRPC connections use its UDP addresses.
        let net = NetSim::current();
        let old: Vec<_> =
            self.cluster.nodes.iter().map(|node| ServiceAddr::Udp(node.address.to_string())).collect();
        for (member, old) in old.iter().enumerate().take(self.cluster.size) {
            self.move_member(member);
            net.global_ipvs().add_service(old.clone(), Scheduler::RoundRobin);
            net.global_ipvs().add_server(old.clone(), &self.cluster.nodes[member].address.to_string());
            self.cluster.settle().await?;
        }
        sleep(COMPARES_WITHIN).await;
        old.into_iter().for_each(|old| net.global_ipvs().del_service(old));
        Ok(())
    }

    /// Stops and copies all nodes, starts the originals and the copies in a random order, and writes to the copy meanwhile.
    async fn run_copy(&mut self, is_renamed: bool) -> Result<(), Statement> {
        self.cluster.stop_all();
        let mut copy = self.copy_of_all();
        if is_renamed {
            copy.rename().await?;
        }
        let places = 0..copy.nodes.len();
        let mut starts: Vec<(bool, usize)> =
            places.flat_map(|place| [(false, place), (true, place)]).collect();
        self.draw.shuffle(&mut starts);
        // While the original's controller is down, its copy cannot be told from a controller that has moved.
        if let Some(ctrler) =
            starts.iter().position(|(is_copy, place)| !is_copy && Some(*place) == copy.ctrler())
        {
            let first = starts.iter().position(|(is_copy, _)| !is_copy).expect("it is one");
            starts.swap(first, ctrler);
        }
        for (is_copy, place) in starts {
            if is_copy { &copy } else { &self.cluster }.start_node(place);
            if self.draw.chance(0.5) {
                let _ = copy.put(&self.next_key(OF_COPY), 2 * ATTEMPT).await;
            }
        }
        self.check().await?;
        let key = self.next_key(OF_COPY);
        let _ = copy.put(&key, ATTEMPT).await;
        if is_renamed || copy.ctrler().is_none() {
            // The original refuses a clone's clients, until the cloned group has reported its addresses.
            copy.confirm_move().await?;
            sleep(REACTS_WITHIN).await;
            copy.put(&key, PATIENCE).await.map_err(|why| statement!("the copy takes no write: {why}"))?;
        }
        copy.discard();
        Ok(())
    }

    /// Restores all members, of which `latest` has a later snapshot. The manual tells to start that one first.
    async fn restore_all(&mut self, latest: usize) -> Result<(), Statement> {
        let others: Vec<usize> = (0..self.cluster.size).filter(|member| *member != latest).collect();
        let earlier: Vec<_> = others.iter().map(|member| self.cluster.snapshot(*member)).collect();
        let in_earlier = self.acknowledged.clone();
        for _ in 0..*self.draw.pick(&[0, 1, 1, 2]).expect("there are counts") {
            let leader = self.cluster.settle().await?;
            self.cluster.start_node(leader);
        }
        self.check().await?;
        self.cluster.restore(latest, Some(self.cluster.snapshot(latest)));
        for (member, snapshot) in others.iter().zip(earlier) {
            self.restart_on(*member, Some(snapshot));
        }
        self.acknowledged = in_earlier;
        // The group either passes the end of the lost entries, which the latest member would otherwise take for its own, or stays idle.
        for _ in 0..*self.draw.pick(&[0, 4, 4]).expect("there are counts") {
            self.write().await?;
        }
        let is_leader_replaced = self.draw.chance(0.6);
        let settled = || self.cluster.until(&others, |statuses| self.cluster.check_settled(statuses));
        let leader = settled().await?;
        // A new leader does not send the entries that a follower seems to have, so only the hashes can show a difference.
        if is_leader_replaced {
            self.cluster.start_node(leader);
            settled().await?;
        }
        self.cluster.start_node(latest);
        let all = Vec::from_iter(0..self.cluster.size);
        let asks_for_wipe = self.cluster.until(&all, |statuses| {
            let contradicts = |status: &eraft_proto::admin::Status| {
                status.notices.iter().any(|it| it.cause() == Cause::Contradiction)
            };
            let is_left_out = contradicts(&statuses[latest]) && statuses[latest].leader == 0;
            if is_left_out && !others.iter().any(|member| contradicts(&statuses[*member])) {
                return Ok(true);
            }
            self.cluster.check_settled(statuses).map(|_| false)
        });
        if asks_for_wipe.await? {
            let leader = settled().await?;
            self.fail_leader_beside(latest, leader).await?;
            self.restart_on(latest, None);
        }
        Ok(())
    }

    /// Stops the `leader` for a while, and checks that the `contradicted` member does not succeed it, even after a restart.
    async fn fail_leader_beside(&mut self, contradicted: usize, leader: usize) -> Result<(), Statement> {
        self.cluster.stop(leader);
        if self.draw.chance(0.5) {
            self.cluster.start_node(contradicted);
        }
        sleep(REACTS_WITHIN).await;
        let status = self.cluster.status(contradicted).await?;
        if status.leader == status.node_id {
            return Err(format!(
                "member {} leads, although its group has contradicted its log",
                status.node_id
            )
            .into());
        }
        self.cluster.start_node(leader);
        let others: Vec<usize> = (0..self.cluster.size).filter(|member| *member != contradicted).collect();
        self.cluster.until(&others, |statuses| self.cluster.check_settled(statuses)).await?;
        Ok(())
    }

    fn next_key(&mut self, prefix: &str) -> Bytes {
        self.writes += 1;
        format!("{prefix}{}", self.writes).into()
    }

    async fn write(&mut self) -> Result<(), Statement> {
        let key = self.next_key("key/");
        self.cluster
            .put(&key, PATIENCE)
            .await
            .map_err(|why| statement!("the cluster takes no write: {why}"))?;
        self.acknowledged.insert(key);
        Ok(())
    }

    /// Writes a key, waits for the members, and compares the cluster's keys with the acknowledged ones.
    async fn check(&mut self) -> Result<(), Statement> {
        self.write().await?;
        self.cluster.settle().await?;
        let keys =
            self.cluster.keys().await.map_err(|why| statement!("the cluster serves no read: {why}"))?;
        if let Some(key) = keys.iter().find(|key| key.starts_with(OF_COPY.as_bytes())) {
            return Err(format!(
                "the original has the key \"{}\", which was written to its copy",
                key.escape_ascii()
            )
            .into());
        }
        match self.acknowledged.iter().find(|key| !keys.contains(key)) {
            Some(key) => Err(format!("the acknowledged key \"{}\" is missing", key.escape_ascii()).into()),
            None => Ok(()),
        }
    }
}
