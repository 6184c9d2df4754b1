//! The flags that every client command has, and the clients that they create.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::failure::{Code, Failure};
use super::target::Target;
use super::tls::TlsArgs;
use super::values::{Cluster, duration};
use crate::client::{Client, ClientOptions};
use crate::env::Surroundings;
use crate::env::trace::TraceId;
use crate::history::Recorder;
use crate::process;
use crate::process::shutdown::Signals;
use crate::types::NodeId;

/// The flags for reaching the cluster.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ClientArgs {
    #[command(flatten)]
    pub target: Target,
    #[command(flatten)]
    pub reach: Reach,
    /// The trace that this belongs to, as in the W3C's header; the nodes name it in their logs [default: a new one].
    #[arg(long = "traceparent", value_name = "00-TRACE-PARENT-FLAGS", value_parser = trace)]
    pub trace: Option<TraceId>,
}

/// Parses the text of a `traceparent`.
fn trace(text: &str) -> Result<TraceId, String> {
    let id = TraceId::from_traceparent(text);
    id.ok_or_else(|| "write it like 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".to_owned())
}

/// The flags for reaching the controllers.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct CtrlersArgs {
    /// The controllers' addresses in the order of their ids, as HOST:PORT,HOST:PORT,…
    #[arg(long, value_name = "A,B,C")]
    pub ctrlers: Cluster,
    #[command(flatten)]
    pub reach: Reach,
}

/// The flags for reaching one group by its own nodes.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct GroupArgs {
    /// The addresses of the group's nodes in the order of their ids, as HOST:PORT,HOST:PORT,…
    #[arg(long, value_name = "A,B,C")]
    pub cluster: Cluster,
    #[command(flatten)]
    pub reach: Reach,
}

/// The flags for requests to any node.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Reach {
    /// Talk only to nodes of the cluster with this name.
    #[arg(long, value_name = "NAME")]
    pub cluster_id: Option<String>,
    /// Give up after this long.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub timeout: Duration,
    #[command(flatten)]
    tls: TlsArgs,
}

/// The flag for recording operations.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct HistoryArgs {
    /// Record the operations into this file (it is replaced), as JSON Lines for eraft-check.
    #[arg(long, value_name = "PATH")]
    pub history: Option<PathBuf>,
}

impl Reach {
    pub(super) fn options(&self, nodes: BTreeMap<NodeId, SocketAddr>) -> ClientOptions {
        let mut options = ClientOptions::new(nodes);
        options.cluster_id = self.cluster_id.clone().unwrap_or_default();
        options.deadline_ms = u64::try_from(self.timeout.as_millis()).unwrap_or(u64::MAX).max(1);
        options.attempt_ms = options.attempt_ms.min(options.deadline_ms);
        options
    }

    /// The surroundings of a command, which connects as the flags say.
    pub(super) fn surroundings(&self) -> Result<Surroundings, Failure> {
        Ok(Surroundings { link: self.tls.link()?, ..surroundings()? })
    }
}

impl ClientArgs {
    /// Creates a client. It connects when it is first used, and needs a runtime.
    pub(super) fn client(&self, recorder: Option<Arc<Recorder>>) -> Result<Client, Failure> {
        let around = self.reach.surroundings()?;
        let trace = self.trace.unwrap_or_else(|| TraceId::drawn(around.draws.site("trace", 0).next()));
        tracing::debug!(target: "eraft::client", %trace, "the nodes name this trace in their logs");
        let client = match &self.target {
            Target::Ctrlers(ctrlers) => {
                let options = self.reach.options(ctrlers.nodes());
                Client::sharded(options, around, recorder)
            }
            Target::Group(cluster) => {
                let options = self.reach.options(cluster.nodes());
                Client::new(options, around, recorder)
            }
        };
        Ok(client.traced(trace))
    }
}

impl CtrlersArgs {
    /// Creates a client of the controllers. It connects when it is first used, and needs a runtime.
    pub(super) fn client(&self) -> Result<Client, Failure> {
        Ok(Client::new(self.reach.options(self.ctrlers.nodes()), self.reach.surroundings()?, None))
    }
}

/// The surroundings of a command that makes no connections, or makes them without TLS.
pub(super) fn surroundings() -> Result<Surroundings, Failure> {
    process::surroundings("client")
        .map_err(|error| Failure::new(Code::Internal, format!("no randomness from the system: {error}")))
}

/// Catches the signals that end a command.
pub(super) fn signals() -> Result<Signals, Failure> {
    Signals::catch().map_err(|error| Failure::new(Code::Internal, format!("catching signals: {error}")))
}

impl HistoryArgs {
    pub(super) fn recorder(&self) -> Result<Option<Arc<Recorder>>, Failure> {
        let Some(path) = &self.history else { return Ok(None) };
        let file = File::create(path)
            .map_err(|error| Failure::from_io(format_args!("--history {}", path.display()), &error))?;
        Ok(Some(Arc::new(Recorder::to(file))))
    }

    /// Writes the rest of the history. Fails if the history is incomplete, because it would be judged wrongly.
    pub(super) fn finish(&self, recorder: Option<&Recorder>) -> Result<(), Failure> {
        let (Some(path), Some(recorder)) = (&self.history, recorder) else { return Ok(()) };
        recorder
            .flush()
            .map_err(|error| Failure::new(Code::Unhealthy, format!("--history {}: {error}", path.display())))
    }
}
