//! The identity and roles of a node's callers.
//!
//! A node without TLS trusts every caller. With TLS, a caller is identified by its certificate, or is anonymous if it
//! has none. `service/admission/access.rs` lists the roles that each call requires.
//!
//! A limited certificate has permissions for some keys, and no role. A call therefore rejects it unless the call asks for
//! `check_role_or_limited`, and then has to check each of its accesses.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::permissions::{Access, Permissions};
use crate::timers::Pauses;

/// A caller's role, which determines the calls it may make. Certificates grant roles through their URIs
/// (docs/operate/SECURITY.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Reads and writes data.
    Client,
    /// Also changes members, leadership and placement.
    Operator,
    /// A node of the cluster, which may receive log entries and shards.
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
    /// The caller connected without TLS.
    NoTls,
    /// The caller presented no certificate.
    NoCertificate,
    /// The certificate was issued by a CA that this node does not trust.
    UnknownCa,
    /// The certificate has expired, or is not valid yet.
    Expired,
    /// The certificate cannot be used for another reason.
    BadCertificate,
    /// The certificate does not grant the role that this call requires.
    WrongRole,
    /// The certificate belongs to a different node than the caller claims to be.
    WrongNode,
    /// The TLS handshake failed.
    Handshake,
}

/// Records rejected callers for logs and metrics.
pub trait Refusals: Send + Sync + 'static {
    /// Called when the caller `who` is rejected. `reason` is a human-readable explanation.
    fn refused(&self, who: &str, why: Why, reason: &str);
}

/// The party at the other end of a connection.
#[derive(Clone)]
pub struct Caller {
    /// `None` if the caller is trusted without having been identified.
    party: Option<Arc<Party>>,
    /// The permissions of a limited certificate, or the reason why it has none.
    limits: Option<Arc<Result<Permissions, String>>>,
    /// The name in the role URI of the caller's certificate, if it has a verified one.
    holder: Option<Arc<str>>,
    forwards: bool,
    is_http2: bool,
    pauses: Option<Pauses>,
}

/// The scope of a caller's idempotency keys. Callers without a certificate share the empty scope, because a retry through a proxy
/// may come from another IP address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scope<'a> {
    /// The common name in the caller's certificate.
    pub caller: &'a str,
    /// The name in the certificate's role URI if that is another one, and otherwise empty. It takes precedence from log version 13 on.
    pub holder: &'a str,
}

/// A caller's identity and permissions.
pub struct Party {
    /// The name in the caller's certificate, and the caller's address.
    pub name: String,
    /// The rate limit key: the name in the caller's certificate, or else its IP address.
    pub id: String,
    /// The caller's roles.
    pub roles: Vec<Role>,
    /// The node names that the certificate is valid for, such as `ctrler/n1`. `None` if nodes need no certificates.
    pub nodes: Option<Vec<String>>,
    /// Whether the connection has TLS.
    pub has_tls: bool,
    /// Records this caller's rejected calls.
    pub refusals: Option<Arc<dyn Refusals>>,
}

impl Caller {
    /// Creates a caller with the given identity and permissions.
    pub fn new(party: Party) -> Self {
        Self { party: Some(Arc::new(party)), ..Self::internal() }
    }

    /// A caller within the node's own process, which has every role.
    pub fn internal() -> Self {
        Self { party: None, limits: None, holder: None, forwards: false, is_http2: false, pauses: None }
    }

    /// Sets the name in the role URI of the caller's verified certificate, if it has one. The caller's ID is then its common name.
    pub fn with_certificate(self, holder: Option<&str>) -> Self {
        Self { holder: holder.map(Arc::from), ..self }
    }

    /// Sets the pauses of this process that had ended before the caller connected.
    pub fn with_pauses(self, pauses: Option<Pauses>) -> Self {
        Self { pauses, ..self }
    }

    /// The pauses of this process that had ended before the caller connected, if the listener counts them.
    pub fn pauses(&self) -> Option<Pauses> {
        self.pauses
    }

    /// Sets the permissions of the caller's limited certificate, or the reason why it has none.
    pub fn with_limits(self, limits: Option<Result<Permissions, String>>) -> Self {
        Self { limits: limits.map(Arc::new), ..self }
    }

    /// The permissions of the caller, if it has a usable limited certificate.
    pub fn permissions(&self) -> Option<&Permissions> {
        self.limits.as_deref()?.as_ref().ok()
    }

    /// Sets whether the caller has selected HTTP/2 in its TLS handshake.
    pub fn with_http2(self, is_http2: bool) -> Self {
        Self { is_http2, ..self }
    }

    /// Whether the caller has selected HTTP/2 in its TLS handshake.
    pub fn is_http2(&self) -> bool {
        self.is_http2
    }

    /// Sets whether the caller claims to forward the requests of other callers. The claim alone grants nothing.
    pub fn forwarding(self, forwards: bool) -> Self {
        Self { forwards, ..self }
    }

    /// Whether the caller claims to forward the requests of other callers.
    pub fn forwards(&self) -> bool {
        self.forwards
    }

    /// The scope of the caller's idempotency keys.
    pub fn idempotency_scope(&self) -> Scope<'_> {
        let Some(holder) = self.holder.as_deref() else { return Scope::default() };
        let caller = self.id();
        Scope { caller, holder: if holder == caller { "" } else { holder } }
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
    pub fn of(extensions: &tonic::Extensions) -> Self {
        extensions.get::<Self>().cloned().unwrap_or_else(Self::internal)
    }

    /// An unidentified caller with no roles.
    #[cfg(not(madsim))]
    pub fn nobody() -> Self {
        let (name, id) = ("an unknown caller".to_owned(), String::new());
        Self::new(Party { name, id, roles: Vec::new(), nodes: None, has_tls: false, refusals: None })
    }

    /// Returns an error unless the caller has one of the roles in `needed`. `what` names the call in the error message.
    pub fn check(&self, what: &str, needed: &[Role]) -> Result<(), String> {
        let Some(party) = &self.party else { return Ok(()) };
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
                let has = match (&party.roles[..], self.limits.as_deref()) {
                    ([], Some(Ok(_))) => "a limited certificate".to_owned(),
                    ([], Some(Err(reason))) => format!("a limited certificate, but {reason}"),
                    ([], None) if is_nodes => {
                        "a node certificate, which is valid only between nodes".to_owned()
                    }
                    ([], None) => "none".to_owned(),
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

    /// Like [`Self::check`], but accepts a limited certificate in place of the client role. The call must then pass all its
    /// accesses to [`Self::check_access`].
    pub fn check_role_or_limited(&self, what: &str, needed: &[Role]) -> Result<(), String> {
        if self.permissions().is_some() && needed.contains(&Role::Client) {
            return Ok(());
        }
        self.check(what, needed)
    }

    /// Returns an error if the caller has a limited certificate that does not allow all `accesses`.
    pub fn check_access<'a>(&self, accesses: impl IntoIterator<Item = Access<'a>>) -> Result<(), String> {
        let (Some(party), Some(permissions)) = (&self.party, self.permissions()) else { return Ok(()) };
        match accesses.into_iter().find(|access| !permissions.allows(*access)) {
            Some(denied) => {
                party.refuse(
                    Why::WrongRole,
                    format!("the limited certificate does not allow {}", denied.redacted()),
                );
                Err(permissions.denial(denied, &party.name))
            }
            None => Ok(()),
        }
    }

    /// Returns an error if the caller claims to be `node` but its certificate belongs to another node.
    pub fn check_node(&self, node: &str) -> Result<(), String> {
        let Some(party) = &self.party else { return Ok(()) };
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

    /// Whether the caller's connection has TLS.
    pub fn has_tls(&self) -> bool {
        self.party.as_ref().is_some_and(|party| party.has_tls)
    }

    /// The caller's rate limit key.
    pub fn id(&self) -> &str {
        self.party.as_ref().map_or("", |party| &party.id)
    }

    /// Writes a request to `node`, which may also be a gateway, and its outcome to the audit log.
    pub fn audit(&self, node: impl fmt::Display, what: impl FnOnce() -> String, outcome: &str) {
        if let Some(party) = &self.party {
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
    fn limited_caller_passes_only_the_role_checks_that_expect_it() {
        let limited = caller(&[], &[]).with_limits(Some(Ok("write=a".parse().unwrap())));
        assert!(limited.check("put", &[Role::Client]).is_err());
        assert_eq!(limited.check_role_or_limited("put", &[Role::Client]), Ok(()));
        assert!(limited.check_role_or_limited("pull", &[Role::Operator, Role::Peer]).is_err());
        let unusable = caller(&[], &[]).with_limits(Some(Err("it has a typo".to_owned())));
        let refused = unusable.check_role_or_limited("put", &[Role::Client]).unwrap_err();
        assert!(refused.ends_with("anna has a limited certificate, but it has a typo"), "{refused}");
    }

    /// The digits are the start of `printf secret/key | sha256sum`.
    #[test]
    fn check_access_logs_a_hash_and_tells_only_the_caller_the_key() {
        #[derive(Default)]
        struct Logged(std::sync::Mutex<String>);
        impl Refusals for Logged {
            fn refused(&self, _: &str, _: Why, reason: &str) {
                reason.clone_into(&mut self.0.lock().unwrap());
            }
        }
        let logged = Arc::new(Logged::default());
        let (name, id, refusals) = (String::new(), String::new(), Some(logged.clone() as _));
        let party = Party { name, id, roles: Vec::new(), nodes: None, has_tls: true, refusals };
        let limited = Caller::new(party).with_limits(Some(Ok("write=shop/".parse().unwrap())));
        for access in [Access::Read, Access::Write, Access::ReadPrefix, Access::WritePrefix] {
            assert!(limited.check_access([access(b"secret/key")]).unwrap_err().contains("secret/key"));
            let line = logged.0.lock().unwrap();
            assert!(line.ends_with(" sha256:f09080922bf9dad8") && !line.contains('/'), "{line}");
        }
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
