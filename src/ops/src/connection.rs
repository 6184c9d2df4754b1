//! Describes which cluster an operation connects to, and how.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use easy_ext::ext;
use eraft_base::mutants::Mutants;
use eraft_base::types::{GroupId, NodeId};
use eraft_client::history::Recorder;
use eraft_client::internal::*;
use eraft_client::{Client, ClientOptions, Endpoints, Found, Which};
use eraft_env::trace::TraceId;
use eraft_env::{BoxFuture, Env};

use crate::Cluster;
use crate::error::{Error, outcome};

/// The name of a cluster whose nodes were started without one.
pub const DEFAULT_CLUSTER_ID: &str = "eraft";

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// The addresses of a cluster and the settings for requests to it. Sockets are opened only when an operation needs them.
#[derive(Clone)]
#[non_exhaustive]
pub struct Connection {
    /// The controllers of a sharded cluster, or the nodes of a single group.
    pub(crate) nodes: Cluster,
    pub(crate) is_sharded: bool,
    /// The expected cluster name. If it is set, nodes of other clusters are rejected.
    pub cluster_id: Option<String>,
    /// The timeout of each request, including retries. The default is 10 seconds.
    pub timeout: Duration,
    /// The trace ID of key-value requests. By default it is random.
    pub trace: Option<TraceId>,
    /// The clock, the randomness and the link, which holds the TLS settings.
    pub surroundings: Env,
    /// The ID of the cluster whose node has named `nodes`, or 0. Another cluster may have taken over one of those addresses.
    cluster_uid: u64,
    /// The nodes that were asked for `nodes`.
    endpoints: Option<Endpoints>,
    pub(crate) mutants: Mutants,
    pub(crate) before_action: BeforeAction,
    /// Groups that have left and hold nothing. Their machines may be off, so a status does not wait for them.
    pub(crate) released: BTreeSet<GroupId>,
}

/// The point between an operation's checks and its action, at which the simulator can pause it.
#[derive(Clone, Default)]
pub(crate) struct BeforeAction(Option<Arc<dyn Fn() -> BoxFuture<()> + Send + Sync>>);

impl BeforeAction {
    pub(crate) async fn reached(&self) {
        if let Some(hook) = &self.0 {
            hook().await;
        }
    }
}

impl Connection {
    /// Connects to one Raft group: an unsharded cluster or, for a membership change, any group of a sharded cluster.
    pub fn group(nodes: Cluster, surroundings: Env) -> Self {
        Self {
            nodes,
            is_sharded: false,
            cluster_id: None,
            timeout: DEFAULT_TIMEOUT,
            trace: None,
            cluster_uid: 0,
            endpoints: None,
            mutants: Mutants::default(),
            surroundings,
            before_action: BeforeAction::default(),
            released: BTreeSet::new(),
        }
    }

    /// Connects to a sharded cluster through its controllers.
    pub fn sharded(ctrlers: Cluster, surroundings: Env) -> Self {
        Self { is_sharded: true, ..Self::group(ctrlers, surroundings) }
    }

    /// Creates a key-value client for the cluster. If there is a `recorder`, the client records its history.
    pub fn client(&self, recorder: Option<Arc<Recorder>>) -> Client {
        let around = self.surroundings.clone();
        let trace = self.trace.unwrap_or_else(|| TraceId::drawn(around.draws.site("trace", 0).next()));
        tracing::debug!(target: "eraft::client", %trace, "search the node logs for this trace ID");
        let client = match self.is_sharded {
            true => Client::sharded(self.options(), around, recorder),
            false => Client::new(self.options(), around, recorder),
        };
        self.pin(client.traced(trace))
    }

    fn pin(&self, client: Client) -> Client {
        if let Some(endpoints) = &self.endpoints {
            client.set_endpoints(endpoints);
        }
        if self.cluster_uid != 0 {
            client.assign_cluster(self.cluster_uid);
        }
        client
    }

    /// Like [`Self::groups`], but asks only the controllers. The joined groups may therefore belong to another cluster.
    pub(crate) async fn listed_groups(&self) -> Result<Vec<Cluster>, Error> {
        let Some(ctrlers) = self.ctrlers() else { return Ok(vec![self.nodes.clone()]) };
        let found = ctrlers.query(Which::Latest).await;
        let Found { config, .. } = outcome("finding the groups", found, "check `eraft query`")?;
        let groups = config.into_iter().flat_map(|config| config.groups.into_values().map(Cluster::from));
        Ok(std::iter::once(self.nodes.clone()).chain(groups).collect())
    }

    /// Creates a client of the endpoints that are not among `nodes`, if there are any. Its requests take at most `timeout`.
    pub(crate) fn other_endpoints(&self, timeout: Duration) -> Option<Client> {
        let known = self.addresses();
        let others =
            self.endpoints.as_ref()?.dialable().into_iter().filter(|address| !known.contains(address));
        let nodes: BTreeMap<NodeId, SocketAddr> = (1..).map(NodeId).zip(others).collect();
        (!nodes.is_empty()).then(|| {
            let options = client_options(nodes, self.expected_name(), timeout.min(self.timeout));
            let client = Client::new(options, self.surroundings.clone(), None);
            client.assign_cluster(self.cluster_uid);
            client
        })
    }

    pub(crate) fn options(&self) -> ClientOptions {
        client_options(self.nodes.nodes(), self.expected_name(), self.timeout)
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.nodes().into_values().collect()
    }

    /// The cluster name for requests, in which an empty string matches any cluster.
    pub(crate) fn expected_name(&self) -> String {
        self.cluster_id.clone().unwrap_or_default()
    }
}

/// The methods for the command line and the simulator. They are not part of the stable API.
#[ext(ConnectionExt)]
impl Connection {
    /// Activates `mutants` in the operations.
    pub fn set_mutants(&mut self, mutants: Mutants) {
        self.mutants = mutants;
    }

    /// Makes operations await `hook` between their checks and their actions.
    pub fn before_action(self, hook: impl Fn() -> BoxFuture<()> + Send + Sync + 'static) -> Self {
        Self { before_action: BeforeAction(Some(Arc::new(hook))), ..self }
    }

    /// Makes the clients of this connection reject the nodes of any cluster but the one with this ID, unless it is 0.
    pub fn of_cluster(self, cluster_uid: u64, endpoints: Endpoints) -> Self {
        Self { cluster_uid, endpoints: Some(endpoints), ..self }
    }

    /// Creates a client of the controllers, if the cluster is sharded.
    pub fn ctrlers(&self) -> Option<Client> {
        self.is_sharded.then(|| self.pin(Client::new(self.options(), self.surroundings.clone(), None)))
    }
}

/// Returns the options of a client whose requests, including retries, take at most `timeout`.
pub fn client_options(
    nodes: BTreeMap<NodeId, SocketAddr>,
    cluster_id: String,
    timeout: Duration,
) -> ClientOptions {
    let mut options = ClientOptions::new(nodes);
    options.cluster_id = cluster_id;
    options.deadline_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX).max(1);
    options.attempt_ms = options.attempt_ms.min(options.deadline_ms);
    options
}
