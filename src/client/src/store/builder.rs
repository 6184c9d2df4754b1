//! Connects a [`Store`] to a cluster.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use super::{Error, Store};
use crate::discover::ROUND;
use crate::{ClientOptions, Endpoints, Env, ErrorCode};
use eraft_env::link::Link;

/// Longer timeouts, such as `Duration::MAX`, are reduced to this, so that deadlines cannot overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Connects to a cluster with the default settings. [`Store::builder`] sets timeouts and TLS.
///
/// The address of any one node is enough, whether the cluster is sharded or not. Further addresses let the call succeed while
/// that node is down. Each endpoint is a `SocketAddr` or a string such as `db1:5001` or `http://db1:5001`, and a string may
/// hold a comma-separated list. The client then connects to the nodes at their advertised addresses, which must be reachable.
///
/// The store belongs to the cluster that answers first, and never uses a node of another one. It follows changes of the members
/// in the background, and asks the endpoints again if it loses contact with all members.
///
/// # Errors
///
/// Returns [`Error::NotExecuted`] if an endpoint is malformed, or if none has answered within 10 seconds.
pub async fn connect(endpoints: impl IntoIterator<Item: Display>) -> Result<Store, Error> {
    Store::builder(endpoints).connect().await
}

/// The settings of a [`Store`]. Created by [`Store::builder`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `connect` is awaited"]
pub struct Builder {
    endpoints: Result<Endpoints, Error>,
    timeout: Duration,
    attempt_timeout: Duration,
    connect_timeout: Duration,
    cluster_id: String,
    link: Link,
}

impl Store {
    /// Returns a builder for a connection through `endpoints`, which [`connect`] describes.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    ///
    /// let own = eraft_tls::Own { certificate: "app.crt".into(), key: "app.key".into() };
    /// let store = eraft_client::Store::builder(["db1:5001", "db2:5001"])
    ///     .timeout(Duration::from_secs(3))
    ///     .tls(eraft_tls::client(eraft_tls::Files { own: Some(own), ca: Some("ca.crt".into()) })?)
    ///     .connect()
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn builder(endpoints: impl IntoIterator<Item: Display>) -> Builder {
        let defaults = ClientOptions::new(BTreeMap::new());
        Builder {
            endpoints: Endpoints::parse(endpoints),
            timeout: Duration::from_millis(defaults.deadline_ms),
            attempt_timeout: Duration::from_millis(defaults.attempt_ms),
            connect_timeout: Duration::from_secs(10),
            cluster_id: defaults.cluster_id,
            link: Link::default(),
        }
    }
}

impl Builder {
    /// Sets the timeout of each operation, including its retries. The default is 10 seconds.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sets how long a node may be silent before the client retries at another. The default is 1 second. A slow leader that answers
    /// pings is awaited until the operation's timeout.
    pub fn attempt_timeout(self, attempt_timeout: Duration) -> Self {
        Self { attempt_timeout, ..self }
    }

    /// Sets how long [`Self::connect`] retries while no endpoint answers. The default is 10 seconds.
    pub fn connect_timeout(self, connect_timeout: Duration) -> Self {
        Self { connect_timeout, ..self }
    }

    /// Accepts only the cluster with this name, or with this `cluster_uid` from `eraft status -o json`. Nodes of other
    /// clusters reject the client with [`ErrorCode::WrongCluster`].
    pub fn cluster_id(self, cluster_id: impl Into<String>) -> Self {
        Self { cluster_id: cluster_id.into(), ..self }
    }

    /// Uses TLS for all connections. `link` comes from `eraft_tls::client`, which is in a separate crate because it needs a C
    /// compiler to build.
    pub fn tls(self, link: Link) -> Self {
        Self { link, ..self }
    }

    /// Asks the endpoints how their cluster is organized, and returns a handle on it.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotExecuted`] if a setting is invalid, the TLS handshake fails, the cluster has another ID, or no
    /// endpoint has answered within the connect timeout.
    pub async fn connect(self) -> Result<Store, Error> {
        let endpoints = self.endpoints?;
        if endpoints.requires_tls() && self.link.is_plain() {
            let message = "an endpoint's scheme requires TLS, but none is configured; call `Builder::tls`";
            return Err(Error::permanent(ErrorCode::TlsRequired, message));
        }
        let deadline_ms = milliseconds("timeout", self.timeout)?;
        let attempt_ms = milliseconds("attempt_timeout", self.attempt_timeout)?.min(deadline_ms);
        let connect_timeout = Duration::from_millis(milliseconds("connect_timeout", self.connect_timeout)?);
        let env = Env::system("client").map_err(|error| {
            let message = format!("cannot get random bytes from the operating system: {error}");
            Error::permanent(ErrorCode::Rejected, message)
        })?;
        let env = Env { link: self.link, ..env };

        let round = ROUND.max(Duration::from_millis(attempt_ms));
        let found = endpoints.find(&self.cluster_id, &env, connect_timeout, round).await?;
        let defaults = ClientOptions::new(BTreeMap::new());
        let options = ClientOptions { cluster_id: self.cluster_id, deadline_ms, attempt_ms, ..defaults };
        Ok(found.client(endpoints, options, env, false).into())
    }
}

/// Converts the setting `name` to milliseconds, rounding up.
fn milliseconds(name: &str, timeout: Duration) -> Result<u64, Error> {
    if timeout.is_zero() {
        let message = format!("`{name}` is zero; use `Duration::MAX` to wait without a limit");
        return Err(Error::permanent(ErrorCode::InvalidRequest, message));
    }
    Ok(timeout.min(TIMEOUT_MAX).as_nanos().div_ceil(1_000_000) as u64)
}
