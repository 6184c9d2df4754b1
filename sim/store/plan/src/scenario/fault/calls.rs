//! The parameters of `net.calls`.

use serde::{Deserialize, Serialize};

/// A kind of request in `proto/kv.proto`, or the other calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
#[serde(rename_all = "snake_case")]
pub enum CallKind {
    /// One of the kinds that the run has sent so far.
    Seen,
    /// Opens a session.
    OpenSession,
    /// Closes a session.
    CloseSession,
    /// A write, or an operator's command.
    Execute,
    /// Reads a key.
    Get,
    /// Reads a range of keys.
    Scan,
    /// A query of a custom state machine.
    Read,
    /// Waits for a change of keys.
    Changes,
    /// Asks for the members of a group.
    Members,
    /// A step of a transaction or a lease.
    Step,
    /// Reads keys together with their versions.
    Lookup,
    /// Waits for the events under a prefix.
    Poll,
    /// Asks the controllers for a config.
    Query,
    /// Reports a group's progress to the controllers.
    Report,
    /// Tells the controllers a group's addresses.
    Advertise,
    /// Fetches a shard's data from its previous owner.
    Pull,
    /// Confirms that a shard has arrived.
    Arrived,
    /// A random half of the other gRPC methods, such as those of the operator's tools, of a bootstrap and of the typed API.
    Methods,
}

impl CallKind {
    /// The names of the variants in a scenario file.
    pub(super) const WORDS: [(&str, Self); 18] = [
        ("seen", Self::Seen),
        ("open_session", Self::OpenSession),
        ("close_session", Self::CloseSession),
        ("execute", Self::Execute),
        ("get", Self::Get),
        ("scan", Self::Scan),
        ("read", Self::Read),
        ("changes", Self::Changes),
        ("members", Self::Members),
        ("step", Self::Step),
        ("lookup", Self::Lookup),
        ("poll", Self::Poll),
        ("query", Self::Query),
        ("report", Self::Report),
        ("advertise", Self::Advertise),
        ("pull", Self::Pull),
        ("arrived", Self::Arrived),
        ("methods", Self::Methods),
    ];

    /// Names all calls of this kind.
    pub fn describe(self) -> String {
        match Self::WORDS.iter().find(|(_, kind)| *kind == self && self != Self::Seen) {
            Some((_, Self::Methods)) => "calls of some gRPC methods".to_owned(),
            Some((word, _)) => format!("`{word}` calls"),
            None => "calls of one kind".to_owned(),
        }
    }
}

/// The way in which a call fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
#[serde(rename_all = "snake_case")]
pub enum CallFailure {
    /// The request never arrives.
    LostRequest,
    /// The request is executed, and its reply never arrives.
    LostReply,
    /// The request is executed, and the connection is reset in place of its reply.
    Reset,
}

impl CallFailure {
    /// The names of the variants in a scenario file.
    pub(super) const WORDS: [(&str, Self); 3] =
        [("lost_request", Self::LostRequest), ("lost_reply", Self::LostReply), ("reset", Self::Reset)];

    /// A predicate of several calls.
    pub fn describe(self) -> &'static str {
        match self {
            Self::LostRequest => "are lost",
            Self::LostReply => "lose their replies",
            Self::Reset => "end with a connection reset in place of their replies",
        }
    }
}
