//! Tests of the deletion by prefix in the command line, the HTTP API and the typed gRPC API.

use std::net::TcpListener;

use eraft::proto::api::DeletePrefixRequest;
use eraft::proto::api::prefixes_client::PrefixesClient;
use serde_json::json;

use crate::gateway::channel;
use crate::http::call;
use crate::support::{Server, Single, eraft, run_with_input, wait_for};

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
    assert_eq!((&counted["keys"], rest), (&json!(4_096), json!({ "keys": 904, "cursor": null })));
    let foreign_cursor = format!("prefix=b&cursor={cursor}");
    for invalid in
        ["", "prefix=", "prefx=a/", "prefix=a/&cursor=*", "prefix=a/&cursor=AAAACQ", &foreign_cursor]
    {
        delete(invalid).is_problem(400, "invalid_request");
    }

    assert_eq!(delete("prefix=a/").json(), counted);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut client = PrefixesClient::new(channel(node.port).await);
        let refused = client.delete_prefix(DeletePrefixRequest::default()).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::InvalidArgument);
        let request = DeletePrefixRequest { prefix: "a/".into(), ..DeletePrefixRequest::default() };
        let batch = client.delete_prefix(request).await.unwrap().into_inner();
        assert_eq!((batch.keys, &batch.cursor[..]), (904, &[][..]));
    });
    node.run(&["scan", "--keys-only"]).printed(NEIGHBORS);
    assert_eq!(delete("allow_empty_prefix").json(), json!({ "keys": 3, "cursor": null }));
}
