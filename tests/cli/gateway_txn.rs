//! Tests of versions, transactions, leases and prefix watches in the HTTP and typed gRPC APIs.

use eraft_machine::kv::ETag;
use eraft_proto::api::coordination_client::CoordinationClient;
use eraft_proto::api::locks_client::LocksClient;
use eraft_proto::api::operation::Kind;
use eraft_proto::api::scan_entries_request::Fields;
use eraft_proto::api::{self as pb, compare::Expected};
use serde_json::{Value, json};
use tonic::Code;

use crate::gateway::{channel, codes, gateway};
use crate::http::{call, connect};
use crate::support::{Server, Single, free_ports, wait_for};

#[test]
#[ignore = "slow"]
fn http_writes_take_a_version_condition_a_ttl_and_a_lease() {
    let db = tempfile::tempdir().unwrap();
    let node = Single::start(db.path());
    let call = |request: &str, headers: &[&str], body: &str| call(node.port, request, headers, body);
    call("PUT /v1/kv/a", &[], "1").is(204, "");
    let first = call("GET /v1/kv/a?versions", &[], "").is(200, "1").header("eraft-version").to_owned();
    let put = format!("PUT /v1/kv/a?if_version={first}&ttl=1h");
    call(&put, &["If-Match: \"foreign\""], "1").is_problem(412, "condition_failed");
    let written = call(&put, &["Idempotency-Key: k", &format!("If-Match: {}", ETag::of(b"1"))], "1");
    let second: u64 = written.is(204, "").header("eraft-version").parse().unwrap();
    assert_eq!((written.header("eraft-created"), written.header("eraft-ttl-ms")), (&first[..], "3600000"));
    call(&put, &["Idempotency-Key: k"], "2").is_problem(422, "idempotency_key_reused");
    // The value is the same as before, but the version is not.
    call(&put, &[], "2").is_problem(412, "condition_failed");
    call(&format!("POST /v1/append/a?if_version={second}"), &[], "2").is(204, "").header("eraft-ttl-ms");
    call("PUT /v1/kv/a?keep_ttl=true", &[], "12").is(204, "").header("eraft-ttl-ms");
    let keep = json!({"then": [{"op": "put", "key": "a", "value": "12", "keep_ttl": true}]}).to_string();
    assert!(call("POST /v1/txn", &[], &keep).json()["results"][0]["ttl_ms"].is_u64());
    for invalid in ["PUT /v1/kv/a?keep_ttl&ttl=1", "PUT /v1/kv/a?keep_ttl=", "DELETE /v1/kv/a?keep_ttl"] {
        call(invalid, &[], "").is_problem(400, "invalid_request");
    }
    call("DELETE /v1/kv/b?if_version=0", &[], "").is_problem(404, "key_not_found");
    for invalid in ["PUT /v1/kv/a?ttl=0", "PUT /v1/kv/a?lease=", "POST /v1/append/a?ttl=1", "POST /v1/leases"]
    {
        call(invalid, &[], "").is_problem(400, "invalid_request");
    }

    let granted = call("POST /v1/leases?ttl=1h", &[], "").json();
    let lease = granted["lease"].as_str().unwrap();
    let (attach, renew) = (format!("PUT /v1/kv/b?lease={lease}"), format!("POST /v1/leases/{lease}/renew"));
    let version: u64 = call(&attach, &[], "3").header("eraft-version").parse().unwrap();
    assert_eq!(call(&renew, &[], "").json(), granted);
    call("PUT /v1/kv/b?keep_ttl", &[], "4").is_problem(412, "key_leased");
    let items = |query: &str| call(&format!("GET /v1/kv?{query}"), &[], "").json()["items"].take();
    let state = json!([{"key": "b", "version": version, "created": version, "lease": lease}]);
    assert_eq!(items("after=a&versions&keys_only"), state);
    assert_eq!(items("versions")[0]["value"], "12");
    call(&format!("DELETE /v1/leases/{lease}"), &[], "").is(204, "");
    assert_eq!(items("keys_only"), json!([{"key": "a"}]));
    for request in [attach, renew] {
        call(&request, &[], "").is_problem(404, "lease_not_found");
    }
    call("PUT /v1/kv/a?ttl=1ms", &[], "").is(204, "");
    wait_for("the key expires", || (items("") == json!([])).then_some(()));
}

#[test]
#[ignore = "slow"]
fn http_transaction_executes_one_branch_once() {
    let db = tempfile::tempdir().unwrap();
    let node = Single::start(db.path());
    let mut connection = connect(node.port);
    let mut transact =
        |headers: &[&str], body: &Value| connection.call("POST /v1/txn", headers, &body.to_string());
    let create = json!({
        "compare": [{"key": "a", "exists": false}],
        "then": [{"op": "put", "key": "a", "value_base64": "/w=="}, {"op": "delete", "key": "b"}],
        "else": [{"op": "get", "key": "a"}],
    });
    let first = transact(&["Idempotency-Key: k"], &create).json();
    let version = &first["results"][0]["version"];
    assert_eq!(
        first,
        json!({"succeeded": true, "results": [{"version": version, "created": version}, null]})
    );
    assert_eq!(transact(&["Idempotency-Key: k"], &create).json(), first);
    let read = json!({"version": version, "created": version, "value_base64": "/w=="});
    assert_eq!(transact(&[], &create).json(), json!({"succeeded": false, "results": [read]}));

    let put = |bytes| json!({"op": "put", "key": "c", "value": "v".repeat(bytes)});
    let gets: Value = (0..65).map(|key| json!({"op": "get", "key": key.to_string()})).collect();
    transact(&[], &json!({"than": []})).is_problem(400, "invalid_request");
    transact(&[], &json!({"then": gets})).is_problem(413, "request_too_large");
    transact(&[], &json!({"then": [put(800_000), put(800_000)]})).is_problem(413, "request_too_large");
    transact(&[], &json!({"then": [put(70_000), {"op": "get", "key": "c"}]}))
        .is_problem(413, "reply_too_large");
    call(node.port, "GET /v1/kv/c", &[], "").is_problem(404, "key_not_found");
    assert_eq!(transact(&[], &json!({"then": [put(1 << 20)]})).status, 200);
    transact(&["Origin: https://example.com"], &create).is_problem(403, "forbidden_origin");
}

#[test]
#[ignore = "slow"]
fn http_lock_queues_leases_and_excludes_clients_without_a_queue() {
    let db = tempfile::tempdir().unwrap();
    let node = Single::start(db.path());
    let call = |request: &str, body: &str| call(node.port, request, &[], body);
    let [old, first, second] = [(); 3]
        .map(|()| call("POST /v1/leases?ttl=1h&key=job", "").json()["lease"].as_str().unwrap().to_owned());
    let (create, lock) =
        ("PUT /v1/kv/job?if_version=0", |lease: &str| format!("POST /v1/locks/job?lease={lease}"));
    call(&format!("{create}&lease={old}"), "old").is(204, "");
    for lease in [&first, &second] {
        assert_eq!(call(&(lock(lease) + "&wait=0"), lease).json(), json!({"token": null}));
    }
    let mut waiting = connect(node.port);
    waiting.send(&lock(&first), &[], &first);
    call(&format!("DELETE /v1/leases/{old}"), "").is(204, "");
    call(create, "old").is_problem(412, "condition_failed");
    let token = waiting.reply().json()["token"].to_string();
    assert_eq!(call("GET /v1/kv/job?versions", "").is(200, &first).header("eraft-created"), token);
    call(&lock(&old), "").is_problem(404, "lease_not_found");
    call(&lock(&second).replace("job", "other"), "").is_problem(400, "invalid_request");
    call("POST /v1/locks/job", "").is_problem(400, "invalid_request");
}

#[test]
#[ignore = "slow"]
fn prefix_watches_resume_at_another_server_and_end_at_shutdown() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(1));
    let node = Single::start(db.path());
    let (mut server, _) = Server::start(&mut gateway(port, node.port));
    let started = call(node.port, "GET /v1/watch?prefix=s/", &[], "").json();
    assert_eq!(started["events"], json!([]));
    let watch =
        |batch: &Value| format!("GET /v1/watch?prefix=s/&cursor={}", batch["cursor"].as_str().unwrap());
    for request in ["PUT /v1/kv/s/a", "PUT /v1/kv/other", "DELETE /v1/kv/s/a"] {
        call(node.port, request, &[], "1").is(204, "");
    }
    let batch = call(port, &watch(&started), &[], "").json();
    let [put, deleted] = [0, 1].map(|nth| &batch["events"][nth]["version"]);
    assert_eq!(
        batch["events"],
        json!([{"key": "s/a", "value": "1", "version": put}, {"key": "s/a", "deleted": true, "version": deleted}])
    );
    assert_eq!(call(port, &(watch(&batch) + "&wait=0"), &[], "").json()["events"], json!([]));
    call(port, &watch(&batch).replace("s/&", "t/&"), &[], "").is_problem(400, "invalid_request");
    // A cursor that is ahead of the shard comes from a history that was lost.
    call(port, &(watch(&batch) + "ff"), &[], "").is_problem(410, "events_gone");

    let mut waiting = connect(port);
    waiting.call("GET /v1/kv/other", &[], "").is(200, "1");
    waiting.send(&watch(&batch), &[], "");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut client = CoordinationClient::new(runtime.block_on(channel(port)));
    let mut stream = |cursor: String| {
        let request = pb::WatchPrefixRequest { prefix: "s/".into(), cursor };
        let mut stream = runtime.block_on(client.watch_prefix(request)).unwrap().into_inner();
        assert_eq!(runtime.block_on(stream.message()).unwrap().unwrap().events, []);
        stream
    };
    let cursor = started["cursor"].as_str().unwrap();
    let gone = runtime.block_on(stream(format!("{cursor}ff")).message()).unwrap_err();
    assert_eq!(codes(&gone), (Code::Aborted, "events_gone"));
    let mut stream = stream(cursor.to_owned());
    let response = runtime.block_on(stream.message()).unwrap().unwrap();
    let events: Vec<_> = response.events.iter().map(|it| (&it.key[..], &it.value[..], it.deleted)).collect();
    assert_eq!(events, [(&b"s/a"[..], &b"1"[..], false), (b"s/a", b"", true)]);
    assert_eq!(response.cursor, batch["cursor"]);

    server.signal(libc::SIGTERM);
    waiting.reply().is_problem(503, "node_unavailable");
    assert_eq!(
        codes(&runtime.block_on(stream.message()).unwrap_err()),
        (Code::Unavailable, "node_unavailable")
    );
    assert_eq!(server.wait().code(), Some(0));
}

#[test]
#[ignore = "slow"]
fn grpc_transaction_creates_a_key_that_ends_with_its_lease() {
    let db = tempfile::tempdir().unwrap();
    let node = Single::start(db.path());
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut client = CoordinationClient::new(channel(node.port).await);
        let lease = client.grant(pb::GrantRequest { ttl_ms: 3_600_000 }).await.unwrap().into_inner().lease;
        let get = pb::Operation { kind: Kind::Get.into(), key: "a".into(), ..Default::default() };
        let put =
            pb::Operation { kind: Kind::Put.into(), value: "1".into(), lease: lease.clone(), ..get.clone() };
        let lock = pb::TransactRequest {
            compare: vec![pb::Compare { key: "a".into(), expected: Some(Expected::Version(0)) }],
            then: vec![put],
            otherwise: vec![get],
            idempotency_key: String::new(),
        };
        let first = client.transact(lock.clone()).await.unwrap().into_inner();
        assert!(
            first.succeeded && first.results[0].created > 0 && first.results[0].lease == lease,
            "{first:?}"
        );
        let entry = pb::Entry { value: "1".into(), ..first.results[0].clone() };
        let second = client.transact(lock.clone()).await.unwrap().into_inner();
        assert_eq!(second, pb::TransactResponse { succeeded: false, results: vec![entry.clone()] });
        for (fields, expected) in [
            (Fields::All, entry.clone()),
            (Fields::WithoutValues, first.results[0].clone()),
            (Fields::KeysOnly, pb::Entry::default()),
        ] {
            let page = client
                .scan_entries(pb::ScanEntriesRequest { fields: fields.into(), ..Default::default() })
                .await;
            assert_eq!(page.unwrap().into_inner().entries, [pb::Entry { key: "a".into(), ..expected }]);
        }
        let (read, renew) =
            (pb::GetEntryRequest { key: "a".into() }, pb::RenewRequest { lease: lease.clone() });
        assert_eq!(client.get_entry(read.clone()).await.unwrap().into_inner().entry, Some(entry));
        assert_eq!(client.renew(renew.clone()).await.unwrap().into_inner().ttl_ms, 3_600_000);

        client.revoke(pb::RevokeRequest { lease }).await.unwrap();
        assert_eq!(client.get_entry(read).await.unwrap().into_inner().entry, Some(pb::Entry::default()));
        assert_eq!(codes(&client.renew(renew).await.unwrap_err()), (Code::NotFound, "lease_not_found"));
        assert_eq!(codes(&client.transact(lock).await.unwrap_err()), (Code::NotFound, "lease_not_found"));
        let without_kind = pb::TransactRequest { then: vec![pb::Operation::default()], ..Default::default() };
        assert_eq!(
            codes(&client.transact(without_kind).await.unwrap_err()),
            (Code::InvalidArgument, "invalid_request")
        );
    });
}

#[test]
#[ignore = "slow"]
fn grpc_lock_is_handed_over_in_order_and_its_wait_ends_at_shutdown() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(1));
    let node = Single::start(db.path());
    let (server, _) = Server::start(&mut gateway(port, node.port));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let connection = channel(port).await;
        let (client, mut leases) = (LocksClient::new(connection.clone()), Vec::new());
        let lock = async |lease: &String, wait_ms| {
            let request =
                pb::LockRequest { key: "job".into(), value: "me".into(), lease: lease.clone(), wait_ms };
            client.clone().lock(request).await.map(|response| response.into_inner().token)
        };
        for place in 0..3 {
            let grant = pb::GrantForLockRequest { key: "job".into(), ttl_ms: 3_600_000 };
            leases.push(client.clone().grant_for_lock(grant).await.unwrap().into_inner().lease);
            assert_eq!(lock(&leases[place], Some(0)).await.unwrap() != 0, place == 0);
        }
        let (first, mut coordination) =
            (lock(&leases[0], None).await.unwrap(), CoordinationClient::new(connection));
        let handover = async {
            let revoke = coordination.revoke(pb::RevokeRequest { lease: leases[0].clone() });
            assert!(tokio::join!(lock(&leases[1], None), revoke).0.unwrap() > first);
            assert_eq!(
                codes(&lock(&leases[0], None).await.unwrap_err()),
                (Code::NotFound, "lease_not_found")
            );
            server.signal(libc::SIGTERM);
        };
        let (last, ()) = tokio::join!(lock(&leases[2], None), handover);
        assert_eq!(codes(&last.unwrap_err()), (Code::Unavailable, "node_unavailable"));
    });
}
