//! What a node tells systemd (`Type=notify`).

use std::os::unix::net::UnixDatagram;

use crate::support::{PATIENCE, Server, addresses, free_ports, serve};

#[test]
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
    // The node is ready without the others: a script that starts three machines in turn must not wait at the first.
    let mut node = serve(1, &cluster, directory.path());
    let (mut node, line) = Server::start(node.env("NOTIFY_SOCKET", &path).args(["--log-level", "off"]));
    assert_eq!(heard(), format!("READY=1\nSTATUS={}\n", line.trim_end()));
    node.signal(libc::SIGTERM);
    assert!(heard().starts_with("STOPPING=1\n"));
    assert_eq!(node.wait().code(), Some(0));
}
