//! The host of a member.

use std::sync::Mutex;
use std::time::Duration;

use eraft_env::caller::Role;
use eraft_etcd::config::Config;
use eraft_etcd::server::Server;
use eraft_testbed::{Error, Node, reachable};
use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep};

use super::{CLIENT_PORT, TLS, Violation, now, operator, prelude, relay};
use crate::{PORT, lock, security};

/// The interval at which a host reports its role and measures its clock.
const SAMPLE: Duration = Duration::from_millis(40);

/// The client has no handle of its own with which it could fail the run.
static REPORTER: Mutex<Option<Node>> = Mutex::new(None);
/// The periods in which the clock of a member ran fast, each with the time that it gained.
static GAINS: Mutex<Vec<(Duration, Duration, Duration)>> = Mutex::new(Vec::new());

pub fn violate((oracle, message): Violation) {
    let node = lock(&REPORTER).clone();
    node.expect("a member has started").violate(oracle, message);
}

/// An upper bound of the time that the clock of any member has gained between `from` and `to`.
pub fn clock_gain(from: Duration, to: Duration) -> Duration {
    let gains = lock(&GAINS);
    // A member may crash before its next sample.
    SAMPLE
        + gains.iter().filter(|(start, end, _)| *start <= to && from <= *end).map(|it| it.2).sum::<Duration>()
}

/// `overrides` are further flags.
pub fn config(node: &Node, has_tls: bool, overrides: &str) -> Result<Config, Error> {
    let name = format!("n{}", node.id());
    let peer_port = if prelude::needs_relays() { relay::INNER_PORT } else { PORT };
    let scheme = if has_tls { "https" } else { "http" };
    let members: Vec<_> = node.members().iter().map(|id| format!("n{id}={scheme}://n{id}:{PORT}")).collect();
    let mut flags = format!(
        "--name {name} --data-dir {} --initial-cluster {} --listen-peer-urls {scheme}://0.0.0.0:{peer_port} \
         --listen-client-urls {scheme}://0.0.0.0:{CLIENT_PORT} --advertise-client-urls {scheme}://{name}:{CLIENT_PORT} \
         --heartbeat-interval 60 --election-timeout 300 --watch-progress-notify-interval 200ms {overrides}",
        node.data_dir().display(),
        members.join(","),
    );
    if has_tls {
        security::files(Role::Peer, std::slice::from_ref(&name), vec![name.clone()])?;
        for prefix in ["--", "--peer-"] {
            flags += &format!(
                " {prefix}cert-file /tmp/own.crt {prefix}key-file /tmp/own.key {prefix}trusted-ca-file /tmp/ca.crt"
            );
        }
    }
    let mut config = Config::parse(&flags.split_whitespace().map(str::to_owned).collect::<Vec<_>>(), &[])?;
    let tuning = &mut config.tuning;
    tuning.watch_queue_bytes = node.setting("watch_queue_bytes", [tuning.watch_queue_bytes, 64, 4 << 10]);
    tuning.small_read_bytes = node.setting("small_read_bytes", [tuning.small_read_bytes, 16 << 10, 1 << 10]);
    tuning.sweep_events = node.setting("sweep_events", [tuning.sweep_events, 3]);
    tuning.log_bytes_max = node.setting("log_bytes_max", [tuning.log_bytes_max, 1 << 10]);
    Ok(config)
}

pub fn report_through(node: &Node) {
    lock(&REPORTER).get_or_insert_with(|| node.clone());
}

pub async fn serve(node: Node) -> Result<(), Error> {
    report_through(&node);
    prelude::choose(&node);
    if prelude::needs_relays() {
        tokio::task::spawn_local(relay::run(node.id()));
    }
    loop {
        let overrides = operator::prepare(&node).await;
        // One start serves all restarts that were requested meanwhile.
        while node.next_action().now_or_never().is_some() {}
        let server = Server::start(config(&node, node.setting(TLS.0, TLS.1), &overrides)?).await?;
        let leads = server.leads();
        let ready = server.ready().map(|()| operator::note_ready(&node));
        let restart = node.next_action().map(|_| operator::consider_repair(&node));
        tokio::select! {
            biased;
            _ = futures_util::future::join(observe(&node, leads), ready) => {}
            result = server.run_until(restart) => result?,
        }
        reachable!("an etcd member shuts down gracefully");
    }
}

/// Labels the leader, which faults prefer, and measures the host's clock. It never returns.
pub async fn observe(node: &Node, leads: impl Fn() -> bool) {
    loop {
        node.label(if leads() { "leader" } else { "follower" });
        let (start, own_start) = (now(), Instant::now());
        sleep(SAMPLE).await;
        let (own, end) = (own_start.elapsed(), now());
        if let Some(gain) = own.checked_sub(end - start).filter(|gain| !gain.is_zero()) {
            lock(&GAINS).push((start, end, gain));
        }
    }
}
