//! Creates the gateway of a node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use super::meter::Observed;
use super::{Gateway, GatewayOptions};
use crate::replica::{Service, cluster_name};
use crate::service::RateLimiter;
use crate::service::machines::services::NodePipeline;
use eraft_base::types::GroupId;
use eraft_client::internal::*;
use eraft_client::{Client, ClientOptions, Epochs, Host};
use eraft_env::BoxFuture;
use eraft_env::caller::Caller;
use eraft_env::names::one_dialable;
use eraft_machine::kv::KvLimits;
use eraft_proto::kv as pb;
use eraft_proto::raft::GroupIdentity;

/// Gives the gateway's client direct access to its own node.
struct Node {
    service: Weak<NodePipeline>,
    address: SocketAddr,
}

impl Host for Node {
    fn address(&self) -> SocketAddr {
        self.address
    }

    fn cluster(&self) -> u64 {
        self.service.upgrade().map_or(0, |service| service.cluster_id())
    }

    fn is_initialized(&self) -> bool {
        self.service.upgrade().is_none_or(|service| service.handle.is_initialized())
    }

    fn group(&self) -> Option<(GroupId, GroupIdentity)> {
        let service = self.service.upgrade()?;
        let number = match service.identity.service {
            Service::Kv => return None,
            Service::Ctrler => GroupId(0),
            Service::Shard(group) => group,
        };
        Some((number, service.handle.identities().of_group()))
    }

    fn controllers(&self) -> Option<GroupIdentity> {
        let service = self.service.upgrade().filter(|service| service.identity.service != Service::Kv)?;
        service.handle.identities().cluster
    }

    fn epochs(&self) -> Arc<Epochs> {
        self.service.upgrade().map(|service| service.epochs.clone()).unwrap_or_default()
    }

    fn members(&self) -> Vec<String> {
        let Some(service) = self.service.upgrade() else { return Vec::new() };
        match &service.services.ctrlers_client {
            Some(ctrlers) => ctrlers.followed_members().addresses,
            None => service.handle.addresses(),
        }
    }

    fn call(&self, request: pb::Request) -> Option<BoxFuture<pb::Reply>> {
        let service = self.service.upgrade()?;
        Some(Box::pin(
            async move { service.answer(request, &Caller::internal().forwarding(true), None).await },
        ))
    }
}

impl Gateway {
    /// The client with which the gateway executes requests.
    pub(crate) fn store(&self) -> &eraft_client::Store {
        &self.0.store
    }

    /// Creates the gateway of the node with the advertised `address`. It sends nothing before its first request.
    pub(crate) fn of_node(
        service: &Arc<NodePipeline>,
        address: SocketAddr,
        mut options: GatewayOptions,
        rate_limiter: Option<Arc<RateLimiter>>,
    ) -> Self {
        let (identity, env) = (&service.identity, service.surroundings.clone());
        let nodes: BTreeMap<_, _> = match identity.service {
            // The list may pair IDs with the wrong addresses, and the simulator applies faults to connections by ID.
            Service::Kv | Service::Ctrler => {
                let members = identity.nodes.iter();
                members.map(|(id, address)| (env.link.node_at(*address, id.0), *address)).collect()
            }
            Service::Shard(_) => {
                let ctrlers =
                    (1..).zip(service.services.ctrlers.iter().filter_map(|address| one_dialable(address)));
                ctrlers.map(|(place, address)| (env.link.node_at(address, place), address)).collect()
            }
        };
        if identity.service != Service::Ctrler
            && let Some(limits) = service.machine.limits().and_then(|limits| KvLimits::try_from(limits).ok())
        {
            (options.key_bytes_max, options.value_bytes_max) = (limits.key_bytes_max, limits.value_bytes_max);
        }
        let client = ClientOptions {
            cluster_id: cluster_name(&identity.cluster_id).to_owned(),
            node: Some(identity.id),
            mutants: service.handle.mutants(),
            ..ClientOptions::new(nodes)
        };
        let host = Arc::new(Node { service: Arc::downgrade(service), address });
        let observer = service.observer.clone();
        let observed = observer.wants_times().then_some(Observed { node: identity.id, observer });
        Self::with_observer(
            identity.id.to_string(),
            Client::forwarding(client, env, identity.service != Service::Kv, Some(host)),
            options,
            rate_limiter,
            observed,
        )
    }
}
