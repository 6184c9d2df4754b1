//! Checks the log version of another group that sends a pull or a report. The hellos of peers cover only a node's own group.
//!
//! These requests do not name the sender's release. Releases that send the same request as 0.1.8 does under a hold are served like it.

use prost::Message as _;

use crate::replica::{LogVersion, UPGRADE_PATH};
use crate::service::Refusal;
use eraft_machine::txn::{LOG_VERSION_OPEN_TURNS, STATE_KEY};
use eraft_proto::ctrler::Report;
use eraft_proto::kv::{self, RefusedReason, done, reply};
use eraft_proto::shardkv::{Pull, pulled};
use eraft_proto::txn::State;

fn too_old(group: u64) -> String {
    format!(
        "group {group} runs a release before 0.1.8, or has not finished the upgrade to it; {UPGRADE_PATH}"
    )
}

/// Refuses a report that omits the group's unfinished handovers, whose configs the controllers would then discard.
pub(super) fn check_report(report: &Report) -> Result<(), Refusal> {
    if LogVersion(report.sender.unwrap_or_default().log_version) < LogVersion::BASELINE {
        return Err(Refusal::new(RefusedReason::RefusedNotUpgraded, too_old(report.group)));
    }
    Ok(())
}

/// Returns the answer to a pull by a group that cannot apply the entries of a shard, whose state has the log version `needed`.
pub(super) fn check_pull(pull: &Pull, needed: u32) -> Result<(), pulled::What> {
    // Every step is stamped with at least this version, so the shard can reach it at any time.
    if pull.log_version < LOG_VERSION_OPEN_TURNS {
        return Err(pulled::What::NotYet(too_old(pull.by.unwrap_or_default().group)));
    }
    if pull.log_version < needed { Err(not_upgraded()) } else { Ok(()) }
}

fn not_upgraded() -> pulled::What {
    let reason = "the shard needs a later log version, but a member of the new owner runs an earlier version, holds its upgrade, or has \
                  been down since its leader started; finish the rolling upgrade and start all members, or run `eraft upgrade finish` if it is held";
    pulled::What::NotYet(reason.to_owned())
}

/// Withholds a chunk with a shard's state, if the shard has passed the new owner's `log_version` while it was being pulled.
pub(super) fn withhold_state(reply: &mut kv::Reply, log_version: u32) {
    let needed = |state: &[u8]| State::decode(state).unwrap_or_default().log_version;
    if let Some(reply::Outcome::Done(kv::Done { result: Some(done::Result::Pulled(pulled)), .. })) =
        &mut reply.outcome
        && let Some(pulled::What::Chunk(chunk)) = &pulled.what
        && chunk.pairs.iter().any(|pair| pair.key == STATE_KEY && needed(&pair.value) > log_version)
    {
        pulled.what = Some(not_upgraded());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_proto::raft::Identities;

    #[test]
    fn check_report_refuses_only_a_group_below_the_baseline() {
        let check = |log_version: Option<u32>| {
            let sender = log_version.map(|log_version| Identities { log_version, ..Identities::default() });
            check_report(&Report { group: 100, sender, ..Report::default() })
        };
        for old in [None, Some(0), Some(10)] {
            let refusal = check(old).expect_err("it is too old");
            assert_eq!(refusal.reason, RefusedReason::RefusedNotUpgraded);
            assert!(refusal.detail.starts_with("group 100 ") && refusal.detail.ends_with(UPGRADE_PATH));
        }
        assert!([11, 12, 13].into_iter().all(|log_version| check(Some(log_version)).is_ok()));
    }

    #[test]
    fn check_pull_withholds_a_shard_from_a_group_that_cannot_apply_its_entries() {
        let check = |log_version, needed| check_pull(&Pull { log_version, ..Pull::default() }, needed);
        for old in [0, 8] {
            assert!(
                matches!(check(old, 0), Err(pulled::What::NotYet(reason)) if reason.ends_with(UPGRADE_PATH))
            );
        }
        assert_eq!(check(10, 10), Ok(()), "0.1.8 sends this version, with or without a hold");
        assert_eq!((check(10, 13), check(13, 13)), (Err(not_upgraded()), Ok(())));
    }
}
