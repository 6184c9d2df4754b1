//! The HTTP and gRPC APIs and the admin port of a node and a gateway, with correct, wrong and silent callers.
//!
//! Each operation is a conversation about its own key, so every answer is known in advance. A conversation ends early if the
//! server is unavailable.

mod grpc;
mod rest;

use std::time::Duration;

use eraft_base::mutants::Mutants;
use eraft_node::process::logging::LogFormat;
use eraft_node::process::telemetry;
use eraft_testbed::{Call, Client, Error, Node, RequestId, Rng, Sim, Test, Workload, oracles};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::{PORT, command, setup};

const ADMIN_PORT: u16 = 9001;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Conversation {
    Http,
    HttpWait,
    HttpMistakes,
    Grpc,
    AdminPages,
    /// Sends this many bytes of a request, and waits until the server closes the connection.
    Silent(usize),
}

impl Workload for Conversation {
    type Op = Self;
    type Ret = ();

    fn generate(rng: &mut Rng, _: RequestId) -> Option<Self> {
        let silent = Self::Silent(rng.pick(&[0, 1, 20]));
        Some(rng.pick(&[
            Self::Http,
            Self::HttpWait,
            Self::HttpMistakes,
            Self::Grpc,
            Self::AdminPages,
            silent,
        ]))
    }
}

pub fn test(name: &str, mutants: Mutants) -> Test {
    let setup = async move || {
        setup::process_with_log(mutants, "debug", LogFormat::Json).await?;
        // The node is no collector, so every export of spans fails.
        Ok(telemetry::start(&format!("http://n1:{PORT}").parse()?, 0.2)?)
    };
    Sim::tokio(name)
        .setup(move || async move { setup().await })
        .nodes(1, host)
        .spares(1)
        .clients(2, async |client: Client<Conversation>| client.run(converse).await)
        .operations(16)
        // A server closes a silent connection after 10 s.
        .timeout(Duration::from_secs(12))
        .faults(["node.crash", "node.kill", "node.pause", "net.*", "disk.slow"])
        .check(oracles::recovers_within(Duration::from_secs(3)))
        .into()
}

async fn host(node: Node) -> Result<(), Error> {
    let (storage, limits) = (command::storage_flags(&node), "--value-bytes-max 4KiB");
    command::serve(match node.id() {
        1 => format!(
            "serve kv --insecure --id 1 --cluster n1:{PORT} --admin 0.0.0.0:{ADMIN_PORT} {storage} {limits}"
        ),
        id => format!(
            "gateway --insecure --listen 0.0.0.0:{PORT} --allowed-hosts n{id} --endpoints n1:{PORT} {limits}"
        ),
    })
    .await
}

async fn converse(call: Call<Conversation>) -> Result<(), Error> {
    let (server, key) = (format!("n{}:{PORT}", 1 + call.id % 2), format!("key-{}-", call.id));
    match call.op {
        Conversation::Http => rest::use_key(&server, &key).await,
        Conversation::HttpWait => rest::wait_for_key(&server, &key).await,
        Conversation::HttpMistakes => rest::make_mistakes(&server, &key).await,
        Conversation::Grpc => grpc::use_key(&server, &key).await,
        Conversation::AdminPages => rest::read_admin_pages(ADMIN_PORT).await,
        Conversation::Silent(bytes) => {
            let mut stream = TcpStream::connect(server).await?;
            stream.write_all(&b"GET /v1/health HTTP/1.1\r\n"[..bytes]).await?;
            // A reset also closes the connection.
            let _ = stream.read_to_end(&mut Vec::new()).await;
            Ok(())
        }
    }
}
