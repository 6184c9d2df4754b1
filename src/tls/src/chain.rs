//! Computes the validity period of a certificate chain.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::FromDer as _;

/// One certificate on the path from a leaf to its root.
pub(super) struct Step {
    /// How messages refer to the certificate.
    pub label: String,
    pub validity: RangeInclusive<SystemTime>,
    /// Whether the certificate is one of the trusted CAs. eraft does not check their validity period in a handshake, but
    /// OpenSSL and Go clients do.
    pub is_anchor: bool,
    /// Whether the extended key usage allows `serverAuth`. A certificate without that extension allows every usage.
    pub allows_server: bool,
    /// Whether the extended key usage allows `clientAuth`.
    pub allows_client: bool,
}

/// Returns the path from the first certificate in `chain` to one of the `anchors`, or as far as the issuers are known.
///
/// Certificates that are not on the path, such as an expired CA left in a bundle, are ignored. If an issuer has several
/// certificates, a trusted one is preferred, then one that is valid at `now`, and then the one that expires last.
pub(super) fn path(
    chain: &[CertificateDer<'_>],
    anchors: &[CertificateDer<'_>],
    now: SystemTime,
) -> Vec<Step> {
    let Some(mut current) = chain.first().and_then(parse) else { return Vec::new() };
    let mut path = vec![step(&current, "the certificate".to_owned(), false)];
    let intermediates = chain[1..].iter().map(|der| (der, false));
    let all = intermediates.chain(anchors.iter().map(|der| (der, true)));
    let mut candidates: Vec<_> = all.filter_map(|(der, is_anchor)| Some((parse(der)?, is_anchor))).collect();
    loop {
        let issuers = candidates.iter().enumerate().filter(|(_, (issuer, _))| has_issued(issuer, &current));
        let best = issuers.max_by_key(|(_, (issuer, is_anchor))| {
            let valid = validity(issuer);
            (*is_anchor, valid.contains(&now), *valid.end())
        });
        let Some((index, _)) = best else { return path };
        let (issuer, is_anchor) = candidates.swap_remove(index);
        let kind = if is_anchor { "CA" } else { "intermediate CA" };
        path.push(step(
            &issuer,
            format!("the {kind} certificate {:?}", issuer.subject().to_string()),
            is_anchor,
        ));
        if is_anchor {
            return path;
        }
        current = issuer;
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

/// Compares the names and, if both certificates have them, the key identifiers. The signature is not verified.
fn has_issued(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    let own = issuer.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
        _ => None,
    });
    let wanted = certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => {
            authority.key_identifier.as_ref().map(|id| id.0)
        }
        _ => None,
    });
    issuer.subject().as_raw() == certificate.issuer().as_raw()
        && own.zip(wanted).is_none_or(|(own, wanted)| own == wanted)
}

fn step(certificate: &X509Certificate<'_>, label: String, is_anchor: bool) -> Step {
    let usage = certificate.extended_key_usage().ok().flatten().map(|extension| extension.value);
    Step {
        label,
        validity: validity(certificate),
        is_anchor,
        allows_server: usage.is_none_or(|usage| usage.server_auth),
        allows_client: usage.is_none_or(|usage| usage.client_auth),
    }
}

fn validity(certificate: &X509Certificate<'_>) -> RangeInclusive<SystemTime> {
    /// The last second of the year 9999, which is the latest time that can be formatted.
    const LAST: i64 = 253_402_300_799;
    let time =
        |seconds: i64| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.clamp(0, LAST).unsigned_abs());
    let validity = certificate.validity();
    time(validity.not_before.timestamp())..=time(validity.not_after.timestamp())
}
