//! The steps that all membership changes share: finding the leader, requesting a change and waiting for it to complete.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use bytesize::ByteSize;
use futures_util::future::join_all;

use super::pin::{Pin, describe};
use super::require_group;
use crate::connection::BeforeAction;
use crate::error::{Error, ErrorKind};
use crate::rpc::{self, dial, is_refusal, refused_by_all};
use crate::status::behind;
use crate::{Cluster, Connection, Event, Reporter};
use eraft_base::addresses::ADDRESSES_MAX;
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::NodeId;
use eraft_base::untrusted::escaped;
use eraft_env::Env;
use eraft_env::names::one_dialable;
use eraft_env::timers::Moment;
use eraft_proto::admin::admin_client::AdminClient;
use eraft_proto::admin::change_reply::Outcome;
use eraft_proto::admin::notice::Cause;
use eraft_proto::admin::{ChangeRequest, MemberStatus, Status};
use eraft_proto::raft::GroupIdentity;
use eraft_proto::status::{MemberRole, NodeRole};

/// The interval at which the group's state is polled.
pub const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The polling interval during a long wait. It is longer because each poll is a request to every member.
const LOOK_LATER: Duration = Duration::from_millis(300);
/// A wait is reported only after this long, because most changes complete sooner.
const REPORT_AFTER: Duration = Duration::from_millis(500);
/// The minimum interval between two reports.
const REPORT_EVERY: Duration = Duration::from_secs(2);
/// A member has caught up once a [`Round`] takes no longer than `ROUND_MAX`, or leaves it at most `BEHIND_MAX` entries behind.
const ROUND_MAX: Duration = Duration::from_secs(1);
const BEHIND_MAX: u64 = 1_000;

/// One operation's view of a Raft group.
pub struct Group {
    /// The clock and the link for all requests.
    pub around: Env,
    /// The expected cluster name, or an empty string for any.
    pub cluster_id: String,
    /// How long to wait for a leader, or for the leader to accept a change.
    pub(super) patience: Duration,
    pub(super) reporter: Reporter,
    known: Vec<SocketAddr>,
    pub(super) pin: Pin,
    /// The addresses of all nodes that have been members since the operation started.
    pub(super) seen: BTreeSet<String>,
    /// The members' statuses from the latest poll.
    statuses: Vec<Status>,
    /// The latest report about a wait, and the earliest time for the next one.
    reported: String,
    report_from: Moment,
    before_action: BeforeAction,
    mutants: Mutants,
}

impl Group {
    /// Prepares to work on the group that the nodes of `connection` belong to.
    pub fn of(connection: &Connection, reporter: &Reporter) -> Result<Self, Error> {
        require_group(connection)?;
        let (cluster_id, around) = (connection.expected_name(), connection.surroundings.clone());
        let group =
            Self::at(connection.addresses(), cluster_id, connection.timeout, around, reporter.clone());
        Ok(Self { before_action: connection.before_action.clone(), mutants: connection.mutants, ..group })
    }

    /// Prepares to work on the group that the nodes at `known` belong to.
    pub fn at(
        known: Vec<SocketAddr>,
        cluster_id: String,
        patience: Duration,
        around: Env,
        reporter: Reporter,
    ) -> Self {
        let report_from = around.clock.now().after(REPORT_AFTER);
        let (pin, seen, statuses, reported, before_action, mutants) = Default::default();
        Self {
            around,
            cluster_id,
            patience,
            reporter,
            known,
            pin,
            seen,
            statuses,
            reported,
            report_from,
            before_action,
            mutants,
        }
    }

    /// The identity to send with each request, so that the receiving node verifies it too.
    pub fn identity(&self) -> Option<GroupIdentity> {
        self.pin.expected()
    }

    /// Returns the address and the status of the leader. Also queries members that the caller did not list.
    pub async fn leader(&mut self) -> Result<(SocketAddr, Status), Error> {
        let until = self.around.clock.now().after(self.patience);
        loop {
            let within = rpc::ANSWER_MAX.min(self.patience);
            let asked = self.known.iter().map(|address| rpc::answer(*address, within, &self.around));
            let answers = join_all(asked).await;
            if let Some(why) = refused_by_all(&answers) {
                return Err(Error::new(ErrorKind::Refused, format!("member: refused: {why}")));
            }
            let answers = self.pin.filter(answers)?;
            self.statuses = answers.iter().flatten().cloned().collect();
            let leader = rpc::leader(answers.iter().flatten());
            let place = answers
                .iter()
                .position(|answer| answer.as_ref().is_ok_and(|status| Some(status.node_id) == leader));
            for member in answers.iter().flatten().flat_map(|status| &status.members) {
                let address = one_dialable(&member.address);
                self.known.extend(
                    address.filter(|at| !self.known.contains(at) && self.known.len() < ADDRESSES_MAX),
                );
                self.seen.insert(member.address.clone());
            }
            if let Some(place) = place {
                let status =
                    answers.into_iter().nth(place).and_then(Result::ok).expect("the leader has answered");
                return Ok((self.known[place], status));
            }
            if self.around.clock.now() >= until {
                return Err(Error::new(ErrorKind::Unavailable, format!("member: {}", leaderless(&answers))));
            }
            self.around.clock.sleep(LOOK_EVERY).await;
        }
    }

    /// Adds the node at `address` as a learner, and returns its ID.
    pub(super) async fn add(&mut self, address: &str) -> Result<u64, Error> {
        let address = address.parse::<Cluster>()?.to_string();
        self.change(ChangeRequest { add: address, ..ChangeRequest::default() }).await
    }

    /// Asks the leader to start a change. Returns the ID of the added node, or 0 if none was added.
    pub async fn change(&mut self, request: ChangeRequest) -> Result<u64, Error> {
        let until = self.around.clock.now().after(self.patience);
        loop {
            let why = match self.try_change(&request).await? {
                Ok(added) => return Ok(added),
                Err(why) => why,
            };
            if self.around.clock.now() >= until {
                let message = format!(
                    "member: outcome unknown, the change may have started: {why}; it is safe to run the command again"
                );
                return Err(Error::new(ErrorKind::OutcomeUnknown, message));
            }
            self.around.clock.sleep(LOOK_EVERY).await;
        }
    }

    /// Like [`Group::change`], without retries. The inner error means that the change may not have started and must be
    /// requested again.
    pub(super) async fn try_change(&mut self, request: &ChangeRequest) -> Result<Result<u64, String>, Error> {
        let (address, _) = self.leader().await?;
        self.check_is_free(&request.add).await?;
        let (cluster_id, expected) = (self.cluster_id.clone(), self.pin.expected());
        let request = ChangeRequest { cluster_id, expected, ..request.clone() };
        self.before_action.reached().await;
        let dialing = dial(address, &self.around);
        let asking = async {
            let mut client = AdminClient::new(dialing.await?);
            client.change_members(request).await.map(|answer| answer.into_inner().outcome)
        };
        let answer = self.around.clock.timeout(self.patience, asking).await;
        let refused = |why: &str| Err(Error::new(ErrorKind::Refused, format!("member: refused: {why}")));
        match answer.unwrap_or_else(|| Err(tonic::Status::unavailable("no response"))) {
            Ok(Some(Outcome::Begun(added))) => Ok(Ok(added)),
            Ok(Some(Outcome::Refused(why))) => refused(&why),
            Err(status) if is_refusal(&status) => refused(status.message()),
            // Another change or an election is in progress; both finish soon. If the change started but its response
            // was lost, the retry finds it complete or resumes it.
            Ok(_) => Ok(Err("another membership change or a leader election is in progress".to_owned())),
            Err(status) => Ok(Err(status.message().to_owned())),
        }
    }

    /// Refuses to add a member at `address` if a node of another group, or a fenced one, answers there.
    async fn check_is_free(&self, address: &str) -> Result<(), Error> {
        let Some(dialable) = one_dialable(address) else { return Ok(()) };
        match rpc::ask(dialable, rpc::ANSWER_MAX, &self.around).await {
            Ok(status) if !self.pin.accepts(&status) => Err(Error::new(
                ErrorKind::Refused,
                format!(
                    "member: refused: {address} is in use by {}. Check the address. To reuse the machine, stop that node and \
                     start a new one with --join and another, empty data directory",
                    describe(&status)
                ),
            )),
            _ => Ok(()),
        }
    }

    /// Waits until no voters are joining or leaving, and the group has committed that. Returns the leader's status at that point.
    pub async fn settled(&mut self) -> Result<Status, Error> {
        // A leader reports the members of its last entries. Until they are committed, an election can bring the earlier ones back.
        let mut proposed: Option<Status> = None;
        loop {
            let (_, status) = self.leader().await?;
            if status.members.iter().any(|member| member.is_any(&[MemberRole::Joining, MemberRole::Leaving]))
            {
                proposed = None;
                self.wait(&changing(&status)).await;
                continue;
            }
            let (term, commit) = (status.term, status.commit);
            let first = proposed.take().filter(|it| it.term == term).unwrap_or(status);
            if mutate!(self.mutants, first.log_last <= commit, MembersReportedEarly => true) {
                return Ok(first);
            }
            proposed = Some(first);
            self.wait("the membership change is not committed yet").await;
        }
    }

    /// Waits until the member `id`, which starts with an empty directory, has caught up. In progress reports, `then`
    /// describes the next step, and `expected` formats the report for a member that has not started yet.
    pub async fn caught_up(
        &mut self,
        id: u64,
        then: &str,
        expected: impl Fn(&MemberStatus, &Status) -> String,
    ) -> Result<(), Error> {
        let (node, mut round) = (NodeId(id), Round::default());
        loop {
            let (_, status) = self.leader().await?;
            let Some(member) = status.members.iter().find(|member| member.id == id) else {
                return Err(Error::new(
                    ErrorKind::Refused,
                    format!("member: {node} was removed while this command was waiting for it"),
                ));
            };
            if member.is(MemberRole::Awaited) {
                self.wait(&expected(member, &status)).await;
            } else if !member.answers {
                self.wait(&format!("waiting for {node} to respond to the leader")).await;
            } else if round.is_last(member.matched, status.log_last, self.around.clock.now()) {
                return Ok(());
            } else {
                let part = self.part_of(member, &status);
                self.wait(&format!("{node} is catching up{then}: {part}")).await;
            }
        }
    }

    /// Describes a member's replication progress, or the lack of disk space that may hold it up.
    fn part_of(&self, member: &MemberStatus, leader: &Status) -> String {
        let own = self.statuses.iter().find(|own| own.node_id == member.id);
        // A member whose log ends before the leader's begins needs a snapshot.
        let needs_state = member.matched + 1 < leader.log_first;
        if let Some(shortage) = own.and_then(disk_shortage) {
            return shortage;
        }
        match own.map(|own| own.snapshot_received_bytes) {
            Some(received) if needs_state => format!("{} of {}", ByteSize(received), ByteSize(leader.bytes)),
            _ => format!("{} entries behind", behind(member, leader)),
        }
    }

    /// Sleeps for one polling interval. Reports `what` if it differs from the last report, subject to a rate limit.
    pub async fn wait(&mut self, what: &str) {
        let now = self.around.clock.now();
        if now >= self.report_from && self.reported != what {
            (self.reported, self.report_from) = (what.to_owned(), now.after(REPORT_EVERY));
            self.reporter.send(Event::Waiting(what));
        }
        self.around.clock.sleep(if self.reported.is_empty() { LOOK_EVERY } else { LOOK_LATER }).await;
    }
}

/// Tracks a member's catch-up with a growing log (Raft dissertation, section 4.2.1). Each round replicates the entries
/// that existed when the round started.
#[derive(Default)]
struct Round(Option<(u64, Moment)>);

impl Round {
    /// Whether a member whose log matches up to `matched` has caught up. The leader's log ends at `last`.
    fn is_last(&mut self, matched: u64, last: u64, now: Moment) -> bool {
        let is_over = match self.0 {
            _ if matched >= last => return true,
            Some((end, _)) if matched < end => return false,
            Some((_, begun)) => now.since(begun) <= ROUND_MAX || last - matched <= BEHIND_MAX,
            None => false,
        };
        self.0 = Some((last, now));
        is_over
    }
}

/// Describes the membership change in progress.
fn changing(status: &Status) -> String {
    let stays = |member: &&MemberStatus| member.is_any(&[MemberRole::Voter, MemberRole::Joining]);
    let voters: Vec<u64> = status.members.iter().filter(stays).map(|member| member.id).collect();
    format!("membership change in progress; the voters will be {}", names(&voters))
}

/// Explains why the group has no leader, and how to fix it.
pub(super) fn leaderless(answers: &[Result<Status, tonic::Status>]) -> String {
    let there: BTreeSet<u64> = answers.iter().flatten().map(|status| status.node_id).collect();
    let waiting = answers.iter().flatten().find(|status| status.is(NodeRole::Waiting));
    if let Some(status) =
        waiting.filter(|_| answers.iter().flatten().all(|status| status.is(NodeRole::Waiting)))
    {
        return format!("the group is not bootstrapped yet: {}", status.notice);
    }
    // The node with the latest term has the most recent membership.
    let latest = answers.iter().flatten().max_by_key(|status| (status.term, status.commit));
    let voters = latest
        .into_iter()
        .flat_map(|status| &status.members)
        .filter(|member| !member.is(MemberRole::Learner));
    let (up, down): (Vec<u64>, Vec<u64>) = voters.map(|member| member.id).partition(|id| there.contains(id));
    let is_majority = up.len() > down.len();
    if up.is_empty() || is_majority {
        let why = answers.iter().find_map(|answer| answer.as_ref().err());
        let why = why.map(|why| format!("; error from one node: {}", why.message())).unwrap_or_default();
        return format!("no leader{why}; check `eraft status`");
    }
    format!(
        "no leader: only {} respond{}, which is not a quorum. Restart {}; if a majority has permanently lost \
         its data, see `eraft data recover --help`",
        names(&up),
        if up.len() == 1 { "s" } else { "" },
        names(&down)
    )
}

/// Formats node IDs as `n1, n2`.
pub fn names(ids: &[u64]) -> String {
    ids.iter().map(|id| NodeId(*id).to_string()).collect::<Vec<_>>().join(", ")
}

/// The most specific of a node's notices about its disk space.
pub(super) fn disk_shortage(status: &Status) -> Option<String> {
    let notice = status.notices.iter().rfind(|notice| notice.cause() == Cause::DiskSpace)?;
    Some(escaped(&notice.text).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(node_id: u64, role: &str) -> Status {
        let member = |id: u64| MemberStatus {
            id,
            address: format!("db{id}:5001"),
            role: "voter".to_owned(),
            ..MemberStatus::default()
        };
        Status { node_id, role: role.to_owned(), members: (1..=3).map(member).collect(), ..Status::default() }
    }

    #[test]
    fn a_member_has_the_data_once_it_catches_up_faster_than_the_log_grows() {
        let at = |ms| Moment(Duration::from_millis(ms));
        let mut few_large_entries = Round::default();
        assert!(!few_large_entries.is_last(0, 900, at(0)), "it has nothing yet");
        assert!(!few_large_entries.is_last(899, 900, at(60_000)));
        assert!(few_large_entries.is_last(900, 905, at(70_000)));
        let mut many_small_ones = Round::default();
        assert!(!many_small_ones.is_last(0, 100_000, at(0)));
        assert!(!many_small_ones.is_last(100_000, 150_000, at(60_000)), "the first round took a minute");
        assert!(many_small_ones.is_last(150_000, 152_000, at(60_900)));
        assert!(Round::default().is_last(7, 7, at(0)), "nothing is missing");
    }

    #[test]
    fn without_a_leader_the_reason_and_a_remedy_are_told() {
        let down = || Err(tonic::Status::unavailable("connection refused"));
        let why = leaderless(&[Ok(status(1, "pre-candidate")), down(), down()]);
        assert!(why.contains("only n1 responds, which is not a quorum. Restart n2, n3"), "{why}");
        assert!(why.contains("eraft data recover"), "{why}");
        let waiting = Status { notice: "waits for n3".to_owned(), ..status(1, "waiting") };
        assert_eq!(leaderless(&[Ok(waiting), down()]), "the group is not bootstrapped yet: waits for n3");
        assert!(leaderless(&[down()]).contains("error from one node: connection refused"));
    }
}
