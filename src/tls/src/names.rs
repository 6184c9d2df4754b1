//! Extracts the holder's name and roles from a certificate.
//!
//! Each role is a URI among the subject alternative names, such as `eraft://client/app`, `eraft://operator/admin`,
//! `eraft://peer/n1`, `eraft://peer/ctrler/n1` or `eraft://peer/g100/n1`. A certificate may have several roles.

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer as _;

use eraft_env::caller::Role;

/// The prefix of role URIs. Other URIs are ignored.
const SCHEME: &str = "eraft://";

/// The name and roles of a certificate's holder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// The display name: the subject's common name, or otherwise the name in the first role URI.
    pub name: String,
    /// Each role with the name from its URI.
    pub roles: Vec<(Role, String)>,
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
    let roles: Vec<_> = others
        .iter()
        .flat_map(|names| &names.value.general_names)
        .filter_map(|name| if let GeneralName::URI(uri) = name { role(uri) } else { None })
        .collect();
    let common = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    let name = common.map(str::to_owned).or_else(|| roles.first().map(|(_, name)| name.clone()));
    // Escape the name, because it appears in log lines and the CA may have allowed any characters.
    let name = name.unwrap_or_else(|| "a certificate without a name".to_owned()).escape_debug().to_string();
    Names { name, roles }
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
