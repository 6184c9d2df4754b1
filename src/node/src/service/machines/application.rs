//! Serves a custom application state machine to its clients.

use std::time::Duration;

use crate::service::{Action, Refusal, Served, of_reply};
use eraft_base::errors::ErrorCode;
use eraft_base::types::{Index, ShardId};
use eraft_machine::application::{Application, ApplicationAnswer, ApplicationMachine, ApplicationQuery};
use eraft_machine::kv::{KvLimits, VALUE_BYTES_CEILING};
use eraft_machine::session::Reply;
use eraft_proto::admin;
use eraft_proto::kv::{Execute, Limits, RefusedReason, command, done, mutation, request};

impl<A: Application> Served for ApplicationMachine<A> {
    fn take(&self, operation: request::Operation, _: Option<ShardId>) -> Action<ApplicationQuery> {
        match operation {
            request::Operation::OpenSession(open) => Action::Command(command::Operation::OpenSession(open)),
            request::Operation::CloseSession(close) => {
                Action::Command(command::Operation::CloseSession(close))
            }
            request::Operation::Execute(execute) => match refuse_early(&execute) {
                Some(refusal) => Action::Refused(refusal),
                None => Action::Command(command::Operation::Execute(execute)),
            },
            request::Operation::Read(read) => Action::Query {
                query: ApplicationQuery::Read(read.query),
                stale: read.stale,
                wait: Duration::ZERO,
            },
            _ => Action::Refused(of_another_service()),
        }
    }

    fn told(reply: Reply) -> Result<done::Result, Refusal> {
        of_reply(reply)
    }

    fn answered(answer: ApplicationAnswer, index: Index) -> Result<(done::Result, u64), Refusal> {
        match answer {
            ApplicationAnswer::Read(answer) if answer.len() > VALUE_BYTES_CEILING => {
                Err(too_large("answer", answer.len()).with_code(ErrorCode::ReplyTooLarge))
            }
            ApplicationAnswer::Read(answer) => Ok((done::Result::Read(answer.into()), index.0)),
            ApplicationAnswer::Status(_) => Err(Refusal::malformed("unexpected response type")),
        }
    }

    fn limits(&self) -> Option<Limits> {
        Some(KvLimits::default().into())
    }

    fn time_query(_: Option<ShardId>) -> Option<ApplicationQuery> {
        Some(ApplicationQuery::Status)
    }

    fn time_ms(answer: &ApplicationAnswer) -> Option<u64> {
        if let ApplicationAnswer::Status(own) = answer { Some(own.time_ms) } else { None }
    }

    fn status_query() -> ApplicationQuery {
        ApplicationQuery::Status
    }

    fn add_status(answer: ApplicationAnswer, status: &mut admin::Status) {
        if let ApplicationAnswer::Status(own) = answer {
            status.sessions = own.sessions;
        }
    }
}

/// Refuses what need not go through the log.
fn refuse_early(execute: &Execute) -> Option<Refusal> {
    match execute.mutation.as_ref().and_then(|mutation| mutation.operation.as_ref()) {
        Some(mutation::Operation::Application(command)) if command.len() > VALUE_BYTES_CEILING => {
            Some(too_large("command", command.len()).with_code(ErrorCode::RequestTooLarge))
        }
        Some(mutation::Operation::Application(_)) => None,
        _ => Some(of_another_service()),
    }
}

fn too_large(what: &str, bytes: usize) -> Refusal {
    let detail = format!("the {what} has {bytes} bytes; at most {VALUE_BYTES_CEILING} are allowed");
    Refusal::new(RefusedReason::RefusedTooLarge, detail)
}

fn of_another_service() -> Refusal {
    Refusal::not_served(
        "this node runs a custom application and does not serve key-value or controller requests",
    )
}
