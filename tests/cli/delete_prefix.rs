//! Tests of the deletion by prefix in the command line, the HTTP API and the typed gRPC API.

use std::net::TcpListener;
use std::time::Duration;

use eraft_proto::api::DeletePrefixRequest;
use eraft_proto::api::prefixes_client::PrefixesClient;
use serde_json::json;

use crate::gateway::{channel, gateway};
use crate::http::call;
use crate::support::{Server, Single, eraft, free_ports, run, run_with_input, wait_for};

/// The keys next to those with the prefix `a/`.
const NEIGHBORS: &str = "a\na.\na0\n";

/// Starts a node with the neighbors and `count` keys below `a/`.
fn node_with_keys(db: &std::path::Path, count: u32) -> Single {
    let node = Single::start(db);
    let keys = NEIGHBORS.lines().map(str::to_owned).chain((0..count).map(|number| format!("a/{number}")));
    let input: String = keys.map(|key| format!("{}\n", json!({ "key": key, "value": "v" }))).collect();
    assert_eq!(run_with_input(&mut node.eraft(&["import", "-"]), input.as_bytes()).code, Some(0));
    node
}

#[test]
#[ignore = "slow"]
fn delete_prefix_counts_in_a_dry_run_is_repeatable_and_guards_the_empty_prefix() {
    let db = tempfile::tempdir().unwrap();
    let node = node_with_keys(db.path(), 5_000);
    node.run(&["delete-prefix", ""]).failed(2, &["matches every key", "--allow-empty-prefix"]);
    node.run(&["delete", "--prefix", "a/"]).failed(2, &["eraft delete-prefix"]);
    let counted = node.run(&["delete-prefix", "612f", "--key-hex", "--dry-run", "-o", "json"]).json();
    assert_eq!(counted, json!({ "prefix": "a/", "keys": 5_000, "dry_run": true }));
    assert_eq!(node.run(&["delete-prefix", "a/"]).text(), "deleted 5000 keys\n");
    assert_eq!(node.run(&["delete-prefix", "a/"]).text(), "deleted 0 keys\n");
    node.run(&["scan", "--keys-only"]).printed(NEIGHBORS);
    assert_eq!(node.run(&["delete-prefix", "", "--allow-empty-prefix"]).text(), "deleted 3 keys\n");
}

#[test]
fn delete_prefix_reports_an_unknown_outcome_after_a_signal_only_without_dry_run() {
    for (flags, code, message) in
        [(&["--dry-run"][..], 3, "nothing was deleted"), (&[], 4, "again to finish")]
    {
        let silent_node = TcpListener::bind("127.0.0.1:0").unwrap();
        silent_node.set_nonblocking(true).unwrap();
        let address = silent_node.local_addr().unwrap().to_string();
        let arguments = ["delete-prefix", "a/", "--timeout", "60s", "--cluster", &address];
        let mut command = Server::spawn(eraft().args(arguments).args(flags));
        // The command handles signals before it connects.
        let _connection = wait_for("the command connects", || silent_node.accept().ok());
        command.signal(libc::SIGINT);
        assert_eq!(command.wait().code(), Some(code), "{flags:?}");
        let errors = command.rest_of_stderr();
        assert!(errors.contains("interrupted") && errors.contains(message), "{errors}");
    }
}

#[test]
#[ignore = "slow"]
fn gateway_deletes_one_batch_per_request_and_continues_at_its_cursor() {
    let db = tempfile::tempdir().unwrap();
    let node = node_with_keys(db.path(), 5_000);
    let delete = |query: &str| call(node.port, &format!("DELETE /v1/kv?{query}"), &[], "");
    let counted = delete("prefix=a/&dry_run").json();
    let cursor = counted["cursor"].as_str().unwrap();
    let rest = delete(&format!("prefix=a/&dry_run&cursor={cursor}")).json();
    assert_eq!(
        (&counted["keys"], rest),
        (&json!(4_096), json!({ "keys": 904, "cursor": null, "dry_run": true }))
    );
    let foreign_cursor = format!("prefix=b&cursor={cursor}");
    for invalid in
        ["", "prefix=", "prefx=a/", "prefix=a/&cursor=*", "prefix=a/&cursor=AAAACQ", &foreign_cursor]
    {
        delete(invalid).is_problem(400, "invalid_request");
    }

    assert_eq!(delete("prefix=a/").json(), json!({ "keys": 4_096, "cursor": cursor, "dry_run": false }));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut client = PrefixesClient::new(channel(node.port).await);
        let refused = client.delete_prefix(DeletePrefixRequest::default()).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::InvalidArgument);
        let request = DeletePrefixRequest { prefix: "a/".into(), ..DeletePrefixRequest::default() };
        let batch = client.delete_prefix(request).await.unwrap().into_inner();
        assert_eq!((batch.keys, &batch.cursor[..]), (904, &[][..]));
    });
    node.run(&["scan", "--keys-only"]).printed(NEIGHBORS);
    assert_eq!(delete("allow_empty_prefix").json(), json!({ "keys": 3, "cursor": null, "dry_run": false }));
}

#[test]
#[ignore = "slow"]
fn interrupted_delete_prefix_accounts_for_every_missing_key() {
    const KEYS: u32 = 20_000;
    let db = tempfile::tempdir().unwrap();
    let node = node_with_keys(db.path(), KEYS);
    let mut command = Server::spawn(&mut node.eraft(&["delete-prefix", "a/"]));
    // The command runs in short slices, so that it cannot finish while a slow `get` starts.
    command.signal(libc::SIGSTOP);
    while node.run(&["get", "a/0"]).code == Some(0) {
        command.signal(libc::SIGCONT);
        std::thread::sleep(Duration::from_millis(10));
        command.signal(libc::SIGSTOP);
    }
    command.signal(libc::SIGINT);
    command.signal(libc::SIGCONT);
    assert_eq!(command.wait().code(), Some(4));
    let errors = command.rest_of_stderr();
    let (_, counts) = errors.split_once("interrupted by a signal").unwrap_or_else(|| panic!("{errors}"));
    let reported: usize = counts.split(' ').filter_map(|word| word.parse::<usize>().ok()).sum();
    let gone = KEYS as usize - node.run(&["scan", "--prefix", "a/", "--keys-only"]).text().lines().count();
    assert!((1..=reported).contains(&gone), "{gone} keys are gone: {errors}");
}

#[test]
#[ignore = "slow"]
fn empty_switch_is_no_consent_to_a_deletion_and_is_off_in_a_read() {
    let db = tempfile::tempdir().unwrap();
    let node = node_with_keys(db.path(), 0);
    for query in ["prefix=&allow_empty_prefix=", "allow_empty_prefix=", "prefix=a&dry_run="] {
        call(node.port, &format!("DELETE /v1/kv?{query}"), &[], "").is_problem(400, "invalid_request");
    }
    let said = run(node.eraft(&["delete-prefix", ""]).env("ERAFT_ALLOW_EMPTY_PREFIX", ""));
    assert_eq!(said.code, Some(2), "{said:?}");
    node.run(&["scan", "--keys-only"]).printed(NEIGHBORS);

    let first =
        |query: &str| call(node.port, &format!("GET /v1/kv?{query}"), &[], "").json()["items"][0].clone();
    assert_eq!(first("keys_only=&versions="), json!({ "key": "a", "value": "v" }));
    assert_eq!(first("keys_only"), json!({ "key": "a" }));
    // A stale read could not be combined with `versions`.
    call(node.port, "GET /v1/kv/a?stale=&versions", &[], "").is(200, "v");
}

#[test]
#[ignore = "slow"]
fn writes_reject_the_headers_that_they_cannot_honor() {
    let db = tempfile::tempdir().unwrap();
    let node = node_with_keys(db.path(), 0);
    let lease =
        call(node.port, "POST /v1/leases?ttl=1h", &[], "").json()["lease"].as_str().unwrap().to_owned();
    let deletion = "DELETE /v1/kv?prefix=a";
    call(node.port, deletion, &["Idempotency-Key: cleanup"], "").is_problem(400, "invalid_request");
    for (request, body) in [
        (deletion, ""),
        ("POST /v1/txn", r#"{"then":[{"op":"delete","key":"a"}]}"#),
        ("POST /v1/leases?ttl=1h", ""),
        (&format!("POST /v1/leases/{lease}/renew"), ""),
        (&format!("POST /v1/locks/lock?lease={lease}"), ""),
        (&format!("DELETE /v1/leases/{lease}"), ""),
    ] {
        for header in ["If-Match: \"other\"", "If-None-Match: *"] {
            call(node.port, request, &[header], body).is_problem(400, "invalid_request");
        }
    }
    node.run(&["scan", "--keys-only"]).printed(NEIGHBORS);
}

/// Stops `server`, and returns the prefix and the outcome of each deletion in its audit log.
fn audited_deletions(server: &mut Server) -> Vec<String> {
    server.signal(libc::SIGTERM);
    let log = server.rest_of_stderr();
    let lines = log.lines().filter(|line| line.contains(" audit: ") && line.contains("who=\"127.0.0.1:"));
    let deletions = lines.filter_map(|line| line.split_once("delete the keys with the prefix "));
    // The prefix ends one quoted field, and the outcome is the next one.
    deletions.map(|(_, rest)| rest.split('"').step_by(2).take(2).collect::<Vec<_>>().join(" ")).collect()
}

#[test]
#[ignore = "slow"]
fn deletion_by_prefix_is_audited_on_every_path_unless_it_is_a_dry_run() {
    let db = tempfile::tempdir().unwrap();
    let mut node = node_with_keys(db.path(), 5);
    let gateway_port = free_ports(1);
    let (mut gateway, _) = Server::start(&mut gateway(gateway_port, node.port));
    node.run(&["delete-prefix", "a/", "--dry-run"]).printed("would delete 5 keys\n");
    assert_eq!(call(node.port, "DELETE /v1/kv?prefix=a/&dry_run", &[], "").status, 200);

    node.run(&["delete-prefix", "a/0"]).printed("deleted 1 key\n");
    assert_eq!(call(node.port, "DELETE /v1/kv?prefix=a/1", &[], "").status, 200);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let request = DeletePrefixRequest { prefix: "a/2".into(), ..DeletePrefixRequest::default() };
        PrefixesClient::new(channel(node.port).await).delete_prefix(request).await.unwrap();
    });
    assert_eq!(call(gateway_port, "DELETE /v1/kv?prefix=a/", &[], "").status, 200);
    node.run(&["delete-prefix", "two\nlines"]).printed("deleted 0 keys\n");

    assert_eq!(audited_deletions(&mut gateway), ["'a/' begun", "'a/' deleted 2 keys"]);
    let expected = [
        "'a/0' deleting 1 keys",
        "'a/1' begun",
        "'a/1' deleted 1 key",
        "'a/2' begun",
        "'a/2' deleted 1 key",
        "'a/' deleting 2 keys, for a caller of its HTTP or gRPC API",
        "'two\\nlines' deleting 0 keys",
    ];
    assert_eq!(audited_deletions(&mut node.server), expected);
}
