//! Resolves host names in the background and caches the last good addresses.
//!
//! A lookup can take much longer than a connect timeout: with one unresponsive name server, `getaddrinfo` succeeds only
//! after five seconds. Each lookup therefore runs on its own thread and outlives the connection attempt that started it.
//!
//! Every connection attempt starts a lookup unless one is already running for that name. If the name has been looked up
//! before, the attempt waits only [`REFRESH_WAIT`] for the new result and otherwise uses the previous one. A failed
//! lookup never replaces good addresses.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

/// How long a connection attempt waits for a running lookup when a previous result is available. A healthy name server
/// answers within this time, so a peer that has moved is found on the first attempt.
const REFRESH_WAIT: Duration = Duration::from_millis(100);
/// The longest wait in [`Resolver::warm_up`]. It covers two unresponsive name servers at glibc's default timeout.
const WARM_UP_MAX: Duration = Duration::from_secs(15);
/// A lookup that takes at least this long is logged.
const SLOW: Duration = Duration::from_millis(500);
/// The minimum interval between two warnings about the same name.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// The addresses of a name, or the error message of the lookup.
type Outcome = Result<Vec<SocketAddr>, String>;
type Lookup = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// A cache in front of a blocking lookup function. Clones share the cache.
#[derive(Clone)]
pub(super) struct Resolver {
    lookup: Arc<Lookup>,
    hosts: Arc<Mutex<BTreeMap<String, Host>>>,
}

#[derive(Default)]
struct Host {
    /// The last good addresses, or the last error if no lookup has succeeded. `None` until the first lookup finishes.
    outcome: Option<Outcome>,
    /// The start time of the running lookup.
    running_since: Option<Instant>,
    /// Dropping these senders tells the waiting tasks that the running lookup has finished.
    waiters: Vec<oneshot::Sender<()>>,
    warned: Option<Instant>,
}

impl Resolver {
    pub fn new(lookup: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Self { lookup: Arc::new(lookup), hosts: Arc::default() }
    }

    /// Returns this process's resolver, which uses the operating system's name service. A forked process gets a new one,
    /// because it does not inherit the threads of running lookups.
    pub fn system() -> Self {
        static BY_PROCESS: Mutex<BTreeMap<u32, Resolver>> = Mutex::new(BTreeMap::new());
        let process = std::process::id();
        let new = || Resolver::new(|host| Ok((host, 0).to_socket_addrs()?.collect()));
        BY_PROCESS.lock().entry(process).or_insert_with(new).clone()
    }

    fn hosts(&self) -> MutexGuard<'_, BTreeMap<String, Host>> {
        self.hosts.lock()
    }

    fn outcome(&self, host: &str) -> Option<Outcome> {
        self.hosts().get(host)?.outcome.clone()
    }

    /// Returns the addresses of `host`, with port 0. Dropping the future does not cancel the lookup.
    pub async fn resolve(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        let (started, finished) = self.refresh(host)?;
        if self.outcome(host).is_some() {
            let _ = tokio::time::timeout_at((started + REFRESH_WAIT).into(), finished).await;
        } else {
            let _ = finished.await;
        }
        self.outcome(host)
            .unwrap_or_else(|| Err("the DNS lookup was aborted".to_owned()))
            .map_err(io::Error::other)
    }

    /// Waits until the first lookup of `host` has finished, or has run for [`WARM_UP_MAX`].
    pub async fn warm_up(&self, host: &str) {
        if self.outcome(host).is_none()
            && let Ok((started, finished)) = self.refresh(host)
        {
            let _ = tokio::time::timeout_at((started + WARM_UP_MAX).into(), finished).await;
        }
    }

    /// Whether the first lookup of `host` is still running.
    pub fn is_pending(&self, host: &str) -> bool {
        self.hosts().get(host).is_some_and(|entry| entry.outcome.is_none() && entry.running_since.is_some())
    }

    /// Starts a lookup unless one is running. Returns its start time and a future that completes when it has finished.
    fn refresh(&self, host: &str) -> io::Result<(Instant, oneshot::Receiver<()>)> {
        let mut hosts = self.hosts();
        let entry = hosts.entry(host.to_owned()).or_default();
        if entry.running_since.is_none() {
            // The runtime's blocking pool is unsuitable: the cache outlives runtimes, and a hung lookup would delay
            // their shutdown.
            let (resolver, host) = (self.clone(), host.to_owned());
            std::thread::Builder::new().name("dns-lookup".to_owned()).spawn(move || resolver.run(&host))?;
        }
        let (waiter, finished) = oneshot::channel();
        entry.waiters.retain(|waiter| !waiter.is_closed());
        entry.waiters.push(waiter);
        Ok((*entry.running_since.get_or_insert_with(Instant::now), finished))
    }

    fn run(&self, host: &str) {
        let started = Instant::now();
        let outcome = match (self.lookup)(host) {
            Ok(addresses) if addresses.is_empty() => Err("the DNS lookup returned no address".to_owned()),
            outcome => outcome.map_err(|error| error.to_string()),
        };
        let took = started.elapsed();
        let warning = self.hosts().entry(host.to_owned()).or_default().finish(outcome, took, Instant::now());
        if let Some(warning) = warning {
            let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
            tracing::warn!(target: "eraft::dns", host, took_ms, "{warning}");
        }
    }
}

impl Host {
    /// Records the outcome of a lookup and wakes the waiting tasks. Returns a warning to log, if one is due.
    fn finish(&mut self, outcome: Outcome, took: Duration, now: Instant) -> Option<String> {
        let has_addresses = matches!(self.outcome, Some(Ok(_)));
        let warning = match &outcome {
            Err(error) if has_addresses => {
                Some(format!("DNS lookup failed ({error}); using the last known addresses"))
            }
            // A name that does not exist yet is normal, for example for a pod that has not been scheduled.
            _ if took < SLOW => None,
            Err(error) => Some(format!(
                "slow DNS lookup, which then failed ({error}); check the name servers in /etc/resolv.conf"
            )),
            Ok(_) => Some("slow DNS lookup; check the name servers in /etc/resolv.conf".to_owned()),
        };
        if outcome.is_ok() || !has_addresses {
            self.outcome = Some(outcome);
        }
        self.running_since = None;
        self.waiters.clear();
        let is_due = self.warned.is_none_or(|warned| now.duration_since(warned) >= WARN_EVERY);
        warning.filter(|_| is_due).inspect(|_| self.warned = Some(now))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt as _;

    use super::*;

    fn at(last: u8) -> Vec<SocketAddr> {
        vec![([127, 0, 0, last], 0).into()]
    }

    /// Returns a resolver whose lookups block until the test sends their result.
    fn scripted() -> (Resolver, mpsc::Sender<io::Result<Vec<SocketAddr>>>) {
        let (answer, answers) = mpsc::channel();
        let answers = Mutex::new(answers);
        (Resolver::new(move |_| answers.lock().recv().unwrap_or(Ok(Vec::new()))), answer)
    }

    /// Lets the running lookup, or a new one, finish with `result`.
    async fn complete(
        resolver: &Resolver,
        answer: &mpsc::Sender<io::Result<Vec<SocketAddr>>>,
        result: io::Result<Vec<SocketAddr>>,
    ) {
        let (_, finished) = resolver.refresh("db1").unwrap();
        answer.send(result).unwrap();
        let _ = finished.await;
    }

    #[tokio::test]
    async fn resolver_keeps_the_result_of_a_lookup_whose_callers_timed_out() {
        let (resolver, answer) = scripted();
        for _ in 0..3 {
            assert!(resolver.resolve("db1").now_or_never().is_none());
        }
        assert!(resolver.is_pending("db1"));
        answer.send(Ok(at(1))).unwrap();
        resolver.warm_up("db1").await;
        assert!(!resolver.is_pending("db1"));
        // The name server does not answer again, so the addresses come from the cache.
        assert_eq!(resolver.resolve("db1").await.unwrap(), at(1));
    }

    #[tokio::test]
    async fn resolver_replaces_addresses_only_after_a_successful_lookup() {
        let (resolver, answer) = scripted();
        complete(&resolver, &answer, Err(io::Error::other("no such name"))).await;
        assert_eq!(resolver.resolve("db1").await.unwrap_err().to_string(), "no such name");
        for (result, expected) in
            [(Ok(at(1)), 1), (Err(io::Error::other("timed out")), 1), (Ok(Vec::new()), 1), (Ok(at(2)), 2)]
        {
            complete(&resolver, &answer, result).await;
            assert_eq!(resolver.resolve("db1").await.unwrap(), at(expected));
        }
    }

    #[test]
    fn resolver_warns_about_slow_and_failed_lookups_once_per_interval() {
        let (mut host, now) = (Host::default(), Instant::now());
        assert_eq!(host.finish(Err("no such name".into()), Duration::ZERO, now), None);
        assert_eq!(host.finish(Ok(at(1)), SLOW / 2, now), None);
        assert!(host.finish(Ok(at(1)), SLOW, now).unwrap().starts_with("slow DNS lookup"));
        assert_eq!(host.finish(Ok(at(1)), SLOW, now + WARN_EVERY / 2), None);
        let failed = host.finish(Err("timed out".into()), Duration::ZERO, now + WARN_EVERY).unwrap();
        assert!(failed.contains("timed out") && failed.contains("last known addresses"), "{failed}");
    }
}
