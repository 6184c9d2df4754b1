//! The exploration bounds of the Raft group models.

/// The maximum number of times each event may occur in one execution.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, serde::Serialize)]
pub struct Bounds {
    /// The highest term.
    pub term_max: u64,
    /// Power failures.
    pub crashes: u8,
    /// Proposals.
    pub proposals: u8,
    /// Heartbeats of leaders.
    pub heartbeats: u8,
    /// Linearizable reads.
    pub reads: u8,
    /// Leadership transfers.
    pub transfers: u8,
    /// Membership changes.
    pub changes: u8,
    /// The maximum number of steps in one execution; 0 means unlimited.
    pub depth: u8,
}

impl Bounds {
    /// The names of the bounds, in the order of [`Bounds::values`].
    pub const NAMES: [&str; 8] =
        ["term_max", "crashes", "proposals", "heartbeats", "reads", "transfers", "changes", "depth"];

    /// The bounds in order.
    pub fn values(&self) -> [u64; 8] {
        let Self { term_max, crashes, proposals, heartbeats, reads, transfers, changes, depth } = *self;
        let rest = [crashes, proposals, heartbeats, reads, transfers, changes, depth].map(u64::from);
        std::array::from_fn(|at| if at == 0 { term_max } else { rest[at - 1] })
    }

    /// Sets the bound `name`; an unknown name changes nothing.
    pub fn set(&mut self, name: &str, bound: u8) {
        match name {
            "term_max" => self.term_max = bound.into(),
            "crashes" => self.crashes = bound,
            "proposals" => self.proposals = bound,
            "heartbeats" => self.heartbeats = bound,
            "reads" => self.reads = bound,
            "transfers" => self.transfers = bound,
            "changes" => self.changes = bound,
            "depth" => self.depth = bound,
            _ => {}
        }
    }
}
