//! Finds the security settings that would be ignored: those that a configuration file replaces, and misspelt ones.

use std::collections::BTreeSet;
use std::path::Path;

use super::Url;
use super::flags::Flags;

/// The flags that take effect and restrict access.
pub const FLAGS: [&str; 12] = [
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "client-cert-auth",
    "peer-cert-file",
    "peer-key-file",
    "peer-trusted-ca-file",
    "peer-client-cert-auth",
    "tls-min-version",
    "cipher-suites",
    "host-whitelist",
    "enable-grpc-gateway",
];

/// The flags that restrict access unless they list a plaintext URL beyond loopback.
const LISTENERS: [&str; 2] = ["listen-client-urls", "listen-peer-urls"];

/// The flags of `replaced` whose restriction `file` does not make.
pub fn dropped(replaced: &Flags, file: &Flags) -> impl Iterator<Item = &'static str> {
    FLAGS.into_iter().chain(LISTENERS).filter(move |name| {
        replaced.text(name) != Flags::default().text(name) && !is_kept(name, replaced, file)
    })
}

fn is_kept(name: &str, replaced: &Flags, file: &Flags) -> bool {
    let (wanted, found) = (replaced.text(name), file.text(name));
    let real = |path: &str| Path::new(path).canonicalize().unwrap_or_else(|_| path.into());
    match name {
        // The member's own certificate admits nobody, so the file may have another one.
        "cert-file" | "key-file" | "peer-cert-file" | "peer-key-file" => !found.is_empty(),
        "trusted-ca-file" | "peer-trusted-ca-file" => real(wanted) == real(found),
        "client-cert-auth" => !file.text("trusted-ca-file").is_empty(),
        "peer-client-cert-auth" => !file.text("peer-trusted-ca-file").is_empty(),
        _ if LISTENERS.contains(&name) => {
            let is_open = |url: &str| url.parse::<Url>().is_ok_and(|url| !url.has_tls && !url.is_loopback());
            replaced.items(name).any(is_open) || !file.items(name).any(is_open)
        }
        "host-whitelist" if wanted == "*" => true,
        "cipher-suites" | "host-whitelist" => {
            let allowed: BTreeSet<&str> = replaced.items(name).collect();
            file.items(name).next().is_some() && file.items(name).all(|item| allowed.contains(item))
        }
        "tls-min-version" if wanted.eq_ignore_ascii_case("TLS1.2") => true,
        _ => wanted.eq_ignore_ascii_case(found),
    }
}

/// The one of `flags` from which an unknown variable or key differs only by a typo, its spelling or its section.
pub fn resembled(unknown: &str, flags: impl Iterator<Item = &'static str>) -> Option<&'static str> {
    const TYPOS_MAX: usize = 2;
    /// A shorter name is as near to unrelated ones, as `cors` is to the `ETCD_PORT` of Kubernetes.
    const NAME_BYTES_MIN: usize = 8;
    let unknown = unknown.to_ascii_lowercase().replace('_', "-");
    let key = match unknown.rsplit_once('.') {
        Some((section, key)) if section.starts_with("peer") && !key.starts_with("peer-") => {
            format!("peer-{key}")
        }
        Some((_, key)) => key.to_owned(),
        None => unknown,
    };
    match key.as_str() {
        // The names up to etcd 3.3.
        "ca-file" => Some("trusted-ca-file"),
        "peer-ca-file" => Some("peer-trusted-ca-file"),
        _ => {
            let edits = flags
                .filter(|flag| flag.len() >= NAME_BYTES_MIN)
                .map(|flag| (strsim::damerau_levenshtein(flag, &key), flag));
            edits.min().filter(|(edits, _)| *edits <= TYPOS_MAX).map(|(_, flag)| flag)
        }
    }
}
