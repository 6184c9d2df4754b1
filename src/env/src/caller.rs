//! The identity and roles of a node's callers.
//!
//! A node without TLS trusts every caller. With TLS, a caller is identified by its certificate, or is anonymous if it
//! has none. `service/access.rs` lists the roles that each call requires.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

/// A right. Certificates give it by their URIs (docs/operate/SECURITY.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Reads and writes data.
    Client,
    /// Also changes members, leadership and placement.
    Operator,
    /// Is a node of the cluster, which gets logs and shards.
    Peer,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Client => "client",
            Role::Operator => "operator",
            Role::Peer => "peer",
        })
    }
}

/// The reason why a connection or a call is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Why {
    /// It came without TLS.
    NoTls,
    /// It came without a certificate.
    NoCertificate,
    /// The certificate is of a CA that this node does not know.
    UnknownCa,
    /// The certificate has expired, or is not valid yet.
    Expired,
    /// The certificate cannot be used for another reason.
    BadCertificate,
    /// The certificate does not give the right to this call.
    WrongRole,
    /// The certificate is of another node than the caller says it is.
    WrongNode,
    /// The two sides did not come to terms about TLS.
    Handshake,
}

/// Notes what was refused, for logs and metrics.
pub trait Refusals: Send + Sync + 'static {
    /// Called when `who` was refused; `reason` says why in words.
    fn refused(&self, who: &str, why: Why, reason: &str);
}

/// The party at the other end of a connection.
#[derive(Clone)]
pub struct Caller(Option<Arc<Party>>);

/// The facts about a caller.
pub struct Party {
    /// The name in its certificate, and its address.
    pub name: String,
    /// What its requests are counted under: the name in its certificate, or its IP address.
    pub id: String,
    /// Its rights.
    pub roles: Vec<Role>,
    /// The nodes that its certificate stands for, like `ctrler/n1`. `None` if nodes need no certificates.
    pub nodes: Option<Vec<String>>,
    /// Whether the connection has TLS.
    pub has_tls: bool,
    /// Notes what it is refused.
    pub refusals: Option<Arc<dyn Refusals>>,
}

impl Caller {
    /// The caller with these facts.
    pub fn new(party: Party) -> Self {
        Self(Some(Arc::new(party)))
    }

    /// A caller without TLS at the address `from`, in a cluster that does not use it.
    pub fn trusted(from: SocketAddr) -> Self {
        let (name, id) = (from.to_string(), from.ip().to_string());
        let roles = vec![Role::Client, Role::Operator, Role::Peer];
        Self::new(Party { name, id, roles, nodes: None, has_tls: false, refusals: None })
    }

    /// Returns the caller of a request from the request's `extensions`, where the node's own server always stores it. A
    /// program that embeds the node's services does its own access control, so every caller is trusted in that case, as
    /// in the simulator.
    #[doc(hidden)]
    pub fn of(extensions: &tonic::Extensions) -> Self {
        extensions.get::<Self>().cloned().unwrap_or(Self(None))
    }

    /// A caller that nothing is known about. It has no rights.
    #[cfg(not(madsim))]
    #[doc(hidden)]
    pub fn nobody() -> Self {
        let (name, id) = ("an unknown caller".to_owned(), String::new());
        Self::new(Party { name, id, roles: Vec::new(), nodes: None, has_tls: false, refusals: None })
    }

    /// Returns an error for the caller if it has none of the rights in `needed`, which `what` needs.
    #[doc(hidden)]
    pub fn check(&self, what: &str, needed: &[Role]) -> Result<(), String> {
        let Some(party) = &self.0 else { return Ok(()) };
        if party.roles.iter().any(|role| needed.contains(role)) {
            return Ok(());
        }
        let list = |roles: &[Role]| roles.iter().map(Role::to_string).collect::<Vec<_>>().join(" or ");
        Err(match (party.has_tls, needed) {
            (_, []) => party.refuse(Why::WrongRole, format!("this node does not support the call {what}")),
            (false, _) => party.refuse(
                Why::NoTls,
                "this node requires TLS; pass --tls-ca, and also --tls-cert and --tls-key if it requires a \
                 client certificate"
                    .to_owned(),
            ),
            (true, _) => {
                let is_nodes = party.nodes.as_ref().is_some_and(|nodes| !nodes.is_empty());
                let has = match (&party.roles[..], is_nodes) {
                    ([], true) => "a node certificate, which is valid only between nodes".to_owned(),
                    ([], false) => "none".to_owned(),
                    (roles, _) => list(roles),
                };
                let needs = list(needed);
                party.refuse(
                    Why::WrongRole,
                    format!("{what} needs a certificate with the role {needs}; {} has {has}", party.name),
                )
            }
        })
    }

    /// Returns an error for the caller if it says that it is `node` and its certificate is of another one.
    #[doc(hidden)]
    pub fn check_node(&self, node: &str) -> Result<(), String> {
        let Some(party) = &self.0 else { return Ok(()) };
        match &party.nodes {
            Some(nodes) if !nodes.iter().any(|own| own == node) => {
                let reason = format!(
                    "the caller claims to be {node}, but its certificate was issued to {}",
                    nodes.join(", ")
                );
                Err(party.refuse(Why::WrongNode, reason))
            }
            _ => Ok(()),
        }
    }

    /// What its requests are counted under.
    #[doc(hidden)]
    pub fn id(&self) -> &str {
        self.0.as_ref().map_or("", |party| &party.id)
    }

    /// Logs what an operator has asked of `node`, and how that ended.
    #[doc(hidden)]
    pub fn audit(&self, node: eraft_base::types::NodeId, what: impl FnOnce() -> String, outcome: &str) {
        if let Some(party) = &self.0 {
            tracing::info!(target: "audit", %node, who = party.name, what = what(), outcome, "operator");
        }
    }
}

impl Party {
    fn refuse(&self, why: Why, reason: String) -> String {
        if let Some(refusals) = &self.refusals {
            refusals.refused(&self.name, why, &reason);
        }
        reason
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(roles: &[Role], nodes: &[&str]) -> Caller {
        let nodes = Some(nodes.iter().map(|node| (*node).to_owned()).collect());
        Caller::new(Party {
            name: "anna".into(),
            id: "anna".into(),
            roles: roles.into(),
            nodes,
            has_tls: true,
            refusals: None,
        })
    }

    #[test]
    fn one_of_the_rights_is_enough_and_another_one_is_not() {
        let needed = [Role::Client, Role::Operator];
        assert_eq!(caller(&[Role::Operator], &[]).check("put", &needed), Ok(()));
        let refused = caller(&[Role::Peer], &[]).check("put", &needed).unwrap_err();
        assert_eq!(refused, "put needs a certificate with the role client or operator; anna has peer");
        assert!(caller(&[], &[]).check("put", &needed).unwrap_err().ends_with("anna has none"));
        let of_node = caller(&[], &["n1"]).check("put", &needed).unwrap_err();
        assert!(
            of_node.ends_with("anna has a node certificate, which is valid only between nodes"),
            "{of_node}"
        );
        assert!(
            caller(&[Role::Operator], &[]).check("nothing", &[]).is_err(),
            "nobody may do what is not listed"
        );
        assert_eq!(Caller::trusted("10.0.0.1:1".parse().unwrap()).check("put", &needed), Ok(()));
    }

    #[test]
    fn a_node_is_only_the_one_of_its_certificate() {
        let n2 = caller(&[Role::Peer], &["g100/n2"]);
        assert_eq!(n2.check_node("g100/n2"), Ok(()));
        assert!(n2.check_node("g100/n1").is_err() && n2.check_node("g101/n2").is_err());
        assert_eq!(Caller::trusted("10.0.0.1:1".parse().unwrap()).check_node("n1"), Ok(()));
    }

    #[test]
    fn caller_rejections_have_codes() {
        use eraft_base::errors::ErrorCode;
        let code = |checked: Result<(), String>| ErrorCode::from_message(&checked.unwrap_err());
        let peer = caller(&[Role::Peer], &["n2"]);
        assert_eq!(code(peer.check("put", &[Role::Client])), Some(ErrorCode::PermissionDenied));
        assert_eq!(code(peer.check_node("n1")), Some(ErrorCode::PermissionDenied));
        let (name, id) = (String::new(), String::new());
        let plaintext = Party { name, id, roles: Vec::new(), nodes: None, has_tls: false, refusals: None };
        assert_eq!(code(Caller::new(plaintext).check("put", &[Role::Client])), Some(ErrorCode::TlsRequired));
    }

    #[test]
    fn another_programs_server_decides_whom_it_lets_in() {
        let caller = Caller::of(&tonic::Extensions::new());
        assert_eq!(caller.check("put", &[Role::Client]), Ok(()));
    }

    #[cfg(not(madsim))]
    #[test]
    fn a_caller_that_nothing_is_known_about_has_no_rights() {
        assert!(Caller::nobody().check("put", &[Role::Client]).is_err());
    }
}
