//! The address that a node listens on.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _};

use eraft_base::types::NodeId;
use eraft_env::names::{name_of, written};

/// Parses the address to listen on. If a name has several addresses, the first one is used.
pub(crate) fn listen_address(text: &str) -> Result<SocketAddr, String> {
    let mut found = text
        .to_socket_addrs()
        .map_err(|error| format!("{error}; expected HOST:PORT, such as 0.0.0.0:5001"))?;
    let address = found.next().ok_or("the host name does not resolve to an address")?;
    if address.port() == 0 {
        Err("port 0 is not allowed; specify a fixed port".to_owned())
    } else {
        Ok(address)
    }
}

/// Returns a warning if nodes on other machines cannot reach this one at `address`.
pub(crate) fn out_of_reach(address: SocketAddr, nodes: &BTreeMap<NodeId, SocketAddr>) -> Option<String> {
    let is_remote = |node: SocketAddr| match name_of(node) {
        Some(name) => !name.starts_with("localhost:"),
        None => !node.ip().is_loopback(),
    };
    let (peer, at) = nodes.iter().find(|(_, node)| is_remote(**node))?;
    address.ip().is_loopback().then(|| {
        let (at, port) = (written(*at), address.port());
        format!(
            "{address} is reachable only from this machine, but {peer} is at {at}; use --listen 0.0.0.0:{port}"
        )
    })
}

/// Returns a warning if this node's name `known` has further addresses, at which other machines may look for it.
pub(crate) async fn is_elsewhere_too(known: SocketAddr, listen: SocketAddr) -> Option<String> {
    let name = name_of(known)?;
    let found: Vec<SocketAddr> = tokio::net::lookup_host(&name).await.ok()?.collect();
    missing(&name, &found, listen)
}

fn missing(name: &str, found: &[SocketAddr], listen: SocketAddr) -> Option<String> {
    let others = found.iter().filter(|address| !address.ip().is_loopback() && **address != listen);
    let others: Vec<String> = others.map(ToString::to_string).collect();
    (!others.is_empty()).then(|| {
        let (others, port) = (others.join(", "), listen.port());
        format!(
            "{name} also resolves to {others}, where this node does not listen; use --listen [::]:{port} to \
             listen on all addresses"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_an_address_that_nobody_listens_on_is_warned_of() {
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        let listen = at("[2001:db8::1]:5001");
        let warning = missing("db1:5001", &[listen, at("192.0.2.1:5001")], listen).unwrap();
        assert!(warning.starts_with("db1:5001 also resolves to 192.0.2.1:5001, where"), "{warning}");
        assert_eq!(
            missing("localhost:5001", &[at("[::1]:5001"), at("127.0.0.1:5001")], at("[::1]:5001")),
            None
        );
    }

    #[test]
    fn a_loopback_address_is_warned_of_if_others_are_elsewhere() {
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        let nodes = |texts: &[&str]| (1..).map(NodeId).zip(texts.iter().map(|text| at(text))).collect();
        let spread = nodes(&["127.0.1.1:5001", "192.0.2.2:5001"]);
        let warning = out_of_reach(at("127.0.1.1:5001"), &spread).unwrap();
        assert!(warning.contains("n2 is at 192.0.2.2:5001; use --listen 0.0.0.0:5001"), "{warning}");
        assert_eq!(out_of_reach(at("0.0.0.0:5001"), &spread), None);
        assert_eq!(out_of_reach(at("127.0.0.1:1"), &nodes(&["127.0.0.1:1", "127.0.0.1:2"])), None);
    }

    #[test]
    fn an_address_to_listen_on_has_a_host_and_a_port() {
        assert_eq!(listen_address("[::]:5001"), Ok("[::]:5001".parse().unwrap()));
        assert!(listen_address("0.0.0.0").is_err() && listen_address("0.0.0.0:0").is_err());
    }
}
