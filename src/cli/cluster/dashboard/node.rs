//! The read-only status page of a single node, served on its admin port.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::ACCEPT;
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use super::history::Load;
use super::server::{files, page, with_headers};
use super::{LOOK_EVERY, text_of};
use eraft_base::types::NodeId;
use eraft_env::timers::Clock;
use eraft_node::process::admin::{INDEX, Watch};
use eraft_node::replica::Service;
use eraft_ops::inspect::{Verdict, check_node};
use eraft_ops::status::{ClusterStatus, Node};

/// A node of this process.
#[derive(Clone)]
struct Own {
    service: Service,
    id: NodeId,
    /// Where the others reach it.
    address: SocketAddr,
    watch: Arc<Watch>,
    clock: Clock,
}

/// The page for the admin port of node `id`, which `watch` asks.
pub(crate) fn of_node(service: Service, id: NodeId, address: SocketAddr, watch: Arc<Watch>) -> Router {
    let own = Own { service, id, address, watch, clock: Clock::default() };
    with_headers(files().route("/", get(index)).route("/events", get(events)).with_state(own))
}

impl Own {
    async fn view(&self, load: &mut Load) -> String {
        let status =
            self.watch.status().await.ok_or_else(|| "the node is still starting or has stopped".to_owned());
        let commit = status.as_ref().map_or(0, |status| status.commit);
        let nodes = vec![Node::new(self.service, self.id, self.address, status, commit)];
        let found = ClusterStatus::new(None, nodes);
        let now_ms = self.clock.wall_ms();
        load.take(&found.nodes, self.clock.now(), now_ms);
        text_of(&found, &Verdict::new(&found, check_node(&found)), &load.points, &VecDeque::new(), now_ms)
    }
}

/// Answers browsers with the page, and other clients with a list of the paths.
async fn index(State(own): State<Own>, headers: HeaderMap) -> Response {
    let accepts =
        |value: &axum::http::HeaderValue| value.to_str().is_ok_and(|text| text.contains("text/html"));
    match headers.get_all(ACCEPT).iter().any(accepts) {
        true => page("", &own.view(&mut Load::default()).await),
        false => INDEX.into_response(),
    }
}

async fn events(State(own): State<Own>) -> Response {
    Sse::new(async_stream::stream! {
        let mut load = Load::default();
        loop {
            yield Ok::<_, Infallible>(Event::default().data(own.view(&mut load).await));
            own.clock.sleep(LOOK_EVERY).await;
        }
    })
    .into_response()
}
