//! Tests that a node refuses the requests of groups and commands before release 0.1.8, and serves those of 0.1.8.

use eraft_proto::backup::ReadRequest;
use eraft_proto::backup::backup_client::BackupClient;
use eraft_proto::kv::reply::Outcome;
use eraft_proto::kv::request::Operation;
use eraft_proto::{ctrler, kv, raft, shardkv};
use prost::Message as _;

use crate::fencing::{Group, ask};
use crate::support::{Single, addresses};

/// Returns the outcome of `operation` at `address` as a text.
fn outcome_of(address: &str, operation: Operation) -> String {
    let call = kv::Call {
        hello: Some(kv::ClientHello {
            format_version: eraft_node::replica::FORMAT_VERSION,
            ..Default::default()
        }),
        request: Some(kv::Request { deadline_ms: 30_000, operation: Some(operation), ..Default::default() }),
    };
    let reply = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut client = kv::kv_client::KvClient::connect(format!("http://{address}")).await.unwrap();
        client.call(kv::Frame { payload: call.encode_to_vec().into() }).await.unwrap().into_inner().payload
    });
    let outcome: Outcome = kv::Reply::decode(reply).unwrap().outcome.unwrap();
    format!("{outcome:?}")
}

#[test]
fn reports_and_pulls_are_refused_only_below_the_versions_of_the_previous_release() {
    const ADVICE: &str = "to 0.1.8 first, or stop all nodes";
    let db = tempfile::tempdir().unwrap();
    let controllers = Group::started("ctrler", 1, db.path(), &[]);
    let ctrlers = &controllers.cluster();
    let source = Group::started("shard", 1, db.path(), &["--gid", "100", "--ctrlers", ctrlers]);
    assert_eq!(ask(&["join", &format!("100={}", source.cluster())], "--ctrlers", ctrlers).code, Some(0));
    ask(&["put", "a", "1"], "--ctrlers", ctrlers).printed("OK\n");

    let report = |log_version| {
        let sender = Some(raft::Identities { log_version, ..Default::default() });
        outcome_of(ctrlers, Operation::Report(ctrler::Report { group: 101, sender, ..Default::default() }))
    };
    assert!(report(10).contains(ADVICE), "{}", report(10));
    assert!(report(11).starts_with("Done"), "{}", report(11));

    let pull = |log_version| {
        let tenure = |group, epoch| Some(shardkv::TenureId { group, epoch });
        let (source_tenure, by) = (tenure(100, 1), tenure(101, 2));
        let pull = shardkv::Pull { source: source_tenure, by, log_version, ..Default::default() };
        outcome_of(&source.cluster(), Operation::Pull(pull))
    };
    assert!(pull(8).contains(ADVICE), "{}", pull(8));
    assert!(pull(10).starts_with("Done") && !pull(10).contains(ADVICE), "{}", pull(10));
}

#[test]
fn backup_read_that_would_drop_deadlines_is_refused() {
    let db = tempfile::tempdir().unwrap();
    let node = Single::start(db.path());
    node.run(&["put", "a", "1"]).printed("OK\n");
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut client = BackupClient::connect(format!("http://{}", addresses(node.port, 1))).await.unwrap();
        let refusal = client.read(ReadRequest::default()).await.expect_err("the reader is too old");
        assert!(refusal.message().contains("upgrade the command"), "{refusal}");
        client.read(ReadRequest { keeps_deadlines: true, ..Default::default() }).await.unwrap();
    });
}
