//! Tracks which log versions the members can apply, and whether the group's upgrade is held.
//!
//! A hold belongs to the group. A node that hears of one from a peer holds the upgrade too, and stores that before it handles the peer's
//! messages. The hold therefore outlasts the member that was started with it. It is not in the log, because the leader may run the
//! previous release.

use super::{MembershipCore, Phase, Rejection};
use crate::replica::log_version::LogVersion;
use eraft_base::mutants::mutate;
use eraft_base::types::NodeId;
use eraft_proto::raft::Hello;
use eraft_raft::Membership;

impl MembershipCore {
    /// Rejects a peer that cannot apply this node's log, whichever group the peer belongs to.
    pub(super) fn check_version(&self, hello: &Hello) -> Result<(), Rejection> {
        let (from, latest) = (NodeId(hello.from), LogVersion(hello.log_version));
        if latest < LogVersion::PREVIOUS {
            return Err(Rejection::EarlierRelease(from));
        }
        // Below the baseline, the previous release admits older members. As the leader, it would send them this node's entries.
        let recorded =
            self.recorded_version().max(LogVersion(hello.identities.unwrap_or_default().log_version));
        if latest < self.supported && self.is_initialized() && recorded < LogVersion::BASELINE {
            return Err(Rejection::UnfinishedUpgrade(from));
        }
        if hello.log_version < self.identities.log_version {
            return Err(Rejection::Downgraded(from));
        }
        Ok(())
    }

    /// Whether all members can apply entries of this log version, and can still do so after any rollback that a hold allows. A hold that
    /// begins before a version is recorded must find no entries of that version, so the members' hellos are not enough.
    pub fn all_apply(&self, log_version: LogVersion) -> bool {
        self.recorded_version() >= log_version
    }

    /// Whether the group may start to use this log version without an operator.
    pub fn may_upgrade_to(&self, log_version: LogVersion) -> bool {
        self.is_initialized() && !self.is_held() && self.members_without(log_version).is_empty()
    }

    /// The other members that are not known to apply this log version. A member that has not contacted this node since
    /// startup may run any version from the one that the group has recorded.
    pub fn members_without(&self, log_version: LogVersion) -> Vec<NodeId> {
        let applies = |node: &NodeId| {
            *node == self.id() || self.log_versions.get(node).is_some_and(|latest| *latest >= log_version)
        };
        self.members().into_iter().flat_map(Membership::members).filter(|node| !applies(node)).collect()
    }

    /// Whether this node holds the upgrade of its group. A hold ends when the group records the held version, which never decreases, so
    /// no restart can hold a finished upgrade again. A later release may have left a hold beyond this one's version.
    pub fn holds_upgrade(&self) -> bool {
        mutate!(self.mutants, self.recorded_version() < self.held_version.min(self.supported),
            UpgradeHeldAfterFinish => self.held_version != LogVersion::default())
    }

    /// The version whose upgrade this node holds, if it does.
    pub fn hold(&self) -> Option<LogVersion> {
        self.holds_upgrade().then_some(self.held_version)
    }

    /// Whether the group must stay at its version. A leader knows of every member's hold, because no upgrade ends before it has heard
    /// from all.
    fn is_held(&self) -> bool {
        mutate!(self.mutants, self.holds_upgrade(), UpgradeHoldIgnored => false)
    }

    /// Whether this node has learned of a hold that is not in its data directory yet.
    pub fn has_unstored_hold(&self) -> bool {
        mutate!(self.mutants, self.stored_hold < self.held_version, UpgradeHoldNotShared => false)
    }

    /// Notes the versions of a peer of this group. A hold of a later release's upgrade is kept for that release.
    pub(super) fn note_versions(&mut self, hello: &Hello) {
        self.log_versions.insert(NodeId(hello.from), LogVersion(hello.log_version));
        let held = LogVersion(hello.held_version);
        if held > self.recorded_version() {
            self.held_version = self.held_version.max(held);
        }
    }

    fn recorded_version(&self) -> LogVersion {
        LogVersion(self.identities.log_version)
    }

    /// Notes the version of a node with which this one may bootstrap a group.
    pub(super) fn note_bootstrap_version(&mut self, hello: &Hello) {
        if matches!(self.phase, Phase::Discovering(_))
            && self.identity.nodes.contains_key(&NodeId(hello.from))
        {
            self.note_versions(hello);
        }
    }

    /// The log version of a group of `members` that this node bootstraps. Returns `None` until each of
    /// them has contacted this process; their agreement alone may date from before its restart.
    pub(super) fn common_log_version(&self, members: &Membership) -> Option<LogVersion> {
        let limit = if self.is_held() { LogVersion::PREVIOUS } else { self.supported };
        let mut others = members.members().into_iter().filter(|node| *node != self.id());
        others.try_fold(limit, |common, node| Some(common.min(*self.log_versions.get(&node)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::second_of;
    use super::*;
    use eraft_proto::raft::{GroupRecord, Identities};

    fn sole_member(recorded: LogVersion, held_version: u32) -> MembershipCore {
        let identities = Some(Identities { log_version: recorded.0, ..Identities::default() });
        second_of(&[2], &[]).restored(GroupRecord { identities, fenced_by: None, held_version })
    }

    /// Checks a peer that can apply `latest`, in a group whose recorded version is `own` on this node and `theirs` on the peer.
    fn check(latest: u32, own: u32, theirs: u32) -> Result<(), Rejection> {
        let identities = Some(Identities { log_version: theirs, ..Identities::default() });
        let hello = Hello { from: 3, log_version: latest, identities, ..Hello::default() };
        sole_member(LogVersion(own), 0).check_version(&hello)
    }

    #[test]
    fn check_version_rejects_a_release_before_the_previous_one() {
        for (latest, recorded) in [(0, 0), (10, 10), (11, 0), (11, 11), (11, 13)] {
            let rejection = check(latest, recorded, recorded).expect_err("it is too old");
            assert_eq!(rejection, Rejection::EarlierRelease(NodeId(3)));
            assert!(rejection.to_string().contains("to 0.1.8 first, or stop all nodes"), "{rejection}");
        }
    }

    #[test]
    fn check_version_admits_the_previous_release_from_the_baseline_until_the_finish() {
        assert_eq!(check(12, 12, 12), Ok(()));
        assert_eq!(check(12, 11, 11), Ok(()), "the group holds the upgrade to the previous release");
        assert_eq!(check(12, 10, 12), Ok(()), "this node has missed the finish of that upgrade");
        assert_eq!(check(12, 12, 0), Ok(()), "the peer has an empty directory");
        assert_eq!(check(12, 10, 10), Err(Rejection::UnfinishedUpgrade(NodeId(3))));
        assert_eq!(check(12, 13, 12), Err(Rejection::Downgraded(NodeId(3))));
    }

    #[test]
    fn check_version_admits_this_release_at_any_recorded_version() {
        for recorded in 0..=LogVersion::CURRENT.0 {
            assert_eq!(check(LogVersion::CURRENT.0, recorded, recorded), Ok(()), "{recorded}");
        }
    }

    #[test]
    fn all_apply_allows_a_new_version_only_once_it_is_recorded() {
        let upgrading = sole_member(LogVersion::PREVIOUS, 0);
        assert!(upgrading.may_upgrade_to(LogVersion::CURRENT) && !upgrading.all_apply(LogVersion::CURRENT));
        assert!(sole_member(LogVersion::CURRENT, 0).all_apply(LogVersion::CURRENT));
    }

    #[test]
    fn common_log_version_of_a_held_bootstrap_is_that_of_the_previous_release() {
        let members = Membership::of([NodeId(2)]);
        let common = |held_version| sole_member(LogVersion(0), held_version).common_log_version(&members);
        assert_eq!(common(0), Some(LogVersion::CURRENT));
        assert_eq!(common(LogVersion::CURRENT.0), Some(LogVersion::PREVIOUS));
    }

    #[test]
    fn hold_of_a_peer_is_stored_and_passed_on_unless_its_upgrade_is_finished() {
        for (recorded, is_held) in [(LogVersion::PREVIOUS, true), (LogVersion::CURRENT, false)] {
            let mut core = sole_member(recorded, 0);
            let holder = Hello { from: 3, held_version: LogVersion::CURRENT.0, ..Hello::default() };
            core.note_versions(&holder);
            core.note_versions(&Hello { held_version: 0, ..holder });
            assert_eq!(core.has_unstored_hold(), is_held);
            let restarted = second_of(&[2], &[]).restored(core.record_with(core.stored_identities()));
            assert!(!restarted.has_unstored_hold());
            assert_eq!(restarted.may_upgrade_to(LogVersion::CURRENT), !is_held);
            assert_eq!(restarted.hello(NodeId(1)).held_version != 0, is_held);
        }
    }

    #[test]
    fn hold_applies_only_to_an_upgrade_that_is_still_ahead() {
        let holds = |recorded, held_version| sole_member(recorded, held_version).holds_upgrade();
        assert!(holds(LogVersion::PREVIOUS, LogVersion::CURRENT.0));
        assert!(!holds(LogVersion::PREVIOUS, LogVersion::PREVIOUS.0), "it held the upgrade before this one");
        assert!(
            !holds(LogVersion::CURRENT, LogVersion::CURRENT.0 + 1),
            "it has returned from the next release"
        );
    }
}
