//! Custom replicated state machines.
//!
//! An [`Application`] executes commands and answers queries, both as bytes in an encoding of its choice.
//! [`ApplicationMachine`] adds client sessions, so that a command takes effect at most once even if the
//! client retries it. Run it with `eraft::process::NodeBuilder`, and call it with `Client::apply` and `Client::read`.
//! See `examples/own_machine.rs` for a complete program.

use bytes::Bytes;

use super::StateMachine;
use super::kv::{KvLimits, KvStatus};
use super::session::{self, OWN_PREFIXES, Reply, SessionCommand};
use super::view::{Batch, View, ViewError, Within};
use eraft_base::mutants::Mutants;
use eraft_base::types::Position;
use eraft_messages::kv::mutation::Operation;
use eraft_messages::kv::mutation_result::Result as Did;

/// The prefix of the application's keys in the state store, which also holds sessions.
const APPLICATION_PREFIX: &[u8] = b"a/";

/// The application-specific logic of a replicated state machine.
///
/// Both methods must be deterministic. Every replica applies the same entries, at different times and again
/// after a restart, and must reach the same state. Do not use clocks, randomness, files or hash-ordered
/// collections.
pub trait Application: Clone + Send + Sync + 'static {
    /// Executes a committed command, adds its writes to `batch` and returns the reply for the client. `view`
    /// shows the state before the command and does not include `batch`. The reply is stored in the client's
    /// session, so keep it small. If it exceeds [`KvLimits::value_bytes_max`], the command is rejected and
    /// nothing is written.
    ///
    /// Treat `command` as untrusted input, and report an invalid one in the reply. Return an error only if
    /// the state cannot be read, because an error stops the replica.
    fn apply(&self, view: &dyn View, command: &[u8], batch: &mut Batch) -> Result<Vec<u8>, ViewError>;

    /// Answers a query from `view`.
    fn read(&self, view: &dyn View, query: &[u8]) -> Result<Vec<u8>, ViewError>;
}

/// The state machine that runs an [`Application`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ApplicationMachine<A>(pub A);

/// A query of an application's state.
#[derive(Clone, Debug)]
pub enum ApplicationQuery {
    /// An application-defined query.
    Read(Bytes),
    /// The state machine's section of the node status.
    Status,
}

/// The answer to a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplicationAnswer {
    /// The application's answer to [`ApplicationQuery::Read`].
    Read(Vec<u8>),
    /// The answer to [`ApplicationQuery::Status`].
    Status(KvStatus),
}

impl<A: Application> StateMachine for ApplicationMachine<A> {
    type Reply = Reply;
    type Query = ApplicationQuery;
    type Answer = ApplicationAnswer;

    fn apply(&self, view: &dyn View, at: Position, command: &[u8]) -> Result<(Batch, Reply), ViewError> {
        let command = match SessionCommand::parse(command) {
            Ok(command) => command,
            Err(detail) => return Ok((Batch::new(), Reply::malformed(detail))),
        };
        let limits = match command.limits_or(KvLimits::default()) {
            Ok(limits) => limits,
            Err(reply) => return Ok((Batch::new(), reply)),
        };
        session::apply(view, &limits.sessions, Mutants::default(), at, command, |operation, batch| {
            let Operation::Application(command) = operation else {
                return Ok(Did::Refused("this group runs an application".to_owned()));
            };
            let mut writes = Batch::new();
            let reply = self.0.apply(&Within::new(view, APPLICATION_PREFIX), &command, &mut writes)?;
            if reply.len() > limits.value_bytes_max {
                return Ok(Did::Refused(format!(
                    "the reply would have {} bytes; at most {} are allowed",
                    reply.len(),
                    limits.value_bytes_max
                )));
            }
            batch.extend_within(APPLICATION_PREFIX, writes);
            Ok(Did::Application(reply.into()))
        })
    }

    fn read(&self, view: &dyn View, query: &ApplicationQuery) -> Result<ApplicationAnswer, ViewError> {
        Ok(match query {
            ApplicationQuery::Read(query) => {
                ApplicationAnswer::Read(self.0.read(&Within::new(view, APPLICATION_PREFIX), query)?)
            }
            ApplicationQuery::Status => ApplicationAnswer::Status(KvStatus::of(view)?),
        })
    }

    fn own_prefixes() -> &'static [&'static [u8]] {
        OWN_PREFIXES
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use prost::Message as _;

    use super::*;
    use eraft_base::types::{Index, Term};
    use eraft_messages::kv::{ClientId, Command, Execute, Mutation, MutationResult, OpenSession, command};

    /// Keeps the last command under the key `t`, which is also the key of the sessions' table.
    #[derive(Clone)]
    struct Last;

    impl Application for Last {
        fn apply(&self, view: &dyn View, command: &[u8], batch: &mut Batch) -> Result<Vec<u8>, ViewError> {
            let before = self.read(view, b"")?;
            batch.put("t", command);
            Ok(before)
        }

        fn read(&self, view: &dyn View, _: &[u8]) -> Result<Vec<u8>, ViewError> {
            Ok(view.get(b"t")?.unwrap_or_default())
        }
    }

    struct Log(BTreeMap<Vec<u8>, Vec<u8>>, u64);

    impl Log {
        fn apply(&mut self, operation: command::Operation) -> Reply {
            self.1 += 1;
            let at = Position { index: Index(self.1), term: Term(1) };
            let command = Command { time_ms: 1, limits: None, operation: Some(operation) }.encode_to_vec();
            let (batch, reply) =
                ApplicationMachine(Last).apply(&self.0, at, &command).expect("it is readable");
            self.0.extend(batch.writes.into_iter().filter_map(|(key, value)| Some((key, value?))));
            reply
        }

        fn execute(&mut self, sequence: u64, operation: Operation) -> Option<Did> {
            let mutation = Some(Mutation { operation: Some(operation) });
            let client = Some(ClientId::default());
            let execute = Execute { client, sequence, acknowledged_below: 0, mutation };
            match self.apply(command::Operation::Execute(execute)) {
                Reply::Mutation(MutationResult { result, .. }) => result,
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn a_command_takes_effect_once_and_touches_no_session() {
        let mut log = Log(BTreeMap::new(), 0);
        let client = Some(ClientId::default());
        let opened = log.apply(command::Operation::OpenSession(OpenSession { client }));
        assert_eq!(opened, Reply::SessionOpened);
        let command = |text: &'static str| Operation::Application(text.into());
        let replied = |text: &'static str| Some(Did::Application(text.into()));
        assert_eq!(log.execute(1, command("a")), replied(""));
        assert_eq!(log.execute(2, command("b")), replied("a"));
        assert_eq!(log.execute(1, command("a")), replied(""), "a retry gets the first reply");
        let read = ApplicationMachine(Last).read(&log.0, &ApplicationQuery::Read(Bytes::new()));
        assert_eq!(read, Ok(ApplicationAnswer::Read(b"b".to_vec())), "and changes nothing");
        let status = ApplicationMachine(Last).read(&log.0, &ApplicationQuery::Status);
        assert_eq!(status, Ok(ApplicationAnswer::Status(KvStatus { sessions: 1, time_ms: 1 })));
    }

    #[test]
    fn a_reply_above_the_limit_and_a_mutation_of_keys_write_nothing() {
        let mut log = Log(BTreeMap::new(), 0);
        log.apply(command::Operation::OpenSession(OpenSession { client: Some(ClientId::default()) }));
        let large = vec![b'x'; KvLimits::default().value_bytes_max + 1];
        assert_eq!(
            log.execute(1, Operation::Application(large.clone().into())),
            Some(Did::Application("".into()))
        );
        let refused = |did: Option<Did>| matches!(did, Some(Did::Refused(_)));
        assert!(refused(log.execute(2, Operation::Application("b".into()))), "the reply is the last command");
        assert!(refused(log.execute(3, Operation::Delete(Default::default()))));
        let read = ApplicationMachine(Last).read(&log.0, &ApplicationQuery::Read(Bytes::new()));
        assert_eq!(read, Ok(ApplicationAnswer::Read(large)));
    }

    /// Refusals are stored in session records, so their text is part of the replicated state.
    #[test]
    fn refusal_texts_are_stable() {
        let mut log = Log(BTreeMap::new(), 0);
        log.apply(command::Operation::OpenSession(OpenSession { client: Some(ClientId::default()) }));
        let max = KvLimits::default().value_bytes_max;
        log.execute(1, Operation::Application(vec![b'x'; max + 1].into()));
        let too_large = format!("the reply would have {} bytes; at most {max} are allowed", max + 1);
        assert_eq!(log.execute(2, Operation::Application("b".into())), Some(Did::Refused(too_large)));
        let wrong_service = "this group runs an application".to_owned();
        assert_eq!(log.execute(3, Operation::Delete(Default::default())), Some(Did::Refused(wrong_service)));
    }
}
