//! The clients. Each list of the workload is a value of comma-terminated numbers.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use eraft::client::{self, Store};
use eraft::env::caller::Role;
use eraft_testbed::workloads::{ListOp, Lists};
use eraft_testbed::{Call, Client, Error, Rejected, reachable};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;

use crate::{JOINER, PORT, endpoints, security};

/// The appends that have been acknowledged, as keys and elements.
pub static ACKNOWLEDGED: Mutex<BTreeSet<(u64, u64)>> = Mutex::new(BTreeSet::new());

pub fn elements(value: &[u8]) -> Vec<u64> {
    // A corrupt element becomes one that nobody has written.
    String::from_utf8_lossy(value)
        .split_terminator(',')
        .map(|element| element.parse().unwrap_or(u64::MAX))
        .collect()
}

pub async fn run(client: Client<Lists>) -> Result<(), Error> {
    let has_tls = client.setting(security::SETTING.0, security::SETTING.1);
    let (link, store) = (security::environment(Role::Client, has_tls)?.link, OnceCell::new());
    client
        .run(async move |call| {
            let result = if !has_tls && call.id % 3 == 0 {
                over_http(&call).await
            } else {
                let connect = || {
                    Store::builder(endpoints(1..=JOINER))
                        .tls(link.clone())
                        .timeout(Duration::from_secs(4))
                        .connect()
                };
                natively(store.get_or_try_init(connect).await?, call.op).await?
            };
            if let ListOp::Append { key, element } = call.op {
                ACKNOWLEDGED.lock().expect("no panic").insert((key, element));
            }
            Ok(result)
        })
        .await
}

async fn natively(store: &Store, op: ListOp) -> Result<Option<Vec<u64>>, Error> {
    let result = match op {
        ListOp::Read { key } => {
            store.get(key.to_string()).await.map(|value| Some(elements(&value.unwrap_or_default())))
        }
        ListOp::Append { key, element } => {
            store.append(key.to_string(), format!("{element},")).await.map(|()| None)
        }
    };
    result.map_err(|error| {
        if matches!(error, client::Error::NotExecuted { .. }) { Rejected.into() } else { error.into() }
    })
}

/// Tries the nodes in turn, as a load balancer would. The idempotency key makes that safe for an append.
async fn over_http(call: &Call<Lists>) -> Option<Vec<u64>> {
    let (line, body) = match call.op {
        ListOp::Read { key } => (format!("GET /v1/kv/{key} HTTP/1.0"), String::new()),
        ListOp::Append { key, element } => {
            (format!("POST /v1/append/{key} HTTP/1.0\r\nIdempotency-Key: {}", call.id), format!("{element},"))
        }
    };
    let mut node = call.node;
    loop {
        let request = format!("{line}\r\nHost: n{node}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let response = tokio::time::timeout(Duration::from_millis(500), exchange(node, &request)).await;
        match (call.op, response.ok().flatten()) {
            (ListOp::Read { .. }, Some((200, value))) => return Some(elements(value.as_bytes())),
            (ListOp::Read { .. }, Some((404, _))) => return Some(Vec::new()),
            (ListOp::Append { .. }, Some((204, _))) => {
                reachable!("an append succeeds over HTTP");
                return None;
            }
            _ => tokio::time::sleep(Duration::from_millis(50)).await,
        }
        node = node % JOINER + 1;
    }
}

/// Returns the status and the body of a complete response.
async fn exchange(node: u64, request: &str) -> Option<(u16, String)> {
    let (mut stream, mut response) =
        (TcpStream::connect((format!("n{node}"), PORT)).await.ok()?, String::new());
    stream.write_all(request.as_bytes()).await.ok()?;
    stream.read_to_string(&mut response).await.ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap_or("0");
    (length.parse() == Ok(body.len())).then_some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
}
