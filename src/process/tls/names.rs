//! Reads the holder's name and roles from a certificate.
//!
//! The roles are URIs among its alternative names: `eraft://client/anna`, `eraft://operator/anna`, `eraft://peer/n1`,
//! `eraft://peer/ctrler/n1`, `eraft://peer/g100/n1`. There may be several.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer as _;

use crate::env::caller::Role;

/// The beginning of the URIs that count.
const SCHEME: &str = "eraft://";

/// The name and roles of a certificate's holder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// The name for people: the subject's common name, or what the URIs say.
    pub name: String,
    /// The roles, with the name in each.
    pub roles: Vec<(Role, String)>,
}

impl Names {
    /// The nodes that the certificate stands for.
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
    // The name goes into log lines, and any CA may have written it.
    let name = name.unwrap_or_else(|| "a certificate without a name".to_owned()).escape_debug().to_string();
    Names { name, roles }
}

/// The times at which `certificate` begins and ends to be valid.
pub fn validity(certificate: &CertificateDer<'_>) -> Option<RangeInclusive<SystemTime>> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let time = |seconds| {
        let since = Duration::from_secs(u64::try_from(seconds).unwrap_or_default());
        SystemTime::UNIX_EPOCH.checked_add(since)
    };
    let validity = certificate.validity();
    Some(time(validity.not_before.timestamp())?..=time(validity.not_after.timestamp())?)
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
        let valid = validity(made.der()).expect("it says when it is valid");
        assert!(valid.contains(&SystemTime::now()) && !valid.contains(&SystemTime::UNIX_EPOCH), "{valid:?}");
    }
}
