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
    /// Hand the leadership over to a member, without an outage.
    #[command(after_help = "Examples:
  eraft member transfer --to 2

The leader brings the member up to date, which takes no new writes for that long, and has it elected. If that does not
happen within an election timeout, the leader goes on. Clients retry by themselves.
Exit codes: 0 it leads, 1 it does not (no voting member, too far behind, not reachable, or another one was elected),
3 nobody leads, 4 unknown: look at `eraft status`.")]
    Transfer(Transfer),
    /// Take a node out of service while it runs: it transfers its leadership and is not ready for clients.
    #[command(after_help = "Examples:
  eraft member drain 2                    before work on its machine
  eraft member drain 2 --end              it is in service again

A drained node keeps its vote and its data, and leads only if nobody else can. /readyz says 503, so that load balancers and
Kubernetes send clients elsewhere. It lasts until --end, or until the node is started again.
Exit codes: 0 done, 1 there is no such member, or it leads on because nobody can take over, 3 it does not answer.")]
    Drain(Drain),
    /// List the members of the group.
    #[command(after_help = "Examples:
  eraft member list --cluster db1:5001,db2:5001,db3:5001

One address is enough. BEHIND is how many entries of the log a member still has to get.
ROLE: voter; learner (gets the data and has no vote); awaited (was added, and has not come yet); joining, leaving (voters,
while they change).")]
    List(List),
    /// Add a node: it gets the data, and votes once it has it.
    #[command(after_help = "Examples:
  eraft member add db4:5001 --cluster db1:5001
  eraft serve kv --join db1:5001 --db /var/lib/eraft      on db4, before or after

It waits until the node has come and has the data, however long that takes; --timeout is for a single answer. Interrupted, it may
be run again and goes on where it was. The others serve meanwhile.")]
    Add(Add),
    /// Let learners vote.
    #[command(after_help = "Examples:
  eraft member promote 4 --cluster db1:5001

For members that were added with --learner. It waits until they have the data. Refused if too few of the voters would answer
then; --force does it all the same.")]
    Promote(Promote),
    /// Remove members from the group. They cannot rejoin with the same data directories.
    #[command(after_help = "Examples:
  eraft member remove 3 --cluster db1:5001

A leader that is removed lets another one lead. Refused if too few of the voters that are left answer; --force does it all the
same. A removed node reports that and stops serving. Stop it, and keep its data directory until the group is healthy.")]
    Remove(Remove),
    /// Put a new node in the place of a member, or an empty disk in the place of one that is gone.
    #[command(after_help = "Examples:
  eraft member replace 3 db4:5001 --cluster db1:5001
  eraft serve kv --join db1:5001 --db /var/lib/eraft      on db4, before or after

  eraft member replace 3 --cluster db1:5001               the disk of n3 is gone
  eraft serve kv --join db1:5001 --db /var/lib/eraft      on its machine, or as it was started ever

A new node gets the data first; then both change places at once, so the group never has a voter less. A member whose disk is gone
keeps its number and address. What was on the old disk counts for nothing from then on, so do not put it back. Refused if the
others would be no majority; --force does it all the same.")]
    Replace(Replace),
    /// Let a new group begin without nodes that will not come.
    #[command(after_help = "Examples:
  eraft member found --without 3 --cluster db1:5001,db2:5001,db3:5001

A group begins once all nodes of its list are there, so that none of them is one that has the data of an older group. Say
so only of nodes that never had any. The others begin without them; `eraft status` shows for whom they wait.
Exit codes: 0 the others begin, 1 refused (one of them is there, or the group has begun), 3 not all others answer.")]
    Found(Found),
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Found {
    /// The ids of the nodes that will not come.
    #[arg(long, value_name = "N,…", required = true, value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..))]
    without: Vec<u64>,
    #[command(flatten)]
    group: GroupArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Transfer {
    /// The id of the member that is to lead.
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
            let message = format!("--without has to name some of the {known} nodes of --cluster, each once");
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
                (*node, answer.unwrap_or_else(|| Err(tonic::Status::unavailable("no answer"))))
            }
        });
        for (node, answer) in join_all(asked).await {
            let Failure { code, message } = match answer {
                Ok(left) if left.refused.is_empty() => continue,
                Ok(left) => Failure::new(Code::Refused, left.refused),
                Err(status) => failure(&status),
            };
            return Err(Failure::new(code, format!("member found: {node}: {message}")));
        }
        let founders: Vec<u64> = nodes.keys().map(|node| node.0).collect();
        if output.is_json() {
            return output.json(&json!({ "founders": founders }));
        }
        let names: Vec<String> = nodes.keys().map(ToString::to_string).collect();
        output.line(&format!("OK: {} begin", names.join(", ")))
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
        output.line(&format!("{now} leads{}", if moved { "" } else { " already" }))
    }

    /// Has the member lead. Returns whether another one did before.
    pub(super) async fn carry_out(&self) -> Result<bool, Failure> {
        let (nodes, around) = (self.group.cluster.nodes(), self.group.reach.surroundings()?);
        let to = NodeId(self.to);
        // A single address is only a node to ask. Several are taken for the list of all members, unless these have
        // changed: then their numbers are not their places in the list.
        if nodes.len() > 1 && !nodes.contains_key(&to) && !is_member(to, &nodes, &around).await {
            let known = nodes.len();
            return Err(Failure::usage(format!(
                "--to {}: --cluster names {known} nodes, from 1 on",
                self.to
            )));
        }
        let mut known: Vec<SocketAddr> = nodes.into_values().collect();
        let deadline = around.clock.now().after(self.group.reach.timeout);
        let (mut last, mut pin) = ("nobody leads".to_owned(), Pin::default());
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
                    let message = format!("member transfer: {other} was elected, not {to}; try again");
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
                    last = format!("{} does not lead; try `eraft status`", written(known[asked]));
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
            return Said::Unknown(format!("no answer within {}", humantime::format_duration(within)));
        };
        let answer = answer.map(|answer| answer.into_inner());
        let leader = answer.as_ref().ok().and_then(|answer| one_dialable(&answer.leader_address));
        match answer.map(|answer| answer.outcome) {
            Ok(Some(Outcome::Leader(leader))) => Said::Leads(NodeId(leader)),
            Ok(Some(Outcome::NotLeader(_))) => Said::NotLeader(leader),
            Ok(Some(Outcome::Refused(why))) => Said::Refused(why),
            Ok(Some(Outcome::Unknown(why))) => Said::Unknown(why),
            Ok(None) => Said::Unknown("an answer without an outcome".to_owned()),
            Err(status) if is_refusal(&status) => Said::Refused(status.message().to_owned()),
            Err(status) => Said::Unknown(status.message().to_owned()),
        }
    }
}
