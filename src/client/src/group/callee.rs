//! Sends requests and pings to one member, over its connection or directly if it is the client's host.

use std::time::Duration;

use futures_util::future::Either;
use futures_util::{FutureExt as _, Stream};

use crate::connection::{Connection, Lost, PING_DEADLINE_MS, Role, predates_pause};
use crate::context::Context;
use crate::patience::grown;
use eraft_env::timers::{Moment, Pauses};
use eraft_proto::kv::{self as pb, RefusedReason, reply, request::Operation};

/// The pause between two pings is the attempt timeout divided by this.
const PINGS_PER_TIMEOUT: u32 = 4;

#[derive(Clone, Copy)]
pub(super) struct Callee<'a> {
    pub context: &'a Context,
    pub connection: &'a Connection,
}

impl<'a> Callee<'a> {
    /// Hands `request` over within `left`. Returns the future of its reply, and what remains of `left`.
    pub async fn send(
        self,
        request: pb::Request,
        pauses: Option<Pauses>,
        left: Duration,
    ) -> Result<(impl Future<Output = Result<pb::Reply, Lost>> + Send + Unpin + use<>, Duration), Lost> {
        if predates_pause(pauses, self.context.clock()) {
            return Err(Lost::Paused);
        }
        match self.context.host().filter(|host| host.address() == self.connection.address()) {
            Some(host) => {
                let stopped = || Lost::NotSent("this node has stopped".to_owned());
                Ok((Either::Left(host.call(request).ok_or_else(stopped)?.map(Ok)), left))
            }
            None => {
                let (reply, left) = self.connection.enqueue(request, pauses, left).await?;
                Ok((Either::Right(reply), left))
            }
        }
    }

    /// Yields the node's answers to the pings that are sent after `since`, each with its time.
    pub fn pings(self, mut since: Moment) -> impl Stream<Item = (Role, Moment)> + Send + 'a {
        let clock = self.context.clock();
        let timeout = self.context.attempt_timeout();
        async_stream::stream! {
            let mut unanswered = 0;
            loop {
                let within = grown(timeout, unanswered).max(self.connection.path().round_trip.saturating_mul(2));
                let answer = clock.timeout(within, self.ping(since)).await;
                unanswered += u32::from(answer.is_none());
                since = clock.now();
                if let Some(Some(answer)) = answer {
                    yield answer;
                }
                clock.sleep(timeout / PINGS_PER_TIMEOUT).await;
            }
        }
    }

    /// Asks for the members, which needs neither the node's disk nor its peers. All requests on a connection share their pings.
    async fn ping(self, since: Moment) -> Option<(Role, Moment)> {
        let clock = self.context.clock();
        let mut last = self.connection.last_ping.lock().await;
        if let Some((_, answer)) = last.filter(|(sent, _)| *sent >= since) {
            return answer;
        }
        let operation = Some(Operation::Members(pb::Members::default()));
        let request = pb::Request { deadline_ms: PING_DEADLINE_MS, operation, ..pb::Request::default() };
        let sent = clock.now();
        let left = self.context.attempt_timeout();
        let reply = match self.send(request, None, left).await {
            Ok((reply, _)) => reply.await.ok(),
            Err(_) => None,
        };
        let answer = reply.map(|reply| (role_in(&reply), clock.now()));
        *last = Some((sent, answer));
        answer
    }
}

fn role_in(reply: &pb::Reply) -> Role {
    match &reply.outcome {
        Some(reply::Outcome::Done(_)) => Role::Leader,
        Some(reply::Outcome::Refused(refused)) if refused.reason() == RefusedReason::RefusedNotLeader => {
            Role::Follower
        }
        _ => Role::Unknown,
    }
}
