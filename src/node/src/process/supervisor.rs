//! Notifications to systemd or another service manager (`sd_notify(3)`). Nothing is sent unless `NOTIFY_SOCKET` is set.

use std::io;

use sd_notify::NotifyState;

/// Reports that the node has started, so that units ordered after it can start. `systemctl status` shows `line`.
pub fn is_up(line: &str) {
    // A line break would start another assignment in the message.
    notify(&[NotifyState::Ready, NotifyState::Status(&line.replace(char::is_control, " "))]);
}

/// Reports that the node is shutting down. This can take a few seconds, because a leader transfers leadership first.
pub fn stops() {
    notify(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = send(states) {
        tracing::warn!(target: "eraft::node", %error, "cannot notify the service manager through NOTIFY_SOCKET");
    }
}

fn send(states: &[NotifyState<'_>]) -> io::Result<()> {
    // A leading `@` denotes Linux's abstract socket namespace. The `sd-notify` crate would treat the name as a path.
    #[cfg(target_os = "linux")]
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET")
        && let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@")
    {
        use std::os::linux::net::SocketAddrExt as _;
        use std::os::unix::net::{SocketAddr, UnixDatagram};

        let lines: Vec<String> = states.iter().map(|state| format!("{state}\n")).collect();
        let address = SocketAddr::from_abstract_name(name)?;
        return UnixDatagram::unbound()?.send_to_addr(lines.concat().as_bytes(), &address).map(drop);
    }
    sd_notify::notify(states)
}
