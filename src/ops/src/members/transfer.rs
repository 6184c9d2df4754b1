//! Transfers the leadership of a group to another member.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use eraft_base::addresses::ADDRESSES_MAX;
use eraft_base::types::NodeId;
use eraft_env::Env;
use eraft_env::LinkExt as _;
use eraft_env::names::{one_dialable, written};
use eraft_proto::admin::admin_client::AdminClient;
use eraft_proto::admin::transfer_reply::Outcome;
use eraft_proto::admin::{Status, TransferRequest};
use futures_util::future::join_all;

use super::group::{LOOK_EVERY, disk_shortage, leaderless};
use super::pin::Pin;
use super::require_group;
use crate::rpc::{self, is_refusal, refused_by_all};
use crate::{Connection, Error, ErrorKind};

/// A node's reply to a transfer request.
enum Reply {
    Leads(NodeId),
    /// The node is not the leader. Holds the address of the leader, if the node knows it.
    NotLeader(Option<SocketAddr>),
    Refused(String),
    Unknown(String),
}

/// Transfers leadership to the voter `to`. Returns false if it was already the leader.
pub async fn transfer_leadership(connection: &Connection, to: NodeId) -> Result<bool, Error> {
    require_group(connection)?;
    let (nodes, around) = (connection.nodes.nodes(), &connection.surroundings);
    // A single address only identifies a node to query. Several addresses are treated as the full member list, but
    // after a membership change the IDs may differ from the positions in that list.
    if nodes.len() > 1 && !nodes.contains_key(&to) && !is_member(to, &nodes, around).await {
        let known = nodes.len();
        return Err(Error::invalid_input(format!(
            "--to {}: no such member; --cluster lists {known} nodes, numbered from 1",
            to.0
        )));
    }
    let mut known: Vec<SocketAddr> = nodes.into_values().collect();
    let deadline = around.clock.now().after(connection.timeout);
    let (mut last, mut pin) = ("no leader".to_owned(), Pin::default());
    loop {
        let left = deadline.since(around.clock.now());
        if left.is_zero() {
            return Err(Error::new(
                ErrorKind::Unavailable,
                format!("member transfer: the leadership transfer timed out; last error: {last}"),
            ));
        }
        let within = left.min(rpc::ANSWER_MAX);
        let asked = known.iter().map(|address| rpc::answer(*address, within, around));
        let answers = join_all(asked).await;
        if let Some(why) = refused_by_all(&answers) {
            return Err(Error::new(ErrorKind::Refused, format!("member transfer: refused: {why}")));
        }
        let answers = pin.filter(answers)?;
        let leader = rpc::leader(answers.iter().flatten()).map(NodeId);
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
        let reply = match leader {
            Some(leader) if leader == to => Reply::Leads(to),
            _ => ask(connection, known[asked], to, &pin, left).await,
        };
        match reply {
            Reply::Leads(now) if now == to => return Ok(leader != Some(to)),
            Reply::Leads(other) => {
                let message = format!("member transfer: {other} was elected instead of {to}; try again");
                return Err(Error::new(ErrorKind::Refused, message));
            }
            Reply::Refused(why) => {
                let target = answers.iter().flatten().find(|status| status.node_id == to.0);
                let shortage = target.and_then(disk_shortage).map(|text| format!("; {to} reports: {text}"));
                let message = format!("cannot make {to} the leader: {why}{}", shortage.unwrap_or_default());
                return Err(Error::new(ErrorKind::Refused, message));
            }
            Reply::Unknown(why) => {
                let asked = written(known[asked]);
                let message = format!("member transfer: outcome unknown: {asked}: {why}; see `eraft status`");
                return Err(Error::new(ErrorKind::OutcomeUnknown, message));
            }
            Reply::NotLeader(Some(leader)) if !known.contains(&leader) && known.len() < ADDRESSES_MAX => {
                known.push(leader);
            }
            Reply::NotLeader(_) => {
                last = format!("{} is not the leader; check `eraft status`", written(known[asked]));
                around.clock.sleep(LOOK_EVERY.min(left)).await;
            }
        }
    }
}

/// Sends the transfer request to the presumed leader at `address`.
async fn ask(connection: &Connection, address: SocketAddr, to: NodeId, pin: &Pin, within: Duration) -> Reply {
    let around = &connection.surroundings;
    let Ok(channel) = around.link.dial(address).await else { return Reply::NotLeader(None) };
    let request = TransferRequest {
        to: to.0,
        expected: pin.expected(),
        wait_ms: u64::try_from(within.as_millis()).unwrap_or(u64::MAX),
        cluster_id: connection.expected_name(),
    };
    let mut client = AdminClient::new(channel);
    let Some(answer) = around.clock.timeout(within, client.transfer_leadership(request)).await else {
        return Reply::Unknown(format!("no response within {}", humantime::format_duration(within)));
    };
    let answer = answer.map(|answer| answer.into_inner());
    let leader = answer.as_ref().ok().and_then(|answer| one_dialable(&answer.leader_address));
    match answer.map(|answer| answer.outcome) {
        Ok(Some(Outcome::Leader(leader))) => Reply::Leads(NodeId(leader)),
        Ok(Some(Outcome::NotLeader(_))) => Reply::NotLeader(leader),
        Ok(Some(Outcome::Refused(why))) => Reply::Refused(why),
        Ok(Some(Outcome::Unknown(why))) => Reply::Unknown(why),
        Ok(None) => Reply::Unknown("the response has no result".to_owned()),
        Err(status) if is_refusal(&status) => Reply::Refused(status.message().to_owned()),
        Err(status) => Reply::Unknown(status.message().to_owned()),
    }
}

/// Whether one of `nodes` lists `node` as a member.
async fn is_member(node: NodeId, nodes: &BTreeMap<NodeId, SocketAddr>, around: &Env) -> bool {
    let asked = nodes.values().map(|address| rpc::ask(*address, rpc::ANSWER_MAX, around));
    let answers = join_all(asked).await;
    answers.iter().flatten().flat_map(|status| &status.members).any(|member| member.id == node.0)
}
