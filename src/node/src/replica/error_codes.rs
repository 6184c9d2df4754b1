//! The error codes of a replica's typed errors.

use super::members::ChangeError;
use super::{Denial, TransferError};
use eraft_base::errors::ErrorCode;

impl Denial {
    /// Returns the machine-readable reason.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NotLeader(_) => ErrorCode::NotLeader,
            Self::Overloaded => ErrorCode::Overloaded,
            Self::Transferring(_) => ErrorCode::TransferInProgress,
            Self::Deadline => ErrorCode::DeadlineExceeded,
            Self::Unhealthy => ErrorCode::NodeUnavailable,
        }
    }
}

impl TransferError {
    /// Returns the machine-readable reason.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NotLeader(_) => ErrorCode::NotLeader,
            Self::UnderWay(_) => ErrorCode::TransferInProgress,
            Self::NotVoter => ErrorCode::NotVoter,
            Self::Overloaded => ErrorCode::Overloaded,
            Self::GivenUp => ErrorCode::TransferTimedOut,
            Self::Stopped => ErrorCode::OutcomeUnknown,
        }
    }
}

impl ChangeError {
    /// Returns the machine-readable reason.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NotLeader(_) => ErrorCode::NotLeader,
            Self::Busy => ErrorCode::ChangeInProgress,
            Self::Refused(message) => ErrorCode::from_message(message).unwrap_or(ErrorCode::Rejected),
            Self::Stopped => ErrorCode::OutcomeUnknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::members::{Change, MEMBERS_MAX, plan, without_disk};
    use super::super::snapshots::BUSY;
    use super::*;
    use crate::replica::standby::{FENCED, notice};
    use eraft_base::types::{NodeId, StoreId};
    use eraft_proto::raft::GroupIdentity;
    use eraft_raft::{MemberRecord, Membership};

    /// Clients and operators receive only the message of these errors.
    #[test]
    fn typed_errors_have_the_same_code_as_their_messages() {
        let check =
            |message: String, code| assert_eq!(ErrorCode::from_message(&message), Some(code), "{message}");
        for denial in [
            Denial::NotLeader(None),
            Denial::Overloaded,
            Denial::Transferring(NodeId(2)),
            Denial::Deadline,
            Denial::Unhealthy,
        ] {
            check(denial.to_string(), denial.code());
        }
        for error in [
            TransferError::NotLeader(None),
            TransferError::UnderWay(NodeId(2)),
            TransferError::NotVoter,
            TransferError::Overloaded,
            TransferError::GivenUp,
        ] {
            check(error.to_string(), error.code());
        }
        for error in [ChangeError::NotLeader(None), ChangeError::Busy, eraft_raft::Refusal::NotVoter.into()] {
            check(error.to_string(), error.code());
        }
    }

    #[test]
    fn rejected_membership_changes_have_codes() {
        let group = |size: usize| {
            let record = |id| (NodeId(id), MemberRecord { store: StoreId(id), address: format!("db{id}:1") });
            Membership::founded((1..=size as u64).map(record).collect())
        };
        let is_first = |node| node == NodeId(1);
        let code = |members: &Membership, change: Change| {
            ChangeError::Refused(plan(members, &change, is_first, |_| false).unwrap_err()).code()
        };
        let remove = |id| Change { remove: [NodeId(id)].into(), ..Change::default() };
        let add = || Change { add: Some("new:1".to_owned()), ..Change::default() };
        assert_eq!(code(&group(3), remove(9)), ErrorCode::MemberNotFound);
        assert_eq!(code(&group(3), remove(1)), ErrorCode::QuorumAtRisk);
        assert_eq!(code(&group(1), remove(1)), ErrorCode::NoVoters);
        assert_eq!(code(&group(MEMBERS_MAX), add()), ErrorCode::TooManyMembers);
        assert_eq!(code(&Membership::of([NodeId(1)]), add()), ErrorCode::MembershipNotRecorded);
        let added = plan(&group(1), &add(), is_first, |_| false).unwrap().to.unwrap();
        let promote = Change { promote: [NodeId(2)].into(), ..Change::default() };
        assert_eq!(code(&added, promote), ErrorCode::MemberNotConnected);
        let lost_disk = without_disk(&group(3), NodeId(3), false, is_first).unwrap_err();
        assert_eq!(ChangeError::Refused(lost_disk).code(), ErrorCode::QuorumAtRisk);
    }

    #[test]
    fn snapshot_and_fencing_errors_have_codes() {
        assert_eq!(ErrorCode::from_message(BUSY), Some(ErrorCode::SnapshotInProgress));
        let notice = notice(GroupIdentity::default(), GroupIdentity::default());
        assert_eq!(ErrorCode::from_message(&notice), Some(ErrorCode::Fenced));
    }

    /// Other nodes and the command line recognize these strings in a node's status or in the Raft log.
    #[test]
    fn fenced_role_recovery_suffix_and_comparison_mark_are_stable() {
        assert_eq!(FENCED, "fenced");
        assert_eq!(super::super::RECOVERED, '~');
        assert_eq!(crate::replica::stores::sum::MARK, b"\0eraft: compare the replicas here");
    }
}
