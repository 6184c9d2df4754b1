//! Tells all members of a held upgrade.
//!
//! Followers normally send messages only to their leader, and a leader of the previous release passes no hold on. A node that holds the
//! upgrade therefore sends every member empty batches, which carry the hold in their condition.

use std::time::Duration;

use super::Driver;

/// The pause between two announcements. They repeat, because a member learns of the hold only once it runs this release.
const ANNOUNCE_EVERY: Duration = Duration::from_millis(500);

impl Driver {
    /// Announces the hold, if there is one and it is new or due.
    pub(super) fn announce_hold(&mut self, is_new: bool) {
        let now = self.context.now();
        if !is_new && now < self.next_hold_announcement {
            return;
        }
        self.next_hold_announcement = now.after(ANNOUNCE_EVERY);
        let hold = self.members.state().hold();
        self.peers.own_condition().tell(|own| own.held_version = hold.unwrap_or_default().0);
        if hold.is_some() {
            self.raft.membership().members().into_iter().for_each(|node| self.peers.send_empty_batch(node));
        }
    }
}
