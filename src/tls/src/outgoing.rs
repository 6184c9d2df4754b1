//! Secures outgoing connections to nodes and explains handshake failures.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{self, AlertDescription, CertificateError, ClientConfig, InvalidMessage};

use super::check::Purpose;
use super::credentials::Credentials;
use super::files::{Files, Loaded};
use super::{CLIENTS, PEERS, names, provider};
use eraft_env::BoxFuture;
use eraft_env::link::Link;
use eraft_env::permissions::Permissions;
use eraft_env::wire::{Barred, BoxWire, Secure};

/// How long to wait for the node's first bytes after the handshake. A node immediately sends either data or an alert,
/// but a proxy may wait for the client to send first, so the wait is short.
const FIRST_BYTES_MAX: Duration = Duration::from_millis(500);

const NO_CA: &str = "a CA certificate is required to verify the nodes";

/// Returns a TLS link for a client or command. `files` must include a CA, and also a certificate if the nodes require
/// mutual TLS.
pub fn client(files: Files) -> Result<Link, String> {
    files.ca.as_ref().ok_or(NO_CA)?;
    let credentials = Credentials::load(files, Purpose::Client, None)?;
    Ok(Securing::link(credentials, CLIENTS, false))
}

/// Returns a TLS link for a node. If `is_optional` is true, the link falls back to plaintext for peers without TLS.
pub fn peer(files: Files, is_optional: bool) -> Result<Link, String> {
    let ca = files.ca.clone().ok_or(NO_CA)?;
    Ok(link(Credentials::load(files, Purpose::Peer, Some(ca))?, is_optional))
}

/// Like [`peer`], with credentials that are already loaded.
pub fn link(credentials: Arc<Credentials>, is_optional: bool) -> Link {
    Securing::link(credentials, PEERS, is_optional)
}

fn config(loaded: &Loaded, protocol: &[u8]) -> io::Result<Arc<ClientConfig>> {
    let ca = loaded.ca.as_ref().ok_or_else(|| io::Error::other(NO_CA))?;
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)?
        .with_root_certificates(ca.roots.clone());
    let mut config = match loaded.own.clone() {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![protocol.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

struct Securing {
    credentials: Arc<Credentials>,
    /// The ALPN protocol to announce.
    protocol: &'static [u8],
    is_optional: bool,
    failing: Arc<Failing>,
    /// The permissions in the certificate of the latest connection. Renewed files do not affect established connections.
    permissions: Mutex<Option<Permissions>>,
}

impl Securing {
    fn link(credentials: Arc<Credentials>, protocol: &'static [u8], is_optional: bool) -> Link {
        let permissions = Mutex::new(permissions_in(&credentials.current()));
        Link::secured(Arc::new(Self {
            credentials,
            protocol,
            is_optional,
            failing: Arc::default(),
            permissions,
        }))
    }
}

fn permissions_in(loaded: &Loaded) -> Option<Permissions> {
    names::read(loaded.own.as_ref()?.cert.first()?).limits?.ok()
}

/// The last TLS error for each node that is failing. Each error is logged only once, although nodes keep retrying.
#[derive(Default)]
struct Failing(Mutex<BTreeMap<SocketAddr, String>>);

impl Failing {
    fn note(&self, address: SocketAddr, failure: Option<&io::Error>) {
        let mut failing = self.0.lock();
        let Some(failure) = failure.map(ToString::to_string) else {
            failing.remove(&address);
            return;
        };
        if failing.get(&address) != Some(&failure) {
            tracing::warn!(target: "eraft::tls", %address, "cannot connect with TLS: {failure}");
            failing.insert(address, failure);
        }
    }
}

impl Secure for Securing {
    fn secure(&self, stream: TcpStream, host: String) -> BoxFuture<io::Result<BoxWire>> {
        let (files, failing) = (self.credentials.files.clone(), self.failing.clone());
        let loaded = self.credentials.current();
        *self.permissions.lock() = permissions_in(&loaded);
        let config = config(&loaded, self.protocol);
        let is_optional = self.is_optional;
        Box::pin(async move {
            let address = stream.peer_addr()?;
            let secured = secure(stream, &host, config?).await.map_err(|error| explain(error, &host, &files));
            // If TLS is optional, a node without TLS is not a failure, because the caller falls back to plaintext.
            let failure = secured.as_ref().err();
            let is_failure =
                |error: &&io::Error| !(is_optional && error.kind() == io::ErrorKind::Unsupported);
            failing.note(address, failure.filter(is_failure));
            secured.map(|stream| Box::new(stream) as BoxWire)
        })
    }

    fn is_optional(&self) -> bool {
        self.is_optional
    }

    fn permissions(&self) -> Option<Permissions> {
        self.permissions.lock().clone()
    }
}

async fn secure(stream: TcpStream, host: &str, config: Arc<ClientConfig>) -> io::Result<Prefetched> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let mut stream = TlsConnector::from(config).connect(name, stream).await?;
    // In TLS 1.3 the server verifies the client's certificate after the client has finished its handshake, so only the
    // server's first bytes show whether the certificate was accepted.
    let mut first = Vec::with_capacity(64);
    if let Ok(read) = tokio::time::timeout(FIRST_BYTES_MAX, stream.read_buf(&mut first)).await
        && read? == 0
    {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(Prefetched { first, taken: 0, stream })
}

/// Rewrites an error from a handshake with `host` so that it states the cause and the fix.
fn explain(error: io::Error, host: &str, files: &Files) -> io::Error {
    let Some(inner) = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) else {
        return match error.kind() {
            // A node that has TLS enabled only for clients closes its peers' TLS connections.
            io::ErrorKind::UnexpectedEof => io::Error::new(
                io::ErrorKind::Unsupported,
                "the node closed the connection during the TLS handshake; it may have TLS enabled only for peers or only \
                 for clients",
            ),
            _ => error,
        };
    };
    let ca = files.ca.as_ref().map(|path| path.display().to_string()).unwrap_or_default();
    let own = files.own.as_ref().map(|own| own.certificate.display().to_string());
    let own = own.unwrap_or_else(|| "the local certificate".to_owned());
    let reason = match inner {
        rustls::Error::InvalidCertificate(invalid) => match invalid {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                format!("the node's certificate was not issued by a CA in {ca}; use the cluster's CA file")
            }
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "the node's certificate or an intermediate CA certificate has expired; renew it on the node"
                    .to_owned()
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                "the node's certificate is not valid yet; check the clocks of both hosts".to_owned()
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                format!(
                    "the node's certificate is not valid for {host}; connect by a name that it contains, or issue one for {host}"
                )
            }
            other => format!("the node's certificate is invalid: {}", crate::check::cause_and_fix(other)),
        },
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            let reason =
                "the node does not use TLS; connect without TLS, or configure certificates on the node";
            return io::Error::new(io::ErrorKind::Unsupported, Barred(reason.to_owned()));
        }
        rustls::Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateRequired => {
                "the node requires a client certificate; pass --tls-cert and --tls-key".to_owned()
            }
            AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                format!("the node does not trust the CA of {own}; use a certificate from the cluster's CA")
            }
            AlertDescription::CertificateExpired => {
                format!(
                    "{own} or an intermediate CA has expired or is not valid yet; renew it, or check the node's clock"
                )
            }
            AlertDescription::UnsupportedCertificate => {
                format!("{own} lacks the extended key usage clientAuth, which both clients and nodes need")
            }
            AlertDescription::NoApplicationProtocol => {
                "the node does not have TLS enabled for peers".to_owned()
            }
            other => {
                format!("the node rejected {own} with the TLS alert {other:?}; the node's log has the reason")
            }
        },
        other => format!("the TLS handshake failed: {other}"),
    };
    io::Error::other(Barred(reason))
}

/// A stream that returns the bytes already read from it before reading more.
struct Prefetched {
    first: Vec<u8>,
    taken: usize,
    stream: TlsStream<TcpStream>,
}

impl AsyncRead for Prefetched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let left = &self.first[self.taken..];
        if left.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let count = left.len().min(buffer.remaining());
        buffer.put_slice(&left[..count]);
        self.taken += count;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Prefetched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_hangs_up_in_the_handshake_may_have_no_tls_for_nodes() {
        let error = explain(io::ErrorKind::UnexpectedEof.into(), "n2", &Files::default());
        assert_eq!(error.kind(), io::ErrorKind::Unsupported);
    }

    #[test]
    fn explained_handshake_errors_have_the_code_tls_failed() {
        use eraft_base::errors::ErrorCode;
        let certificates = [
            CertificateError::UnknownIssuer,
            CertificateError::Expired,
            CertificateError::NotValidYet,
            CertificateError::NotValidForName,
            CertificateError::Revoked,
        ];
        let alerts = [
            AlertDescription::CertificateRequired,
            AlertDescription::UnknownCA,
            AlertDescription::CertificateExpired,
            AlertDescription::UnsupportedCertificate,
            AlertDescription::NoApplicationProtocol,
            AlertDescription::AccessDenied,
        ];
        let errors = (certificates.into_iter().map(rustls::Error::InvalidCertificate))
            .chain(alerts.map(rustls::Error::AlertReceived))
            .chain([InvalidMessage::InvalidContentType.into(), rustls::Error::DecryptError]);
        for error in errors {
            let message = explain(io::Error::other(error), "n2", &Files::default()).to_string();
            assert_eq!(ErrorCode::from_message(&message), Some(ErrorCode::TlsFailed), "{message}");
        }
    }
}
