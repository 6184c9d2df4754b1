//! The client inside a node or gateway, which forwards the requests of other callers.

use std::sync::Arc;
use std::time::Duration;

use easy_ext::ext;

use super::{Client, ClientOptions, Role};
use crate::context::Context;
use crate::host::Host;
use eraft_base::mutants::mutate;
use eraft_base::types::GroupId;
use eraft_env::Env;
use eraft_env::timers::Moment;
use eraft_machine::ctrler::Config;
use eraft_proto::ctrler::{Query, query};
use eraft_proto::kv as pb;
use eraft_proto::kv::{done, reply, request};

/// How long a request waits for the host's group to join. It covers a join in progress, and soon frees the caller to try another node.
const JOIN_WAIT: Duration = Duration::from_secs(2);

/// The constructor for nodes and gateways.
#[ext(ForwardingExt)]
impl Client {
    /// Creates a client that forwards requests for callers that its owner has authorized. `options.nodes` are the controllers
    /// if `is_sharded`, and otherwise the members of the only group. With TLS, `env` must have a node certificate.
    pub fn forwarding(
        options: ClientOptions,
        env: Env,
        is_sharded: bool,
        host: Option<Arc<dyn Host>>,
    ) -> Self {
        Self::build(options, env, Role { is_sharded, forwards: true, host }, None)
    }
}

impl Context {
    /// The node that the client runs in, if the client forwards requests.
    pub(super) fn host(&self) -> Option<&Arc<dyn Host>> {
        self.cluster.host.as_ref()
    }

    /// The host's shard group, unless it has registered with controllers that have an ID.
    fn unregistered_group(&self) -> Option<GroupId> {
        mutate!(self.options.mutants, (), GatewayForwardsBeforeJoin => return None);
        let (group, _) = self.host().filter(|host| host.cluster() == 0)?.group()?;
        (group != GroupId(0)).then_some(group)
    }

    /// Fails unless the host's group has joined a cluster or does so soon. Until then, it cannot tell its cluster from another.
    pub(super) async fn await_join(&self, deadline: Moment) -> Result<(), String> {
        let until = self.clock().now().after(JOIN_WAIT).min(deadline);
        while self.unregistered_group().is_some() && self.host_config().await.is_none() {
            if self.clock().now() >= until {
                let reason =
                    "this node's group has not joined a cluster yet; use another node, or run `eraft join`";
                return Err(format!(
                    "no node accepted the request before the deadline; last attempt: {reason}"
                ));
            }
            self.clock().sleep(JOIN_WAIT / 20).await;
        }
        Ok(())
    }

    /// Returns the config that the host node has applied, if groups have joined in it. It lets a node route requests
    /// while the controllers are unreachable.
    pub(super) async fn host_config(&self) -> Option<Config> {
        let query = Query { which: Some(query::Which::Latest(true)), stale: true, ..Query::default() };
        let (deadline_ms, operation) = (self.options.attempt_ms, Some(request::Operation::Query(query)));
        let request = pb::Request { deadline_ms, operation, ..pb::Request::default() };
        let reply = self.host()?.call(request)?;
        let reply = self.clock().within(Duration::from_millis(deadline_ms), reply).await?;
        let reply::Outcome::Done(pb::Done { result: Some(done::Result::Query(answer)), .. }) =
            reply.outcome?
        else {
            return None;
        };
        let config = Config::try_from(answer.config?).ok().filter(|config| !config.groups.is_empty())?;
        // Until it has joined, a group adopts the configs of any controllers that answer.
        self.unregistered_group().is_none_or(|group| config.addresses(group).is_some()).then_some(config)
    }
}
