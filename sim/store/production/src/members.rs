//! An unsharded cluster whose members change, beside a second cluster. Its nodes are started through the library.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use eraft_base::mutants::Mutants;
use eraft_env::caller::Role;
use eraft_machine::kv::KvMachine;
use eraft_node::process::tls::Files;
use eraft_node::process::{LocateExt as _, NodeBuilder, RunningNode};
use eraft_proto::admin::ChangeRequest;
use eraft_proto::admin::admin_client::AdminClient;
use eraft_storage::leveldb::{Compression, Sizes};
use eraft_testbed::{Error, Node, NodeId, Sim, Test, oracles, reachable, sometimes};

use crate::operator::{self, Operator};
use crate::{PORT, backups, callers, endpoints, lists, lock, security, setup};

/// The hosts besides the three initial members.
const JOINER: NodeId = 4;
const FOREIGN: NodeId = 5;
const OPERATOR: NodeId = 6;

/// The other cluster has two members on one host. Their IDs also occur in the first cluster, once a node has been added.
const FOREIGN_MEMBERS: &str = "2=n5:5001,4=n5:5002";
const FOREIGN_IDS: [u64; 2] = [2, 4];
const FOREIGN_ADDRESS: &str = "n5:5001";

const ACTIONS: [&str; 11] = [
    "add",
    "add_learner",
    "remove",
    "transfer",
    "drain",
    "restart",
    "renew_certificates",
    "renew_for_wrong_host",
    "back_up_other_cluster",
    "replace_by_other_cluster",
    "add_other_cluster",
];

/// What the operator can do on the machine of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    Restart,
    Renew,
    RenewForWrongHost,
}

/// The tasks that each host has yet to perform.
static TASKS: Mutex<BTreeSet<(NodeId, Task)>> = Mutex::new(BTreeSet::new());
/// The node that the operator has begun to remove. It may stop with an error.
static REMOVED: Mutex<Option<NodeId>> = Mutex::new(None);

pub fn test(name: &str, mutants: Mutants) -> Test {
    Sim::tokio(name)
        .setup(move || setup::process(mutants))
        .nodes(3, host)
        .spares(3)
        .clients(2, |client| lists::run(client, endpoints(1..=JOINER, PORT), endpoints(1..=JOINER, PORT)))
        .operations(60)
        .timeout(Duration::from_secs(5))
        .faults(["*"])
        .actions(operator::ACTIONS.into_iter().chain(ACTIONS))
        .action_label(operator::LABEL)
        .check(oracles::recovers_within(Duration::from_secs(3)))
        .into()
}

async fn host(node: Node) -> Result<(), Error> {
    let result = match node.id() {
        OPERATOR => Operator::new(node.clone(), endpoints(1..=JOINER, PORT))?.run(perform).await,
        FOREIGN => serve_other_cluster(&node).await,
        _ => serve(&node).await,
    };
    result.or_else(|error| if *lock(&REMOVED) == Some(node.id()) { Ok(()) } else { Err(error) })
}

/// Issues a certificate for the host `host` if the run uses TLS. It is valid for every member ID, because the ID of the
/// joining node depends on earlier additions.
fn certificate(node: &Node, host: NodeId) -> Result<Option<Files>, Error> {
    let names: Vec<String> = (1..=12).map(|id| format!("n{id}")).collect();
    let has_tls = node.setting(security::SETTING.0, security::SETTING.1);
    has_tls.then(|| security::files(Role::Peer, &names, vec![format!("n{host}")])).transpose()
}

async fn start(
    node: &Node,
    cluster: &str,
    tls: Option<Files>,
    place: impl FnOnce(NodeBuilder<KvMachine>) -> NodeBuilder<KvMachine>,
) -> Result<RunningNode<KvMachine>, Error> {
    let mutants = Mutants::of_process();
    let mut builder =
        place(NodeBuilder::new(cluster, KvMachine::new(Default::default(), mutants)?, node.data_dir()));
    builder = match tls {
        Some(files) => builder.client_tls(files.clone()).peer_tls(files),
        None => builder.allow_plaintext(true),
    };
    let log_bytes_max = node.setting("log_bytes_max", [1 << 20, 1 << 10]);
    let builder = builder
        .store_sizes(Sizes { block_cache_bytes: 1 << 16, write_buffer_bytes: 1 << 16 })
        .state_compression(node.setting("compression", [Compression::None, Compression::Lz4]))
        .replica_options(|options| options.log_bytes_max = log_bytes_max);
    let mut starting = builder.locate().await?;
    starting.options.raft.mutants = mutants.in_process(node.id());
    Ok(starting.start(Default::default(), async {}).await?)
}

async fn serve(node: &Node) -> Result<(), Error> {
    let (id, members) = (node.id(), [endpoints(1..=3, PORT)]);
    let has_task = |task| lock(&TASKS).remove(&(id, task));
    loop {
        let running =
            start(node, eraft_ops::DEFAULT_CLUSTER_ID, certificate(node, id)?, |builder| match id {
                JOINER => builder.join(&members),
                _ => builder.member(id, &members),
            })
            .await?;
        while !has_task(Task::Restart) {
            if let Some(status) = running.handle().status().await {
                node.label(&status.role);
                node.show("term", status.term);
                node.show("commit", status.commit);
            }
            sometimes!(has_collected_value_file(&node.data_dir()), "a value file is collected");
            for (task, host) in [(Task::Renew, id), (Task::RenewForWrongHost, OPERATOR)] {
                // After a disk error the files are incomplete, and the node has to keep its certificate.
                if has_task(task) && certificate(node, host).is_ok_and(|files| files.is_some()) {
                    reachable!("a certificate is renewed");
                }
            }
            if let Ok(result) = tokio::time::timeout(Duration::from_millis(50), running.stopped()).await {
                return Ok(result?);
            }
        }
        running.shutdown().await?;
        reachable!("a node shuts down gracefully");
    }
}

/// Whether a store below `directory` has value files, but no longer its first one.
fn has_collected_value_file(directory: &Path) -> bool {
    let paths: Vec<_> =
        directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    let has_values = paths.iter().any(|path| path.extension().is_some_and(|extension| extension == "values"));
    (has_values && !directory.join("000001.values").exists())
        || paths.iter().any(|path| path.is_dir() && has_collected_value_file(path))
}

/// Runs the other cluster, and checks that its members never change.
async fn serve_other_cluster(node: &Node) -> Result<(), Error> {
    let tls = certificate(node, FOREIGN)?;
    let member = async |id| {
        let running =
            start(node, "other", tls.clone(), |builder| builder.member(id, [FOREIGN_MEMBERS])).await?;
        loop {
            let members = running.handle().status().await.map(|status| status.members).unwrap_or_default();
            let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
            if !ids.is_empty()
                && (ids != FOREIGN_IDS || members.iter().any(|member| member.role == "leaving"))
            {
                node.violate(
                    "foreign_cluster",
                    format!("the other cluster's members have changed: {members:?}"),
                );
            }
            if let Ok(result) = tokio::time::timeout(Duration::from_millis(500), running.stopped()).await {
                return Ok::<_, Error>(result?);
            }
        }
    };
    futures_util::future::try_join_all(FOREIGN_IDS.map(member)).await.map(drop)
}

async fn perform(operator: &Operator, action: &str, subject: NodeId) -> Result<(), Error> {
    let (member, joiner) = (subject % 3 + 1, endpoints([JOINER], PORT));
    match action {
        "add" => {
            operator.eraft(&format!("member add {joiner}")).await?;
            reachable!("a member is added");
        }
        "add_learner" => {
            operator.eraft(&format!("member add {joiner} --learner")).await?;
            operator.eraft("member list").await?;
            operator.eraft(&format!("member promote {JOINER}")).await?;
        }
        // One removal leaves at least two members.
        "remove" if *lock(&REMOVED).get_or_insert(member) == member => {
            operator.eraft(&format!("member remove {member}")).await?;
            reachable!("a member is removed");
        }
        "transfer" => _ = operator.eraft(&format!("member transfer --to {member}")).await?,
        "drain" => {
            operator.eraft(&format!("member drain {member}")).await?;
            operator.eraft(&format!("member drain {member} --end")).await?;
        }
        "restart" => _ = lock(&TASKS).insert((member, Task::Restart)),
        "renew_certificates" => lock(&TASKS).extend((1..=JOINER).map(|host| (host, Task::Renew))),
        "renew_for_wrong_host" => {
            lock(&TASKS).extend((1..=JOINER).map(|host| (host, Task::RenewForWrongHost)))
        }
        "back_up_other_cluster" => backups::save_other_cluster(operator, FOREIGN_ADDRESS).await?,
        "replace_by_other_cluster" => {
            operator.eraft(&format!("member replace {} {FOREIGN_ADDRESS}", FOREIGN_IDS[0])).await?;
            let message = "a member was replaced by a node of another cluster";
            operator.node.violate("foreign_cluster", message.to_owned());
        }
        "add_other_cluster" => {
            tokio::time::timeout(Duration::from_secs(1), add_unchecked(operator)).await??
        }
        _ => {}
    }
    Ok(())
}

/// Adds the other cluster's address, as `member add` does if the node at that address is down.
async fn add_unchecked(operator: &Operator) -> Result<(), Error> {
    let has_tls = operator.node.setting(security::SETTING.0, security::SETTING.1);
    let link = security::environment(Role::Operator, has_tls)?.link;
    for address in endpoints(1..=3, PORT).split(',') {
        let request = ChangeRequest { add: FOREIGN_ADDRESS.to_owned(), ..Default::default() };
        // Only the leader accepts the change.
        let _ = AdminClient::new(callers::channel(&link, address).await?).change_members(request).await;
    }
    Ok(())
}
