//! Tests of the HTTP API on real nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use eraft_env::LinkExt as _;
use eraft_env::caller::Role;
use eraft_machine::kv::ETag;
use eraft_node::process::tls::issue::{Pair, Subject, certificate};
use eraft_node::process::tls::{Files, Own};
use eraft_proto::kv::{self as pb, kv_client::KvClient, reply, request};
use prost::Message as _;
use serde_json::{Value, json};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::admin::sample;
use crate::common::{resident_bytes, status_at};
use crate::gateway::gateway;
use crate::rolling::ELECTION_TIMEOUT;
use crate::support::{
    PATIENCE, Server, Single, addresses, eraft, free_ports, run, serve, serve_as, wait_for,
};

#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    headers: BTreeMap<String, String>,
    pub body: String,
}

impl Reply {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).unwrap_or_else(|| panic!("no {name}: {self:?}"))
    }

    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    #[track_caller]
    pub fn is(&self, status: u16, body: &str) -> &Self {
        assert_eq!((self.status, &self.body[..]), (status, body), "{self:?}");
        self
    }

    #[track_caller]
    pub fn is_problem(&self, status: u16, code: &str) -> &Self {
        assert_eq!(self.status, status, "{self:?}");
        assert_eq!(self.header("content-type"), "application/problem+json");
        let problem = self.json();
        assert_eq!((&problem["status"], &problem["code"]), (&json!(status), &json!(code)), "{self:?}");
        assert!(["type", "title", "detail"].iter().all(|field| problem[field].is_string()), "{self:?}");
        self
    }
}

/// An HTTP/1.1 connection.
pub struct Connection<S = TcpStream>(BufReader<S>);

fn tcp(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).expect("the port is open");
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

pub fn connect(port: u16) -> Connection {
    Connection(BufReader::new(tcp(port)))
}

/// Returns a request such as `GET /`, with a `Host` header unless `headers` has one.
fn encode(request: &str, headers: &[&str], body: &str) -> String {
    let host = (!headers.iter().any(|header| header.starts_with("Host:"))).then_some(&"Host: localhost");
    let headers: String = headers.iter().chain(host).map(|header| format!("{header}\r\n")).collect();
    format!("{request} HTTP/1.1\r\nContent-Length: {}\r\n{headers}\r\n{body}", body.len())
}

impl<S: Read + Write> Connection<S> {
    fn write(&mut self, text: &str) -> &mut Self {
        self.0.get_mut().write_all(text.as_bytes()).expect("the server reads");
        self
    }

    pub fn send(&mut self, request: &str, headers: &[&str], body: &str) -> &mut Self {
        self.write(&encode(request, headers, body))
    }

    fn head(&mut self) -> Reply {
        let mut lines = (&mut self.0).lines().map(|line| line.expect("a line"));
        let status = lines.next().expect("a response").split(' ').nth(1).unwrap().parse().unwrap();
        let header = |line: String| line.split_once(": ").map(|(name, value)| (name.into(), value.into()));
        Reply { status, headers: lines.map_while(header).collect(), body: String::new() }
    }

    pub fn reply(&mut self) -> Reply {
        let reply = self.head();
        let mut body =
            vec![0; reply.headers.get("content-length").map_or(0, |length| length.parse().unwrap())];
        self.0.read_exact(&mut body).expect("the body");
        Reply { body: String::from_utf8(body).expect("text"), ..reply }
    }

    pub fn call(&mut self, request: &str, headers: &[&str], body: &str) -> Reply {
        self.send(request, headers, body).reply()
    }

    fn is_closed(&mut self) -> bool {
        self.0.fill_buf().expect("an orderly close").is_empty()
    }
}

pub fn call(port: u16, request: &str, headers: &[&str], body: &str) -> Reply {
    connect(port).call(request, headers, body)
}

fn etag(value: &str) -> String {
    format!("\"{}\"", ETag::of(value.as_bytes()))
}

pub fn unless(value: &str) -> String {
    format!("If-None-Match: {}", etag(value))
}

/// The leader's node ID according to the node at `port`, or 0.
fn leader_of(port: u16) -> u64 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(status_at(([127, 0, 0, 1], port).into())).map_or(0, |status| status.leader)
}

/// Waits for a leader of the group that starts at `port`, and returns its index.
fn leader(port: u16) -> u16 {
    wait_for("a leader", || leader_of(port).checked_sub(1)) as u16
}

/// Exercises every route on keys that start with `prefix`.
fn check_routes(port: u16, prefix: &str) {
    let mut http = connect(port);
    let mut call = |method: &str, key: &str, headers: &[&str], body: &str| {
        let route = if method == "POST" { "append" } else { "kv" };
        http.call(&format!("{method} /v1/{route}/{prefix}{key}"), headers, body)
    };
    call("GET", "a", &[], "").is_problem(404, "key_not_found");
    assert_eq!(call("PUT", "a", &["If-None-Match: *"], "1").is(204, "").header("etag"), etag("1"));
    call("PUT", "a", &["If-None-Match: *"], "2").is_problem(412, "condition_failed");
    call("PUT", "a", &["If-Match: \"foreign\""], "2").is_problem(412, "condition_failed");
    call("PUT", "a", &[&format!("If-Match: {}", etag("1"))], "<html>").is(204, "");
    let got = call("GET", "a", &[], "");
    assert_eq!(got.is(200, "<html>").header("etag"), etag("<html>"));
    let headers = ["content-type", "x-content-type-options", "content-security-policy", "cache-control"];
    assert_eq!(
        headers.map(|name| got.header(name)),
        ["application/octet-stream", "nosniff", "sandbox", "no-store"]
    );
    wait_for("a replica has the value", || (call("GET", "a?stale", &[], "").body == "<html>").then_some(()));
    for key in ["a", "a?wait=50ms"] {
        assert_eq!(call("GET", key, &[&unless("<html>")], "").is(304, "").header("etag"), etag("<html>"));
    }
    call("GET", "a?wait=30", &[&unless("1")], "").is(200, "<html>");
    call("DELETE", "a", &[&format!("If-Match: {}", etag("1"))], "").is_problem(412, "condition_failed");
    call("DELETE", "a", &[&format!("If-Match: {}", etag("<html>"))], "").is(204, "");
    call("DELETE", "a", &[], "").is_problem(404, "key_not_found");
    call("GET", "a?wait=50ms", &[], "").is_problem(404, "key_not_found");

    for key in ["Idempotency-Key: k", "Idempotency-Key: \"k\""] {
        call("POST", "b//../c+%20/", &[key], "x").is(204, "");
    }
    call("POST", "b//../c+%20/", &["Idempotency-Key: k"], "y").is_problem(422, "idempotency_key_reused");
    call("PUT", "%FF", &[], "").is(204, "");
    call("PUT", "%FF%00", &[], "z").is(204, "");
    let (mut items, mut after) = (Vec::new(), json!(""));
    while let Some(position) = after.as_str() {
        let page = http.call(&format!("GET /v1/kv?prefix={prefix}&limit=1&after={position}"), &[], "").json();
        items.extend(page["items"].as_array().expect("a page").clone());
        after = page["next"].clone();
    }
    assert_eq!(items[0], json!({ "key": format!("{prefix}b//../c+ /"), "value": "x" }));
    assert!(items.len() == 3 && items[1..].iter().all(|item| item["key_base64"].is_string()), "{items:?}");
}

#[test]
#[ignore = "slow"]
fn http_api_works_at_every_node_through_failover_and_shard_moves() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(6));
    let (ctrler, first, other, front) = (port, port + 1, port + 4, port + 5);
    let ctrlers = addresses(ctrler, 1);
    let _ctrler = Server::start(&mut serve_as("ctrler", 1, &ctrlers, db.path()));
    let shard = |gid, id, cluster: &str| {
        Server::start(serve_as("shard", id, cluster, db.path()).args(["--gid", gid, "--ctrlers", &ctrlers])).0
    };
    let mut group: Vec<_> = (1..=3).map(|id| shard("100", id, &addresses(first, 3))).collect();
    let _other = shard("101", 1, &addresses(other, 1));
    let _gateway = Server::start(&mut gateway(front, other));
    let place = |arguments: &[&str]| {
        let said = run(eraft().args(arguments).args(["--ctrlers", &ctrlers, "--timeout", "60s"]));
        assert_eq!(said.code, Some(0), "{said:?}");
    };
    place(&["join", &format!("100={}", addresses(first, 3))]);
    place(&["put", "watched", "old"]);
    let follower = first + (leader(first) + 1) % 3;
    for (port, prefix) in [(ctrler, "c/"), (follower, "f/"), (front, "g/")] {
        check_routes(port, prefix);
    }

    let append = |port| call(port, "POST /v1/append/log", &["Idempotency-Key: once"], "x");
    append(ctrler).is(204, "");
    append(follower).is(204, "");
    let mut waits = [ctrler, other, front].map(connect);
    for wait in &mut waits {
        wait.send("GET /v1/kv/watched?wait=10m", &[&unless("old")], "");
    }
    drop(group.remove(leader(first).into()));
    place(&["join", &format!("101={}", addresses(other, 1))]);
    place(&["leave", "100"]);
    // Each call of `check_routes` has left three keys.
    wait_for("the shards have moved", || {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let status = runtime.block_on(status_at(([127, 0, 0, 1], other).into()))?;
        (status.keys == 11).then_some(())
    });
    append(front).is(204, "");
    call(other, "GET /v1/kv/log", &[], "").is(200, "x");
    call(other, "PUT /v1/kv/watched", &[], "new").is(204, "");
    for wait in &mut waits {
        wait.reply().is(200, "new");
    }
}

#[test]
#[ignore = "slow"]
fn http_api_rejects_browsers_and_malformed_requests() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(1));
    let mut node = serve(1, &addresses(port, 1), db.path());
    let _node = Server::start(node.args(["--allowed-hosts", "lb,*.example.com"]));
    let mut http = connect(port);
    for header in ["Host: LB.:80", "Host: kv.example.com", "Host: [::1]:1", "Origin: http://localhost"] {
        http.call("PUT /v1/kv/", &[header], "1").is(204, "");
    }
    for header in ["Origin: http://evil.test", "Origin: null", "Sec-Fetch-Site: same-site"] {
        call(port, "POST /v1/append/", &[header], "2").is_problem(403, "forbidden_origin");
    }
    let rebound = call(port, "GET /v1/kv/", &["Host: evil.test", "Origin: http://evil.test"], "");
    assert!(rebound.is_problem(403, "forbidden_host").body.contains("--allowed-hosts"));
    let grpc =
        call(port, "POST /eraft.api.v1.KeyValue/Delete", &["Content-Type: application/grpc"], "\0\0\0\0\0");
    grpc.is_problem(404, "route_not_found");
    for request in ["PUT /v1/kv/%zz", "PUT /v1/kv/?wait=1s"] {
        http.call(request, &[], "2").is_problem(400, "invalid_request");
    }
    for query in ["/?waitt=1", "/?stale&stale", "/?wait=soon", "/?wait=1h", "/?stale&wait=1", "?limit=0"] {
        http.call(&format!("GET /v1/kv{query}"), &[], "").is_problem(400, "invalid_request");
    }
    http.call("PUT /v1/kv/", &["Content-Encoding: gzip"], "2").is_problem(415, "unsupported_encoding");
    assert_eq!(http.send("HEAD /v1/kv/", &[], "").head().is(200, "").header("content-length"), "1");
    for query in ["", "?wait=1s"] {
        let mut old = connect(port);
        old.write(&format!("GET /v1/kv/{query} HTTP/1.0\r\n\r\n")).reply().is(200, "1");
        assert!(old.is_closed());
    }
}

#[test]
#[ignore = "slow"]
fn oversize_values_get_413_and_excess_requests_get_429() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(2));
    let mut ctrler = serve_as("ctrler", 1, &addresses(port, 1), db.path());
    let _ctrler = Server::start(ctrler.args(["--value-bytes-max", "10"]));
    let put = "PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\n";
    for rest in [
        "Content-Length: 999999999999\r\n\r\n",
        "Content-Length: 11\r\nExpect: 100-continue\r\n\r\n",
        "Transfer-Encoding: chunked\r\n\r\n6\r\n123456\r\n6\r\n123456\r\n",
    ] {
        let reply = connect(port).write(put).write(rest).reply();
        assert_eq!(reply.is_problem(413, "value_too_large").header("connection"), "close");
    }
    call(port, "PUT /v1/kv/a", &[], &"x".repeat(32 << 20)).is_problem(413, "value_too_large");
    call(port, &format!("GET /v1/kv/{}", "k".repeat(20_000)), &[], "").is_problem(413, "key_too_large");

    let _gateway = Server::start(gateway(port + 1, port).args(["--client-requests-max", "1"]));
    let mut http = connect(port + 1);
    let limited =
        wait_for("the limit", || Some(http.call("PUT /v1/kv/%", &[], "1")).filter(|it| it.status != 400));
    assert_eq!(limited.is_problem(429, "rate_limited").header("retry-after"), "1");
}

#[test]
#[ignore = "slow"]
fn lost_majority_gives_504_to_a_proposed_write_and_503_to_a_later_one() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let start = |id| {
        Server::start(
            serve(id, &addresses(port, 3), db.path()).args(["--election-timeout", ELECTION_TIMEOUT]),
        )
        .0
    };
    let mut nodes: Vec<_> = (1..=3).map(start).collect();
    let index = leader(port);
    let (port, _leader) = (port + index, nodes.remove(index.into()));
    call(port, "PUT /v1/kv/a", &[], "1").is(204, "");
    drop(nodes);
    let mut proposed = connect(port);
    proposed.send("PUT /v1/kv/a", &[], "2");
    wait_for("the leader steps down", || (leader_of(port) == 0).then_some(()));
    call(port, "GET /v1/health", &[], "").is_problem(503, "node_unavailable");
    call(port, "GET /v1/kv/a?stale", &[], "").is(200, "1");
    let later = call(port, "PUT /v1/kv/a", &[], "3");
    assert!(later.status == 503 && later.json()["code"] != "outcome_unknown", "{later:?}");
    proposed.reply().is_problem(504, "outcome_unknown");
}

#[test]
#[ignore = "slow"]
fn waiting_requests_need_little_memory_and_keep_their_place_in_a_pipeline() {
    const WAITS: u64 = 400;
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(2));
    let (admin, mut node) = (port + 1, serve(1, &addresses(port, 1), db.path()));
    let (node, _) = Server::start(node.args(["--admin", &addresses(admin, 1)]));
    call(port, "PUT /v1/kv/a", &[], "old").is(204, "");
    call(port, "GET /v1/kv/a?wait=10ms", &[&unless("old")], "").is(304, "");
    let get = encode("GET /v1/kv/a", &[], "");
    let pipeline = format!("{get}{}{get}", encode("GET /v1/kv/a?wait=10m", &[&unless("old")], ""));
    let wait = |_| {
        let mut http = connect(port);
        http.write(&pipeline).reply().is(200, "old");
        http
    };
    let mut waits: Vec<_> = (0..20).map(wait).collect();
    let before = resident_bytes(node.child.id(), "RssAnon");
    waits.extend((0..WAITS).map(wait));
    let each = resident_bytes(node.child.id(), "RssAnon").saturating_sub(before) / WAITS;
    assert!(each < 9000, "{each} bytes for each waiting request");
    call(port, "DELETE /v1/kv/a", &[], "").is(204, "");
    for http in &mut waits {
        http.reply().is_problem(404, "key_not_found");
        http.reply().is_problem(404, "key_not_found");
    }
    let bytes = |direction| sample(admin, &format!("eraft_client_{direction}_bytes_total")).unwrap() as usize;
    assert!((waits.len()..waits.len() + 3).contains(&(bytes("received") / pipeline.len())));
    assert!(bytes("sent") > bytes("received"));
}

#[test]
#[ignore = "slow"]
fn openapi_document_lists_exactly_the_methods_of_each_route() {
    let db = tempfile::tempdir().unwrap();
    let node = Single::start(db.path());
    let document = call(node.port, "GET /v1/openapi.json", &[], "").json();
    let paths = document["paths"].as_object().unwrap();
    let routes = [
        "/v1/append/{key}",
        "/v1/health",
        "/v1/kv",
        "/v1/kv/{key}",
        "/v1/leases",
        "/v1/leases/{id}",
        "/v1/leases/{id}/renew",
        "/v1/locks/{key}",
        "/v1/openapi.json",
        "/v1/ready",
        "/v1/txn",
        "/v1/watch",
    ];
    assert_eq!(paths.keys().map(String::as_str).collect::<BTreeSet<_>>(), routes.into());
    for (path, item) in paths {
        let reply =
            call(node.port, &format!("PATCH {}", path.replace("{key}", "a/b").replace("{id}", "1")), &[], "");
        let allowed = reply.is_problem(405, "method_not_allowed").header("allow").to_lowercase();
        let mut listed: BTreeSet<_> = item.as_object().unwrap().keys().map(String::as_str).collect();
        listed.remove("parameters");
        listed.extend(listed.contains("get").then_some("head"));
        assert_eq!(allowed.split(',').collect::<BTreeSet<_>>(), listed, "{path}");
    }
    call(node.port, "GET /v1/keys", &[], "").is_problem(404, "route_not_found");
}

/// Adds the TLS flags for the certificate `name` in `certs`.
pub fn with_tls<'a>(command: &'a mut Command, certs: &Path, name: &str) -> &'a mut Command {
    command.arg("--tls-ca").arg(certs.join("ca.crt"));
    command.arg("--tls-cert").arg(certs.join(format!("{name}.crt")));
    command.arg("--tls-key").arg(certs.join(format!("{name}.key")))
}

pub fn connect_tls(
    port: u16,
    certs: &Path,
    name: &str,
    alpn: &[&str],
) -> Connection<impl Read + Write + use<>> {
    let certificate = |name: &str| CertificateDer::from_pem_file(certs.join(format!("{name}.crt"))).unwrap();
    let key = PrivateKeyDer::from_pem_file(certs.join(format!("{name}.key"))).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate("ca")).unwrap();
    #[allow(deprecated, reason = "the nodes use the same provider")]
    let config =
        ClientConfig::builder_with_provider(Arc::new(tokio_rustls::rustls::crypto::ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    let mut config = config.with_client_auth_cert(vec![certificate(name)], key).unwrap();
    config.alpn_protocols = alpn.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
    let tls = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    Connection(BufReader::new(StreamOwned::new(tls, tcp(port))))
}

#[test]
fn idempotency_scope_is_the_role_uri_once_the_upgrade_is_finished() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(1));
    let certs = &db.path().join("certs");
    for cert in [&["ca"][..], &["node", "n1"], &["client", "admin", "--operator"]] {
        assert_eq!(run(eraft().arg("cert").args(cert).arg("--out").arg(certs)).code, Some(0), "{cert:?}");
    }
    let read = |name| std::fs::read_to_string(certs.join(name)).unwrap();
    let authority = Pair { certificate: read("ca.crt"), key: read("ca.key") };
    for pod in ["pod-1", "pod-2"] {
        let subject =
            Subject { name: pod.into(), roles: vec![(Role::Client, "app".into())], hosts: Vec::new() };
        let pair = certificate(&authority, &subject, Duration::from_secs(3600)).unwrap();
        std::fs::write(certs.join(format!("{pod}.crt")), pair.certificate).unwrap();
        std::fs::write(certs.join(format!("{pod}.key")), pair.key).unwrap();
    }
    let cluster = addresses(port, 1);
    let _node = Server::start(with_tls(serve(1, &cluster, db.path()).arg("--hold-upgrade"), certs, "n1"));
    let append = |pod, letter| {
        let key = format!("Idempotency-Key: {letter}");
        connect_tls(port, certs, pod, &[]).call("POST /v1/append/log", &[&key], letter).is(204, "");
    };

    // The previous release would apply both appends, so a held group must do the same.
    ["pod-1", "pod-2"].into_iter().for_each(|pod| append(pod, "a"));
    let finished = run(with_tls(eraft().args(["upgrade", "finish", "--cluster", &cluster]), certs, "admin"));
    assert_eq!(finished.code, Some(0), "{finished:?}");
    for pod in ["pod-1", "pod-2"] {
        append(pod, "a");
        append(pod, "b");
    }
    connect_tls(port, certs, "pod-1", &[]).call("GET /v1/kv/log", &[], "").is(200, "aab");
}

#[test]
#[ignore = "slow"]
fn https_enforces_roles_and_scopes_idempotency_keys_by_certificate() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(2));
    let (certs, front) = (&db.path().join("certs"), port + 1);
    for cert in [&["ca"][..], &["node", "n1"], &["node", "gateway"], &["client", "anna"], &["client", "ben"]]
    {
        assert_eq!(run(eraft().arg("cert").args(cert).arg("--out").arg(certs)).code, Some(0), "{cert:?}");
    }
    let _node = Server::start(with_tls(&mut serve(1, &addresses(port, 1), db.path()), certs, "n1"));
    run(with_tls(&mut gateway(front, port), certs, "anna"))
        .failed(2, &["anna.crt", "eraft cert node gateway"]);
    run(&mut gateway(front, port)).failed(1, &["requires TLS"]);
    let _gateway = Server::start(with_tls(&mut gateway(front, port), certs, "gateway"));

    for (port, alpn) in [(port, &["http/1.1"][..]), (front, &[])] {
        let https = |name| connect_tls(port, certs, name, alpn);
        for (name, value) in [("anna", "a"), ("ben", "b")] {
            https(name).call("POST /v1/append/log", &["Idempotency-Key: k"], value).is(204, "");
        }
        https("anna").call("GET /v1/kv/log?wait=1s", &["Host: any.test"], "").is(200, "ab");
        https("anna")
            .call("GET /v1/kv/log", &["Origin: https://evil.test"], "")
            .is_problem(403, "forbidden_origin");
        for name in ["n1", "gateway"] {
            https(name).call("GET /v1/kv/log", &[], "").is_problem(403, "permission_denied");
        }
        call(port, "GET /v1/kv/log", &[], "").is_problem(403, "tls_required");
    }

    let get = |forwards| async move {
        let own = Own { certificate: certs.join("anna.crt"), key: certs.join("anna.key") };
        let link = eraft_node::process::tls::client(Files { own: Some(own), ca: Some(certs.join("ca.crt")) })
            .unwrap();
        let channel = link.dial(([127, 0, 0, 1], port).into()).await.expect("a connection");
        let hello = pb::ClientHello {
            format_version: eraft_node::replica::FORMAT_VERSION,
            forwards,
            ..Default::default()
        };
        let operation = Some(request::Operation::Get(pb::Get { key: "log".into(), stale: false }));
        let request = pb::Request { id: 1, deadline_ms: 30_000, operation, ..Default::default() };
        let payload = pb::Call { hello: Some(hello), request: Some(request) }.encode_to_vec().into();
        let frame = KvClient::new(channel).call(pb::Frame { payload }).await.unwrap().into_inner();
        pb::Reply::decode(frame.payload).unwrap().outcome.unwrap()
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    assert!(matches!(runtime.block_on(get(false)), reply::Outcome::Done(_)));
    let reply::Outcome::Refused(refused) = runtime.block_on(get(true)) else {
        panic!("a client may forward")
    };
    assert_eq!(refused.reason(), pb::RefusedReason::RefusedForbidden, "{refused:?}");
}
