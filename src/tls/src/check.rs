//! Predicts whether the other side of a connection would reject this side's certificate.

use std::path::PathBuf;
use std::time::SystemTime;

use humantime::format_rfc3339_seconds;
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{self, CertificateError};

use super::chain::{self, Step};
use super::files::{Authorities, Loaded};
use super::{names, provider};
use eraft_env::caller::Role;
use eraft_env::permissions::InvalidRule;

/// How a certificate is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A client presents it to nodes.
    Client,
    /// A node presents it to clients.
    Server,
    /// A node presents it to other nodes, on both incoming and outgoing connections.
    Peer,
}

/// The node that presents a certificate.
#[derive(Clone, Debug)]
pub struct Holder {
    /// The node's name in certificates, such as `g100/n1`. Empty if its certificate needs no name.
    pub node: String,
    /// The host name or IP address by which others connect to the node.
    pub host: String,
}

/// A reason why the other side would reject a certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Defect {
    #[error("{label} expired at {}", format_rfc3339_seconds(*.at))]
    Expired { label: String, at: SystemTime },
    #[error("{label} is not valid before {} (check the clock)", format_rfc3339_seconds(*.at))]
    NotYetValid { label: String, at: SystemTime },
    #[error("{0} lacks the extended key usage serverAuth")]
    NoServerAuth(String),
    #[error("{0} lacks the extended key usage clientAuth")]
    NoClientAuth(String),
    #[error("the certificate was not issued by a CA in {}, or an intermediate certificate is missing", .0.display())]
    UnknownIssuer(PathBuf),
    #[error("the certificate chain fails verification: {0}")]
    Invalid(String),
    #[error("the certificate is not valid for the host {0}")]
    WrongHost(String),
    #[error("the certificate lacks the subject alternative name URI:{0}")]
    MissingUri(String),
    #[error("the certificate's permissions are invalid: {0}")]
    InvalidPermissions(InvalidRule),
}

/// Explains the errors of certificates from other tools, for which rustls has only a name.
pub fn cause_and_fix(error: &CertificateError) -> String {
    let explanation = match error {
        CertificateError::Other(other) => match other.0.downcast_ref() {
            Some(webpki::Error::UnsupportedCertVersion) => {
                "it is not an X.509 version 3 certificate; issue it with extensions, for example with `openssl x509 -req -extfile FILE`"
            }
            Some(webpki::Error::CaUsedAsEndEntity) => {
                "it is a CA certificate; use that CA to issue a separate one with basicConstraints=CA:FALSE"
            }
            Some(webpki::Error::EndEntityUsedAsCa) => {
                "its issuer is not a CA; give the issuer basicConstraints=CA:TRUE"
            }
            Some(webpki::Error::NameConstraintViolation | webpki::Error::MalformedNameConstraint) => {
                "a name constraint of its CA rejects one of its names; only DNS and IP constraints are supported, and any URI or \
                 directory name constraint rejects every certificate, so use a CA without those"
            }
            Some(webpki::Error::PathLenConstraintViolated) => {
                "its chain has more intermediate CAs than the path length constraint of one CA allows; issue it from a CA nearer the root"
            }
            Some(webpki::Error::UnsupportedCriticalExtension) => {
                "it or an intermediate CA has a critical extension that is not supported; issue it without that extension"
            }
            _ => return error.to_string(),
        },
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "its signature algorithm or the key of its CA is not supported; use RSA with SHA-256, SHA-384 or SHA-512, ECDSA (P-256 \
             or P-384) with SHA-256 or SHA-384, or Ed25519"
        }
        CertificateError::InvalidPurposeContext { .. } => {
            return format!("{error}; issue it with that usage");
        }
        _ => return error.to_string(),
    };
    explanation.to_owned()
}

impl Loaded {
    /// The path from this side's certificate to its root. Empty if there is no certificate.
    pub(super) fn path(&self, now: SystemTime) -> Vec<Step> {
        let chain = self.own.as_ref().map_or(&[][..], |own| &own.cert);
        let anchors = self.issuers.as_ref().or(self.ca.as_ref());
        chain::path(chain, anchors.map_or(&[][..], |anchors| &anchors.certificates), now)
    }

    /// Whether the certificate and its intermediate CAs are all within their validity periods.
    pub(super) fn is_valid_at(&self, now: SystemTime) -> bool {
        self.path(now).iter().all(|step| step.is_anchor || step.validity.contains(&now))
    }

    /// Returns the reasons why the other side would reject this side's certificate at `now`.
    pub(super) fn defects(&self, purpose: Purpose, holder: Option<&Holder>, now: SystemTime) -> Vec<Defect> {
        let chain = self.own.as_ref().map_or(&[][..], |own| &own.cert);
        let Some(leaf) = chain.first() else { return Vec::new() };
        let mut defects = Vec::new();
        for Step { label, validity, allows_server, allows_client, .. } in
            self.path(now).into_iter().filter(|step| !step.is_anchor)
        {
            if now > *validity.end() {
                defects.push(Defect::Expired { label: label.clone(), at: *validity.end() });
            } else if now < *validity.start() {
                defects.push(Defect::NotYetValid { label: label.clone(), at: *validity.start() });
            }
            if purpose != Purpose::Client && !allows_server {
                defects.push(Defect::NoServerAuth(label.clone()));
            }
            if purpose != Purpose::Server && !allows_client {
                defects.push(Defect::NoClientAuth(label));
            }
        }
        // Verification stops at its first error, which would only repeat one of the defects above.
        if let Some(issuers) = self.issuers.as_ref().filter(|_| defects.is_empty()) {
            defects.extend(verify(chain, issuers, purpose, now).err());
        }
        let names = names::read(leaf);
        if purpose == Purpose::Client && names.roles.iter().all(|(role, _)| *role == Role::Peer) {
            match &names.limits {
                None => defects.push(Defect::MissingUri(names::uri(Role::Client, "NAME"))),
                Some(Err(invalid)) => defects.push(Defect::InvalidPermissions(invalid.clone())),
                Some(Ok(_)) => {}
            }
        }
        if let Some(Holder { node, host }) = holder {
            if purpose == Purpose::Peer && !node.is_empty() && !names.nodes().contains(node) {
                defects.push(Defect::MissingUri(names::uri(Role::Peer, node)));
            }
            if let (Ok(leaf), Ok(name)) =
                (ParsedCertificate::try_from(leaf), ServerName::try_from(host.as_str()))
                && verify_server_name(&leaf, &name).is_err()
            {
                defects.push(Defect::WrongHost(host.clone()));
            }
        }
        defects
    }
}

/// Verifies `chain` against `issuers` with the same code that the other side runs in a handshake.
pub(super) fn verify(
    chain: &[CertificateDer<'_>],
    issuers: &Authorities,
    purpose: Purpose,
    now: SystemTime,
) -> Result<(), Defect> {
    let Some((leaf, intermediates)) = chain.split_first() else { return Ok(()) };
    let now = UnixTime::since_unix_epoch(now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default());
    let defect = |error| match error {
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => Defect::UnknownIssuer(issuers.path.clone()),
        rustls::Error::InvalidCertificate(other) => Defect::Invalid(cause_and_fix(&other)),
        other => Defect::Invalid(other.to_string()),
    };
    if purpose != Purpose::Client {
        let (leaf, algorithms) = (
            ParsedCertificate::try_from(leaf).map_err(defect)?,
            provider().signature_verification_algorithms.all,
        );
        verify_server_cert_signed_by_trust_anchor(&leaf, &issuers.roots, intermediates, now, algorithms)
            .map_err(defect)?;
    }
    if purpose != Purpose::Server {
        let verifier = WebPkiClientVerifier::builder_with_provider(issuers.roots.clone(), provider()).build();
        let verifier = verifier.map_err(|error| Defect::Invalid(error.to_string()))?;
        verifier.verify_client_cert(leaf, intermediates, now).map_err(defect)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ca_certificate_in_place_of_a_leaf_gets_its_cause_and_fix() {
        use tokio_rustls::rustls::pki_types::pem::PemObject as _;
        let authority = crate::issue::authority(std::time::Duration::from_secs(30 * 86_400)).unwrap();
        let certificate = CertificateDer::from_pem_slice(authority.certificate.as_bytes()).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate.clone()).unwrap();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider()).build().unwrap();
        let Err(rustls::Error::InvalidCertificate(error)) =
            verifier.verify_client_cert(&certificate, &[], UnixTime::now())
        else {
            panic!("the certificate was not refused")
        };
        assert!(cause_and_fix(&error).contains("CA:FALSE"), "{error}");
    }

    #[test]
    fn name_constraint_violation_gets_its_cause_and_fix() {
        use rcgen::{
            BasicConstraints, CertificateParams, GeneralSubtree, IsCa, Issuer, KeyPair, NameConstraints,
        };
        let (mut ca, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let excluded_subtrees = vec![GeneralSubtree::DnsName("db1".to_owned())];
        ca.name_constraints = Some(NameConstraints { permitted_subtrees: Vec::new(), excluded_subtrees });
        let mut roots = rustls::RootCertStore::empty();
        roots.add(ca.self_signed(&key).unwrap().into()).unwrap();
        let leaf = CertificateParams::new(["db1".to_owned()]).unwrap();
        let leaf = leaf.signed_by(&KeyPair::generate().unwrap(), &Issuer::new(ca, key)).unwrap();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider()).build().unwrap();
        let Err(rustls::Error::InvalidCertificate(error)) =
            verifier.verify_client_cert(leaf.der(), &[], UnixTime::now())
        else {
            panic!("the certificate was not refused")
        };
        assert!(cause_and_fix(&error).starts_with("a name constraint of its CA"), "{error}");
    }
}
