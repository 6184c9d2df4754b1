//! Client requests to a custom application state machine ([`eraft_machine::application`]).

use bytes::Bytes;

use super::{Client, Outcome, Refused, own, unexpected};
use crate::session::{Request, Router};
use eraft_proto::kv::{Read, done, mutation, mutation_result, request};

impl Client {
    /// Executes `command` on this group's application and returns its reply. The command takes effect at most once,
    /// even if it is retried.
    pub async fn apply(&self, command: Bytes) -> Outcome<Bytes> {
        let (group, session) = self.one_group();
        let command = mutation::Operation::Application(command);
        let outcome = session.execute(group, command, self.context.deadline()).await;
        outcome.and_then(|done| match done.result {
            Some(done::Result::Mutation(mutation)) => match mutation.result {
                Some(mutation_result::Result::Application(reply)) => Outcome::Ok(own(reply)),
                Some(mutation_result::Result::Refused(detail)) => {
                    Outcome::Refused(Refused::of_result(detail))
                }
                other => unexpected(&other),
            },
            other => unexpected(&other),
        })
    }

    /// Runs `query` on this group's application as a linearizable read.
    pub async fn read(&self, query: Bytes) -> Outcome<Bytes> {
        let read = Request::new(request::Operation::Read(Read { query, stale: false }));
        let outcome = self.one_group().0.send(&read, self.context.deadline()).await;
        outcome.and_then(|done| match done.result {
            Some(done::Result::Read(answer)) => Outcome::Ok(own(answer)),
            other => unexpected(&other),
        })
    }
}
