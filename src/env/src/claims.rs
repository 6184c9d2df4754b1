//! Claims: what a node or a client asserts when it hands a result to another component.
//!
//! The simulator compares each claim with its own knowledge at that moment, before a retry or a later write can hide a wrong
//! step. Claims travel through [`Buggify`](crate::buggify::Buggify), so production builds compile them out. The simulator matches
//! these enums exhaustively, so a new variant needs a rule.

use std::any::Any;

use eraft_base::types::{Index, NodeId, RequestId, WriteId};
use eraft_proto::kv::{Execute, Reply};

/// An assertion of a driver or a client.
#[derive(Clone, Copy, Debug)]
pub enum Claim<'a> {
    /// The core's writes up to this one are durable.
    LogWritten(WriteId),
    /// This Raft message may leave the node. Its type is erased, so that an edit of Raft rebuilds neither the client nor the storage.
    MessageSent { to: NodeId, message: &'a dyn Any },
    /// The state at `applied` may answer the linearizable read `id`.
    ReadServed { id: RequestId, applied: Index },
    /// The client has drawn this conclusion from its attempts to execute `write`.
    Concluded { write: &'a Execute, conclusion: Conclusion },
}

/// What a client concludes from the attempts of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conclusion {
    /// No attempt so far can be executed. More may follow.
    NotYetExecuted,
    /// No attempt was or will be executed.
    NotExecuted,
    Executed,
    Unknown,
}

/// Ties a node's reply to the request that it answers.
#[derive(Default)]
pub struct Receipt(#[cfg(madsim)] Option<ReplyCheck>);

#[cfg(madsim)]
type ReplyCheck = Box<dyn Fn(&Reply) + Send + Sync>;

impl Receipt {
    /// Creates a receipt that passes the reply to `check`.
    #[cfg(madsim)]
    pub fn new(check: impl Fn(&Reply) + Send + Sync + 'static) -> Self {
        Self(Some(Box::new(check)))
    }

    /// Claims that `reply` is the right answer to the request.
    #[inline]
    #[cfg_attr(not(madsim), allow(unused_variables, reason = "only the simulator checks replies"))]
    pub fn answer(&self, reply: &Reply) {
        #[cfg(madsim)]
        if let Some(check) = &self.0 {
            check(reply);
        }
    }
}
