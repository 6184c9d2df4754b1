//! Opens connections to nodes.

use std::net::SocketAddr;
use std::time::Duration;

use easy_ext::ext;
use tonic::transport::{Channel, Endpoint};

use super::BoxFuture;
use super::link::{Link, Route};
#[cfg(not(madsim))]
use super::names::name_of;
use super::names::written;
#[cfg(not(madsim))]
use super::resolver::Resolver;

/// An HTTP/2 ping is sent when nothing has been received for this long.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(10);
/// The connection is closed if the ping is not answered within this time. The kernel alone would keep a dead
/// connection for about 15 minutes, or indefinitely if nothing is sent.
const KEEP_ALIVE_WITHIN: Duration = Duration::from_secs(5);

/// The reason why a connection could not be opened.
#[derive(Debug)]
pub struct Unopened {
    pub reason: String,
    /// One side rejected the other's TLS credentials, so retrying does not help.
    pub is_barred: bool,
}

impl From<Unopened> for String {
    fn from(unopened: Unopened) -> Self {
        unopened.reason
    }
}

/// The connections that a link opens. These methods are not part of the stable API.
#[ext(LinkExt)]
impl Link {
    /// Opens a gRPC channel. If `address` stands for a name, all addresses of that name are tried. The future is boxed
    /// because the compiler cannot otherwise prove that it is `Send`.
    pub fn dial(&self, address: SocketAddr) -> BoxFuture<Result<Channel, Unopened>> {
        #[cfg(not(madsim))]
        if self.secure().is_some() || name_of(address).is_some() {
            let connector = real::Connector::new(address, self.secure().cloned(), Resolver::system());
            return Box::pin(async move {
                let connected = endpoint(address)?.connect_with_connector(connector).await;
                connected.map_err(|error| unopened(&error))
            });
        }
        Box::pin(async move { endpoint(address)?.connect().await.map_err(|error| unopened(&error)) })
    }

    /// Whether the host at `address` actively refuses a TCP connection, as it does if no process listens on the port.
    /// Nothing is sent, so the result does not depend on TLS or on the peer's version. The caller must set a timeout.
    #[cfg(not(madsim))]
    pub fn is_refused(&self, _: Route, address: SocketAddr) -> BoxFuture<bool> {
        Box::pin(real::is_refused(address))
    }

    /// Whether the receiver of `route` actively refuses a connection. The caller must set a timeout.
    #[cfg(madsim)]
    pub fn is_refused(&self, route: Route, _: SocketAddr) -> BoxFuture<bool> {
        self.0.is_refused(route)
    }
}

fn endpoint(address: SocketAddr) -> Result<Endpoint, Unopened> {
    let endpoint = Endpoint::new(format!("http://{}", written(address)));
    let endpoint = endpoint.map_err(|error| unopened(&error))?.tcp_nodelay(true);
    Ok(kept_alive(endpoint, KEEP_ALIVE_EVERY, KEEP_ALIVE_WITHIN))
}

/// Enables HTTP/2 pings. TCP keepalive is not enough, because the kernel sends no probes while sent data is
/// unacknowledged.
fn kept_alive(endpoint: Endpoint, every: Duration, within: Duration) -> Endpoint {
    endpoint.http2_keep_alive_interval(every).keep_alive_timeout(within).keep_alive_while_idle(true)
}

/// Uses the message of the innermost cause of `error`, because tonic's own message is only "transport error".
fn unopened(error: &(dyn std::error::Error + 'static)) -> Unopened {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    #[cfg(not(madsim))]
    let is_barred = real::is_barred(cause);
    #[cfg(madsim)]
    let is_barred = false;
    Unopened { reason: cause.to_string(), is_barred }
}

#[cfg(not(madsim))]
pub(super) use real::connect;

#[cfg(not(madsim))]
mod real {
    use std::error::Error;
    use std::io;
    use std::net::SocketAddr;
    use std::sync::Arc;
    use std::task::{Context, Poll};
    use std::time::Duration;

    use hyper_util::client::legacy::connect::HttpConnector;
    use hyper_util::client::legacy::connect::dns::Name;
    use hyper_util::rt::TokioIo;
    use tokio::net::TcpStream;
    use tonic::codegen::Service;
    use tonic::codegen::http::Uri;

    use super::unopened;
    use crate::BoxFuture;
    use crate::names::{name_of, written};
    use crate::resolver::Resolver;
    use crate::timers::Clock;
    use crate::wire::{Barred, BoxWire, Secure};

    /// The time for connecting to all addresses of one name, not counting the DNS lookup. It is below the default
    /// connect timeout of one second, so that the last address is still tried.
    const NAME_CONNECT_MAX: Duration = Duration::from_millis(900);
    /// The time limit for a TLS handshake, for callers that have no shorter timeout of their own.
    const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

    impl Service<Name> for Resolver {
        type Response = std::vec::IntoIter<SocketAddr>;
        type Error = io::Error;
        type Future = BoxFuture<io::Result<Self::Response>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, name: Name) -> Self::Future {
            let resolver = self.clone();
            Box::pin(async move { resolver.resolve(name.as_str()).await.map(Vec::into_iter) })
        }
    }

    /// Opens a plain TCP connection, resolving names as [`Link::dial`](crate::link::Link::dial) does.
    pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
        let uri = format!("http://{}", written(address)).parse::<Uri>().map_err(io::Error::other)?;
        let stream = Connector::new(address, None, Resolver::system()).tcp.call(uri).await;
        stream.map(TokioIo::into_inner).map_err(|error| io::Error::other(unopened(&error).reason))
    }

    /// Whether a plain TCP connection to `address` fails with `ECONNREFUSED`.
    pub async fn is_refused(address: SocketAddr) -> bool {
        let Ok(uri) = format!("http://{}", written(address)).parse::<Uri>() else { return false };
        let Err(error) = Connector::new(address, None, Resolver::system()).tcp.call(uri).await else {
            return false;
        };
        let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
        cause.is_some_and(|cause| cause.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Opens TCP connections and optionally secures them with TLS.
    #[derive(Clone)]
    pub struct Connector {
        tcp: HttpConnector<Resolver>,
        secure: Option<Arc<dyn Secure>>,
    }

    impl Connector {
        /// Creates a connector for `address`. The addresses of a name share the connect timeout equally.
        pub(crate) fn new(address: SocketAddr, secure: Option<Arc<dyn Secure>>, resolver: Resolver) -> Self {
            // With TLS, a third of the time is left for the handshake.
            let name_max = if secure.is_some() { NAME_CONNECT_MAX * 2 / 3 } else { NAME_CONNECT_MAX };
            let mut tcp = HttpConnector::new_with_resolver(resolver);
            tcp.set_nodelay(true);
            tcp.set_connect_timeout(name_of(address).map(|_| name_max));
            Self { tcp, secure }
        }
    }

    impl Service<Uri> for Connector {
        type Response = TokioIo<BoxWire>;
        type Error = Box<dyn Error + Send + Sync>;
        type Future = BoxFuture<Result<Self::Response, Self::Error>>;

        fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
            self.tcp.poll_ready(context).map_err(Into::into)
        }

        fn call(&mut self, uri: Uri) -> Self::Future {
            let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
            let Self { mut tcp, secure } = self.clone();
            Box::pin(async move {
                let stream = tcp.call(uri.clone()).await?.into_inner();
                let Some(secure) = secure else { return Ok(TokioIo::new(Box::new(stream) as BoxWire)) };
                let secured = Clock::default().timeout(HANDSHAKE_MAX, secure.secure(stream, host)).await;
                match secured.ok_or("the TLS handshake timed out")? {
                    Err(error) if error.kind() == io::ErrorKind::Unsupported && secure.is_optional() => {
                        let plain = tcp.call(uri).await?.into_inner();
                        Ok(TokioIo::new(Box::new(plain) as BoxWire))
                    }
                    secured => Ok(TokioIo::new(secured?)),
                }
            })
        }
    }

    /// Whether the innermost cause of a failure is that one side rejected the other's TLS credentials.
    pub fn is_barred(cause: &(dyn Error + 'static)) -> bool {
        let inner = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        cause.is::<Barred>() || inner.is_some_and(|inner| inner.is::<Barred>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::dialable;

    #[cfg(not(madsim))]
    #[tokio::test]
    async fn a_connection_that_went_silent_is_closed_though_nobody_uses_it() {
        use tokio::io::AsyncReadExt as _;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let moment = Duration::from_millis(50);
        let channel = kept_alive(Endpoint::new(address).unwrap(), moment, moment).connect().await.unwrap();
        let (mut silent, _) = listener.accept().await.unwrap();
        let mut said = Vec::new();
        let closed = silent.read_to_end(&mut said);
        let closed = tokio::time::timeout(Duration::from_secs(20), closed).await;
        assert!(closed.is_ok(), "the connection is still open");
        drop(channel);
    }

    /// A name may have addresses on which no server listens. For example, `localhost` often resolves to `::1` first.
    #[cfg(not(madsim))]
    #[tokio::test]
    async fn a_name_is_reached_at_whichever_address_answers() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let named = |name: &str| dialable(&format!("{name}:{port}").parse().unwrap())[0];
        assert_eq!(connect(named("localhost")).await.unwrap().peer_addr().unwrap().port(), port);
        drop(listener);
        let refused = connect(named("127.0.0.1")).await.unwrap_err().to_string();
        assert!(refused.starts_with("Connection refused"), "{refused}");
    }

    #[cfg(not(madsim))]
    #[tokio::test]
    async fn is_refused_only_once_the_port_is_closed() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let named = dialable(&format!("localhost:{}", address.port()).parse().unwrap())[0];
        assert!(!real::is_refused(address).await && !real::is_refused(named).await);
        drop(listener);
        assert!(real::is_refused(address).await);
    }

    /// The name server answers one lookup, after the first connection attempt was abandoned, and is silent afterwards.
    #[cfg(not(madsim))]
    #[tokio::test]
    async fn connector_reaches_a_name_whose_lookup_outlasts_the_connect_timeout() {
        use tonic::codegen::Service as _;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let local = listener.local_addr().unwrap();
        let (answer, answers) = std::sync::mpsc::channel();
        let answers = std::sync::Mutex::new(answers);
        let resolver = Resolver::new(move |_| answers.lock().unwrap().recv().map_err(std::io::Error::other));
        let address = dialable(&format!("db1.test:{}", local.port()).parse().unwrap())[0];
        let mut connector = real::Connector::new(address, None, resolver);
        let mut attempt =
            |limit| tokio::time::timeout(limit, connector.call(endpoint(address).unwrap().uri().clone()));
        assert!(attempt(Duration::from_millis(20)).await.is_err());
        answer.send(vec![local]).unwrap();
        for _ in 0..2 {
            assert!(attempt(Duration::from_secs(20)).await.expect("no timeout").is_ok());
        }
    }

    /// The connector needs the name in order to resolve it for each connection. With a fixed IP address it would never
    /// find a peer that has moved.
    #[test]
    fn the_connector_gets_the_name() {
        let addresses = dialable(&"node-2.example:5001,10.0.0.3:5001".parse().unwrap());
        let asked = addresses.into_iter().map(|address| endpoint(address).unwrap().uri().to_string());
        assert_eq!(asked.collect::<Vec<_>>(), ["http://node-2.example:5001/", "http://10.0.0.3:5001/"]);
    }
}
