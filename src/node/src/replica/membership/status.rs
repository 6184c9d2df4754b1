//! Asks another node for its status.

use std::net::SocketAddr;
use std::time::Duration;

use eraft_base::types::NodeId;
use eraft_env::Env;
use eraft_env::LinkExt as _;
use eraft_env::link::{Channel, Party, Route};
use eraft_proto::admin::admin_client::AdminClient;
use eraft_proto::admin::{Status, StatusRequest};

/// Asks the node at `address` for its status. Returns `None` if no answer comes in time.
pub(crate) async fn ask_status(
    around: &Env,
    from: NodeId,
    to: NodeId,
    address: SocketAddr,
    within: Duration,
) -> Option<Status> {
    #[cfg(not(madsim))]
    eraft_env::names::await_first_lookup(address).await;
    let Env { link, clock, .. } = around.clone();
    let route = Route { from: Party::Node(from), to: Party::Node(to), channel: Channel::Peer };
    let (permitted, dialing) = (link.connect(route), link.dial(address));
    let asking = async move {
        permitted.await.ok()?;
        let channel = dialing.await.ok()?;
        let answer = AdminClient::new(channel).get_status(StatusRequest {}).await;
        Some(answer.ok()?.into_inner())
    };
    clock.timeout(within, asking).await?
}
