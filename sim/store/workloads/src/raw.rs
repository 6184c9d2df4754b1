//! Sends requests on a client stream without the client library.

use std::collections::BTreeMap;

use eraft_base::types::NodeId;
use eraft_env::caller::Caller;
use eraft_env::frames::{Joiner, Splitter};
use eraft_env::link::{Channel, Party, Route};
use eraft_env::{incoming, outgoing};
use eraft_proto::FORMAT_VERSION;
use eraft_proto::kv::kv_client::KvClient;
use eraft_proto::kv::{self as pb, reply};
use eraft_sim_cluster::world::World;
use futures_util::{StreamExt as _, stream};
use prost::Message as _;

/// Sends `requests`, each with the identities that it names, from `client` on a new stream to `node`. Returns their outcomes in the
/// same order. An outcome is `None` if the stream has ended without it.
pub(crate) async fn exchange(
    world: &World,
    client: u64,
    (node, channel): (NodeId, tonic::transport::Channel),
    caller: Option<Caller>,
    requests: Vec<(pb::Request, Option<pb::Route>)>,
) -> Result<Vec<Option<reply::Outcome>>, String> {
    let route = Route { from: Party::Client(client), to: Party::Node(node), channel: Channel::Client };
    let (link, count, mut splitter) = (world.net.link(), requests.len(), Splitter::default());
    let hello = pb::ClientHello { format_version: FORMAT_VERSION, party: client, ..Default::default() };
    let encode = |(id, (request, route))| splitter.split(&pb::Request { id, route, ..request });
    let frames: Vec<_> = (1..).zip(requests).flat_map(encode).collect();
    let frames = link.outbound(route, stream::iter(frames).map(Ok).boxed());
    let frames = outgoing(Splitter::default().split(&hello), frames, |payload| pb::Frame { payload });
    let mut call = tonic::Request::new(frames);
    if let Some(caller) = caller {
        call.extensions_mut().insert(caller);
    }
    let replies = KvClient::new(channel).session(call).await.map_err(|status| status.message().to_owned())?;
    let mut replies = link.inbound(route.back(), incoming(replies.into_inner(), |frame| frame.payload));
    let (mut joiner, mut outcomes) = (Joiner::default(), BTreeMap::new());
    while outcomes.len() < count
        && let Some(frame) = replies.next().await
    {
        let Some(reply) = joiner.join(frame?)? else { continue };
        let reply = pb::Reply::decode(reply).map_err(|error| error.to_string())?;
        outcomes.insert(reply.id, reply.outcome.ok_or("the reply has no outcome")?);
    }
    Ok((1..=count as u64).map(|id| outcomes.remove(&id)).collect())
}
