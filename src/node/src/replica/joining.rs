//! Group discovery for an uninitialized node, which polls the other nodes until it can bootstrap or join a group.
//!
//! This module sends the discovery requests, and the membership core decides what the responses mean. Each peer
//! has at most one request in flight, on a dedicated stream, so that its responses are never reordered.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use prost::Message as _;
use tokio::sync::mpsc;

use super::driver::Opened;
use super::event::Event;
use super::membership::core::inputs::{DiscoveryReply, MembersChanged, RecordStored, TryBootstrap};
use super::membership::core::{NewGroup, Reply};
use super::membership::fencing::{adopt, file};
use super::membership::membership_state::MembershipState;
use super::options::{Options, ms};
use super::outcome::ReplicaError;
use super::setup::Setup;
use super::{Service, wire};
use crate::replica::log_version::LogVersion;
use eraft_base::types::NodeId;
use eraft_env::LinkExt as _;
use eraft_env::buggify::Point;
use eraft_env::frames::{Joiner, Splitter};
use eraft_env::link::{Channel, Party, Route};
use eraft_env::names::written;
use eraft_env::timers::Moment;
use eraft_env::{Env, channel_frames, incoming, outgoing};
use eraft_proto::admin::Status;
use eraft_proto::raft as pb;
use eraft_proto::raft::batch::Content;
use eraft_proto::raft::founding_client::FoundingClient;
use eraft_proto::status::NodeRole;
use eraft_raft::Membership;
use eraft_raft::bootstrap::{Bootstrap, BootstrapReply, Obstacle, Place};
use eraft_storage::BoxFuture;

/// The pause between two questions to one node grows from the first value to the second, in milliseconds. Once all
/// nodes have met and only have to agree, it stays at the first for [`AGREE_MS`], unless something keeps this node from
/// its group.
const PAUSE_MS: (u64, u64) = (20, 500);

/// Nodes that can meet agree within this time. After it one cannot reach the others, and that may last: each question is a
/// connection, with a TLS handshake at both ends.
const AGREE_MS: u64 = 2_000;

/// A node without a group logs the reason this often.
const NOTICE_EVERY_MS: u64 = 5_000;

/// A replica that has an empty data directory and no group yet.
pub(super) struct JoiningNode {
    pub setup: Setup,
    pub opened: Opened,
    pub membership_state: Arc<MembershipState>,
    pub inbox: mpsc::Receiver<Event>,
    /// The last error for each node that does not respond.
    pub silence: BTreeMap<NodeId, String>,
}

/// A peer's answer, with the identities of its group if it has one.
type Response = Result<(BootstrapReply, pb::Identities), Unanswered>;

type Answer = (NodeId, u64, Response);

/// How soon a node is asked again; see [`PAUSE_MS`].
#[derive(Default)]
struct Backoff {
    /// Since when the nodes only have to agree.
    agreeing_since: Option<Moment>,
}

impl Backoff {
    /// Returns the next pause, given the last one (`pause_ms`) and an answer that came `now`. The pause is short only while
    /// this node `is_nearly_there`, with no obstacle: an obstacle lasts for seconds at least, and often until an operator
    /// removes it.
    fn next_ms(&mut self, pause_ms: u64, is_nearly_there: bool, now: Moment) -> u64 {
        self.agreeing_since = self.agreeing_since.or(Some(now)).filter(|_| is_nearly_there);
        match self.agreeing_since {
            Some(since) if now.since(since) < ms(AGREE_MS) => PAUSE_MS.0,
            _ => (2 * pause_ms).clamp(PAUSE_MS.0, PAUSE_MS.1),
        }
    }
}

/// Why a question has no answer.
struct Unanswered {
    reason: String,
    /// The node is there, and refuses to answer.
    refuses: bool,
}

impl From<String> for Unanswered {
    fn from(reason: String) -> Self {
        Self { reason, refuses: false }
    }
}

impl From<&str> for Unanswered {
    fn from(reason: &str) -> Self {
        reason.to_owned().into()
    }
}

/// Whether the node itself has refused a call, because it rejects the caller or does not know the call. Other errors may come
/// from the network.
fn is_refusal(status: &tonic::Status) -> bool {
    use tonic::Code::{FailedPrecondition, PermissionDenied, Unauthenticated, Unimplemented};
    matches!(status.code(), FailedPrecondition | PermissionDenied | Unauthenticated | Unimplemented)
}

impl JoiningNode {
    /// Runs discovery until this node is durably a member of a group. Returns `false` if the node is shut down or all
    /// its handles are dropped first.
    pub async fn enter(
        &mut self,
        mut shutdown: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<bool, ReplicaError> {
        let clock = self.setup.surroundings.clock.clone();
        let mut questions: FuturesUnordered<BoxFuture<Answer>> = FuturesUnordered::new();
        let mut asked = BTreeSet::new();
        let mut notice = Box::pin(clock.sleep(ms(NOTICE_EVERY_MS)));
        let mut backoff = Backoff::default();
        let (place, identities) = loop {
            let unasked =
                self.membership_state.discovery_peers().into_iter().filter(|node| asked.insert(*node));
            questions.extend(unasked.map(|node| self.ask_after(node, 0)));
            if let Some(NewGroup { place, log_version }) = self.membership_state.step(TryBootstrap) {
                let members = place.membership.voters.len();
                tracing::info!(target: "eraft::node", node = %self.id(), members, "bootstrapping the group");
                let identities = self.new_identities(log_version);
                break (place, identities);
            }
            tokio::select! {
                biased;
                () = &mut shutdown => return Ok(false),
                Some((node, pause_ms, answer)) = questions.next(), if !questions.is_empty() => {
                    if let Some(found) = self.take(node, answer) {
                        break found;
                    }
                    let is_nearly_there = self
                        .membership_state
                        .founding(|founding| founding.has_met_all() && founding.obstacles().is_empty());
                    let pause_ms = backoff.next_ms(pause_ms, is_nearly_there == Some(true), clock.now());
                    questions.push(self.ask_after(node, pause_ms));
                }
                () = self.membership_state.claim_checked.notified() => {}
                event = self.inbox.recv() => match event {
                    Some(event) => self.decline(event),
                    None => return Ok(false),
                },
                () = &mut notice => {
                    tracing::warn!(target: "eraft::node", node = %self.id(), "{}", self.waiting());
                    notice = Box::pin(clock.sleep(ms(NOTICE_EVERY_MS)));
                }
            }
        };
        // The identity is written first, so that no member exists without it.
        let record = self.membership_state.record_with(identities);
        file::write(&*self.setup.volume, record).await?;
        self.membership_state.step(RecordStored(record));
        self.opened.join(place).await?;
        self.membership_state.step(MembersChanged::of(&self.opened.raft));
        Ok(true)
    }

    fn id(&self) -> NodeId {
        self.setup.identity.id
    }

    /// Returns the identities of a group that this node bootstraps.
    fn new_identities(&self, log_version: LogVersion) -> pb::Identities {
        let surroundings = &self.setup.surroundings;
        if surroundings.buggify.forces(Point::BootstrapWithoutId) {
            return pb::Identities::default();
        }
        pb::Identities { log_version: log_version.0, ..adopt::draw(surroundings, self.id()) }
    }

    /// Takes the answer of `node`. Returns this node's place in its group, and the group's identities, if they follow from
    /// the answer.
    fn take(&mut self, node: NodeId, answer: Response) -> Option<(Place, pb::Identities)> {
        let (reply, identities) = match answer {
            Ok((standing, identities)) => (Reply::Answered(standing), identities),
            Err(Unanswered { reason, refuses }) => {
                self.silence.insert(node, reason);
                (if refuses { Reply::Refused } else { Reply::Silent }, pb::Identities::default())
            }
        };
        let place = self.membership_state.step(DiscoveryReply { from: node, reply })?;
        Some((place, identities))
    }

    /// Refuses a request, because this node is not a member yet. The sender may try another node.
    fn decline(&mut self, event: Event) {
        match event {
            Event::Tuning { tuning, reply } => {
                let options = self.setup.options.tuned(tuning);
                let checked = options.check().map(|()| self.setup.options = options);
                drop(reply.send(checked));
            }
            other => other.reject("not a member of a group yet", || self.status()),
        }
    }

    fn status(&self) -> Status {
        Status {
            node_id: self.id().0,
            cluster_id: self.setup.identity.cluster_id.clone(),
            role: NodeRole::Waiting.name().to_owned(),
            group: if let Service::Shard(group) = self.setup.identity.service { group.0 } else { 0 },
            version: env!("CARGO_PKG_VERSION").to_owned(),
            log_version_max: LogVersion::supported_by(&self.setup.surroundings).0,
            notice: self.waiting(),
            ..Status::default()
        }
    }

    /// Describes for operators why this node has no group yet, and what to do about it.
    fn waiting(&self) -> String {
        if let Some((node, claimant)) = self.membership_state.claimants().first_key_value() {
            let error = self.silence.get(node).map(|why| format!(" (last error: {why})")).unwrap_or_default();
            return format!(
                "{node} at {} knows this member by a different data directory{error}. If that directory still exists, restore it. \
                 Otherwise this node rejoins once a majority of the other members agrees; without one, run `eraft data recover` on \
                 a survivor. To start a new cluster instead, stop the old members and restart this node",
                written(claimant.address)
            );
        }
        let own = self.membership_state.own_address();
        let found = self.membership_state.found();
        let misses_a_peer =
            |founding: &Bootstrap| founding.obstacles().values().any(|it| *it == Obstacle::Silent);
        if self.membership_state.joins()
            && found.records.is_empty()
            && self.membership_state.founding(misses_a_peer) == Some(true)
        {
            return self.unreachable_group();
        }
        let in_words = |founding: &Bootstrap| in_words(founding, &self.silence, &found, &own);
        self.membership_state.founding(in_words).unwrap_or_default()
    }

    /// The group of an added node has data, so advice about a bootstrap would be wrong.
    fn unreachable_group(&self) -> String {
        let others = self.setup.identity.nodes.iter().filter(|(node, _)| **node != self.id());
        let described = others.map(|(node, address)| {
            let why = self.silence.get(node).map_or("not a member so far", String::as_str);
            format!("{node} at {} ({why})", written(*address))
        });
        format!(
            "waiting to join: no member answers at its recorded address: {}; start them, or update the address of one that has moved",
            described.collect::<Vec<_>>().join(", ")
        )
    }

    /// Asks `node` after a pause. The pause ends early if a question comes from a node that this one has not met yet.
    fn ask_after(&self, node: NodeId, pause_ms: u64) -> BoxFuture<Answer> {
        let Setup { identity, options, surroundings, .. } = &self.setup;
        let question = Question {
            to: node,
            address: self.membership_state.discovery_address(node),
            route: Route { from: Party::Node(identity.id), to: Party::Node(node), channel: Channel::Peer },
            membership_state: self.membership_state.clone(),
            options: options.clone(),
            surroundings: surroundings.clone(),
        };
        Box::pin(async move {
            tokio::select! {
                biased;
                () = question.membership_state.peer_appeared.notified() => {}
                () = question.surroundings.clock.sleep(ms(pause_ms)) => {}
            }
            (node, pause_ms, question.ask().await)
        })
    }
}

/// Describes for operators what keeps the node at the address `own` from its group. `found` are the members of the group
/// that it has heard of, if there is one.
fn in_words(
    founding: &Bootstrap,
    silence: &BTreeMap<NodeId, String>,
    found: &Membership,
    own: &str,
) -> String {
    let with = |obstacle| {
        let nodes = founding.obstacles().iter().filter(move |(_, found)| **found == obstacle);
        nodes.map(|(node, _)| *node).collect::<Vec<_>>()
    };
    let list = |nodes: &[NodeId]| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let replaced = with(Obstacle::ReplacedDisk);
    if !replaced.is_empty() && found.voters.len() == 2 && found.voters.contains(&founding.id()) {
        return format!(
            "{} has recorded a different data directory for this member and cannot admit this empty one \
             without a majority; restore the old directory or, if it is permanently lost, run `eraft data \
             recover` on {}",
            list(&replaced),
            list(&replaced)
        );
    }
    if !replaced.is_empty() {
        return format!(
            "{} {} this member by a different data directory; this empty one replaces it once the old one has \
             stopped responding and a majority of the other members agrees; if the old directory still \
             exists, restore it instead",
            list(&replaced),
            if replaced.len() == 1 { "knows" } else { "know" }
        );
    }
    let outside = with(Obstacle::NotMember);
    if !outside.is_empty() {
        if let Some((added, _)) = found.records.iter().find(|(_, record)| record.address == own) {
            return format!(
                "the group expects {added} at {own}, but this node was started as {}; restart it with --join instead of --id and \
                 --cluster, and with an empty --db directory",
                founding.id()
            );
        }
        return format!(
            "{} {} to a group that does not include this node (members: {}); to add this node, run `eraft \
             member add {own}` and start it with --join instead of --id and --cluster",
            list(&outside),
            if outside.len() == 1 { "belongs" } else { "belong" },
            list(&found.members().into_iter().collect::<Vec<_>>())
        );
    }
    let other = with(Obstacle::OtherList);
    if !other.is_empty() {
        return format!(
            "bootstrap blocked: {} was started with a different node list; use the same --cluster on all nodes",
            list(&other)
        );
    }
    let with_reason = |node: &NodeId| {
        let why = silence.get(node).map(|reason| format!(" ({reason})")).unwrap_or_default();
        format!("{node}{why}")
    };
    let with_reasons = |nodes: &[NodeId]| nodes.iter().map(with_reason).collect::<Vec<_>>().join(", ");
    let refusing = with(Obstacle::Refuses);
    if !refusing.is_empty() {
        return format!(
            "bootstrap blocked: this node was rejected by {}, which may already hold data for this group",
            with_reasons(&refusing)
        );
    }
    let silent = with(Obstacle::Silent);
    if silent.is_empty() {
        let undecided: Vec<NodeId> = founding.undecided().collect();
        return match &undecided[..] {
            [] => "all nodes are reachable and agree on the initial membership".to_owned(),
            nodes => format!(
                "bootstrap is waiting: all nodes are running, but {} cannot reach all the others yet; run \
                 `eraft status` for details",
                list(nodes)
            ),
        };
    }
    format!(
        "bootstrap requires all initial nodes and is waiting for {}; if they never held data and will not be \
         started, run: eraft member found --without {}",
        with_reasons(&silent),
        silent.iter().map(|node| node.0.to_string()).collect::<Vec<_>>().join(",")
    )
}

/// One question to one node.
struct Question {
    to: NodeId,
    address: Option<std::net::SocketAddr>,
    route: Route,
    membership_state: Arc<MembershipState>,
    options: Options,
    surroundings: Env,
}

impl Question {
    async fn ask(&self) -> Response {
        let own = self.membership_state.founding(|founding| founding.newcomer().clone());
        let own = own.ok_or("this node already belongs to a group")?;
        let address = self.address.ok_or("the peer's address is unknown")?;
        let link = self.surroundings.link.clone();
        let mut splitter = Splitter::default();
        let mut split = |content| splitter.split(&pb::Batch { content: Some(content) });
        let hello = split(Content::Hello(self.membership_state.hello(self.to)));
        let question = pb::Newcomer { address: self.membership_state.own_address(), ..(&own).into() };
        let question = split(Content::Newcomer(question));
        let (frames, receiver) = mpsc::channel(question.len());
        for frame in question {
            frames.try_send(frame).map_err(|_| "the discovery request has too many frames")?;
        }
        let asked = link.outbound(self.route, channel_frames(receiver));
        let asked = outgoing(hello, asked, |payload| pb::Frame { payload });
        let permitted = link.connect(self.route);
        let back = self.route.back();
        let asking = async move {
            permitted.await?;
            let channel = link.dial(address).await;
            let channel =
                channel.map_err(|error| Unanswered { refuses: error.is_barred, reason: error.reason })?;
            let answers = FoundingClient::new(channel).meet(asked).await;
            let answers = answers.map_err(|status| Unanswered {
                refuses: is_refusal(&status),
                reason: match status.code() {
                    tonic::Code::Unimplemented => {
                        "it runs an older version without the bootstrap protocol".to_owned()
                    }
                    _ => status.message().to_owned(),
                },
            })?;
            let refuses = Arc::new(AtomicBool::new(false));
            let noted = refuses.clone();
            let answers = answers.into_inner().inspect(move |answer| {
                if answer.as_ref().is_err_and(is_refusal) {
                    noted.store(true, Ordering::Relaxed);
                }
            });
            let mut answers = link.inbound(back, incoming(answers, |frame| frame.payload));
            let mut joiner = Joiner::default();
            loop {
                let frame = answers.next().await.ok_or("it did not respond")?;
                let refuses = refuses.load(Ordering::Relaxed);
                let frame = frame.map_err(|reason| Unanswered { reason, refuses })?;
                if let Some(answer) = joiner.join(frame)? {
                    // The stream stays open until the answer is there.
                    drop(frames);
                    let identities = match pb::Batch::decode(answer.clone()).map(|answer| answer.content) {
                        Ok(Some(Content::Belongs(belongs))) => belongs.identities.unwrap_or_default(),
                        _ => pb::Identities::default(),
                    };
                    return Ok((wire::standing(answer)?, identities));
                }
            }
        };
        let times = &self.membership_state.connect_times;
        times
            .timeout((self.route, address), &self.options, &self.surroundings, asking)
            .await
            .ok_or("no answer")?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::mutants::Mutants;
    use eraft_base::types::{StoreId, Term};
    use eraft_raft::MemberRecord;

    /// What n3 says after n1 has told it of a group of these members, at whose places other disks are recorded.
    fn told_of(members: &[u64]) -> String {
        let list = (1..=3).map(|node| (NodeId(node), String::new())).collect();
        let mut founding = Bootstrap::new(NodeId(3), StoreId(3), list, Mutants::default());
        let record = |id: &u64| {
            (NodeId(*id), MemberRecord { store: StoreId(10 * id), address: format!("db{}:1", id % 10) })
        };
        let membership = Membership::founded(members.iter().map(record).collect());
        let standing =
            BootstrapReply::Member { store: StoreId(10), membership: membership.clone(), term: Term(1) };
        assert_eq!(founding.answered(NodeId(1), standing), None);
        in_words(&founding, &BTreeMap::new(), &membership, "db3:1")
    }

    #[test]
    fn a_node_that_stays_outside_says_whose_group_it_is_and_what_to_do() {
        let outside = told_of(&[1, 2]);
        let says = [
            "n1 belongs to a group that does not include this node",
            "(members: n1, n2);",
            "eraft member add db3:1",
        ];
        assert!(says.iter().all(|words| outside.contains(words)), "{outside}");
        assert!(told_of(&[1, 2, 3]).contains("a majority of the other members agrees"));
        assert!(told_of(&[1, 2, 13]).contains("expects n13 at db3:1, but this node was started as n3"));
        assert!(told_of(&[1, 3]).contains("run `eraft data recover` on n1"));
    }

    /// Each question is a connection. With a replaced disk that was 4 to 8% of a simulated run.
    #[test]
    fn questions_are_frequent_only_while_nodes_are_about_to_agree() {
        let (mut backoff, at) = (Backoff::default(), |ms_after| Moment::default().after(ms(ms_after)));
        assert_eq!([20, 40, 500].map(|pause_ms| backoff.next_ms(pause_ms, false, at(0))), [40, 80, 500]);
        assert_eq!((backoff.next_ms(500, true, at(10)), backoff.next_ms(20, true, at(AGREE_MS))), (20, 20));
        assert_eq!(backoff.next_ms(20, true, at(AGREE_MS + 10)), 40, "one node cannot reach the others");
        assert_eq!((backoff.next_ms(40, false, at(5_000)), backoff.next_ms(80, true, at(5_100))), (80, 20));
    }

    #[test]
    fn nobody_is_told_to_begin_without_a_node_that_refuses_to_answer() {
        let list = (1..=3).map(|node| (NodeId(node), String::new())).collect();
        let mut founding = Bootstrap::new(NodeId(3), StoreId(3), list, Mutants::default());
        let silence = BTreeMap::from([(NodeId(1), "its certificate is of n2".to_owned())]);
        let says = |founding: &Bootstrap| in_words(founding, &silence, &Membership::default(), "db3:1");
        assert!(says(&founding).contains("member found --without 1,2"), "{}", says(&founding));
        founding.refused(NodeId(1));
        assert_eq!(
            says(&founding),
            "bootstrap blocked: this node was rejected by n1 (its certificate is of n2), which may already hold data \
             for this group"
        );
        let is_refused = |code| is_refusal(&tonic::Status::new(code, ""));
        assert!(is_refused(tonic::Code::PermissionDenied) && !is_refused(tonic::Code::Unavailable));
    }
}
