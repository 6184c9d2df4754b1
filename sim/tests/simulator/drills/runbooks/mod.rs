//! Drills in which an operator works through one procedure of the manual, including the mistakes that the product must reject.
//!
//! A runbook creates every failure itself, so it knows the exact result of each step: the members, keys and files afterwards, the
//! kind of an error, and the complete list of findings of `inspect`.

mod announce;
mod backup_files;
mod backup_origin;
mod backup_streams;
mod contention;
mod deletion;
mod diagnosis;
mod disturbances;
mod endpoints;
mod expect;
mod forged;
mod group;
mod handovers;
mod host;
mod leaders;
mod leadership;
mod leases;
mod load;
mod lost_group;
mod members;
mod moved_controllers;
mod rebalance;
mod recovery;
mod rollbacks;
mod sandbox;
mod sharded;
mod slow_disks;
mod stub;
mod unchanged_flags;
mod unconfirmed;
mod undo;

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::drills::rig::Rig;
use crate::drills::{Checked, Lab};
use sandbox::Sandbox;

type Pairs = BTreeMap<Bytes, Bytes>;

async fn start(lab: Lab, runbook: impl AsyncFnOnce(&Sandbox) -> Checked + Send + 'static) -> Checked {
    Rig::run(lab, move |rig| async move { runbook(&Sandbox::new(rig)).await }).await
}

async fn load_and_rebalance(sandbox: &Sandbox) -> Checked {
    load::run(sandbox).await?;
    rebalance::run(sandbox).await
}

drills! {
    8 seeds of start;
    bootstrap_continues_without_a_missing_node: members::bootstrap,
    members_are_added_promoted_replaced_and_removed: members::change,
    lost_disks_are_replaced_until_the_quorum_is_lost: members::repair,
    wiped_first_node_rejoins_or_is_fenced_by_a_leader: unchanged_flags::late_claim,
    wiped_first_node_of_two_waits: unchanged_flags::claim_without_quorum,
    wiped_only_voter_waits_if_it_has_a_learner: unchanged_flags::claim_of_learner,
    first_node_on_a_copy_from_before_the_growth_is_fenced: unchanged_flags::copy_before_growth,
    member_on_an_old_copy_elects_no_leader_without_its_entries: unchanged_flags::old_copy,
    shard_node_finds_replaced_controllers_after_a_restart: unchanged_flags::replaced_controller,
    client_with_the_old_address_of_recovered_controllers_reaches_all_groups: moved_controllers::stale_client,
    client_of_copied_controllers_is_refused_also_at_a_former_address: moved_controllers::copy_at_former_address,
    client_of_stopped_copied_controllers_stays_refused: moved_controllers::stopped_copy,
    only_voter_on_an_old_copy_is_fenced_by_its_learner: unchanged_flags::copy_behind_learner,
    only_voter_at_a_new_address_gets_no_clients_until_it_is_confirmed: unchanged_flags::moved_only_voter,
    group_on_an_old_copy_takes_no_write_for_a_shard_that_has_moved: unchanged_flags::old_owner,
    group_on_an_old_copy_asks_the_new_owner_while_the_controllers_are_down: unchanged_flags::old_owner_without_ctrlers,
    controllers_on_an_old_copy_accept_only_the_lost_changes: unchanged_flags::old_ctrlers,
    group_that_was_restored_with_the_controllers_serves_no_shard_that_has_moved: rollbacks::with_old_owner,
    restored_group_freezes_its_copy_when_the_new_owner_returns: rollbacks::with_absent_owner,
    restored_group_serves_no_shard_whose_handover_has_ended: handovers::restore,
    restored_group_withholds_its_outgoing_shard_without_the_controllers: handovers::restore_without_ctrlers,
    restored_group_withholds_a_shard_that_has_left_and_returned: handovers::round_trip,
    confirmed_group_waits_for_the_controllers_only_with_its_outgoing_shard: handovers::restart,
    restarted_group_waits_for_a_consent_that_covers_one_start: unconfirmed::consent,
    confirmation_survives_failovers_and_a_rolling_restart: unconfirmed::rolling_restart,
    restored_members_are_confirmed_neither_by_each_other_nor_by_an_empty_one: unconfirmed::restored_group,
    restored_majority_needs_the_config_of_the_member_that_kept_running: unconfirmed::restored_majority,
    restored_controllers_confirm_no_group_with_a_later_config: unconfirmed::old_ctrlers,
    group_that_joined_after_the_restored_snapshots_is_fenced: rollbacks::before_join,
    group_whose_join_only_the_controllers_have_lost_keeps_serving: rollbacks::of_ctrlers_only,
    migration_over_a_slow_link_sends_its_data_once: rebalance::slow_migration,
    group_corrects_its_address_after_a_rollback: unchanged_flags::rollback_to_old_address,
    large_value_on_slow_links_causes_no_election: leadership::slow_links,
    controllers_learn_the_addresses_of_new_members: announce::run,
    shard_group_is_repaired_after_losing_its_disks: lost_group::empty_disk,
    slow_leader_hands_over_and_is_not_chosen_again: slow_disks::one_slow_disk,
    hiccups_of_the_leaders_disk_change_no_leader: slow_disks::hiccups,
    slow_group_keeps_its_leader_and_fails_over_quickly_afterwards: slow_disks::all_disks_slow,
    transfers_and_drains_report_their_outcomes: leadership::run,
    inspect_finds_exactly_the_problems_of_a_group: diagnosis::of_group,
    inspect_finds_exactly_the_problems_of_shards: diagnosis::of_shards,
    mistaken_forced_recovery_is_undone: recovery::run,
    shard_group_is_repaired_after_starting_on_old_disks: lost_group::old_disk,
    backup_directory_survives_corruption_locks_and_pruning: backup_files::run,
    backups_after_one_from_the_future_warn_stay_in_order_and_expire: backup_files::wrong_clock,
    interrupted_backup_resumes_without_wrong_data: backup_streams::run,
    incremental_backup_handles_the_longest_keys: backup_streams::long_keys,
    backup_rejects_the_successor_of_a_lost_cluster: backup_origin::of_groups,
    sharded_restore_rejects_wrong_backups_and_options: backup_origin::of_shards,
    interrupted_restore_resumes_at_the_first_missing_key: backup_origin::resumed_after_gap,
    new_group_reuses_the_id_of_one_that_left: lost_group::reused_id,
    cluster_is_discovered_from_any_endpoint: endpoints::run,
    bulk_load_resumes_and_shards_are_rebalanced: load_and_rebalance,
    deletion_by_prefix_removes_exactly_its_keys_under_faults: deletion::under_faults,
    deletion_by_prefix_resumes_at_the_batch_that_failed: deletion::after_failure,
    cancelled_deletion_by_prefix_accounts_for_every_missing_key: deletion::cancelled,
    restore_of_missing_keys_touches_no_other_key_under_faults: undo::under_faults,
    restore_of_missing_keys_overwrites_no_concurrent_write: undo::with_concurrent_writes,
    restore_keeps_deadlines_and_revives_no_expired_key: undo::after_expiry,
    leaders_are_spread_under_faults_without_losing_a_write: leaders::under_faults,
    lock_needs_only_its_own_group_and_its_waiter_outlasts_an_outage: leases::locks,
    expiry_does_not_wait_for_a_group_that_is_down: leases::expiry,
    revocation_does_not_pause_while_it_makes_progress: leases::large_lease,
    lock_is_handed_over_in_order_across_a_failover: leases::order,
    lock_holder_counts_the_time_of_a_suspension: leases::suspension,
    keyed_transaction_is_not_sent_after_a_long_suspension: leases::suspended_transaction,
    idle_shard_rarely_ticks_and_deletes_an_abandoned_history: leases::idle,
    blocked_transactions_wait_without_log_entries: contention::queue,
    slow_transaction_is_not_aborted_and_blocks_only_its_keys: contention::slow_coordinator,
    doomed_transactions_do_not_block_a_healthy_key: contention::dead_group,
    watch_gets_a_reply_that_arrived_after_its_last_poll: contention::late_reply,
}
