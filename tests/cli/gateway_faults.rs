//! Tests of gateways whose cluster moves, is replaced or stops answering, and of clients that stall or cancel calls.

use std::io::{BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;

use eraft_proto::api::WatchRequest;
use eraft_proto::api::key_value_client::KeyValueClient;
use tonic::Code;

use crate::common::resident_bytes;
use crate::gateway::{channel, codes, gateway};
use crate::http::{call, connect, unless};
use crate::support::{
    PATIENCE, Server, Single, addresses, eraft, free_ports, run, serve_as, wait_for, wait_until,
};

/// Replaces n1 of the one-member group on `port` by a new node on `new_port`, and returns that node.
fn replace(service: &str, port: u16, new_port: u16, db: &Path) -> Server {
    let (old, new) = (addresses(port, 1), addresses(new_port, 1));
    let mut join = eraft();
    join.args(["serve", service, "--join", &old, "--listen", &new, "--db"]).arg(db.join("new"));
    // The node reports that it is ready only once it is a member.
    let mut child = join.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let node = Server { out: BufReader::new(child.stdout.take().unwrap()), child };
    let replaced = run(eraft().args(["member", "replace", "1", &new, "--cluster", &old, "--timeout", "60s"]));
    assert_eq!(replaced.code, Some(0), "{replaced:?}");
    node
}

#[test]
#[ignore = "slow"]
fn gateway_never_uses_a_same_named_cluster_at_its_members_address() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let own = Single::start_at(&db.path().join("own"), port);
    let _gateway = Server::start(&mut gateway(port + 1, port));
    call(port + 1, "PUT /v1/kv/a", &[], "own").is(204, "");
    call(port + 1, "GET /v1/ready", &[], "").is(200, "{\"status\":\"ok\"}\n");
    let id =
        own.run(&["status", "-o", "json"]).json()["nodes"][0]["cluster_uid"].as_str().unwrap().to_owned();
    drop(own);

    let other = Single::start_at(&db.path().join("other"), port);
    other.run(&["put", "a", "other"]).printed("OK\n");
    let [mut read, mut write] = [connect(port + 1), connect(port + 1)];
    read.send("GET /v1/kv/a", &[], "");
    write.send("PUT /v1/kv/a", &[], "stray");
    wait_for("it is not ready", || (call(port + 1, "GET /v1/ready", &[], "").status == 503).then_some(()));
    call(port + 1, "GET /v1/health", &[], "").is(200, "{\"status\":\"ok\"}\n");
    // The outcome of the write is unknown if its deadline interrupts an attempt before the node has rejected it.
    let statuses = [read.reply().status, write.reply().status];
    assert!(matches!(statuses, [503, 503 | 504]), "{statuses:?}");
    other.run(&["get", "a"]).printed("other");
    run(gateway(port + 2, port).args(["--cluster-id", &id])).failed(1, &["cluster mismatch"]);
    drop(other);

    let _own = Single::start_at(&db.path().join("own"), port);
    call(port + 1, "GET /v1/kv/a", &[], "").is(200, "own");
}

#[test]
#[ignore = "slow"]
fn idle_gateway_follows_a_replaced_member_and_falls_back_to_its_seeds() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(4));
    let old = Single::start_at(db.path(), port);
    let _idle = Server::start(&mut gateway(port + 2, port));
    let mut seeded = eraft();
    seeded.args(["gateway", "--listen", &addresses(port + 3, 1), "--endpoints", &addresses(port, 2)]);
    let (stopped, _) = Server::start(&mut seeded);
    call(port + 2, "PUT /v1/kv/a", &[], "1").is(204, "");
    stopped.signal(libc::SIGSTOP);
    let _new = replace("kv", port, port + 1, db.path());
    drop(old);
    stopped.signal(libc::SIGCONT);
    for gateway in [port + 2, port + 3] {
        call(gateway, "GET /v1/kv/a", &[], "").is(200, "1");
    }
}

#[test]
#[ignore = "slow"]
fn shard_node_forwards_a_moved_shard_after_its_controller_was_replaced() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(4));
    let at = |place: u16| addresses(port + place, 1);
    let (old, _) = Server::start(&mut serve_as("ctrler", 1, &at(0), db.path()));
    let group = |gid: u16| {
        Server::start(serve_as("shard", 1, &at(gid), db.path()).args([
            "--gid",
            &gid.to_string(),
            "--ctrlers",
            &at(0),
        ]))
    };
    let change = |ctrler, arguments: &[&str]| {
        let said = run(eraft().args(arguments).args(["--ctrlers", &at(ctrler), "--timeout", "60s"]));
        assert_eq!(said.code, Some(0), "{said:?}");
    };
    let _groups = [group(1), group(2)];
    change(0, &["join", &format!("1={}", at(1))]);
    call(port + 1, "PUT /v1/kv/a", &[], "1").is(204, "");
    let _new = replace("ctrler", port, port + 3, db.path());
    change(3, &["join", &format!("2={}", at(2))]);
    change(3, &["leave", "1"]);
    wait_until(|| {
        let said = run(eraft().args(["put", "a", "2", "--ctrlers", &at(3)]));
        if said.code == Some(0) { Ok(()) } else { Err(said) }
    });
    drop(old);
    call(port + 1, "GET /v1/kv/a", &[], "").is(200, "2");
}

#[test]
#[ignore = "slow"]
fn partitioned_gateway_ends_waits_and_watches_with_a_retryable_error() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(1));
    let node = Single::start(db.path());
    let _gateway = Server::start(&mut gateway(port, node.port));
    call(port, "PUT /v1/kv/a", &[], "1").is(204, "");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut client = KeyValueClient::new(runtime.block_on(channel(port)));
    let mut watch = runtime.block_on(client.watch(WatchRequest { key: "a".into() })).unwrap().into_inner();
    assert_eq!(runtime.block_on(watch.message()).unwrap().unwrap().value, "1");
    let [mut short, mut long] = [connect(port), connect(port)];
    short.send("GET /v1/kv/a?wait=8s", &[&unless("1")], "");
    long.send("GET /v1/kv/a?wait=10m", &[&unless("1")], "");
    call(port, "GET /v1/kv/a?wait=100ms", &[&unless("1")], "").is(304, "");

    node.server.signal(libc::SIGSTOP);
    assert_eq!([short.reply().status, long.reply().status], [503; 2]);
    let ended = runtime.block_on(async { tokio::time::timeout(PATIENCE, watch.message()).await }).unwrap();
    assert_eq!(codes(&ended.unwrap_err()).0, Code::Unavailable);
}

#[test]
#[ignore = "slow"]
fn unread_responses_take_a_bounded_amount_of_memory() {
    const READERS: u64 = 500;
    let db = tempfile::tempdir().unwrap();
    let node = Single::start(db.path());
    call(node.port, "PUT /v1/kv/a", &[], &"x".repeat(1 << 20)).is(204, "");
    let stall = |_| {
        // Loopback would otherwise buffer the whole value.
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        socket.set_recv_buffer_size(4096).and_then(|()| socket.set_tcp_mss(1400)).unwrap();
        socket.connect(&std::net::SocketAddr::from(([127, 0, 0, 1], node.port)).into()).unwrap();
        let mut reader = TcpStream::from(socket);
        reader.write_all(b"GET /v1/kv/a HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        reader.peek(&mut [0]).unwrap();
        reader
    };
    let _readers: Vec<_> = (0..READERS).map(stall).collect();
    let mebibytes = resident_bytes(node.server.child.id(), "RssAnon") >> 20;
    assert!(mebibytes < READERS * 3 / 5, "{mebibytes} MiB");
    call(node.port, "PUT /v1/kv/b", &[], "1").is(204, "");
}

#[test]
#[ignore = "slow"]
fn cancelled_grpc_calls_do_not_close_their_connection() {
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const GOAWAY: u8 = 7;
    const LAST_STREAM: u32 = 401;
    let frame = |kind: u8, flags: u8, stream: u32, data: &[u8]| {
        [&(data.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), data].concat()
    };
    // In HPACK: POST, http, the path and the authority. The flags end the headers and the stream.
    let get =
        |stream| frame(HEADERS, 5, stream, b"\x83\x86\x04\x1a/eraft.api.v1.KeyValue/Get\x01\x09localhost");
    let cancelled = |stream| [get(stream), frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes())].concat();
    let cancelled: Vec<u8> = (1..LAST_STREAM).step_by(2).flat_map(cancelled).collect();

    let db = tempfile::tempdir().unwrap();
    let node = Single::start(db.path());
    let mut connection = TcpStream::connect(("127.0.0.1", node.port)).unwrap();
    connection.set_read_timeout(Some(PATIENCE)).unwrap();
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    connection
        .write_all(&[preface, frame(SETTINGS, 0, 0, b""), cancelled, get(LAST_STREAM)].concat())
        .unwrap();
    let mut head = [0; 9];
    while (head[3], &head[5..]) != (HEADERS, &LAST_STREAM.to_be_bytes()) {
        connection.read_exact(&mut head).unwrap();
        let mut data = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        connection.read_exact(&mut data).unwrap();
        assert_ne!(head[3], GOAWAY, "{}", data.escape_ascii());
    }
}
