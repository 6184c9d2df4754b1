//! `up`: runs a whole cluster on this machine, with one process for each node.
//!
//! The nodes are children of this process, in process groups of their own. So Ctrl-C reaches only this process, which
//! then stops the nodes one after the other, the controllers last. If this process is killed, the kernel tells the
//! nodes to stop too (on Linux).

mod child;
mod layout;
mod ready;
mod resize;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::mpsc;

use self::child::{Children, Ended};
use self::layout::{AdminPorts, Planned, RaftGroup};
use self::ready::Waiting;
use self::resize::Resizing;
use crate::cli::common::client::{signals, surroundings};
use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::output::Output;
use crate::cli::common::target::{DEFAULT_PORT, default_endpoint};
use crate::cli::node::serve::{DEFAULT_CLUSTER_ID, DEFAULT_DB, group_directory};
use eraft_base::types::GroupId;
use eraft_node::replica::Service;

/// The most nodes of one group.
const NODES_MAX: i64 = 9;
/// The number of nodes of a group if the user says nothing.
const NODES_DEFAULT: u16 = 3;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Up {
    /// Number of shard groups; their IDs are 100, 101, and so on.
    #[arg(long, value_name = "N", default_value = "2", value_parser = clap::value_parser!(u16).range(1..=16))]
    groups: u16,
    /// Number of nodes in each group, including the controller group. An existing cluster in --data is resized online.
    #[arg(long, value_name = "N", conflicts_with = "replicas", value_parser = clap::value_parser!(u16).range(1..=NODES_MAX))]
    nodes: Option<u16>,
    /// Number of nodes per group in a new cluster [default: 3].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=NODES_MAX))]
    replicas: Option<u16>,
    // The flag is not called --ctrlers first, because the variable of that flag holds addresses.
    /// Number of controllers [default: 3].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=NODES_MAX))]
    controllers: Option<u16>,
    /// Number of shards in a new cluster [default: 10].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=4096))]
    shards: Option<u64>,
    /// Run one unsharded group, without controllers.
    #[arg(long, conflicts_with_all = ["groups", "controllers", "shards"])]
    single: bool,
    /// Directory for data and logs.
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DB)]
    data: PathBuf,
    /// First port on 127.0.0.1. Nodes use consecutive ports: the controllers first, then each group.
    #[arg(long, value_name = "P", default_value_t = DEFAULT_PORT, value_parser = clap::value_parser!(u16).range(1..))]
    port_base: u16,
    /// First admin port on 127.0.0.1. Each node serves /metrics, health checks and a status page on its own port,
    /// assigned in the same order as --port-base.
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u16).range(1..))]
    admin_port_base: Option<u16>,
    /// Cluster name.
    #[arg(long, value_name = "NAME", default_value = DEFAULT_CLUSTER_ID)]
    cluster_id: String,
    /// Declare the data of groups missing from --data permanently lost, and restart those groups empty.
    #[arg(long, conflicts_with = "single")]
    data_lost: bool,
}

/// The messages for a cluster that serves.
struct Ready {
    /// The fields of the JSON output; the nodes are added.
    json: Value,
    /// The description for people.
    shown: String,
    /// The command that sets the variable by which other commands find the cluster.
    export: String,
    /// The address of the first node, for the example commands.
    endpoint: SocketAddr,
}

impl Up {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let planned: Vec<Planned> = self.services().map(|service| self.plan(service)).collect();
        let sizes: Vec<usize> = planned.iter().map(|group| usize::from(group.size)).collect();
        let groups = layout::place(planned, self.port_base)?;
        let admin = self.admin_port_base.map(|first| AdminPorts { nodes: self.port_base, first });
        // Lock before checking the ports: "the cluster runs already" is a better message than "a port is in use".
        let to_lock = layout::to_lock(&self.data, groups[0].service);
        let running = to_lock.is_dir().then(|| layout::lock(&to_lock)).transpose()?;
        layout::check_free(&groups, admin)?;
        let _lock = running.map_or_else(|| layout::lock(&to_lock), Ok)?;
        let fresh = fresh_groups(&self.data, &groups)?;
        let mut signals = signals()?;
        let mut children = Children::start(&groups, &self.data, &self.cluster_id, admin, self.data_lost)?;

        let around = surroundings()?;
        let started = around.clock.now();
        let waiting = Waiting {
            around: around.clone(),
            logs: children.logs(),
            data: self.data.clone(),
            cluster_id: self.cluster_id.clone(),
            data_lost: self.data_lost,
        };
        let (orders, mut ordered) = mpsc::channel(1);
        let resizing = self.nodes.map(|_| {
            let (data, cluster_id, around) = (&*self.data, &*self.cluster_id, &around);
            (Resizing { orders, data, cluster_id, around }, sizes)
        });
        let mut getting_ready = Box::pin(self.get_ready(&waiting, groups, &fresh, resizing));
        let mut is_ready = false;
        let stopped = loop {
            tokio::select! {
                biased;
                signal = signals.next() => break Ok(signal),
                ended = children.next_end() => {
                    report(&ended);
                    if children.running() == 0 {
                        let message = format!("all nodes have exited; see {}", children.logs());
                        break Err(Failure::new(Code::Unhealthy, message));
                    }
                }
                Some((order, done)) = ordered.recv() => {
                    let outcome = children.obey(order).await;
                    if let Ok(Some(ended)) = &outcome {
                        report(ended);
                    }
                    let _ = done.send(outcome.map(drop));
                }
                ready = &mut getting_ready, if !is_ready => {
                    is_ready = true;
                    let took = around.clock.now().since(started);
                    match ready {
                        Ok(ready) => self.announce(ready, &children, took, output)?,
                        Err(failure) => break Err(failure),
                    }
                }
            }
        };
        // A second signal terminates this process immediately, and the nodes with it.
        signals.end_at_next();
        for ended in children.stop_in_order().await {
            report(&ended);
        }
        stopped.map(drop)
    }

    /// The groups of the cluster, the controllers first.
    fn services(&self) -> impl Iterator<Item = Service> {
        let first = if self.single { Service::Kv } else { Service::Ctrler };
        let groups = if self.single { 0 } else { self.groups };
        std::iter::once(first).chain(layout::shard_groups(groups))
    }

    /// The nodes of a group: those that were asked for, or those that it has.
    fn plan(&self, service: Service) -> Planned {
        let asked = if service == Service::Ctrler { self.controllers } else { self.replicas };
        match (asked, self.nodes) {
            (asked, Some(nodes)) => Planned::found_in(&self.data, service, asked.unwrap_or(nodes)),
            (Some(asked), None) => Planned::new(service, asked),
            (None, None) => Planned::left_in(&self.data, service, NODES_DEFAULT),
        }
    }

    /// Waits until the cluster serves, and brings its groups to their sizes if it is to be resized.
    async fn get_ready(
        &self,
        waiting: &Waiting,
        mut groups: Vec<RaftGroup>,
        fresh: &BTreeSet<GroupId>,
        resizing: Option<(Resizing<'_>, Vec<usize>)>,
    ) -> Result<Ready, Failure> {
        let mut ready = self.ready(waiting, &groups, fresh).await?;
        if let Some((resizing, sizes)) = resizing {
            layout::remember(&self.data, &groups)?;
            let before = groups.clone();
            for (place, size) in sizes.into_iter().enumerate() {
                resizing.resize(&mut groups, place, size).await?;
            }
            if groups != before {
                // The controllers are told the groups' new addresses.
                ready = self.ready(waiting, &groups, &BTreeSet::new()).await?;
            }
        }
        Ok(ready)
    }

    async fn ready(
        &self,
        waiting: &Waiting,
        groups: &[RaftGroup],
        fresh: &BTreeSet<GroupId>,
    ) -> Result<Ready, Failure> {
        let (first, rest) = groups.split_first().expect("there is a group");
        let (cluster, endpoint) =
            (first.addresses(), *first.nodes.values().next().expect("a group has a node"));
        if self.single {
            let leader = waiting.single(first).await?;
            let nodes = count(first.nodes.len(), "node");
            let leads = leader.map_or_else(String::new, |leader| format!(", leader n{leader}"));
            return Ok(Ready {
                json: json!({ "cluster": cluster, "leader": leader }),
                shown: format!("{nodes}{leads}"),
                export: format!("ERAFT_CLUSTER={cluster}"),
                endpoint,
            });
        }
        let config = waiting.sharded(first, rest, fresh, self.shards).await?;
        let (joined, shards): (Vec<_>, _) = (config.groups.keys().collect(), config.shards.len());
        let replicas = rest.iter().map(|group| group.nodes.len()).max().unwrap_or_default();
        Ok(Ready {
            shown: format!(
                "{}, {} of {replicas} with {shards} shards (config {})",
                count(first.nodes.len(), "controller"),
                count(rest.len(), "group"),
                config.num
            ),
            json: json!({ "ctrlers": cluster, "config": config.num, "groups": joined, "shards": shards }),
            export: format!("ERAFT_CTRLERS={cluster}"),
            endpoint,
        })
    }

    fn announce(
        &self,
        mut ready: Ready,
        children: &Children,
        took: Duration,
        output: Output,
    ) -> Result<(), Failure> {
        if output.is_json() {
            ready.json["ready"] = json!(true);
            ready.json["seconds"] = json!(took.as_secs_f64());
            ready.json["cluster_id"] = json!(self.cluster_id);
            ready.json["nodes"] = json!(children.list().collect::<Vec<_>>());
            return output.json(&ready.json);
        }
        if let Some(first) = self.admin_port_base {
            ready.shown += &format!("; node status pages start at http://127.0.0.1:{first}/");
        }
        let endpoint = ready.endpoint;
        // Another terminal may lack this one's ERAFT_PORT_BASE, so only the built-in default is left out.
        let is_default = endpoint.port() == DEFAULT_PORT && default_endpoint() == Ok(endpoint);
        let flag = if is_default { String::new() } else { format!(" --endpoints {endpoint}") };
        output.lines(&format!(
            "ready after {:.1} s: {}, data and logs in {}\n\
             Write a key with either command:\n  \
             eraft put hello world{flag}\n  \
             curl -X PUT --data-binary world http://{endpoint}/v1/kv/hello\n\
             Select this cluster for all commands, including those that change it:\n\
             export {}\n\
             Press Ctrl-C to stop",
            took.as_secs_f64(),
            ready.shown,
            eraft_base::untrusted::escaped(&self.data.to_string_lossy()),
            ready.export
        ))
    }
}

/// Returns the groups that have no data in `data` yet. Returns an error if a group that has data is not to be started,
/// because its shards could not be reached.
fn fresh_groups(data: &Path, groups: &[RaftGroup]) -> Result<BTreeSet<GroupId>, Failure> {
    let ids: BTreeSet<_> = groups.iter().filter_map(RaftGroup::id).collect();
    if let Some(last) = ids.last() {
        let next = last.next();
        if group_directory(data, next).exists() {
            let message = format!(
                "{} contains data of group {next}, which would not be started; increase --groups, or use a \
                 different --data",
                data.display()
            );
            return Err(Failure::usage(message));
        }
    }
    Ok(ids.into_iter().filter(|group| !group_directory(data, *group).exists()).collect())
}

/// Formats a number with its noun: `1 group`, `2 groups`.
fn count(number: usize, what: &str) -> String {
    format!("{number} {what}{}", if number == 1 { "" } else { "s" })
}

/// Reports on standard error that a node has exited.
fn report(ended: &Ended) {
    use std::io::Write as _;
    let _ = writeln!(std::io::stderr(), "{}", eraft_base::untrusted::escaped_lines(&ended.to_string()));
}
