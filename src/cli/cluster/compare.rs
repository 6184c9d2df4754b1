//! `compare`: checks that all replicas of each group have the same state.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytesize::ByteSize;
use futures_util::future::join_all;
use serde::Serialize;

use crate::cli::cluster::nodes::dial;
use crate::cli::cluster::status;
use crate::cli::common::client::Reach;
use crate::cli::common::failure::{Code, Failure, is_refusal};
use crate::cli::common::output::Output;
use crate::cli::common::target::{Fallback, TargetArgs};
use crate::cli::common::values::Cluster;
use eraft_base::types::NodeId;
use eraft_env::names::one_dialable;
use eraft_ops::Reporter;
use eraft_ops::members::{Group, LOOK_EVERY, names};
use eraft_proto::admin::admin_client::AdminClient;
use eraft_proto::admin::compare_reply::Outcome;
use eraft_proto::admin::{CompareRequest, Compared, Status};
use eraft_proto::status::MemberRole;

/// If a node has applied the entry but reports no hash within this time, it never will: it runs an older version, or it
/// received a snapshot instead.
const BEGINS_WITHIN: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Compare {
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    reach: Reach,
}

/// One node in the JSON output. Fields may be added but are never renamed.
#[derive(Debug, Serialize)]
struct Row {
    service: String,
    id: u64,
    address: String,
    /// The entry up to which the states were compared.
    entry: u64,
    /// same, differs, damaged (on its disk), unknown, or superseded (by another comparison)
    result: &'static str,
    replica_hash: Option<String>,
    keys: Option<u64>,
    bytes: Option<u64>,
}

impl Compare {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let target = self.target.resolve(&self.reach, Fallback::Silent).await?;
        let groups = self.reach.connect(&target)?.groups().await?;
        let compared = join_all(groups.iter().map(|group| self.compare(group))).await;
        let rows: Vec<Row> =
            compared.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect();
        if output.is_json() {
            output.json(
                &serde_json::json!({ "same": rows.iter().all(|row| row.result == "same"), "nodes": rows }),
            )?;
        } else {
            let header = ["SERVICE", "ID", "ADDRESS", "ENTRY", "HASH", "KEYS", "SIZE", "RESULT"];
            output.rows(&header, rows.iter().map(Row::cells).collect())?;
        }
        let of = |results: &[&str]| -> Vec<String> {
            let found = rows.iter().filter(|row| results.contains(&row.result));
            found.map(|row| format!("{} of {}", NodeId(row.id), row.service)).collect()
        };
        let (odd, unknown) = (of(&["differs", "damaged"]), of(&["unknown", "superseded"]));
        if !odd.is_empty() {
            let message = format!(
                "compare: state differs or is corrupt on {}; if a majority agrees, such replicas are repaired \
                 automatically; check `eraft status`",
                odd.join(", ")
            );
            return Err(Failure::new(Code::Unhealthy, message));
        }
        if !unknown.is_empty() {
            let message = format!(
                "compare: no state hash received from {}; all other replicas match. `eraft inspect` shows whether a member is \
                 offline or applies no entries",
                unknown.join(", ")
            );
            return Err(Failure::new(Code::Unavailable, message));
        }
        Ok(())
    }

    async fn compare(&self, cluster: &Cluster) -> Result<Vec<Row>, Failure> {
        let cluster_id = self.reach.cluster_id.clone().unwrap_or_default();
        let known = cluster.nodes().into_values().collect();
        let mut group =
            Group::at(known, cluster_id, self.reach.timeout, self.reach.surroundings()?, Reporter::default());
        let until = group.around.clock.now().after(self.reach.timeout);
        loop {
            let (status, entry) = self.begin(&mut group).await?;
            let rows = self.rows(cluster, &group, &status, entry).await;
            // Nodes report only their latest hash, and another comparison may have run in the meantime.
            let is_late = rows.iter().any(|row| row.result == "superseded");
            if !is_late || group.around.clock.now() >= until {
                return Ok(rows);
            }
        }
    }

    async fn rows(&self, cluster: &Cluster, group: &Group, status: &Status, entry: u64) -> Vec<Row> {
        let members = status.members.iter().filter(|member| !member.is(MemberRole::Awaited));
        let members: Vec<(u64, String)> = members.map(|member| (member.id, member.address.clone())).collect();
        let sums = members.iter().map(|(id, address)| {
            // A group that began before addresses were recorded has those of the command line.
            let listed = cluster.nodes().get(&NodeId(*id)).copied();
            self.sum_of(one_dialable(address).or(listed), *id, entry, group)
        });
        let sums: BTreeMap<u64, Compared> = join_all(sums).await.into_iter().flatten().collect();
        let usual = usual(sums.values().filter(|sum| sum.index == entry));
        let row = |(id, address): (u64, String)| {
            let sum = sums.get(&id);
            let result = match sum {
                None => "unknown",
                Some(sum) if sum.index != entry => "superseded",
                Some(sum) if sum.damaged => "damaged",
                Some(sum) if Some(content(sum)) == usual => "same",
                Some(_) => "differs",
            };
            Row {
                service: status.service.clone(),
                id,
                address,
                entry,
                result,
                replica_hash: sum.map(|sum| format!("{:016x}", sum.hash)),
                keys: sum.map(|sum| sum.keys),
                bytes: sum.map(|sum| sum.bytes),
            }
        };
        members.into_iter().map(row).collect()
    }

    /// Has the leader begin. Returns its status and the entry at which the replicas are compared.
    async fn begin(&self, group: &mut Group) -> Result<(Status, u64), Failure> {
        let until = group.around.clock.now().after(self.reach.timeout);
        loop {
            let (address, status) = group.leader().await.map_err(Failure::from).map_err(|failure| {
                Failure::new(failure.code, failure.message.replacen("member:", "compare:", 1))
            })?;
            let request = CompareRequest { cluster_id: group.cluster_id.clone(), expected: group.identity() };
            let dialing = dial(address, &group.around);
            let asking = async {
                let mut client = AdminClient::new(dialing.await?);
                client.compare(request).await.map(|answer| answer.into_inner().outcome)
            };
            let answer = group.around.clock.timeout(self.reach.timeout, asking).await;
            let why = match answer.unwrap_or_else(|| Err(tonic::Status::unavailable("no response"))) {
                Ok(Some(Outcome::Index(index))) => return Ok((status, index)),
                Ok(Some(Outcome::Refused(why))) => why,
                Ok(Some(Outcome::NotLeader(_)) | None) => "a leader election is in progress".to_owned(),
                Err(error) if is_refusal(&error) => {
                    let message = format!("compare: refused: {}", error.message());
                    return Err(Failure::new(Code::Refused, message));
                }
                Err(error) => error.message().to_owned(),
            };
            if group.around.clock.now() >= until {
                return Err(Failure::new(
                    Code::Unavailable,
                    format!("compare: could not start the comparison: {why}"),
                ));
            }
            group.around.clock.sleep(LOOK_EVERY).await;
        }
    }

    /// Waits until the node at `address` has read its state up to `entry`, as long as it answers and makes progress.
    async fn sum_of(
        &self,
        address: Option<SocketAddr>,
        id: u64,
        entry: u64,
        group: &Group,
    ) -> Option<(u64, Compared)> {
        let clock = &group.around.clock;
        let (mut answered, mut passed) = (clock.now(), None);
        let (mut progress, mut advanced) = (None, clock.now());
        loop {
            let within = status::ANSWER_MAX.min(self.reach.timeout);
            let answer = status::ask(address?, within, &group.around).await.ok();
            let now = clock.now();
            if let Some(status) = answer.filter(|status| status.node_id == id) {
                answered = now;
                let reached = (status.applied, status.snapshot_received_bytes);
                if progress.replace(reached) != Some(reached) {
                    advanced = now;
                }
                match status.compared.filter(|sum| sum.index >= entry) {
                    Some(sum) if !sum.under_way => {
                        return Some((id, sum));
                    }
                    Some(_) => passed = None,
                    None if status.applied < entry && now.since(advanced) >= self.reach.timeout => {
                        return None;
                    }
                    None if status.applied < entry => {}
                    None if now.since(*passed.get_or_insert(now)) >= BEGINS_WITHIN => return None,
                    None => {}
                }
            } else if now.since(answered) >= self.reach.timeout {
                return None;
            }
            clock.sleep(LOOK_EVERY).await;
        }
    }
}

fn content(sum: &Compared) -> (u64, u64, u64) {
    (sum.hash, sum.keys, sum.bytes)
}

/// The content that most nodes have whose states are whole.
fn usual<'a>(sums: impl Iterator<Item = &'a Compared>) -> Option<(u64, u64, u64)> {
    let mut counts: BTreeMap<(u64, u64, u64), usize> = BTreeMap::new();
    for sum in sums.filter(|sum| !sum.damaged && !sum.given_up) {
        *counts.entry(content(sum)).or_default() += 1;
    }
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(content, _)| content)
}

impl Row {
    fn cells(&self) -> Vec<String> {
        let shown = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
        vec![
            self.service.clone(),
            names(&[self.id]),
            self.address.clone(),
            self.entry.to_string(),
            shown(self.replica_hash.clone()),
            shown(self.keys.map(|keys| keys.to_string())),
            shown(self.bytes.map(|bytes| ByteSize(bytes).to_string())),
            self.result.to_owned(),
        ]
    }
}
