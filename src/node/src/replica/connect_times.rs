//! Gives connection attempts to a peer more time once its link has proved to be slow.
//!
//! A longer timeout for every peer would delay the reconnection after a partition. When an attempt times out, a bare connection
//! therefore measures the link in the background. Only a peer that accepts that connection gets more time.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::options::{Options, ms};
use eraft_env::LinkExt as _;
use eraft_env::link::{Party, Route};
use eraft_env::{Env, spawn};

/// A stream opens and delivers its first response within this many times the duration of a bare connection.
const ROUND_TRIPS_TO_OPEN: u32 = 4;

#[derive(Clone, Copy, Default)]
struct Link {
    /// How long the last bare connection took. Zero if it failed, or if the link has been fast since.
    connect_time: Duration,
    is_being_measured: bool,
}

/// The links from one replica to its peers. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct ConnectTimes(Arc<Mutex<BTreeMap<Party, Link>>>);

impl ConnectTimes {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Party, Link>> {
        self.0.lock()
    }

    /// The time that is added to the timeouts of `route`.
    pub fn allowance(&self, route: Route) -> Duration {
        self.lock().get(&route.to).map_or(Duration::ZERO, |link| link.connect_time * ROUND_TRIPS_TO_OPEN)
    }

    /// Runs `attempt`, which opens a stream along `route` to `address`. Returns `None` if it times out.
    pub async fn timeout<T>(
        &self,
        (route, address): (Route, SocketAddr),
        options: &Options,
        surroundings: &Env,
        attempt: impl Future<Output = T> + Send,
    ) -> Option<T> {
        let clock = &surroundings.clock;
        let configured = ms(options.connect_timeout_ms);
        let started = clock.now();
        let result = clock.timeout(configured + self.allowance(route), attempt).await;
        if result.is_none() {
            self.measure(route, address, ms(options.peer_silence_ms), surroundings);
        } else if clock.now().since(started) < configured / ROUND_TRIPS_TO_OPEN {
            self.lock().entry(route.to).or_default().connect_time = Duration::ZERO;
        }
        result
    }

    /// Times a bare connection, unless one is in flight. A link that needs more than `limit` counts as a partition.
    fn measure(&self, route: Route, address: SocketAddr, limit: Duration, surroundings: &Env) {
        if std::mem::replace(&mut self.lock().entry(route.to).or_default().is_being_measured, true) {
            return;
        }
        let Env { link, clock, .. } = surroundings.clone();
        let links = self.clone();
        spawn(async move {
            let started = clock.now();
            let connecting = async { link.connect(route).await.is_ok() && link.dial(address).await.is_ok() };
            let is_connected = clock.timeout(limit, connecting).await == Some(true);
            let connect_time = if is_connected { clock.now().since(started) } else { Duration::ZERO };
            links.lock().insert(route.to, Link { connect_time, is_being_measured: false });
        });
    }
}
