//! The flags with which `import` and `backup restore` change the expiry of keys, and the deadlines that other commands print.

use eraft_env::timers::Clock;
use eraft_ops::loader::Deadlines;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct DeadlineArgs {
    /// Give each key the time to live that it had left when it was copied, even if it has expired since. By default, keys keep
    /// their deadlines, and expired keys are skipped.
    #[arg(long, conflicts_with = "drop_ttl")]
    restart_ttl: bool,
    /// Make all keys permanent, even those that have expired.
    #[arg(long)]
    drop_ttl: bool,
}

impl From<DeadlineArgs> for Deadlines {
    fn from(args: DeadlineArgs) -> Self {
        match (args.restart_ttl, args.drop_ttl) {
            (true, _) => Self::Restart,
            (_, true) => Self::Drop,
            _ => Self::Keep,
        }
    }
}

/// The deadline of a key that has just been read with `ttl_ms` left, in milliseconds since the Unix epoch. 0 stands for no time to live.
pub(crate) fn expires_at_ms(ttl_ms: u64, clock: &Clock) -> Option<u64> {
    (ttl_ms != 0).then(|| clock.wall_ms().saturating_add(ttl_ms))
}
