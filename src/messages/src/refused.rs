//! Encodes and decodes the error code of a refusal.

use crate::kv::{Refused, RefusedReason};
use eraft_base::errors::ErrorCode;

impl RefusedReason {
    /// Returns the code of a refusal that names none. This mapping is part of the protocol; `proto/README.md` lists it.
    pub fn implied_code(self) -> ErrorCode {
        match self {
            Self::RefusedUnspecified | Self::RefusedMalformed | Self::RefusedTooLarge => ErrorCode::Rejected,
            Self::RefusedFull => ErrorCode::Unavailable,
            Self::RefusedNotLeader => ErrorCode::NotLeader,
            Self::RefusedOverloaded => ErrorCode::Overloaded,
            Self::RefusedLocked => ErrorCode::KeyLocked,
            Self::RefusedDeadline => ErrorCode::DeadlineExceeded,
            Self::RefusedUnhealthy => ErrorCode::NodeUnavailable,
            Self::RefusedSessionExpired => ErrorCode::SessionExpired,
            Self::RefusedStaleSequence | Self::RefusedAboveWindow => ErrorCode::InvalidSequence,
            Self::RefusedSessionsFull => ErrorCode::TooManySessions,
            Self::RefusedWrongCluster => ErrorCode::WrongCluster,
            Self::RefusedNotServed => ErrorCode::WrongService,
            Self::RefusedElsewhere => ErrorCode::ShardMoved,
            Self::RefusedNotArrived => ErrorCode::ShardMigrating,
            Self::RefusedNotUpgraded => ErrorCode::UpgradeRequired,
            Self::RefusedForbidden => ErrorCode::PermissionDenied,
        }
    }
}

impl Refused {
    /// Encodes a refusal. The message names `code` only if `reason` does not imply it.
    pub fn new(reason: RefusedReason, code: ErrorCode, detail: String) -> Self {
        let code = if code == reason.implied_code() { String::new() } else { code.as_str().to_owned() };
        // Clients of all releases retry a request that was rejected as overloaded.
        let locked = reason == RefusedReason::RefusedLocked;
        let reason = if locked { RefusedReason::RefusedOverloaded } else { reason };
        Self { reason: reason.into(), detail, locked, code, ..Self::default() }
    }

    /// Decodes the error code. A name that this version does not know counts as absent.
    pub fn error_code(&self) -> ErrorCode {
        let reason = if self.locked { RefusedReason::RefusedLocked } else { self.reason() };
        ErrorCode::from_name(&self.code)
            // A node of 0.1.8 never names a code, and its text can be more specific than its reason.
            .or_else(|| ErrorCode::from_message(&self.detail))
            .unwrap_or(reason.implied_code())
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    fn reasons() -> impl Iterator<Item = RefusedReason> {
        (0..64).filter_map(|number| RefusedReason::try_from(number).ok())
    }

    #[test]
    fn refused_keeps_its_code_when_the_message_is_reworded() {
        for reason in reasons() {
            for &code in ErrorCode::ALL {
                let sent = Refused::new(reason, code, "a new wording".to_owned()).encode_to_vec();
                assert_eq!(Refused::decode(&sent[..]).unwrap().error_code(), code, "{reason:?}");
            }
        }
    }

    #[test]
    fn refused_omits_the_code_that_its_reason_implies() {
        for reason in reasons() {
            assert_eq!(Refused::new(reason, reason.implied_code(), String::new()).code, "", "{reason:?}");
        }
    }

    #[test]
    fn refused_takes_its_code_from_the_text_unless_it_names_a_known_one() {
        let detail = "this client exceeded the node's per-client rate limit (--client-requests-max)";
        for (name, code) in [
            ("", ErrorCode::RateLimited),
            ("code_of_a_later_version", ErrorCode::RateLimited),
            ("key_locked", ErrorCode::KeyLocked),
        ] {
            let reason = RefusedReason::RefusedOverloaded.into();
            let refused = Refused { reason, detail: detail.into(), code: name.into(), ..Refused::default() };
            assert_eq!(refused.error_code(), code, "{name}");
        }
    }
}
