//! Drills of the rules that decide who belongs to a group.
//!
//! Each drill runs real nodes against scripted peers on a fault-free network. A scripted peer speaks the peer protocol, and can
//! therefore put a node into states that random faults hardly ever reach, such as a group with members of an earlier version. The
//! expected results follow docs/internals/DESIGN_MEMBERSHIP.md and do not use the product's own logic.

mod admission;
mod bootstrap;
mod changes;
mod copies;
mod epochs;
mod group;
mod hold;
mod malformed;
mod node;
mod notices;
mod registration;
mod registry;
mod regression;
mod replacement;
mod upgrade;

use eraft_base::mutants::{MutantId, Mutants};

use crate::drills::rig::Rig;

drills! {
    60 seeds of Rig::run;
    node_processes_only_the_messages_of_admitted_peers: admission::run,
    malformed_messages_and_records_have_no_effect: malformed::run,
    blocked_bootstrap_names_its_obstacle: bootstrap::obstacles,
    bootstrap_completes_when_three_nodes_agree: |rig| bootstrap::agreement(rig, bootstrap::Third::Upgraded),
    bootstrap_completes_without_an_excluded_node: |rig| bootstrap::agreement(rig, bootstrap::Third::Excluded),
    joining_node_waits_for_a_group: bootstrap::joining,
    discovery_polls_with_backoff: bootstrap::backoff,
    member_at_a_new_address_is_admitted_only_if_it_is_no_copy: copies::second_process,
    rejected_copy_exits: copies::exit,
    copy_with_another_list_avoids_its_peers: |rig| copies::keeps_away(rig, false),
    copy_of_a_joined_node_avoids_its_peers: |rig| copies::keeps_away(rig, true),
    leader_accepts_only_safe_membership_changes: changes::run,
    group_has_at_most_15_members: changes::limit,
    member_is_reachable_for_two_election_timeouts: changes::reachability,
    group_records_new_addresses: changes::moves,
    disk_is_replaced_only_after_its_member_was_silent: replacement::run,
    disk_is_declared_lost_while_half_of_the_voters_respond: replacement::without_majority,
    follower_reports_changes_of_its_group: notices::run,
    node_notices_its_committed_removal: |rig| notices::removal(rig, notices::Removal::Committed),
    node_notices_its_uncommitted_removal: |rig| notices::removal(rig, notices::Removal::Appended),
    node_notices_a_removal_that_it_has_missed: |rig| notices::removal(rig, notices::Removal::Missed),
    leader_detects_a_log_regression: regression::run,
    group_with_old_data_serves_all_requests_and_rejects_an_old_member: upgrade::run,
    upgrade_is_held_by_its_leader_until_it_is_finished: |rig| hold::run(rig, hold::Holder::Leader),
    upgrade_is_held_by_a_follower_until_it_is_finished: |rig| hold::run(rig, hold::Holder::Follower),
    upgrade_without_a_hold_ends_with_its_last_member: hold::without_hold,
    node_refuses_a_directory_of_a_finished_later_upgrade: hold::later_release,
    follower_adopts_the_first_committed_group_id: upgrade::adoption,
    only_a_later_epoch_fences_a_member: epochs::fencing,
    forced_recovery_creates_a_new_group_from_a_follower: epochs::recovery,
    registry_of_groups_matches_its_model: registry::run,
    shard_group_claims_its_record_at_the_controllers: registration::run,
}

#[test]
fn hold_drill_catches_a_hold_that_is_ignored_lost_or_never_ends() {
    use hold::Holder::{Follower, Leader};
    for (mutant, holder, when) in [
        (MutantId::UpgradeHoldIgnored, Leader, "after the last member's upgrade"),
        (MutantId::UpgradeHoldNotDurable, Follower, "after a restart without the flag"),
        (MutantId::UpgradeHoldNotShared, Follower, "after a restart without the flag"),
        (MutantId::UpgradeHeldAfterFinish, Leader, "after the finish"),
    ] {
        let drill = move |lab| Rig::run(lab, move |rig| hold::run(rig, holder));
        let result = super::harness::run(0, Mutants::with(mutant), &drill);
        assert!(result.as_ref().is_err_and(|why| why.contains(when)), "{mutant:?}: {result:?}");
    }
}
