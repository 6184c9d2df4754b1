//! Delivers events to the watches of a member.
//!
//! A watch is either in sync, and gets each revision while it is applied, or behind, and gets stored events from a replay. Both append
//! to the queue of the watch's stream under one lock. That makes the order of events and progress notifications the order of
//! revisions. A watch falls behind instead of letting the queue grow.

mod events;
mod filter;
mod hub;
mod replay;
mod subscription;

pub use self::events::Queued;
pub use self::hub::{Hub, LargeRevision};
pub use self::subscription::Subscription;

#[cfg(test)]
mod tests;
