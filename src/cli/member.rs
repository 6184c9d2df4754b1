//! `member`: shows and changes the members of a group and its leader.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;

use super::client::GroupArgs;
use super::drain::Drain;
use super::failure::{Code, Failure, is_refusal};
use super::group::{LOOK_EVERY, leaderless};
use super::members::{Add, List, Promote, Remove, Replace};
use super::nodes::{dial, failure, refused_by_all};
use super::output::Output;
use super::pin::Pin;
use super::status;

use crate::addresses::ADDRESSES_MAX;
use crate::env::Surroundings;
use crate::env::names::{one_dialable, written};
use crate::proto::admin::admin_client::AdminClient;
use crate::proto::admin::transfer_reply::Outcome;
use crate::proto::admin::{Status, TransferRequest};
use crate::proto::raft::LeaveOut;
use crate::proto::raft::founding_client::FoundingClient;
use crate::types::NodeId;

#[derive(Clone, Debug, clap::Subcommand)]
pub(super) enum Member {
    /// Transfer leadership to another member without downtime.
    #[command(after_help = "Examples:
  eraft member transfer --to 2

The leader pauses new writes, brings the target up to date and tells it to start an election. If the transfer does
not finish within an election timeout, the old leader resumes. Clients retry automatically.
Exit codes: 0 the target is the leader, 1 the transfer failed (the target is not a voter, is too far behind or is
unreachable, or another node was elected), 3 there is no leader, 4 outcome unknown (check `eraft status`).")]
    Transfer(Transfer),
    /// Drain a running node for maintenance: transfer its leadership and mark it not ready.
    #[command(after_help = "Examples:
  eraft member drain 2                    before maintenance on its host
  eraft member drain 2 --end              return it to service

A drained node keeps its vote and its data, and is the leader only if no other node can be. Its /readyz returns 503,
so load balancers and Kubernetes send clients elsewhere. The drain lasts until --end or until the node restarts.
Exit codes: 0 success, 1 there is no such member, or it is still the leader because no other node can take over, 3
the node does not respond.")]
    Drain(Drain),
    /// List the members of the group.
    #[command(after_help = "Examples:
  eraft member list --cluster db1:5001,db2:5001,db3:5001

One address is enough. BEHIND is the number of log entries that a member is missing.
ROLE is one of: leader; voter; learner (replicates data but does not vote); awaited (added, but not started yet);
joining or leaving (a voter being added or removed by joint consensus).")]
    List(List),
    /// Add a node as a learner, and promote it to voter once it has caught up.
    #[command(after_help = "Examples:
  eraft member add db4:5001 --cluster db1:5001
  eraft serve kv --join db1:5001 --db /var/lib/eraft      run on db4, before or after the command above

Waits without a time limit until the node has started and caught up; --timeout applies to each request. If the
command is interrupted, run it again to resume. The group continues to serve during the change.")]
    Add(Add),
    /// Promote learners to voters.
    #[command(after_help = "Examples:
  eraft member promote 4 --cluster db1:5001

Use this for members added with --learner. The command waits until they have caught up. It is refused if too few of
the resulting voters are reachable to form a quorum; --force skips both checks.")]
    Promote(Promote),
    /// Remove members from the group. They cannot rejoin with the same data directories.
    #[command(after_help = "Examples:
  eraft member remove 3 --cluster db1:5001

If the leader is removed, it transfers leadership. The command is refused if too few of the remaining voters are
reachable to form a quorum; --force skips this check. A removed node reports its removal and stops serving. Stop it,
and keep its data directory until the group is healthy.")]
    Remove(Remove),
    /// Replace a member with a new node, or readmit a member that lost its disk.
    #[command(after_help = "Examples:
  eraft member replace 3 db4:5001 --cluster db1:5001
  eraft serve kv --join db1:5001 --db /var/lib/eraft      run on db4, before or after the command above

  eraft member replace 3 --cluster db1:5001               n3 lost its disk
  eraft serve kv --join db1:5001 --db /var/lib/eraft      run on its host, or use its original flags

With an address, the new node catches up first and is then swapped for the old member in one step, so the number of
voters never drops.
Without an address, the member keeps its ID and address and restarts with an empty data directory. Its old data is
invalid from then on, so do not restore the old disk.
The command is refused if the other members cannot form a quorum; --force skips this check.")]
    Replace(Replace),
    /// Bootstrap a new group without nodes that will never start.
    #[command(after_help = "Examples:
  eraft member found --without 3 --cluster db1:5001,db2:5001,db3:5001

A new group normally bootstraps only when all listed nodes are running, because a missing node might hold data from
an existing group. Exclude only nodes that have never held data. `eraft status` shows which nodes the bootstrap is
waiting for.
Exit codes: 0 the other nodes bootstrap, 1 refused (an excluded node is running, or the group is already
bootstrapped), 3 one of the other nodes does not respond.")]
    Found(Found),
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Found {
    /// IDs of the nodes to exclude from the bootstrap.
    #[arg(long, value_name = "N,…", required = true, value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..))]
    without: Vec<u64>,
    #[command(flatten)]
    group: GroupArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Transfer {
    /// ID of the new leader.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub to: u64,
    #[command(flatten)]
    pub group: GroupArgs,
}

/// The answer of one node.
enum Said {
    Leads(NodeId),
    /// The node does not lead. Holds the address of the leader, if the node knows it.
    NotLeader(Option<SocketAddr>),
    Refused(String),
    Unknown(String),
}

impl Member {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        match self {
            Member::Transfer(transfer) => transfer.run(output).await,
            Member::Found(found) => found.run(output).await,
            Member::Drain(drain) => drain.run(output).await,
            Member::List(list) => list.run(output).await,
            Member::Add(add) => add.run(output).await,
            Member::Promote(promote) => promote.run(output).await,
            Member::Remove(remove) => remove.run(output).await,
            Member::Replace(replace) => replace.run(output).await,
        }
    }
}

impl Found {
    async fn run(self, output: Output) -> Result<(), Failure> {
        let (mut nodes, around) = (self.group.cluster.nodes(), self.group.reach.surroundings()?);
        let known = nodes.len();
        nodes.retain(|node, _| !self.without.contains(&node.0));
        if nodes.is_empty() || nodes.len() + self.without.len() != known {
            let message = format!(
                "--without must list some, but not all, of the {known} node IDs in --cluster, without duplicates"
            );
            return Err(Failure::usage(message));
        }
        let request = LeaveOut {
            cluster_id: self.group.reach.cluster_id.clone().unwrap_or_default(),
            nodes: self.without.clone(),
        };
        let within = self.group.reach.timeout;
        let asked = nodes.iter().map(|(node, address)| {
            let (request, clock) = (request.clone(), around.clock.clone());
            let dialing = dial(*address, &around);
            async move {
                let asking = async {
                    let asked = FoundingClient::new(dialing.await?).begin_without(request).await;
                    asked.map(|answer| answer.into_inner())
                };
                let answer = clock.timeout(within, asking).await;
                (*node, answer.unwrap_or_else(|| Err(tonic::Status::unavailable("no response"))))
            }
        });
        for (node, answer) in join_all(asked).await {
            let Failure { code, message } = match answer {
                Ok(left) if left.refused.is_empty() => continue,
                Ok(left) => Failure::new(Code::Refused, left.refused),
                Err(status) => failure(&status).into(),
            };
            return Err(Failure::new(code, format!("member found: {node}: {message}")));
        }
        let founders: Vec<u64> = nodes.keys().map(|node| node.0).collect();
        if output.is_json() {
            return output.json(&json!({ "founders": founders }));
        }
        let names: Vec<String> = nodes.keys().map(ToString::to_string).collect();
        output.line(&format!("OK: bootstrapping with {}", names.join(", ")))
    }
}

/// Whether one of `nodes` knows `node` as a member.
async fn is_member(node: NodeId, nodes: &BTreeMap<NodeId, SocketAddr>, around: &Surroundings) -> bool {
    let asked = nodes.values().map(|address| status::ask(*address, status::ANSWER_MAX, around));
    let answers = join_all(asked).await;
    answers.iter().flatten().flat_map(|status| &status.members).any(|member| member.id == node.0)
}

impl Transfer {
    async fn run(self, output: Output) -> Result<(), Failure> {
        let (now, moved) = (NodeId(self.to), self.carry_out().await?);
        if output.is_json() {
            return output.json(&json!({ "leader": now.0, "transferred": moved }));
        }
        output.line(&format!("{now} is {} the leader", if moved { "now" } else { "already" }))
    }

    /// Transfers leadership to the member. Returns false if it was already the leader.
    pub(super) async fn carry_out(&self) -> Result<bool, Failure> {
        let (nodes, around) = (self.group.cluster.nodes(), self.group.reach.surroundings()?);
        let to = NodeId(self.to);
        // A single address is only a node to ask. Several are taken for the list of all members, unless these have
        // changed: then their numbers are not their places in the list.
        if nodes.len() > 1 && !nodes.contains_key(&to) && !is_member(to, &nodes, &around).await {
            let known = nodes.len();
            return Err(Failure::usage(format!(
                "--to {}: no such member; --cluster lists {known} nodes, numbered from 1",
                self.to
            )));
        }
        let mut known: Vec<SocketAddr> = nodes.into_values().collect();
        let deadline = around.clock.now().after(self.group.reach.timeout);
        let (mut last, mut pin) = ("no leader".to_owned(), Pin::default());
        loop {
            let left = deadline.since(around.clock.now());
            if left.is_zero() {
                return Err(Failure::new(Code::Unavailable, format!("member transfer: {last}")));
            }
            let within = left.min(status::ANSWER_MAX);
            let asked = known.iter().map(|address| status::answer(*address, within, &around));
            let answers = join_all(asked).await;
            if let Some(why) = refused_by_all(&answers) {
                return Err(Failure::new(Code::Refused, format!("member transfer: refused: {why}")));
            }
            let answers = pin.filter(answers)?;
            let leader = status::leader(answers.iter().flatten()).map(NodeId);
            // Ask the leader, or else a node that knows its address.
            let is_asked = |status: &Status| match leader {
                Some(leader) => status.node_id == leader.0,
                None => status.leader != 0,
            };
            let asked = answers.iter().position(|answer| answer.as_ref().is_ok_and(is_asked));
            let Some(asked) = asked else {
                last = leaderless(&answers);
                around.clock.sleep(LOOK_EVERY.min(left)).await;
                continue;
            };
            let said = match leader {
                Some(leader) if leader == to => Said::Leads(to),
                _ => self.ask(known[asked], &pin, left, &around).await,
            };
            match said {
                Said::Leads(now) if now == to => return Ok(leader != Some(to)),
                Said::Leads(other) => {
                    let message = format!("member transfer: {other} was elected instead of {to}; try again");
                    return Err(Failure::new(Code::Refused, message));
                }
                Said::Refused(why) => {
                    return Err(Failure::new(Code::Refused, format!("member transfer: to {to}: {why}")));
                }
                Said::Unknown(why) => {
                    let asked = written(known[asked]);
                    let message =
                        format!("member transfer: outcome unknown: {asked}: {why}; see `eraft status`");
                    return Err(Failure::new(Code::Unknown, message));
                }
                Said::NotLeader(Some(leader)) if !known.contains(&leader) && known.len() < ADDRESSES_MAX => {
                    known.push(leader);
                }
                Said::NotLeader(_) => {
                    last = format!("{} is not the leader; check `eraft status`", written(known[asked]));
                    around.clock.sleep(LOOK_EVERY.min(left)).await;
                }
            }
        }
    }

    /// Asks the node at `address`, which leads as far as is known.
    async fn ask(&self, address: SocketAddr, pin: &Pin, within: Duration, around: &Surroundings) -> Said {
        let Ok(channel) = around.link.dial(address).await else { return Said::NotLeader(None) };
        let request = TransferRequest {
            to: self.to,
            expected: pin.expected(),
            wait_ms: u64::try_from(within.as_millis()).unwrap_or(u64::MAX),
            cluster_id: self.group.reach.cluster_id.clone().unwrap_or_default(),
        };
        let mut client = AdminClient::new(channel);
        let Some(answer) = around.clock.timeout(within, client.transfer_leadership(request)).await else {
            return Said::Unknown(format!("no response within {}", humantime::format_duration(within)));
        };
        let answer = answer.map(|answer| answer.into_inner());
        let leader = answer.as_ref().ok().and_then(|answer| one_dialable(&answer.leader_address));
        match answer.map(|answer| answer.outcome) {
            Ok(Some(Outcome::Leader(leader))) => Said::Leads(NodeId(leader)),
            Ok(Some(Outcome::NotLeader(_))) => Said::NotLeader(leader),
            Ok(Some(Outcome::Refused(why))) => Said::Refused(why),
            Ok(Some(Outcome::Unknown(why))) => Said::Unknown(why),
            Ok(None) => Said::Unknown("the response has no outcome".to_owned()),
            Err(status) if is_refusal(&status) => Said::Refused(status.message().to_owned()),
            Err(status) => Said::Unknown(status.message().to_owned()),
        }
    }
}
