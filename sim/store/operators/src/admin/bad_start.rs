//! The fault `ops.bad_start`: a node is started on a copy of a member's data directory, with a wrong identity or with a
//! part of the directory damaged. The node is isolated, so the member's group is not affected.
//!
//! The oracle admin.bad_start checks the table in docs/operate/TROUBLESHOOTING.md. A node that has lost only its state starts
//! with its whole log. Any other node refuses to start, because it could forget votes or acknowledged entries.

use std::sync::Arc;

use bytes::Bytes;
use eraft_base::types::NodeId;
use eraft_env::random::Draw;
use eraft_node::observe::NoObserver;
use eraft_node::replica::{APPLIED_KEY, Identity, Service};
use eraft_sim_cluster::disk::{DirectoryCopy, DiskSim};
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::ADMIN_BAD_START;
use eraft_sim_pure::statement;

use super::Admin;
use super::{CLUSTER_NAME, FIRST_SEPARATE_DISK, Order, ensure};

/// Neither a protobuf message nor the name of a store.
const GARBAGE: &[u8] = b"\xff\xff\xff";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Defect {
    OtherClusterName,
    OtherNodeId,
    OtherService,
    MissingIdentityFile,
    EmptyIdentityFile,
    CorruptGroupFile,
    CorruptStatePointer,
    MissingLog,
    MissingHardState,
    MissingEntry,
    CorruptEntry,
    MissingState,
    CorruptStateRecord,
}

impl Defect {
    fn description(self) -> &'static str {
        match self {
            Self::OtherClusterName => "another cluster name",
            Self::OtherNodeId => "another node ID",
            Self::OtherService => "another kind of service",
            Self::MissingIdentityFile => "no identity file",
            Self::EmptyIdentityFile => "an empty identity file",
            Self::CorruptGroupFile => "a corrupt group file",
            Self::CorruptStatePointer => "a corrupt pointer to the state store",
            Self::MissingLog => "no log store",
            Self::MissingHardState => "no record of the term and vote",
            Self::MissingEntry => "a missing log entry",
            Self::CorruptEntry => "a corrupt log entry",
            Self::MissingState => "no state store",
            Self::CorruptStateRecord => "a corrupt record of the applied state",
        }
    }
}

const DEFECTS: [Defect; 13] = [
    Defect::OtherClusterName,
    Defect::OtherNodeId,
    Defect::OtherService,
    Defect::MissingIdentityFile,
    Defect::EmptyIdentityFile,
    Defect::CorruptGroupFile,
    Defect::CorruptStatePointer,
    Defect::MissingLog,
    Defect::MissingHardState,
    Defect::MissingEntry,
    Defect::CorruptEntry,
    Defect::MissingState,
    Defect::CorruptStateRecord,
];

impl Admin {
    pub(super) async fn start_on_bad_copy(self: Arc<Self>, mut order: Order) -> bool {
        let (id, place) = (order.node, Place::of(order.node));
        if self.is_outside(id)
            || self.world.is_recovered(place)
            || self.world.nodes_of(place).len() < 2
            || self.world.rotten.lock().contains(&id)
        {
            return false;
        }
        let service = match place {
            Place::Alone => Service::Kv,
            Place::Ctrlers => Service::Ctrler,
            Place::Group(group) => Service::Shard(group),
        };
        let nodes = self.world.nodes_of(place).into_iter().map(|id| (id, places::address(id))).collect();
        let mut identity = Identity { cluster_id: CLUSTER_NAME.to_owned(), service, id, nodes };
        let (mut copy, (_, (_, last))) = (self.world.disk.copy(id), self.world.log_of(id));
        let defect = *order.draw.pick(&DEFECTS).expect("there are defects");
        if last == 0 || self.introduce(defect, &mut identity, &mut copy, &mut order.draw).is_none() {
            return false;
        }
        self.world
            .watcher
            .remark(&places::name(id), format_args!("has its disk copied, with {}", defect.description()));
        let disk = NodeId(FIRST_SEPARATE_DISK + self.serial());
        self.world.disk.restore(disk, copy);
        let node = self.start_isolated(
            identity,
            move || Arc::new(DiskSim::current().volume(disk)),
            Arc::new(NoObserver),
        );
        let started_with = match node.ready.await {
            Ok(replica) => replica.status().await.map(|status| status.log_last),
            Err(_) => None,
        };
        self.world.handle.kill(node.machine);
        self.world.disk.replace(disk);
        self.world.verify(ADMIN_BAD_START, check_start(id, defect, last, started_with).err());
        true
    }

    /// Applies `defect` to a node's identity or to the copy of its directory. Returns `None` if the log is too short.
    fn introduce(
        &self,
        defect: Defect,
        identity: &mut Identity,
        copy: &mut DirectoryCopy,
        draw: &mut Draw,
    ) -> Option<()> {
        let (log, state) =
            (self.world.disk.durable(identity.id, "log")?, self.world.state_store(identity.id));
        let entries: Vec<&Bytes> = log.keys().filter(|key| key.starts_with(b"e")).collect();
        // A log without its last entry is a valid log.
        let entry = entries.split_last().and_then(|(_, earlier)| draw.pick(earlier)).map(|key| &key[..]);
        match defect {
            Defect::OtherClusterName => identity.cluster_id.push('2'),
            Defect::OtherNodeId => identity.id = *identity.nodes.keys().find(|id| **id != identity.id)?,
            Defect::OtherService if identity.service == Service::Kv => identity.service = Service::Ctrler,
            Defect::OtherService => identity.service = Service::Kv,
            Defect::MissingIdentityFile => copy.set_file("identity", None),
            Defect::EmptyIdentityFile => copy.set_file("identity", Some(&[])),
            Defect::CorruptGroupFile => copy.set_file("group", Some(GARBAGE)),
            Defect::CorruptStatePointer => copy.set_file("state", Some(GARBAGE)),
            Defect::MissingLog => copy.remove_store("log"),
            Defect::MissingHardState => copy.set_key("log", entry.map(|_| &b"h"[..])?, None),
            Defect::MissingEntry => copy.set_key("log", entry?, None),
            Defect::CorruptEntry => copy.set_key("log", entry?, Some(GARBAGE)),
            Defect::MissingState => copy.remove_store(&state),
            Defect::CorruptStateRecord => copy.set_key(&state, APPLIED_KEY, Some(GARBAGE)),
        }
        Some(())
    }
}

/// Checks a start with `defect` on a log that ends at `last`. `started_with` is the end of the log if the node started.
fn check_start(id: NodeId, defect: Defect, last: u64, started_with: Option<u64>) -> Result<(), Statement> {
    let expected = matches!(defect, Defect::MissingState | Defect::CorruptStateRecord).then_some(last);
    ensure(started_with == expected, || {
        let outcome = |log: Option<u64>| {
            log.map_or("a refusal to start".to_owned(), |index| {
                format!("a start with a log up to entry {index}")
            })
        };
        statement!(
            "starting a copy of {id} with {defect} results in {actual} instead of {expected}",
            id,
            defect = defect.description(),
            actual = outcome(started_with),
            expected = outcome(expected)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_start_allows_only_the_loss_of_the_state() {
        let check = |defect, started_with| check_start(NodeId(1), defect, 9, started_with).is_ok();
        assert!(check(Defect::MissingLog, None) && check(Defect::MissingState, Some(9)));
        assert!(!check(Defect::MissingLog, Some(0)) && !check(Defect::MissingState, Some(4)));
        assert!(!check(Defect::MissingState, None));
    }
}
