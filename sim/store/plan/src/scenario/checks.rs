//! Selects the oracles of a scenario.

use eraft_sim_pure::oracles::{self, Applies, ORACLES, Oracle};

use super::error::Invalid;
use super::file::ChecksTable;
use super::hint::nearest_or_all;
use super::{ActionKind, Cluster, Model};

/// The oracles that check a scenario by default. Those that its `actions` bring come last.
pub(super) fn usual(cluster: &Cluster, has_steps: bool, actions: &[ActionKind]) -> Vec<&'static str> {
    let applies = |oracle: &&Oracle| match oracle.applies {
        Applies::Always => true,
        Applies::WithKeys => cluster.ctrlers == 0 || cluster.groups > 0,
        Applies::WithControllers => cluster.ctrlers > 0,
        Applies::WithShards => cluster.groups > 0,
        Applies::WithSpares => cluster.spares > 0,
        Applies::WithSteps => has_steps,
        Applies::WithAction | Applies::IfNamed | Applies::NoCluster => false,
    };
    let is_brought = |oracle: &&Oracle| actions.iter().any(|kind| kind.oracles(cluster).contains(&oracle.id));
    ORACLES.iter().filter(applies).chain(ORACLES.iter().filter(is_brought)).map(|oracle| oracle.id).collect()
}

/// Applies `[checks]` to the `usual` oracles, and leaves out those whose assumptions `model` breaks.
pub(super) fn select(table: ChecksTable, usual: Vec<&str>, model: &Model) -> Result<Vec<String>, Invalid> {
    let ChecksTable { oracles: only, also, skip } = table;
    let known: Vec<&str> = oracles::ids().collect();
    for (key, names) in [("oracles", only.as_ref()), ("also", Some(&also)), ("skip", Some(&skip))] {
        for name in names.into_iter().flat_map(|names| &names.0) {
            let message = if !known.contains(&name.as_str()) {
                format!("unknown oracle `{name}`{}", nearest_or_all(name, &known))
            } else if key != "skip" && !model.permits(name) {
                format!(
                    "`{name}` does not hold with this [protocol], [node], arrivals_per_second or election_timeout_max_ms; remove the oracle or the setting"
                )
            } else {
                continue;
            };
            return Err(Invalid::at(&["checks", key], message));
        }
    }
    let mut wanted = only.map_or_else(|| usual.into_iter().map(str::to_owned).collect(), |names| names.0);
    for name in also.0 {
        if !wanted.contains(&name) {
            wanted.push(name);
        }
    }
    wanted.retain(|name| !skip.0.contains(name) && model.permits(name));
    Ok(wanted)
}

#[cfg(test)]
mod tests {
    use eraft_sim_pure::oracles::*;

    use super::*;

    /// Oracles that no mutant is expected to violate, each with a test in which it finds a violation.
    const SHOWN_BY_TESTS: &[(&str, &str, &str)] = &[
        (
            "raft.leader_append_only",
            include_str!("../../../pure/src/oracles/tests.rs"),
            "a_leader_that_truncates",
        ),
        (
            "raft.snapshot",
            include_str!("../../../pure/src/oracles/tests.rs"),
            "a_snapshot_of_what_is_not_committed",
        ),
        (
            "ctrler.linearizable",
            include_str!("../../../pure/src/oracles/configs_tests.rs"),
            "operators_are_told_what_fits",
        ),
        (
            "shard.no_leak",
            include_str!("../../../../src/world/checks/settle.rs"),
            "a_store_with_anothers_shard_or_one_twice_leaks",
        ),
        (
            "kv.replicas_equal",
            include_str!("../../../oracles/src/observer/kv.rs"),
            "replicas_differ_only_at_the_same_index",
        ),
        (
            "kv.replicas_equal",
            include_str!("../../../../src/world/checks/stored.rs"),
            "a_state_that_is_not_what_its_record_says_is_noticed",
        ),
        (
            GATEWAY_ERROR_CODE,
            include_str!("../../../workloads/src/gateway/application.rs"),
            "wrong_code_finds_errors_that_contradict_themselves_or_the_request",
        ),
        (
            GATEWAY_WATCH_ORDER,
            include_str!("../../../oracles/src/observer/gateway.rs"),
            "find_rejects_values_that_are_too_old_or_were_never_written",
        ),
        (
            AVAILABILITY_LEADER,
            include_str!("../../../oracles/src/observer/health/leadership_tests.rs"),
            "leadership_must_last_while_a_majority_is_healthy",
        ),
        (
            AVAILABILITY_CLIENTS,
            include_str!("../../../oracles/src/observer/health/leadership_tests.rs"),
            "clients_must_be_served_in_time_once_they_have_found_a_protected_leader",
        ),
        (
            AVAILABILITY_CATCH_UP,
            include_str!("../../../oracles/src/observer/health/leadership_tests.rs"),
            "catch_up_requires_a_healthy_follower_to_reply_and_to_apply",
        ),
        (
            AVAILABILITY_HANDOVER,
            include_str!("../../../oracles/src/observer/health/handover.rs"),
            "handover_rejects_a_long_freeze_and_a_bulk_copy_during_the_freeze",
        ),
        (
            RESOURCE_FLOW_CONTROL,
            include_str!("../../../oracles/src/observer/health/flow_control.rs"),
            "flow_control_rejects_appends_beyond_each_limit",
        ),
        (
            RESOURCE_LOG,
            include_str!("../../../oracles/src/observer/health/compaction.rs"),
            "compaction_rejects_a_log_that_stays_above_its_limit",
        ),
        (
            RESOURCE_SESSIONS,
            include_str!("../../../oracles/src/observer/health/sessions.rs"),
            "sessions_are_evicted_exactly_when_idle_by_time_and_entries",
        ),
        (
            RESOURCE_DISK,
            include_str!("../../../../src/world/checks/disk_usage.rs"),
            "obsolete_files_allows_only_the_log_the_state_and_a_partial_snapshot",
        ),
        (
            RESOURCE_IDLE,
            include_str!("../../../../src/world/checks/idle.rs"),
            "excess_names_the_first_gauge_above_its_limit",
        ),
        (
            ADMIN_BACKUP,
            include_str!("../../../operators/src/admin/backup.rs"),
            "backup_checks_find_stale_and_wrong_contents",
        ),
        (
            ADMIN_COPIES,
            include_str!("../../../operators/src/admin/copies.rs"),
            "check_ttl_rejects_a_time_that_is_lost_restarted_or_cut_short",
        ),
        (
            ADMIN_LEADERS,
            include_str!("../../../operators/src/admin/leaders.rs"),
            "is_improvement_rejects_a_lost_leader_and_a_less_even_spread",
        ),
        (
            ADMIN_SHUTDOWN,
            include_str!("../../../operators/src/admin/shutdown.rs"),
            "check_flushed_finds_applied_entries_that_are_not_on_disk",
        ),
        (
            ADMIN_DRAIN,
            include_str!("../../../operators/src/admin/drain.rs"),
            "check_successor_accepts_only_another_member_that_is_open",
        ),
        (
            ADMIN_SETTINGS,
            include_str!("../../../operators/src/admin/settings.rs"),
            "check_answer_requires_acceptance_of_exactly_the_valid_settings",
        ),
        (
            ADMIN_STATUS,
            include_str!("../../../operators/src/admin/status.rs"),
            "check_reported_rejects_a_mix_of_two_states",
        ),
        (
            ADMIN_COMPARE,
            include_str!("../../../operators/src/admin/compare.rs"),
            "check_checksum_rejects_wrong_hashes_and_false_corruption",
        ),
        (
            ADMIN_CATCH_UP,
            include_str!("../../../operators/src/admin/drill.rs"),
            "check_caught_up_names_a_member_that_stays_behind",
        ),
        (
            ADMIN_DATA_LOST,
            include_str!("../../../operators/src/admin/data_lost.rs"),
            "check_waited_rejects_a_group_that_starts_without_the_flag",
        ),
        (
            ADMIN_BAD_START,
            include_str!("../../../operators/src/admin/bad_start.rs"),
            "check_start_allows_only_the_loss_of_the_state",
        ),
        (
            KV_MODEL,
            include_str!("../../../oracles/src/observer/reference.rs"),
            "reference_rejects_missing_and_extra_writes",
        ),
        (
            API_WRITE,
            include_str!("../../../oracles/src/observer/calls/writes.rs"),
            "writes_reject_outcomes_that_contradict_the_log",
        ),
        (
            API_READ,
            include_str!("../../../oracles/src/observer/calls/versions.rs"),
            "check_scan_rejects_wrong_pages",
        ),
        (
            API_REFUSAL,
            include_str!("../../../workloads/src/api/refusals.rs"),
            "failed_call_rejects_errors_without_a_cause",
        ),
        (
            API_STATUS,
            include_str!("../../../oracles/src/observer/calls/mod.rs"),
            "check_status_rejects_sizes_that_the_log_does_not_add_up_to",
        ),
        (
            RAFT_PREMISES,
            include_str!("../../../../tests/simulator/default_campaign.rs"),
            "premises_report_a_broken_rule_in_a_run_that_otherwise_passes",
        ),
        (
            SHARD_PREMISES,
            include_str!("../../../../tests/simulator/default_campaign.rs"),
            "shard_premises_report_a_broken_rule_before_its_consequence",
        ),
        (
            BOUNDARY_PREMISES,
            include_str!("../../../../tests/simulator/default_campaign.rs"),
            "boundary_premises_report_a_wrong_step_in_a_run_that_otherwise_passes",
        ),
        (SCRIPT, include_str!("../../../../tests/simulator/script.rs"), "every_claim_can_fail"),
        (
            "sim.panic",
            include_str!("../../../../tests/simulator/determinism.rs"),
            "a_thread_is_refused_and_located",
        ),
    ];

    #[test]
    fn actions_bring_exactly_the_oracles_that_apply_with_them() {
        let clusters = [Cluster::default(), Cluster { ctrlers: 1, groups: 1, ..Cluster::default() }];
        for oracle in ORACLES {
            let brings = |kind: &ActionKind| clusters.iter().any(|it| kind.oracles(it).contains(&oracle.id));
            assert_eq!(
                ActionKind::ALL.iter().any(brings),
                oracle.applies == Applies::WithAction,
                "{}",
                oracle.id
            );
        }
    }

    #[test]
    fn page_of_guarantees_names_every_oracle_and_only_what_exists() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        let read = |path: &str| std::fs::read_to_string(root.join(path));
        let (page, mut named) = (read("docs/test/GUARANTEES.md").unwrap(), Vec::new());
        let is_scenario =
            |name| ["swarm", "scripted"].iter().any(|it| read(&format!("scenarios/{it}/{name}")).is_ok());
        let is_drill = |name: &&str| read(&format!("sim/tests/simulator/drills/{name}/mod.rs")).is_ok();
        for row in page.lines().filter(|line| line.starts_with("| ") && !line.starts_with("| Guarantee")) {
            assert!(row.starts_with("| ["), "the row links to no page: {row}");
            let cells = row.trim_matches('|').split('|').skip(1);
            let cells: Vec<Vec<&str>> =
                cells.map(|cell| cell.split('`').skip(1).step_by(2).collect()).collect();
            match &cells[..] {
                // A drill has its own assertions.
                [oracles, workloads]
                    if workloads.iter().any(|name| !oracles.is_empty() || is_drill(name)) =>
                {
                    named.extend(oracles.iter().copied());
                    for name in workloads {
                        let is_fault = crate::scenario::ActionKind::by_id(name).is_some();
                        assert!(
                            is_fault || is_scenario(*name) || is_drill(name),
                            "there is no fault, scenario or drill {name}"
                        );
                    }
                }
                [tests] if tests.len() > 1 => {
                    let file = read(&format!("tests/{}", tests[0])).unwrap_or_default();
                    for test in &tests[1..] {
                        assert!(file.contains(&format!("fn {test}(")), "{} has no test {test}", tests[0]);
                    }
                }
                _ => panic!("the row names no check: {row}"),
            }
        }
        for oracle in &named {
            assert!(ids().any(|id| id == *oracle), "GUARANTEES.md names the unknown oracle {oracle}");
        }
        for oracle in ids() {
            assert!(named.contains(&oracle), "GUARANTEES.md has no row for {oracle}");
        }
    }

    #[test]
    fn every_oracle_has_a_planted_bug_or_a_test_that_sets_it_off() {
        for oracle in ids() {
            let is_expected = eraft_base::mutants::CATALOGUE.iter().any(|mutant| mutant.oracle == oracle);
            let shown: Vec<_> = SHOWN_BY_TESTS.iter().filter(|(shown, ..)| *shown == oracle).collect();
            assert!(is_expected || !shown.is_empty(), "nothing shows that {oracle} can fire");
            for (_, text, test) in shown {
                assert!(text.contains(&format!("fn {test}(")) && text.contains(oracle), "{oracle}: {test}");
            }
        }
    }
}
