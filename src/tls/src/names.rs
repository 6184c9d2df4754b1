//! Extracts the holder's name and roles from a certificate.
//!
//! Each role is a URI among the subject alternative names, such as `eraft://client/app`, `eraft://operator/admin`,
//! `eraft://peer/n1`, `eraft://peer/ctrler/n1` or `eraft://peer/g100/n1`. A certificate may have several roles.
//!
//! A limited certificate has a URI such as `eraft://limited/app?write=app/&read=config/` instead. Earlier releases ignore a URI
//! whose role they do not know, so they grant such a certificate nothing.

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer as _;

use eraft_env::caller::Role;
use eraft_env::permissions::{InvalidRule, Permissions};

/// The prefix of role URIs. Other URIs are ignored.
const SCHEME: &str = "eraft://";

/// The prefix of the URIs of limited certificates.
const LIMITED: &str = "eraft://limited/";

/// The name and roles of a certificate's holder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// The display name: the subject's common name, or otherwise the name in the first role URI.
    pub name: String,
    /// The name in the URI by which the holder may read and write keys, or otherwise the display name.
    pub holder: String,
    /// Each role with the name from its URI.
    pub roles: Vec<(Role, String)>,
    /// The permissions of a limited certificate. The URIs of a certificate add up, so one with the role client or operator is
    /// not limited.
    pub limits: Option<Result<Permissions, InvalidRule>>,
}

impl Names {
    /// The nodes for which the certificate is valid.
    pub fn nodes(&self) -> Vec<String> {
        let nodes = self.roles.iter().filter(|(role, _)| *role == Role::Peer);
        nodes.map(|(_, name)| name.clone()).collect()
    }
}

/// Returns the URI for `name` in `role`.
pub fn uri(role: Role, name: &str) -> String {
    format!("{SCHEME}{role}/{name}")
}

/// Returns the URI for `name` with only the given `permissions`.
pub fn limited_uri(name: &str, permissions: &Permissions) -> String {
    format!("{LIMITED}{name}?{permissions}")
}

/// Returns the name and the query in the URI of a limited certificate.
fn limited(uri: &str) -> Option<(&str, &str)> {
    let rest = uri.strip_prefix(LIMITED)?;
    Some(rest.split_once('?').unwrap_or((rest, "")))
}

fn role(uri: &str) -> Option<(Role, String)> {
    let (role, name) = uri.strip_prefix(SCHEME)?.split_once('/')?;
    let role =
        [Role::Client, Role::Operator, Role::Peer].into_iter().find(|known| known.to_string() == role)?;
    (!name.is_empty()).then(|| (role, name.to_owned()))
}

/// Reads the name and roles in `certificate`. A certificate that cannot be parsed has neither.
pub fn read(certificate: &CertificateDer<'_>) -> Names {
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else { return Names::default() };
    let others = certificate.subject_alternative_name().ok().flatten();
    let uris = others
        .iter()
        .flat_map(|names| &names.value.general_names)
        .filter_map(|name| if let GeneralName::URI(uri) = name { Some(*uri) } else { None });
    let roles: Vec<_> = uris.clone().filter_map(role).collect();
    let (limited_names, queries): (Vec<_>, Vec<_>) = uris.filter_map(limited).unzip();
    let is_limited = !queries.is_empty() && roles.iter().all(|(role, _)| *role == Role::Peer);
    let limits = is_limited.then(|| queries.join("&").parse());
    let common = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    let name = common.or(roles.first().map(|(_, name)| name.as_str())).or(limited_names.first().copied());
    // Escape the name, because it appears in log lines and the CA may have allowed any characters.
    let name = name.unwrap_or("a certificate without a name").escape_debug().to_string();
    // A certificate with several such URIs has the same holder in whichever order its issuer lists them.
    let holders = roles.iter().filter(|(role, _)| *role != Role::Peer).map(|(_, name)| name.as_str());
    let holder = holders.min().or(limited_names.into_iter().min());
    let holder = holder.map_or_else(|| name.clone(), |holder| holder.escape_debug().to_string());
    Names { name, holder, roles, limits }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_uris_of_known_roles_count() {
        assert_eq!(role("eraft://client/anna"), Some((Role::Client, "anna".into())));
        assert_eq!(role("eraft://peer/g100/n1"), Some((Role::Peer, "g100/n1".into())));
        for other in [
            "eraft://admin/anna",
            "eraft://client/",
            "eraft://client",
            "https://client/anna",
            "eraft:client/a",
        ] {
            assert_eq!(role(other), None, "{other}");
        }
        assert_eq!(role(&uri(Role::Operator, "anna")), Some((Role::Operator, "anna".into())));
    }

    fn names_of(uris: &[&str]) -> Names {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.subject_alt_names =
            uris.iter().map(|uri| rcgen::SanType::URI((*uri).try_into().unwrap())).collect();
        read(params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().der())
    }

    #[test]
    fn limited_uris_add_up_and_grant_no_role() {
        let names = names_of(&["eraft://limited/app?write=a/", "eraft://limited/app?read=b/"]);
        let limits = Some(Ok("write=a/&read=b/".parse().unwrap()));
        assert_eq!(names, Names { name: "app".into(), holder: "app".into(), roles: Vec::new(), limits });
        assert_eq!(names_of(&["eraft://limited/app?read=b/", "eraft://client/app"]).limits, None);
    }

    #[test]
    fn holder_does_not_depend_on_the_order_of_the_uris() {
        let mut uris = ["eraft://peer/a", "eraft://operator/c", "eraft://client/b"];
        assert_eq!(names_of(&uris).holder, "b");
        uris.reverse();
        assert_eq!(names_of(&uris).holder, "b");
    }

    #[test]
    fn one_invalid_limited_uri_voids_all_permissions() {
        for invalid in ["eraft://limited/app", "eraft://limited/app?", "eraft://limited/app?write="] {
            let names = names_of(&["eraft://limited/app?write=a/", invalid]);
            assert!(matches!(names.limits, Some(Err(_))) && names.roles.is_empty(), "{invalid}");
        }
    }

    #[test]
    fn a_certificate_says_whom_it_stands_for() {
        let mut params = rcgen::CertificateParams::new(["db1".to_owned()]).unwrap();
        for uri in ["eraft://peer/ctrler/n1", "eraft://peer/g100/n2", "https://example.org/"] {
            params.subject_alt_names.push(rcgen::SanType::URI(uri.try_into().unwrap()));
        }
        params.distinguished_name.push(rcgen::DnType::CommonName, "a\nb");
        let made = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let names = read(made.der());
        assert_eq!(
            (names.nodes(), &names.name[..]),
            (vec!["ctrler/n1".to_owned(), "g100/n2".to_owned()], "a\\nb")
        );
        assert!(read(&CertificateDer::from(vec![1, 2, 3])).roles.is_empty());
    }
}
