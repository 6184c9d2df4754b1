//! Generates a CA and certificates for evaluating TLS.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType, date_time_ymd,
};

use super::names::{limited_uri, uri};
use eraft_env::caller::Role;
use eraft_env::permissions::Permissions;

/// Certificates are backdated by this much to tolerate clock skew.
const BACKDATED: Duration = Duration::from_secs(3600);

/// A certificate and its private key, both in PEM format.
#[derive(Clone)]
pub struct Pair {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

/// The holder of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// The common name, which appears in logs.
    pub name: String,
    /// Each role with the name for its URI.
    pub roles: Vec<(Role, String)>,
    /// The host names and IP addresses by which others connect to the node. Empty for a client.
    pub hosts: Vec<String>,
}

fn params(name: &str, valid: Duration) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.remove(DnType::CommonName);
    params.distinguished_name.push(DnType::CommonName, name);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    params.not_before = date_time_ymd(1970, 1, 1) + now.saturating_sub(BACKDATED);
    params.not_after = date_time_ymd(1970, 1, 1) + now + valid;
    params
}

/// Generates a self-signed CA that expires after `valid`.
pub fn authority(valid: Duration) -> Result<Pair, String> {
    // A unique name lets verifiers tell two CAs apart before they check a signature.
    let number = getrandom::u32().map_err(|error| error.to_string())?;
    let mut params = params(&format!("eraft CA {number:08x}"), valid);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate().map_err(|error| error.to_string())?;
    let made = params.self_signed(&key).map_err(|error| error.to_string())?;
    Ok(Pair { certificate: made.pem(), key: key.serialize_pem() })
}

/// Issues a certificate for `subject` that is signed by `authority` and expires after `valid`.
pub fn certificate(authority: &Pair, subject: &Subject, valid: Duration) -> Result<Pair, String> {
    issue(authority, subject, None, valid)
}

/// Like [`certificate`], for a client that has only the given `permissions`.
pub fn limited_certificate(
    authority: &Pair,
    name: &str,
    permissions: &Permissions,
    valid: Duration,
) -> Result<Pair, String> {
    let subject = Subject { name: name.to_owned(), ..Subject::default() };
    issue(authority, &subject, Some(permissions), valid)
}

fn issue(
    authority: &Pair,
    subject: &Subject,
    permissions: Option<&Permissions>,
    valid: Duration,
) -> Result<Pair, String> {
    let failed = |error: rcgen::Error| error.to_string();
    let signer = KeyPair::from_pem(&authority.key).map_err(failed)?;
    let issuer = Issuer::from_ca_cert_pem(&authority.certificate, signer).map_err(failed)?;
    let mut params = params(&subject.name, valid);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    for host in &subject.hosts {
        params.subject_alt_names.push(match host.parse::<IpAddr>() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(host.as_str().try_into().map_err(failed)?),
        });
    }
    for (role, name) in &subject.roles {
        params.subject_alt_names.push(SanType::URI(uri(*role, name).try_into().map_err(failed)?));
        if *role == Role::Peer {
            params.insert_extended_key_usage(ExtendedKeyUsagePurpose::ServerAuth);
        }
    }
    if let Some(permissions) = permissions {
        let uri = limited_uri(&subject.name, permissions);
        params.subject_alt_names.push(SanType::URI(uri.try_into().map_err(failed)?));
    }
    let key = KeyPair::generate().map_err(failed)?;
    let made = params.signed_by(&key, &issuer).map_err(failed)?;
    Ok(Pair { certificate: made.pem(), key: key.serialize_pem() })
}
