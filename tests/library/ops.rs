//! Runs cluster operations through the library, without the `eraft` command.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::NodeId;
use eraft_client::Outcome;
use eraft_machine::kv::KvMachine;
use eraft_node::process;
use eraft_ops::backup::{self, Restore, RestoreOptions, SaveOptions};
use eraft_ops::import::{self, ImportOptions, Input};
use eraft_ops::members::{self, ChangeOptions};
use eraft_ops::{Cluster, Connection, ErrorKind, Event, Reporter, Stage, inspect};

const KEYS: u64 = 300;

/// Starts an in-memory group of one node.
async fn start() -> Connection {
    let nodes = process::serve_in_memory(KvMachine::default(), 1).await.unwrap();
    let nodes = nodes.into_iter().map(|(id, address)| (id, address.to_string())).collect();
    Connection::group(Cluster::numbered(nodes).unwrap(), process::surroundings("test").unwrap())
}

/// Starts a group and imports [`KEYS`] keys into it.
async fn start_with_keys() -> Connection {
    let connection = start().await;
    let lines: String = (0..KEYS).map(|n| format!("{{\"key\":\"k{n}\",\"value\":\"v{n}\"}}\n")).collect();
    let input = Input::reader("test input", std::io::Cursor::new(lines));
    let imported = import::import(&connection, input, &ImportOptions::default(), &Reporter::default()).await;
    assert_eq!(imported.unwrap().written, KEYS);
    connection
}

async fn pairs(connection: &Connection) -> Vec<(Bytes, Bytes)> {
    match connection.client(None).scan(Bytes::new(), None, 1_000).await {
        Outcome::Ok(page) if !page.more => page.pairs,
        other => panic!("the scan did not return all keys: {other:?}"),
    }
}

#[tokio::test]
async fn restore_reproduces_the_latest_backup_in_an_empty_cluster() {
    let (source, directory) = (start_with_keys().await, tempfile::tempdir().unwrap());
    let (path, silent) = (directory.path(), Reporter::default());
    backup::save(&source, path, &SaveOptions::default(), &silent).await.unwrap();
    assert_eq!(source.client(None).delete("k0".into()).await, Outcome::Ok(true));
    let saved = backup::save(&source, path, &SaveOptions::default(), &silent).await.unwrap();
    assert_eq!((saved.manifest.kind(), saved.manifest.changes()), ("increment", 1));
    let verified = backup::verify(path, &silent).unwrap();
    assert_eq!((verified.files, verified.errors), (2, vec![]));

    let refused = Restore::prepare(&source, path, &RestoreOptions::default(), &silent).await.err();
    assert_eq!(refused.map(|error| error.kind), Some(ErrorKind::Refused), "the source is not empty");

    let latest = Arc::new(Mutex::new(None));
    let recorded = latest.clone();
    let reporter = Reporter::new(move |event| {
        if let Event::Progress(progress) = event {
            *recorded.lock().unwrap() = Some((progress.stage, progress.keys, progress.total_keys));
        }
    });
    let destination = start().await;
    let restore = Restore::prepare(&destination, path, &RestoreOptions::default(), &reporter).await.unwrap();
    let restored = tokio::spawn(restore.run()).await.unwrap().unwrap();
    assert_eq!((restored.path, restored.keys), (saved.path, KEYS - 1));
    assert_eq!(*latest.lock().unwrap(), Some((Stage::Restoring, KEYS - 1, KEYS - 1)));
    assert_eq!(pairs(&destination).await, pairs(&source).await);
}

#[tokio::test]
async fn cancelled_restore_returns_the_options_that_complete_it() {
    let (source, directory) = (start_with_keys().await, tempfile::tempdir().unwrap());
    let (path, silent) = (directory.path(), Reporter::default());
    backup::save(&source, path, &SaveOptions::default(), &silent).await.unwrap();

    // The loader has fewer writes in flight than this, so some have been acknowledged when the restore is cancelled.
    let (cancel_at, cancel) = (KEYS - 10, Arc::new(tokio::sync::Notify::new()));
    let trigger = cancel.clone();
    let reporter = Reporter::new(move |event| {
        if matches!(event, Event::Progress(at) if at.stage == Stage::Restoring && at.keys == cancel_at) {
            trigger.notify_one();
        }
    });
    let destination = start().await;
    let restore = Restore::prepare(&destination, path, &RestoreOptions::default(), &reporter).await.unwrap();
    let error = restore.run_until(cancel.notified()).await.unwrap_err();
    assert_eq!(error.cause.kind, ErrorKind::OutcomeUnknown);
    assert_eq!(error.resume.skip, error.counts.written_in_order);

    let resumed = Restore::prepare(&destination, &error.path, &error.resume, &silent).await.unwrap();
    assert_eq!(resumed.run().await.unwrap().total_keys, KEYS);
    assert_eq!(pairs(&destination).await, pairs(&source).await);
}

#[tokio::test]
async fn inspect_returns_findings_as_values() {
    let connection = start().await;
    members::leader_status(&connection).await.unwrap();
    let inspection = inspect::inspect(&connection, Duration::from_secs(5)).await;
    assert_eq!(inspection.status.leader(), Some(1));
    let checks: Vec<_> = inspection.verdict.findings.iter().map(|finding| finding.check).collect();
    assert!(checks.contains(&"redundancy"), "{checks:?}");
}

#[tokio::test]
async fn membership_change_rejects_a_sharded_connection() {
    let nodes = process::serve_in_memory(KvMachine::default(), 1).await.unwrap();
    let ctrlers = nodes[&NodeId(1)].to_string().parse().unwrap();
    let connection = Connection::sharded(ctrlers, process::surroundings("test").unwrap());
    let removed =
        members::remove(&connection, &[NodeId(1)], &ChangeOptions::default(), &Reporter::default()).await;
    assert_eq!(removed.unwrap_err().kind, ErrorKind::InvalidInput);
}
