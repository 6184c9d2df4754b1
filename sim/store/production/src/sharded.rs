//! A sharded cluster whose shards move. Its nodes and its gateway are started as `eraft serve` and `eraft gateway`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use eraft_base::mutants::Mutants;
use eraft_env::caller::Role;
use eraft_node::process::logging::LogFormat;
use eraft_testbed::{Error, Node, NodeId, Sim, Test, oracles, reachable};

use crate::operator::{self, Operator};
use crate::{PORT, backups, command, endpoints, lists, security, setup, transactions};

/// The first three hosts each run a controller and a member of group 100. The next one is the only member of group 101.
const SECOND_GROUP: NodeId = 4;
/// This host runs the gateway, and a node that can join group 100.
const GATEWAY: NodeId = 5;
pub const OPERATOR: NodeId = 6;
const SHARD_PORT: u16 = 6001;
/// The member of group 100 that the operator replaces.
const REPLACED: NodeId = 3;

pub const ACTIONS: [&str; 9] =
    ["join", "join", "join", "leave", "move", "move", "rollback", "rebalance", "replace"];

static HAS_FIRST_GROUP: AtomicBool = AtomicBool::new(false);
static IS_REPLACING: AtomicBool = AtomicBool::new(false);

pub fn servers() -> String {
    format!("n{GATEWAY}:{PORT},n1:{SHARD_PORT},n2:{PORT}")
}

/// Plain gets and appends, so the shards keep no versions.
pub fn test(name: &str, mutants: Mutants) -> Test {
    Sim::tokio(name)
        .setup(move || setup::process_with_log(mutants, "info", LogFormat::Text))
        .nodes(3, |node| host(node, 1, command::storage_flags))
        .spares(3)
        .clients(2, |client| lists::run(client, endpoints(1..=3, PORT), servers()))
        .operations(60)
        .timeout(Duration::from_secs(5))
        .faults(["node.crash", "node.kill", "node.pause", "net.*", "clock.*", "disk.slow", "dns.*"])
        .actions(operator::ACTIONS.into_iter().chain(ACTIONS))
        .action_label(operator::LABEL)
        .check(oracles::recovers_within(Duration::from_secs(4)))
        .into()
}

/// Transactions, leases, locks and prefix watches. Clocks do not drift, so that any early expiry is a violation.
pub fn transactions_test(name: &str, mutants: Mutants) -> Test {
    Sim::tokio(name)
        .setup(move || setup::process_with_log(mutants, "info", LogFormat::Text))
        .nodes(3, |node| host(node, 2, command::storage_flags))
        .spares(3)
        .clients(2, |client| transactions::run(client, endpoints(1..=3, PORT), servers()))
        .operations(60)
        .timeout(transactions::TIMEOUT)
        .faults(["node.crash", "node.kill", "node.pause", "net.*", "clock.jump", "disk.slow", "dns.*"])
        .actions(["backup", "backup_under_load", "backup_under_load", "diagnose"].into_iter().chain(ACTIONS))
        .action_label(operator::LABEL)
        .check(oracles::recovers_within(Duration::from_secs(4)))
        .into()
}

/// The operator starts by joining the given number of `groups`.
pub async fn host(node: Node, groups: usize, storage_flags: fn(&Node) -> String) -> Result<(), Error> {
    let (id, ctrlers, members) = (node.id(), endpoints(1..=3, PORT), endpoints(1..=3, SHARD_PORT));
    if id == OPERATOR {
        let operator = Operator::new(node, ctrlers)?;
        join_first_groups(&operator, groups).await;
        return operator.run(perform).await;
    }
    let names = match id {
        SECOND_GROUP => ["g101/n1".to_owned()].into(),
        GATEWAY => ["gateway".to_owned(), "g100/n4".to_owned()].into(),
        _ => Vec::from([format!("ctrler/n{id}"), format!("g100/n{id}")]),
    };
    let tls = match security::flags(&node, Role::Peer, &names)? {
        "" => "--insecure",
        flags => flags,
    };
    let storage = storage_flags(&node);
    let shard =
        |place: String| command::serve(format!("serve shard {place} --ctrlers {ctrlers} {storage} {tls}"));
    match id {
        SECOND_GROUP => shard(format!("--gid 101 --id 1 --cluster n{id}:{SHARD_PORT}")).await,
        GATEWAY => {
            let gateway =
                format!("gateway --listen 0.0.0.0:{PORT} --allowed-hosts n{id} --endpoints {ctrlers} {tls}");
            tokio::try_join!(command::serve(gateway), shard(format!("--gid 100 --join {members}"))).map(drop)
        }
        _ => {
            let ctrler =
                command::serve(format!("serve ctrler --id {id} --cluster {ctrlers} {storage} {tls}"));
            let member = async {
                let result = shard(format!("--gid 100 --id {id} --cluster {members}")).await;
                if id == REPLACED && IS_REPLACING.load(Ordering::Relaxed) { Ok(()) } else { result }
            };
            tokio::try_join!(ctrler, member).map(drop)
        }
    }
}

async fn join_first_groups(operator: &Operator, groups: usize) {
    let run = async |line: &str| command::within(&operator.line(line), Duration::from_secs(1)).await;
    let all = [format!("100={}", endpoints(1..=3, SHARD_PORT)), format!("101=n{SECOND_GROUP}:{SHARD_PORT}")];
    while !HAS_FIRST_GROUP.load(Ordering::Relaxed) {
        // An interrupted command may have succeeded, so only the config decides.
        let _ = run("create --shards 4").await;
        let _ = run(&format!("join {}", all[..groups].join(" "))).await;
        match run("query -o json").await {
            Ok(config) if config.contains(&format!("n1:{SHARD_PORT}")) => {
                HAS_FIRST_GROUP.store(true, Ordering::Relaxed)
            }
            _ => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

async fn perform(operator: &Operator, action: &str, subject: NodeId) -> Result<(), Error> {
    let (second, shard) = (format!("101=n{SECOND_GROUP}:{SHARD_PORT}"), subject % 4);
    match action {
        "join" => {
            operator.eraft(&format!("rebalance plan --join {second}")).await?;
            operator.eraft(&format!("join {second}")).await?;
            reachable!("a second group joins");
        }
        "backup_under_load" => backups::save_under_load(operator).await?,
        "leave" => _ = operator.eraft("leave 101").await?,
        "move" => {
            operator.eraft(&format!("move {shard} {}", 100 + subject / 4)).await?;
            operator.eraft("query").await?;
            operator.eraft(&format!("unpin {shard}")).await?;
        }
        // Config 1 only has the number of shards, and no group.
        "rollback" => _ = operator.eraft("rollback 2").await?,
        "rebalance" => _ = operator.eraft("rebalance --window 200ms --threshold 1 --apply").await?,
        "replace" => {
            IS_REPLACING.store(true, Ordering::Relaxed);
            operator.eraft(&format!("member replace {REPLACED} n{GATEWAY}:{SHARD_PORT} --group 100")).await?;
            reachable!("a member of a shard group is replaced");
        }
        _ => {}
    }
    Ok(())
}
