//! The catalogue of exemptions: the places where an oracle or a plan excuses or skips what would otherwise be a violation.
//!
//! Code that grants an exemption names it with [`Exemption::apply`] or [`Exemption::applies`]. That only marks the exemption as used
//! on the run's thread, so it changes no run and no digest. docs/test/BLIND_SPOTS.md describes each exemption, and
//! `sim/exemptions.toml` names the test that shows its limit.

use std::cell::RefCell;
use std::collections::BTreeSet;

macro_rules! catalogue {
    ($($exemption:ident = $id:literal,)+) => {
        /// An exemption that a simulated run can use.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Exemption {
            $(#[doc = $id] $exemption,)+
        }

        impl Exemption {
            /// Every exemption.
            pub const ALL: &[Exemption] = &[$(Exemption::$exemption,)+];

            /// Its name in the manual, in summaries and in `sim/exemptions.toml`.
            pub fn id(self) -> &'static str {
                match self {
                    $(Exemption::$exemption => $id,)+
                }
            }
        }
    };
}

catalogue! {
    OldMembers = "loss.old_members",
    LostEntries = "loss.entries",
    LostCalls = "loss.calls",
    LostTransactions = "loss.transactions",
    LostAppends = "loss.appends",
    LostRecords = "loss.records",
    LostSessions = "loss.sessions",
    LostHandovers = "loss.handovers",
    NewGroup = "loss.new_group",
    LostEvents = "loss.events",
    LostLeases = "loss.leases",
    LostLeaseKeys = "loss.lease_keys",
    LostVersions = "loss.versions",
    RedoneWrite = "loss.redone_write",
    LostToken = "loss.token",
    LostQueue = "loss.queue",
    BackupDuringLoss = "loss.backup",
    AutoscaleAfterLoss = "loss.autoscale",
    DiskExit = "disk.exit",
    ReplacedDisk = "disk.new",
    RetiredDisk = "disk.retired",
    DiscardedState = "disk.discarded_state",
    CorruptState = "corruption.state",
    CorruptModel = "corruption.model",
    CorruptValue = "corruption.value",
    BackupUnavailable = "backup.unavailable",
    ForeignBackup = "backup.foreign",
    Outsiders = "admin.outsiders",
    Findings = "admin.findings",
    ForeignGroup = "api.foreign_group",
    FullGroup = "api.full_group",
    WatchOverflow = "watch.overflow",
    WatchUnavailable = "watch.unavailable",
    UnjoinedGateway = "gateway.unjoined",
    RepeatedRead = "txn.repeated_read",
    Unproved = "txn.unproved",
    LockHandover = "txn.lock_handover",
    LockWait = "availability.locks",
    FaultTargets = "availability.faults",
    WholeCluster = "availability.cluster",
    SilentLinks = "availability.silent_links",
    Attempts = "availability.attempts",
    Resources = "plan.resources",
    SoleFounder = "plan.sole_founder",
    EarlierRelease = "plan.earlier_release",
    ShardPremises = "premises.destructive",
    JournalOverflow = "premises.overflow",
}

thread_local! {
    static USED: RefCell<BTreeSet<Exemption>> = const { RefCell::new(BTreeSet::new()) };
}

impl Exemption {
    /// Marks the exemption as used.
    pub fn apply(self) {
        USED.with_borrow_mut(|used| used.insert(self));
    }

    /// Returns `condition`, and marks the exemption as used if it holds.
    pub fn applies(self, condition: bool) -> bool {
        if condition {
            self.apply();
        }
        condition
    }

    /// The key that a run's check counts have if the run has used the exemption.
    pub fn key(self) -> String {
        format!("exemption.{}", self.id())
    }

    /// Runs `check`, and returns whether it has used the exemption.
    pub fn is_used_by<T>(self, check: impl FnOnce() -> T) -> bool {
        record(check).1.contains(&self)
    }
}

/// Runs `run` on this thread. Returns its result, and the exemptions that it has used.
pub fn record<T>(run: impl FnOnce() -> T) -> (T, BTreeSet<Exemption>) {
    let outer = USED.take();
    let result = run();
    (result, USED.replace(outer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_returns_only_the_exemptions_that_its_run_has_used() {
        Exemption::DiskExit.apply();
        let (conditions, used) =
            record(|| [Exemption::LostCalls.applies(true), Exemption::LockWait.applies(false)]);
        assert_eq!(conditions, [true, false]);
        assert_eq!(used, [Exemption::LostCalls].into());
    }
}
