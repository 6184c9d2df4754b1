//! Tests of servers that resume after a long pause, with requests in their sockets.

use std::thread::sleep;
use std::time::Duration;

use eraft_env::timers::PAUSE_MIN;

use crate::gateway::gateway;
use crate::http::{call, connect};
use crate::support::{Server, Single, free_ports};

/// A proxy would repeat the write elsewhere after a reset. systemd sends SIGTERM and then SIGCONT to a stopped service.
#[test]
#[ignore = "slow"]
fn resumed_server_refuses_waiting_writes_without_a_reset_even_if_it_is_terminated() {
    let (db, port) = (tempfile::tempdir().unwrap(), free_ports(2));
    let [mut terminated, resumed, running] = ["a", "b", "c"].map(|name| Single::start(&db.path().join(name)));
    let [mut terminated_gateway, resumed_gateway] =
        [port, port + 1].map(|port| Server::start(&mut gateway(port, running.port)).0);
    let servers = [&terminated.server, &terminated_gateway, &resumed.server, &resumed_gateway];
    let ports = [terminated.port, port, resumed.port, port + 1];

    let mut connections = Vec::from(ports.map(connect));
    // A server accepts connections in order, so the handshake deadlines of those above now run.
    for port in ports {
        call(port, "PUT /v1/kv/a", &[], "new").is(204, "");
    }
    servers.iter().for_each(|server| server.signal(libc::SIGSTOP));
    sleep(Duration::from_secs(1));
    connections.extend(ports.repeat(20).into_iter().map(connect));
    let (silent, waiting) = connections.split_at_mut(ports.len());
    for connection in waiting {
        connection.send("PUT /v1/kv/a", &["Idempotency-Key: old"], "old");
    }
    sleep(PAUSE_MIN);
    servers[..2].iter().for_each(|server| server.signal(libc::SIGTERM));
    servers.iter().for_each(|server| server.signal(libc::SIGCONT));
    // A TLS caller can send its request only after the server has resumed.
    sleep(Duration::from_millis(200));
    for connection in silent {
        connection.send("PUT /v1/kv/a", &["Idempotency-Key: old"], "old");
    }

    for connection in &mut connections {
        assert_eq!(connection.reply().status, 503);
    }
    drop(connections);
    assert!(terminated.server.wait().success() && terminated_gateway.wait().success());
    for port in [resumed.port, port + 1] {
        call(port, "GET /v1/kv/a", &[], "").is(200, "new");
    }
}
