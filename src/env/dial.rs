//! Opens connections to nodes.

use std::net::SocketAddr;
use std::time::Duration;

use tonic::transport::{Channel, Endpoint};

use super::BoxFuture;
use super::link::Link;
use super::names::{name_of, written};

/// A connection on which nothing has arrived for this long is checked with a ping.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(10);
/// The connection is closed if the ping is not answered within this time. The kernel would keep a dead connection for a
/// quarter of an hour, and for ever if nothing is sent.
const KEEP_ALIVE_WITHIN: Duration = Duration::from_secs(5);

/// The time for trying all addresses of one name. By default an attempt to connect ends after a second, so the last
/// address still gets its turn.
const NAME_CONNECT_MAX: Duration = Duration::from_millis(900);

/// The reason why there is no connection.
#[derive(Debug)]
pub(crate) struct Unopened {
    pub reason: String,
    /// The two ends do not trust each other, so trying again does not help.
    pub is_barred: bool,
}

impl From<Unopened> for String {
    fn from(unopened: Unopened) -> Self {
        unopened.reason
    }
}

impl Link {
    /// Opens a connection. A name is looked up at each call, and all of its addresses are tried. The future is boxed
    /// because the compiler cannot see that it may move between threads.
    pub(crate) fn dial(&self, address: SocketAddr) -> BoxFuture<Result<Channel, Unopened>> {
        #[cfg(not(madsim))]
        if let Some(secure) = self.secure().cloned() {
            return Box::pin(async move {
                // The rest of the time is for the handshake.
                let tcp_max = name_of(address).map(|_| NAME_CONNECT_MAX * 2 / 3);
                let connector = real::Connector::new(secure, tcp_max);
                let connected = endpoint(address)?.connect_with_connector(connector).await;
                connected.map_err(|error| unopened(&error))
            });
        }
        Box::pin(async move { endpoint(address)?.connect().await.map_err(|error| unopened(&error)) })
    }
}

fn endpoint(address: SocketAddr) -> Result<Endpoint, Unopened> {
    let endpoint = Endpoint::new(format!("http://{}", written(address)));
    let endpoint = endpoint.map_err(|error| unopened(&error))?.tcp_nodelay(true);
    let endpoint = kept_alive(endpoint, KEEP_ALIVE_EVERY, KEEP_ALIVE_WITHIN);
    Ok(if name_of(address).is_some() { endpoint.connect_timeout(NAME_CONNECT_MAX) } else { endpoint })
}

/// Enables HTTP/2 pings. TCP keepalive is not enough, because the kernel sends no probes while data waits for its
/// acknowledgement.
fn kept_alive(endpoint: Endpoint, every: Duration, within: Duration) -> Endpoint {
    endpoint.http2_keep_alive_interval(every).keep_alive_timeout(within).keep_alive_while_idle(true)
}

/// Takes the message of the innermost cause of `error`, because tonic's own is only "transport error".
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
    use hyper_util::rt::TokioIo;
    use tokio::net::TcpStream;
    use tonic::codegen::Service;
    use tonic::codegen::http::Uri;

    use super::{NAME_CONNECT_MAX, unopened};
    use crate::env::BoxFuture;
    use crate::env::names::{name_of, written};
    use crate::env::wire::{Barred, BoxWire, Secure};

    /// Opens TCP connections as tonic does. `name_max` is shared out among the addresses of a name, so that each gets its
    /// turn.
    fn tcp(name_max: Option<Duration>) -> HttpConnector {
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(name_max);
        tcp
    }

    /// Opens a connection without anything on it, as [`Link::dial`](crate::env::link::Link::dial) does.
    pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
        let uri = format!("http://{}", written(address)).parse::<Uri>().map_err(io::Error::other)?;
        let stream = tcp(name_of(address).map(|_| NAME_CONNECT_MAX)).call(uri).await;
        stream.map(TokioIo::into_inner).map_err(|error| io::Error::other(unopened(&error).reason))
    }

    /// Opens TCP connections and secures them.
    #[derive(Clone)]
    pub struct Connector {
        tcp: HttpConnector,
        secure: Arc<dyn Secure>,
    }

    impl Connector {
        /// A connector that takes at most `tcp_max` to connect to a name.
        pub fn new(secure: Arc<dyn Secure>, tcp_max: Option<Duration>) -> Self {
            Self { tcp: tcp(tcp_max), secure }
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
                match secure.secure(stream, host).await {
                    Err(error) if error.kind() == io::ErrorKind::Unsupported && secure.is_optional() => {
                        let plain = tcp.call(uri).await?.into_inner();
                        Ok(TokioIo::new(Box::new(plain) as BoxWire))
                    }
                    secured => Ok(TokioIo::new(secured?)),
                }
            })
        }
    }

    /// Whether the innermost cause of a failure is that the two ends do not trust each other.
    pub fn is_barred(cause: &(dyn Error + 'static)) -> bool {
        let inner = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        cause.is::<Barred>() || inner.is_some_and(|inner| inner.is::<Barred>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::names::dialable;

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

    /// A name may have addresses at which no server listens: that of localhost is often `::1` first.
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

    /// The connector must get the name, which it looks up for each connection. With an address it would never find a
    /// peer that has moved.
    #[test]
    fn the_connector_gets_the_name() {
        let addresses = dialable(&"node-2.example:5001,10.0.0.3:5001".parse().unwrap());
        let asked = addresses.into_iter().map(|address| endpoint(address).unwrap().uri().to_string());
        assert_eq!(asked.collect::<Vec<_>>(), ["http://node-2.example:5001/", "http://10.0.0.3:5001/"]);
    }
}
