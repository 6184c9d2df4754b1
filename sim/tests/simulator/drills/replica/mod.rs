//! Drills of one real node, whose peers and clients are scripted.
//!
//! The node's network and disk have no latency unless the drill adds some. A drill can therefore reach a limit exactly, and
//! predict every reply, status field and delay.

mod access;
mod bench;
mod capacity;
mod catch_up;
mod consistency;
mod event_loop;
mod log;
mod metrics;
mod receive;
mod send;
mod startup;
mod stopping;
mod throttle;
mod tracing;
mod transfer;
mod transport;

use crate::drills::rig::Rig;
use crate::drills::{Checked, Lab};
use bench::Bench;

async fn start(lab: Lab, drill: impl AsyncFnOnce(&mut Bench) -> Checked + Send + 'static) -> Checked {
    let draw = lab.draw();
    Rig::run(lab, move |rig| async move { drill(&mut Bench::new(rig, draw)).await }).await
}

drills! {
    60 seeds of start;
    replicated_write_has_an_unknown_outcome_when_the_leader_stops: stopping::requests_in_flight,
    graceful_shutdown_waits_for_writes_and_flushes: stopping::final_flush,
    leader_batches_proposals_during_a_log_write: event_loop::batching,
    follower_writes_concurrent_entries_together: event_loop::group_commit,
    full_inbox_rejects_requests_immediately: event_loop::full_inbox,
    state_is_flushed_after_its_delay_or_at_its_size_limit: event_loop::flushing,
    reads_wait_for_buffer_space_up_to_a_limit: event_loop::deferred_reads,
    slow_entries_and_reads_delay_no_heartbeat: event_loop::time_slices,
    timers_fire_on_time_and_restart_with_a_new_setting: event_loop::timers,
    transfer_answers_requests_once_the_next_leader_is_known: transfer::replies,
    drained_leader_backs_off_without_a_successor: transfer::drain,
    quota_rejects_writes_until_space_is_free_again: capacity::quota,
    group_is_full_without_a_majority_that_has_disk_space: capacity::low_space,
    status_reports_member_roles_and_user_keys: capacity::member_roles,
    follower_reports_its_lag: catch_up::follower,
    leader_reports_its_lag: catch_up::leader,
    consistency_check_announces_the_checksum_of_a_majority: consistency::leader,
    consistency_check_rebuilds_a_follower_only_if_it_differs: consistency::follower,
    consistency_check_is_started_periodically_by_the_leader: consistency::periodic,
    startup_repairs_or_rejects_each_damaged_directory: startup::directories,
    startup_names_an_invalid_option: startup::invalid_options,
    embedded_replica_stops_with_its_last_handle: startup::embedded,
    forced_recovery_never_discards_a_state: startup::recovery,
    full_log_accepts_no_entries_while_a_flush_is_stuck: log::full,
    log_is_compacted_to_half_of_its_limit: log::compaction,
    leader_resends_entries_that_a_follower_has_lost: log::regression,
    incoming_snapshot_resumes_after_its_last_chunk: receive::resume,
    partial_snapshot_is_deleted_if_no_leader_resumes_it: receive::partial_is_deleted,
    invalid_snapshot_stream_changes_nothing: receive::invalid_streams,
    silent_snapshot_stream_times_out: receive::silence,
    corrupt_store_is_kept_until_a_snapshot_replaces_it: receive::corrupt_store,
    outgoing_snapshot_resumes_with_the_same_state: send::resume,
    outgoing_snapshot_is_kept_only_while_it_is_needed: send::retention,
    outgoing_snapshot_ends_after_silence_or_a_failure: send::failures,
    large_snapshot_is_throttled_under_client_load: throttle::pauses,
    requests_need_an_allowed_role: access::roles,
    client_streams_are_limited_and_check_format_and_cluster: access::client_streams,
    invalid_peer_stream_is_closed_with_a_reason: transport::invalid_streams,
    leader_reconnects_to_a_silent_peer_with_backoff: transport::reconnection,
    round_trips_to_peers_are_measured: metrics::round_trips,
    slow_request_is_reported_with_its_stages: metrics::latency,
    every_outcome_has_a_name_in_metrics_and_spans: metrics::codes,
    gateway_requests_and_watches_are_counted: metrics::gateway,
    leader_records_spans_of_sampled_requests: tracing::leader,
    follower_records_spans_of_sampled_entries: tracing::follower,
}
