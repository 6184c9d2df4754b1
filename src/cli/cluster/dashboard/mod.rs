//! `dashboard`: a live web page for a whole cluster.
//!
//! One task polls the nodes, however many pages are open, and streams the results to each page as server-sent events.
//! The page consists of three static files in this directory and loads no external resources.

mod actions;
mod history;
mod node;
mod server;
mod view;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;

use self::history::{Configs, Load, Point, Step};
pub(crate) use self::node::of_node;
use self::view::View;
use crate::cli::common::client::{Reach, signals};
use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::output::Output;
use crate::cli::common::target::{Fallback, Target, TargetArgs};
use eraft_env::Env;
use eraft_ops::ConnectionExt as _;
use eraft_ops::inspect::{TransientFilter, Verdict, check};
use eraft_ops::status::{ClusterStatus, Node, gather};

/// The pause between two looks at the cluster.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// A transient condition is shown as a finding once it has made no progress for this long.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Dashboard {
    /// Address to serve the dashboard on. Anyone who can reach it sees the cluster's status, but no keys or values.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:8080")]
    listen: String,
    /// Allow moving shards, transferring leadership and draining nodes from the dashboard. Requires a loopback --listen
    /// address.
    #[arg(long)]
    allow_changes: bool,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    reach: Reach,
}

/// The cluster that is shown.
#[derive(Clone, Debug)]
struct At {
    target: Target,
    reach: Reach,
}

impl Dashboard {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let fallback = if self.allow_changes { Fallback::Never } else { Fallback::Silent };
        let cluster =
            At { target: self.target.resolve(&self.reach, fallback).await?, reach: self.reach.clone() };
        let around = self.reach.surroundings()?;
        let signals = signals()?;
        let unavailable = |error: io::Error| match error.kind() {
            io::ErrorKind::InvalidInput => Failure::usage(format!(
                "--listen {}: expected HOST:PORT, such as 127.0.0.1:8080",
                self.listen
            )),
            _ => {
                let message = format!("--listen {}: cannot listen on this address: {error}", self.listen);
                Failure::new(Code::Unavailable, message)
            }
        };
        let listener = TcpListener::bind(&self.listen).await.map_err(unavailable)?;
        let address = listener.local_addr().map_err(unavailable)?;
        if self.allow_changes && !address.ip().is_loopback() {
            return Err(Failure::usage(format!(
                "--allow-changes requires a loopback address, because anyone who can reach {address} could \
                 change the cluster; listen on 127.0.0.1 and connect through `ssh -L`"
            )));
        }
        let (latest, views) = watch::channel(Arc::from("{}"));
        let gathering = look_again_and_again(cluster.clone(), around.clone(), latest);
        let name = self.listen.rsplit_once(':').map_or("", |(host, _)| host).to_owned();
        let (changes, actor) = actions::changes(cluster, around)?;
        let router = server::router(name, self.allow_changes.then_some(changes), views);
        match output.is_json() {
            true => output.json(&serde_json::json!({ "url": format!("http://{address}/") }))?,
            false => output.line(&format!("the dashboard is at http://{address}/ (press Ctrl-C to stop)"))?,
        }
        tokio::select! {
            biased;
            _ = signals.first() => Ok(()),
            () = gathering => Ok(()),
            () = actor.run(), if self.allow_changes => Ok(()),
            served = async { axum::serve(listener, router).await } => served.map_err(unavailable),
        }
    }
}

/// Looks at the cluster for as long as there may be pages, and gives each view of it to `latest`.
async fn look_again_and_again(at: At, around: Env, latest: watch::Sender<Arc<str>>) {
    let (mut transients, mut load, mut configs) =
        (TransientFilter::default(), Load::default(), Configs::default());
    let connection = at.reach.connection(&at.target, around.clone());
    let ctrlers = connection.ctrlers();
    loop {
        let found = gather(&connection).await;
        let (now, now_ms) = (around.clock.now(), around.clock.wall_ms());
        load.take(&found.nodes, now, now_ms);
        if let (Some(config), Some(ctrlers)) = (&found.config, &ctrlers) {
            configs.follow(config, ctrlers, now_ms).await;
        }
        let (findings, _) = transients.filter(check(&found), now, PATIENCE);
        let verdict = Verdict::new(&found, findings);
        latest.send_replace(text_of(&found, &verdict, &load.points, &configs.steps, now_ms).into());
        around.clock.sleep(LOOK_EVERY).await;
    }
}

/// The message to pages about what was `found` at `at_ms`.
fn text_of(
    found: &ClusterStatus,
    verdict: &Verdict,
    load: &VecDeque<Point>,
    configs: &VecDeque<Step>,
    at_ms: u64,
) -> String {
    let cluster_id = found.nodes.iter().find_map(Node::status).map(|status| &status.cluster_id[..]);
    let (groups, shards) = (view::groups(found), view::shards(found));
    let view = View { at_ms, verdict, cluster_id, groups, shards, load, configs };
    serde_json::to_string(&view).expect("all its keys are texts")
}
