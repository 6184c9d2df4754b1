//! Tests of the notifications that a node sends to systemd (`Type=notify`).

use std::os::unix::net::UnixDatagram;

use crate::support::{PATIENCE, Server, addresses, free_ports, serve};

#[test]
#[ignore = "slow"]
fn a_node_says_when_it_serves_and_when_it_stops() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let heard = || {
        let mut text = [0; 1024];
        let length = socket.recv(&mut text).expect("a message");
        String::from_utf8(text[..length].to_vec()).expect("text")
    };
    let cluster = addresses(free_ports(3), 3);
    // The node reports READY without its peers, so that a script that starts three hosts in turn does not block on the first.
    let mut node = serve(1, &cluster, directory.path());
    let (mut node, line) = Server::start(node.env("NOTIFY_SOCKET", &path).args(["--log-level", "off"]));
    assert_eq!(heard(), format!("READY=1\nSTATUS={}\n", line.trim_end()));
    node.signal(libc::SIGTERM);
    assert!(heard().starts_with("STOPPING=1\n"));
    assert_eq!(node.wait().code(), Some(0));
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow"]
fn notify_socket_in_the_abstract_namespace_receives_ready() {
    use std::os::linux::net::SocketAddrExt as _;

    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(1));
    let name = format!("eraft-test-{}-{port}", std::process::id());
    let address = std::os::unix::net::SocketAddr::from_abstract_name(&name).unwrap();
    let socket = UnixDatagram::bind_addr(&address).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    // The status line contains the path, and a line break in it must not become another assignment.
    let mut node = serve(1, &addresses(port, 1), &directory.path().join("a\nb"));
    let _node = Server::start(node.env("NOTIFY_SOCKET", format!("@{name}")).args(["--log-level", "off"]));
    let mut message = [0; 1024];
    let length = socket.recv(&mut message).expect("a message");
    let message = String::from_utf8_lossy(&message[..length]);
    assert!(message.starts_with("READY=1\nSTATUS=n1 ") && message.lines().count() == 2, "{message}");
}
