//! The requests that only the leader can serve: proposals, read indexes and membership changes.

use futures_util::future::join_all;
use tonic::transport::Channel;

use super::{EXTENSION_MAX, Member};
use crate::proto::internal::leader_client::LeaderClient;
use crate::proto::internal::{Answer, Proposal, Question, Verdict};
use eraft_base::types::NodeId;
use eraft_env::LinkExt as _;
use eraft_env::names::one_dialable;
use eraft_env::timers::Moment;
use eraft_node::replica::Decision;

/// The start of the paths of the service `Leader`.
pub const PEER_PREFIX: &str = "/eraft.etcd.v1.";

/// The connection to the leader of a term.
#[derive(Default)]
pub struct Connection(tokio::sync::Mutex<Option<(u64, Channel)>>);

/// The reason why a question has no answer.
pub enum Unanswered {
    NotSent,
    /// The leader may have received the question.
    Unknown,
}

impl From<Verdict> for Answer {
    fn from(verdict: Verdict) -> Self {
        Self { verdicts: vec![verdict.into()], ..Self::default() }
    }
}

impl Member {
    /// Asks the leader of `term`, which may be this member. Gives up when a later leader is known.
    pub(super) async fn ask(
        &self,
        (leader, term): (NodeId, u64),
        mut question: Question,
    ) -> Result<Answer, Unanswered> {
        let identity = self.handle.identities().of_group();
        (question.group, question.epoch) = (identity.id, identity.epoch);
        if leader == self.id {
            return Ok(self.answer(question).await);
        }
        let call = async {
            let channel = self.connect(leader, term).await.ok_or(Unanswered::NotSent)?;
            let mut client = LeaderClient::new(channel);
            let silence = self.silence(client.clone());
            let answer = tokio::select! {
                biased;
                answer = client.ask(question) => answer.ok(),
                () = silence => None,
            };
            match answer {
                Some(answer) => Ok(answer.into_inner()),
                None => {
                    // After a partition, a new connection works sooner than TCP's retransmissions do.
                    self.connection.0.lock().await.take_if(|(of, _)| *of == term);
                    Err(Unanswered::Unknown)
                }
            }
        };
        tokio::select! {
            biased;
            answer = call => answer,
            _ = self.local.leader_after(term) => Err(Unanswered::Unknown),
        }
    }

    /// Resolves once the leader has stopped answering pings on the connection of `client`. A slow commit is no reason to ask again.
    async fn silence(&self, mut client: LeaderClient<Channel>) {
        let interval = self.config.election_timeout;
        let until = tokio::time::Instant::now() + EXTENSION_MAX;
        loop {
            tokio::time::sleep(interval).await;
            // A member rejects a question for another epoch without involving its replica.
            let ping = Box::pin(client.ask(Question { epoch: u64::MAX, ..Question::default() }));
            let is_alive = matches!(tokio::time::timeout(interval, ping).await, Ok(Ok(_)));
            if !is_alive || tokio::time::Instant::now() >= until {
                return;
            }
        }
    }

    async fn connect(&self, leader: NodeId, term: u64) -> Option<Channel> {
        let mut connection = self.connection.0.lock().await;
        if connection.as_ref().is_none_or(|(of, _)| *of != term) {
            let dialing = self.env.link.dial(one_dialable(&self.handle.address_of(leader)?)?);
            *connection =
                Some((term, tokio::time::timeout(self.config.election_timeout, dialing).await.ok()?.ok()?));
        }
        connection.as_ref().map(|(_, channel)| channel.clone())
    }

    /// Serves a question of any member.
    pub async fn answer(&self, question: Question) -> Answer {
        let identity = self.handle.identities().of_group();
        if (question.group, question.epoch) != (identity.id, identity.epoch) {
            return Answer {
                verdicts: vec![Verdict::Retry.into(); question.proposals.len().max(1)],
                ..Answer::default()
            };
        }
        if let Some(change) = question.change.and_then(|change| change.kind) {
            return self.change_members(change).await;
        }
        if question.proposals.is_empty() {
            return match self.handle.query(None, false, self.admission_deadline()).await {
                Decision::Done(_, index) => Answer {
                    read_index: index.0,
                    is_full: self.handle.full().is_some(),
                    ..Verdict::Accepted.into()
                },
                _ => Verdict::Retry.into(),
            };
        }
        let verdicts = join_all(question.proposals.into_iter().map(|proposal| self.submit(proposal))).await;
        Answer { verdicts: verdicts.into_iter().map(i32::from).collect(), ..Answer::default() }
    }

    pub(super) fn admission_deadline(&self) -> Moment {
        self.env.clock.now().after(2 * self.config.election_timeout)
    }

    /// Proposes a command to this member's replica.
    pub(super) async fn submit(&self, proposal: Proposal) -> Verdict {
        if proposal.needs_space && self.handle.full().is_some() {
            return Verdict::NoSpace;
        }
        match self.handle.propose(proposal.command, self.admission_deadline()).await {
            Decision::Done(..) | Decision::Unknown(_) => Verdict::Accepted,

            Decision::Refused(_) => Verdict::Retry,
        }
    }
}
