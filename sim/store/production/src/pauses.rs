//! Pauses a gateway while requests wait in its sockets, for longer than the cluster remembers their idempotency keys.
//!
//! The script requires that each acknowledged append has one effect, that a short pause loses no request, and that the gateway
//! serves new connections after a long one.

use std::time::Duration;

use eraft_base::mutants::Mutants;
use eraft_testbed::{Call, Client, Error, Node, RequestId, Rng, Script, Sim, Test, Workload};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::{PORT, command, http, setup};

const NODE: u64 = 1;
const GATEWAY: u64 = 2;

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Request {
    /// Appends a letter, which is also the idempotency key. The connection closes when the caller gives up.
    Append(char),
    /// The same through a proxy, which keeps the connection open.
    ProxiedAppend(char),
    /// Leaves a used connection idle, and sends an append on it a second later. The server must refuse that, and not reset the connection.
    AppendOnIdleConnection,
    Read,
}

impl Workload for Request {
    type Op = Self;
    type Ret = String;

    fn generate(_: &mut Rng, _: RequestId) -> Option<Self> {
        None
    }
}

pub fn test(name: &str, mutants: Mutants) -> Test {
    Sim::tokio(name)
        .setup(move || setup::process(mutants))
        .nodes(1, host)
        .spares(1)
        .clients(1, async |client: Client<Request>| client.run(send).await)
        .operations(0)
        .timeout(Duration::from_secs(15))
        .faults([])
        .script(pause_gateway)
        .into()
}

async fn host(node: Node) -> Result<(), Error> {
    command::serve(match node.id() {
        NODE => format!("serve kv --id 1 --cluster n1:{PORT} --insecure {}", command::storage_flags(&node)),
        id => {
            format!("gateway --listen 0.0.0.0:{PORT} --insecure --allowed-hosts n{id} --endpoints n1:{PORT}")
        }
    })
    .await
}

async fn send(call: Call<Request>) -> Result<String, Error> {
    let server = call.endpoint(PORT);
    let append = async |server: String, letter: char| {
        let key = format!("Idempotency-Key: {letter}");
        http::send(&server, "POST /v1/append/ledger", &[&key], &letter.to_string()).await
    };
    let response = match call.op {
        Request::Append(letter) => append(server, letter).await?,
        Request::ProxiedAppend(letter) => tokio::spawn(append(server, letter)).await??,
        Request::AppendOnIdleConnection => return append_on_idle_connection(server).await,
        Request::Read => http::send(&server, "GET /v1/kv/ledger", &[], "").await?,
    };
    if response.status < 300 { Ok(response.body) } else { Err(response.body.into()) }
}

async fn append_on_idle_connection(server: String) -> Result<String, Error> {
    let mut stream = TcpStream::connect(&server).await?;
    stream.write_all(format!("GET /v1/health HTTP/1.1\r\nHost: {server}\r\n\r\n").as_bytes()).await?;
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let append =
            format!("POST /v1/append/ledger HTTP/1.1\r\nHost: {server}\r\nContent-Length: 1\r\n\r\nx");
        stream.write_all(append.as_bytes()).await.expect("the kernel takes the request");
        let mut responses = String::new();
        let ended = stream.read_to_string(&mut responses).await;
        assert!(responses.contains("HTTP/1.1 503"), "a proxy would repeat the write: {ended:?}, {responses}");
    });
    Ok(String::new())
}

fn pause_gateway(script: &mut Script<'_, Request>) {
    script.sleep(Duration::from_secs(5));
    let pause = script.fault("node.pause", &[GATEWAY], 0);
    let waiting = script.request(GATEWAY, Request::Append('a'));
    script.sleep(Duration::from_secs(10));
    script.end(pause);
    assert!(script.wait_for_answer(waiting).is_some(), "a short pause has failed a write");

    assert!(
        script.call(GATEWAY, Request::AppendOnIdleConnection).is_some(),
        "the gateway accepts no connection"
    );
    script.sleep(Duration::from_millis(500));
    script.fault("node.pause", &[GATEWAY], 0);
    for request in [Request::Append('b'), Request::ProxiedAppend('c')] {
        assert_eq!(script.call(GATEWAY, request.clone()), None, "a paused gateway has answered");
        assert!(script.call(NODE, request).is_some(), "the node has failed a write");
    }
    script.sleep(Duration::from_secs(11 * 60));
    // The cluster has forgotten the keys if it executes this append again.
    script.call(NODE, Request::Append('a'));
    script.heal();
    script.sleep(Duration::from_secs(5));
    script.call(GATEWAY, Request::Append('d'));
    assert_eq!(script.call(NODE, Request::Read).as_deref(), Some("abcad"), "the ledger is wrong");
}
