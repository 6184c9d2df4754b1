//! The TLS settings of a member.

use std::path::PathBuf;

use tokio_rustls::rustls::CipherSuite;

use super::flags::Flags;
use super::{ConfigError, Listeners, Url};
use eraft_node::process::tls::{Files, Own};

impl Flags {
    /// The suites to which TLS 1.2 is restricted, if it is. As in etcd, the list does not apply to TLS 1.3.
    pub(super) fn tls12_suites(&mut self) -> Result<Option<Vec<CipherSuite>>, ConfigError> {
        const FLAG: &str = "cipher-suites";
        let names: Vec<String> = self.items(FLAG).map(str::to_owned).collect();
        let provider = eraft_tls::provider();
        let mut allowed = Vec::new();
        for name in &names {
            // Go also accepts the names of ChaCha20 without their hash.
            let spellings = [name.clone(), format!("{name}_SHA256"), name.replacen("TLS_", "TLS13_", 1)];
            let mut suites = provider.cipher_suites.iter().map(|suite| suite.suite());
            let is_legacy =
                name.starts_with("TLS_RSA_WITH_") || name.contains("_CBC_SHA") || name.contains("_RC4_");
            match suites.find(|suite| spellings.iter().any(|spelling| suite.as_str() == Some(spelling))) {
                Some(suite) => allowed.push(suite),
                None if is_legacy => {
                    self.warnings.push(format!("the cipher suite {name:?} is never offered"))
                }
                None => {
                    return Err(self.error(
                        FLAG,
                        format!(
                            "{name:?} is not a cipher suite such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
                        ),
                    ));
                }
            }
        }
        Ok((!names.is_empty()).then_some(allowed))
    }

    /// Returns the files of the TLS flags that start with `prefix`. A flag that no https URL would use is an error.
    fn tls(&self, prefix: &str, urls_flag: &str, has_tls: bool) -> Result<Option<Files>, ConfigError> {
        let names = ["cert-file", "key-file", "trusted-ca-file", "client-cert-auth"]
            .map(|name| format!("{prefix}{name}"));
        let [certificate, key, ca, requires_ca] =
            names.each_ref().map(|name| Some(self.text(name)).filter(|it| !["", "false"].contains(it)));
        match (certificate, key) {
            _ if !has_tls => match [certificate, key, ca, requires_ca].iter().position(Option::is_some) {
                Some(set) => Err(self.error(
                    &names[set],
                    format!("it would have no effect, because --{urls_flag} has no https URL"),
                )),
                None => Ok(None),
            },
            _ if requires_ca.is_some() && ca.is_none() => {
                Err(self.error(&names[3], format!("it needs --{}", names[2])))
            }
            (Some(certificate), Some(key)) => Ok(Some(Files {
                own: Some(Own { certificate: certificate.into(), key: key.into() }),
                ca: ca.map(PathBuf::from),
            })),
            _ => Err(self.error(urls_flag, format!("an https URL needs --{} and --{}", names[0], names[1]))),
        }
    }

    pub(super) fn client_tls(
        &mut self,
        clients: &Listeners,
        metrics_urls: &[Url],
    ) -> Result<Option<Files>, ConfigError> {
        let client_urls = &clients.urls;
        let files = self.tls(
            "",
            "listen-client-urls",
            client_urls.iter().chain(metrics_urls).any(|url| url.has_tls),
        )?;
        for url in client_urls
            .iter()
            .filter(|url| !url.has_tls && files.as_ref().is_some_and(|files| files.ca.is_some()))
        {
            if !url.is_loopback() {
                let problem =
                    format!("callers of {url} would need no certificate; use https, or a loopback address");
                return Err(self.error("trusted-ca-file", problem));
            }
            self.warnings.push(format!("local callers of {url} need no certificate"));
        }
        for path in clients.sockets.iter().filter(|_| files.as_ref().is_some_and(|files| files.ca.is_some()))
        {
            self.warnings.push(format!("local callers of unix://{} need no certificate", path.display()));
        }
        Ok(files)
    }

    /// A peer port gives an operator's access, so one without TLS would bypass the certificates of the clients.
    pub(super) fn check_peer_access<'a>(
        &self,
        client_tls: Option<&Files>,
        mut peer_urls: impl Iterator<Item = &'a Url>,
    ) -> Result<(), ConfigError> {
        let needs_consent =
            client_tls.is_some_and(|files| files.ca.is_some()) && self.text("insecure-peers") != "true";
        match peer_urls.find(|url| needs_consent && !url.has_tls && !url.is_loopback()) {
            None => Ok(()),
            Some(url) => Err(self.error(
                "listen-peer-urls",
                format!(
                    "clients need certificates, but anyone who reaches {url} could read and change all data without one; use https \
                     with --peer-cert-file, --peer-key-file and --peer-trusted-ca-file, or if only the members can reach that port, \
                     set ETCD_INSECURE_PEERS=true or pass --insecure-peers"
                ),
            )),
        }
    }

    pub(super) fn peer_tls(&self, url: &Url) -> Result<Option<Files>, ConfigError> {
        match self.tls("peer-", "listen-peer-urls", url.has_tls)? {
            Some(Files { ca: None, .. }) => {
                Err(self
                    .error("peer-cert-file", "members verify each other, so it needs --peer-trusted-ca-file"))
            }
            files => Ok(files),
        }
    }
}
