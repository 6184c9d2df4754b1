//! Answers the long polls with which long-lived clients follow the members of a group.

use std::time::Duration;

use super::replies::{accepted, denied};
use super::requests::{Pipeline, Services};
use crate::replica::Denial;
use eraft_env::timers::Moment;
use eraft_proto::kv as pb;
use eraft_proto::kv::done;

impl<S: Services> Pipeline<S> {
    /// Answers the long poll `id` as soon as the members or the registered epochs differ from those that the client knows.
    pub(crate) async fn poll_members(&self, id: u64, poll: pb::Members, deadline: Moment) -> pb::Reply {
        let (clock, leadership) = (&self.surroundings.clock, self.handle.leadership());
        // A partitioned follower would report the same members forever.
        let Some(term) = leadership.term() else { return denied(id, &Denial::NotLeader(None)) };
        // The reply needs some time to reach the client.
        let wait = Duration::from_millis(poll.wait_ms).min(deadline.since(clock.now()) * 7 / 8);
        let until = clock.now().after(wait);
        loop {
            let mut changed = std::pin::pin!(self.handle.members_changed());
            changed.as_mut().enable();
            let (registered, addresses, epochs) =
                (self.epochs.changed(), self.handle.addresses(), self.epochs.encoded());
            if addresses != poll.known
                || poll.epochs.as_ref().is_some_and(|known| *known != epochs)
                || clock.now() >= until
            {
                return accepted(id, done::Result::Members(pb::MembersResult { addresses, epochs }), 0);
            }
            tokio::select! {
                biased;
                () = changed => {}
                () = registered => {}
                () = leadership.end(term) => return denied(id, &Denial::NotLeader(None)),
                () = clock.sleep_until(until) => {}
            }
        }
    }
}
