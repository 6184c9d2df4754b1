//! The client of this store, as programs use it.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use eraft_base::types::NodeId;
use eraft_client::{Client, ClientOptions, Outcome};
use eraft_proto::admin::StatusRequest;
use eraft_proto::admin::admin_client::AdminClient;

use super::load::Store;

#[derive(Clone)]
pub struct Eraft(Arc<Client>);

/// Creates a client of the nodes at `addresses`. The client discovers the leader automatically.
pub fn connect(addresses: &[SocketAddr]) -> Result<Eraft, String> {
    let nodes = (1..).map(NodeId).zip(addresses.iter().copied()).collect();
    let surroundings = eraft_node::process::surroundings("bench-etcd").map_err(|error| error.to_string())?;
    Ok(Eraft(Arc::new(Client::new(ClientOptions::new(nodes), surroundings, None))))
}

/// Returns the address of the node that is the leader now.
pub async fn leader(addresses: &[SocketAddr]) -> Result<SocketAddr, String> {
    for address in addresses {
        let Ok(mut admin) = AdminClient::connect(format!("http://{address}")).await else { continue };
        if admin.get_status(StatusRequest {}).await.is_ok_and(|status| status.get_ref().role == "leader") {
            return Ok(*address);
        }
    }
    Err("eraft has no leader".to_owned())
}

fn done<T>(outcome: Outcome<T>) -> Result<T, String> {
    match outcome {
        Outcome::Ok(result) => Ok(result),
        Outcome::Refused(refused) => Err(format!("eraft rejected the request: {}", refused.detail)),
        Outcome::Unknown(detail) => Err(format!("eraft: {detail}")),
    }
}

impl Store for Eraft {
    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), String> {
        done(self.0.put(key, value).await)
    }

    async fn get(&self, key: Bytes) -> Result<Option<Bytes>, String> {
        done(self.0.get(key).await)
    }
}
