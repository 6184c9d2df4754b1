//! Flags shared by all client commands, and client construction.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::target::{Fallback, Target, TargetArgs};
use crate::cli::common::tls::TlsArgs;
use crate::cli::common::values::{Cluster, duration};
use eraft_base::types::NodeId;
use eraft_client::history::Recorder;
use eraft_client::{Client, ClientOptions, Endpoints};
use eraft_env::Env;
use eraft_env::trace::TraceId;
use eraft_node::process;
use eraft_node::process::shutdown::Signals;
use eraft_ops::ConnectionExt as _;
use eraft_ops::{Connection, client_options};
use eraft_storage::leveldb::private;

/// The flags for reaching the cluster.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ClientArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    #[command(flatten)]
    pub reach: Reach,
    /// W3C traceparent for this request; nodes include the trace ID in their logs [default: a new trace].
    #[arg(long = "traceparent", value_name = "00-TRACE-PARENT-FLAGS", value_parser = trace)]
    pub trace: Option<TraceId>,
}

/// Parses the text of a `traceparent`.
fn trace(text: &str) -> Result<TraceId, String> {
    let id = TraceId::from_traceparent(text);
    id.ok_or_else(|| {
        "expected a W3C traceparent such as 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
            .to_owned()
    })
}

/// The flags for reaching the controllers.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CtrlersArgs {
    #[command(flatten)]
    target: TargetArgs<true, false>,
    #[command(flatten)]
    reach: Reach,
}

/// The controllers that [`CtrlersArgs`] select.
pub(crate) struct Ctrlers {
    pub addresses: Cluster,
    pub reach: Reach,
}

/// The flags for requests to any node.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Reach {
    /// Expected cluster name, or the cluster_uid from `eraft status -o json`; nodes of other clusters are rejected.
    #[arg(long, value_name = "NAME")]
    pub cluster_id: Option<String>,
    /// Request timeout, including retries.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub timeout: Duration,
    #[command(flatten)]
    tls: TlsArgs,
    /// The ID of the cluster that `--endpoints` has led to, and those endpoints.
    #[arg(skip)]
    pub discovered: OnceLock<(u64, Endpoints)>,
}

/// The flag for recording operations.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct HistoryArgs {
    /// Record the operations to this file as JSON Lines for eraft-check. An existing file is overwritten.
    #[arg(long, value_name = "PATH")]
    pub history: Option<PathBuf>,
}

impl Reach {
    pub(crate) fn options(&self, nodes: BTreeMap<NodeId, SocketAddr>) -> ClientOptions {
        client_options(nodes, self.cluster_id.clone().unwrap_or_default(), self.timeout)
    }

    /// Applies these flags to a connection to `target`.
    pub(crate) fn connection(&self, target: &Target, around: Env) -> Connection {
        let mut connection = match target.clone() {
            Target::Ctrlers(ctrlers) => Connection::sharded(ctrlers, around),
            Target::Group(nodes) => Connection::group(nodes, around),
        };
        connection.cluster_id.clone_from(&self.cluster_id);
        connection.timeout = self.timeout;
        match self.discovered.get() {
            Some((cluster, endpoints)) => connection.of_cluster(*cluster, endpoints.clone()),
            None => connection,
        }
    }

    /// Like [`Self::connection`], in a new environment. Fails if the TLS files are unusable.
    pub(crate) fn connect(&self, target: &Target) -> Result<Connection, Failure> {
        Ok(self.connection(target, self.surroundings()?))
    }

    /// Returns the command's environment, with connections configured by the TLS flags.
    pub(crate) fn surroundings(&self) -> Result<Env, Failure> {
        Ok(Env { link: self.tls.link()?, ..surroundings()? })
    }
}

impl ClientArgs {
    /// Returns the words of a command line that set these options. Each of the options takes one value.
    pub(crate) fn flags_in(mut arguments: impl Iterator<Item = String>) -> Vec<String> {
        let command = <Self as clap::Args>::augment_args(clap::Command::new("eraft"));
        let is_own = |name: &str| {
            let mut all = command.get_arguments();
            all.any(|flag| {
                flag.get_long() == Some(name) || flag.get_all_aliases().is_some_and(|it| it.contains(&name))
            })
        };
        let mut words = Vec::new();
        while let Some(word) = arguments.next().filter(|word| word != "--") {
            let Some(flag) = word.strip_prefix("--") else { continue };
            let (name, has_value) = flag.split_once('=').map_or((flag, false), |(name, _)| (name, true));
            if is_own(name) {
                words.push(word);
                words.extend(if has_value { None } else { arguments.next() });
            }
        }
        words
    }

    pub(crate) async fn connect(&self, fallback: Fallback) -> Result<Connection, Failure> {
        self.connect_to(&self.target.resolve(&self.reach, fallback).await?)
    }

    /// Returns a connection with its own randomness, so that its clients get their own session IDs.
    pub(crate) fn connect_to(&self, target: &Target) -> Result<Connection, Failure> {
        let mut connection = self.reach.connect(target)?;
        connection.trace = self.trace;
        Ok(connection)
    }
}

impl CtrlersArgs {
    pub(crate) async fn resolve(&self, fallback: Fallback) -> Result<Ctrlers, Failure> {
        match self.target.resolve(&self.reach, fallback).await? {
            Target::Ctrlers(addresses) => Ok(Ctrlers { addresses, reach: self.reach.clone() }),
            Target::Group(nodes) => Err(Failure::new(
                Code::Refused,
                format!("this command needs a sharded cluster, but the cluster at {nodes} is a single group"),
            )),
        }
    }
}

impl Ctrlers {
    /// Creates a client of the controllers. It connects when it is first used, and needs a runtime.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        Ok(self.connection()?.ctrlers().expect("the target is a sharded cluster"))
    }

    /// Returns a connection to the whole cluster.
    pub(crate) fn connection(&self) -> Result<Connection, Failure> {
        self.reach.connect(&Target::Ctrlers(self.addresses.clone()))
    }
}

/// Returns the environment for a command that does not use TLS.
pub(crate) fn surroundings() -> Result<Env, Failure> {
    process::surroundings("client").map_err(|error| {
        Failure::new(Code::Internal, format!("cannot get random bytes from the operating system: {error}"))
    })
}

/// Catches the signals that end a command.
pub(crate) fn signals() -> Result<Signals, Failure> {
    Signals::catch()
        .map_err(|error| Failure::new(Code::Internal, format!("cannot install signal handlers: {error}")))
}

impl HistoryArgs {
    pub(crate) fn recorder(&self) -> Result<Option<Arc<Recorder>>, Failure> {
        let Some(path) = &self.history else { return Ok(None) };
        let file = private::create(path)
            .map_err(|error| Failure::from_io(format_args!("--history {}", path.display()), &error))?;
        Ok(Some(Arc::new(Recorder::to(file))))
    }

    /// Flushes the history. Fails if it is incomplete, because the checker could then reach a wrong verdict.
    pub(crate) fn finish(&self, recorder: Option<&Recorder>) -> Result<(), Failure> {
        let (Some(path), Some(recorder)) = (&self.history, recorder) else { return Ok(()) };
        recorder
            .flush()
            .map_err(|error| Failure::new(Code::Unhealthy, format!("--history {}: {error}", path.display())))
    }
}
