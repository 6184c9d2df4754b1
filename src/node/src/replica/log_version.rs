//! The versions of the log entry format. A replica can apply its own version and all earlier ones, and a leader proposes only
//! entries that all members can apply.
//!
//! Each release has a version of its own, even if it adds no entries. A group finishes an upgrade by recording that version, and an
//! operator can hold the upgrade to postpone that. The version therefore also guards new formats of files and backups.

use eraft_env::Env;
use eraft_machine::ctrler::LOG_VERSION_REPORTS;
use eraft_machine::txn::LOG_VERSION_KEEP_TTL;

/// The end of every refusal of a node that is too old for this release.
pub(crate) const UPGRADE_PATH: &str = "finish an upgrade of the cluster to 0.1.8 first, or stop all nodes and then start them with this release";

/// A version of the log entry format. The constants name it by what it has added; 0 is the first release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogVersion(pub u32);

impl LogVersion {
    /// The jump of versions after a forced recovery or a restore.
    pub const JUMPS: Self = Self(8);
    /// The entries that a leader proposes whatever version its group has recorded, because it rejects every peer that lacks them.
    /// A group of the previous release is at this version while it holds the upgrade to that release.
    pub const BASELINE: Self = Self(LOG_VERSION_REPORTS);
    /// The controllers' record of the handovers that have ended.
    pub const HANDOVER_ENDS: Self = Self(12);
    /// Idempotency keys whose scope is the name in a certificate's role URI.
    pub const HOLDER_SCOPES: Self = Self(13);
    /// Puts that keep a key's deadline.
    pub const KEEP_TTL: Self = Self(LOG_VERSION_KEEP_TTL);

    /// The version of the previous release, at which a group starts if it is bootstrapped during a held upgrade.
    pub const PREVIOUS: Self = Self(12);
    /// The version of this release.
    pub const CURRENT: Self = Self(13);

    /// The latest version that a node can apply. Only a simulated node can be below [`Self::CURRENT`].
    pub fn supported_by(node: &Env) -> Self {
        if node.buggify.is_previous_release() { Self::PREVIOUS } else { Self::CURRENT }
    }
}
