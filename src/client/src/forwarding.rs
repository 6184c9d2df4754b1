//! The client inside a node or gateway, which forwards the requests of other callers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::group::Context;
use super::{Client, ClientOptions};
use eraft_env::trace::Traced;
use eraft_env::{BoxFuture, Env};
use eraft_machine::ctrler::Config;
use eraft_proto::ctrler::{Query, query};
use eraft_proto::kv::{self as pb, done, reply, request};

/// The node that a forwarding client runs in. Requests for this node bypass the network.
#[doc(hidden)]
pub trait Host: Send + Sync + 'static {
    /// The node's advertised address.
    fn address(&self) -> SocketAddr;

    /// The random ID of the node's cluster, or 0 if it is not known. Nodes of another cluster reject the client.
    fn cluster(&self) -> u64;

    /// Executes `request` on the node. Returns `None` if the node has stopped and did not accept the request.
    fn call(&self, request: Traced) -> Option<BoxFuture<pb::Reply>>;
}

/// The settings of a forwarding client.
#[derive(Clone, Default)]
pub(super) struct Forwarding {
    /// `None` in a standalone gateway.
    pub host: Option<Arc<dyn Host>>,
}

impl Client {
    /// Creates a client that forwards requests for callers that its owner has authorized. `options.nodes` are the controllers
    /// if `is_sharded`, and otherwise the members of the only group. With TLS, `env` must have a node certificate.
    #[doc(hidden)]
    pub fn forwarding(
        options: ClientOptions,
        env: Env,
        is_sharded: bool,
        host: Option<Arc<dyn Host>>,
    ) -> Self {
        let context = |options, env| Context::forwarding(options, env, Forwarding { host: host.clone() });
        let first = Self::of_group(context(options.clone(), env.clone()), None);
        if is_sharded { Self::of_shards(context(options, env), first, None) } else { first }
    }
}

impl Context {
    /// The node that the client runs in, if the client forwards requests.
    pub(super) fn host(&self) -> Option<&Arc<dyn Host>> {
        self.forwarding.as_ref()?.host.as_ref()
    }

    /// Returns the config that the host node has applied, if groups have joined in it. It lets a node route its first request
    /// while the controllers are unreachable.
    pub(super) async fn host_config(&self) -> Option<Config> {
        let query = Query { which: Some(query::Which::Latest(true)), stale: true, ..Query::default() };
        let (deadline_ms, operation) = (self.options.attempt_ms, Some(request::Operation::Query(query)));
        let request = pb::Request { deadline_ms, operation, ..pb::Request::default() };
        let reply = self.host()?.call(Traced { request, ..Traced::default() })?;
        let reply = self.clock().within(Duration::from_millis(deadline_ms), reply).await?;
        let reply::Outcome::Done(pb::Done { result: Some(done::Result::Query(answer)), .. }) =
            reply.outcome?
        else {
            return None;
        };
        Config::try_from(answer.config?).ok().filter(|config| !config.groups.is_empty())
    }
}
