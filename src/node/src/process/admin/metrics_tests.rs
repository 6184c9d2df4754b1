//! Tests of the metrics.

use super::*;
use eraft_base::types::{Index, Term};
use eraft_machine::view::Batch;
use eraft_proto::admin::{Compared, MemberStatus, ShardStatus};
use eraft_raft::{Base, Config, Entry, HardState, Input, Log, Membership, Message, Position};

fn sample<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
}

#[test]
fn a_scrape_says_what_the_status_says_and_what_was_observed() {
    let directory = tempfile::tempdir().unwrap();
    let metrics = Metrics::new(directory.path());
    let request = |code| Measured::Request { operation: "put", code };
    for code in ["ok", "ok", "not_leader"] {
        metrics.took(NodeId(1), request(code), Duration::from_millis(3));
    }
    metrics.took(NodeId(1), Measured::Request { operation: "pull", code: "ok" }, Duration::from_millis(3));
    let mut of_users = Status::default();
    metrics.describe(&mut of_users);
    assert_eq!(of_users.process.unwrap().served.iter().sum::<u64>(), 2);
    metrics.served(NodeId(1), ShardId(3), "transaction");
    let member = |id, matched| MemberStatus { id, matched, answers: true, ..MemberStatus::default() };
    let shard = |shard, state: &str| ShardStatus {
        shard,
        state: state.into(),
        keys: 2,
        epoch: 1,
        bytes: 9,
        ..ShardStatus::default()
    };
    let status = Status {
        node_id: 1,
        role: "leader".into(),
        leader: 1,
        term: 3,
        commit: 11,
        applied: 10,
        durable_applied: 9,
        log_first: 2,
        log_last: 12,
        log_bytes: 40,
        keys: 4,
        bytes: 50,
        disk_bytes: 90,
        config: 6,
        full: "the disks are full".into(),
        compared: Some(Compared { given_up: true, ..Compared::default() }),
        members: vec![member(1, 12), member(2, 5)],
        shards: vec![shard(0, "Serving"), shard(3, "Serving"), shard(3, "Deleting")],
        ..Status::default()
    };
    metrics.certificate_ends(SystemTime::UNIX_EPOCH + Duration::from_secs(7));
    let text = metrics.scrape(Some(&status));
    for (name, value) in [
        (r#"eraft_requests_total{operation="put",code="ok"}"#, "2"),
        (r#"eraft_requests_total{operation="put",code="not_leader"}"#, "1"),
        (r#"eraft_requests_total{operation="pull",code="ok"}"#, "1"),
        (r#"eraft_request_seconds_count{operation="put"}"#, "3"),
        (r#"eraft_raft_follower_lag_entries{peer="n2"}"#, "7.0"),
        ("eraft_raft_has_leader", "1.0"),
        ("eraft_raft_is_leader", "1.0"),
        ("eraft_node_responsive", "1.0"),
        ("eraft_raft_caught_up", "1.0"),
        ("eraft_shards_held", "3.0"),
        ("eraft_raft_term", "3.0"),
        ("eraft_raft_commit_index", "11.0"),
        ("eraft_raft_applied_index", "10.0"),
        ("eraft_raft_durable_applied_index", "9.0"),
        ("eraft_raft_log_first_index", "2.0"),
        ("eraft_raft_log_last_index", "12.0"),
        ("eraft_raft_log_bytes", "40.0"),
        ("eraft_store_keys", "4.0"),
        ("eraft_store_state_bytes", "50.0"),
        ("eraft_store_disk_bytes", "90.0"),
        ("eraft_store_takes_writes", "0.0"),
        ("eraft_store_differed", "1.0"),
        ("eraft_shard_config_number", "6.0"),
        ("eraft_tls_certificate_ends_seconds", "7.0"),
        (r#"eraft_shards{state="Serving"}"#, "2.0"),
        (r#"eraft_shard_keys{shard="3"}"#, "4.0"),
        (r#"eraft_shard_requests_total{shard="3"}"#, "1"),
    ] {
        assert_eq!(sample(&text, name), Some(value), "{name} in {text}");
    }
    assert!(sample(&text, "process_resident_memory_bytes").unwrap().parse::<f64>().unwrap() > 1e5);
    assert!(sample(&text, "eraft_disk_size_bytes").unwrap().parse::<f64>().unwrap() > 0.0);
    // Series that no longer apply are omitted.
    let follower = Status { role: "follower".into(), shards: Vec::new(), ..status };
    let text = metrics.scrape(Some(&follower));
    assert!(!text.contains("peer=") && !text.contains("shard_keys{"), "{text}");
}

#[test]
fn scrape_without_a_status_reports_neither_zeros_nor_stale_values() {
    let directory = tempfile::tempdir().unwrap();
    let metrics = Metrics::new(directory.path());
    let opening = metrics.scrape(None);
    let members = vec![MemberStatus { id: 2, ..MemberStatus::default() }];
    metrics.scrape(Some(&Status { role: "leader".into(), leader: 1, members, ..Status::default() }));
    let hanging = metrics.scrape(None);
    for text in [opening, hanging] {
        for name in
            ["store_takes_writes", "store_has_room", "store_healthy", "store_keys", "raft_commit_index"]
        {
            assert_eq!(sample(&text, &format!("eraft_{name}")), None, "{name}");
        }
        for name in ["eraft_node_responsive", "eraft_raft_has_leader", "eraft_raft_is_leader"] {
            assert_eq!(sample(&text, name), Some("0.0"), "{name}");
        }
        assert!(!text.contains("peer="), "{text}");
    }
}

#[test]
fn scrape_omits_disk_gauges_until_the_data_directory_exists() {
    let directory = tempfile::tempdir().unwrap();
    let text = Metrics::new(&directory.path().join("n1")).scrape(None);
    assert!(!text.contains("eraft_disk_"), "{text}");
}

#[test]
fn scrape_reports_the_space_for_a_snapshot_only_in_a_group_of_several_members() {
    let metrics = Metrics::new(Path::new("."));
    for (members, disk_bytes, expected) in [(3, 90, "53.0"), (3, 20, "21.0"), (1, 90, "0.0")] {
        let text = metrics.scrape(Some(&Status {
            bytes: 50,
            disk_bytes,
            members: vec![MemberStatus::default(); members],
            disk_reserve_bytes: Some(u64::MAX),
            ..Status::default()
        }));
        let value = |name: &str| text.lines().find(|line| line.starts_with(name))?.rsplit(' ').next();
        assert_eq!(value("eraft_store_snapshot_bytes{disk="), Some(expected));
        assert_eq!(value("eraft_disk_usable_bytes{disk="), Some("0.0"), "the reserve takes all free space");
    }
}

#[test]
fn scrape_reports_zero_shards_only_for_a_shard_group_that_holds_none() {
    let metrics = Metrics::new(Path::new("."));
    for (config, expected) in [(3, Some("0.0")), (0, None)] {
        let text = metrics.scrape(Some(&Status { config, ..Status::default() }));
        assert_eq!(sample(&text, "eraft_shards_held"), expected);
    }
}

#[test]
fn what_raft_does_is_counted() {
    let directory = tempfile::tempdir().unwrap();
    let metrics = Metrics::new(directory.path());
    let base = Base { position: Position::default(), membership: Membership::of([1, 2].map(NodeId)) };
    let (config, log) = (Config::new(NodeId(1)), Log::new(base));
    let mut raft = Raft::new(config, HardState::default(), log, Index(0), &mut Vec::new());
    // A new leader sends entries that do not match this log. The effects also include an outgoing snapshot.
    let previous = Position { index: Index(7), term: Term(1) };
    let body = Body::Append { previous, entries: Vec::new(), commit: Index(0) };
    let mut effects = vec![Effect::SendSnapshot { to: NodeId(2), term: Term(1) }];
    raft.step(Input::Message { from: NodeId(2), message: Message { term: Term(1), body } }, &mut effects);
    let entry = Entry { index: Index(1), term: Term(1), payload: Payload::Noop };
    let applied = entry.position();
    for event in [
        Event::Stepped { input: None, effects: &effects, raft: &raft },
        Event::Applied { entry: &entry, batch: &Batch::new(), replica_hash: 0 },
        Event::Flushed { applied },
        Event::SnapshotInstalled { applied, replica_hash: 0 },
    ] {
        metrics.observe(NodeId(1), &event);
    }
    let text = metrics.scrape(None);
    for name in [
        r#"eraft_raft_messages_sent_total{kind="append_rejected"}"#,
        "eraft_raft_leader_changes_total",
        "eraft_raft_snapshots_sent_total",
        "eraft_raft_snapshots_installed_total",
        "eraft_raft_entries_applied_total",
        "eraft_raft_empty_entries_applied_total",
        "eraft_store_flushes_total",
    ] {
        assert_eq!(sample(&text, name), Some("1"), "{name} in {text}");
    }
}
