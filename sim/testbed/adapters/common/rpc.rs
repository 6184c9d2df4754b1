//! A minimal RPC transport for the async adapters: one line of JSON per request and per response, over TCP.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

pub const PORT: u16 = 7000;

type Connection = BufReader<TcpStream>;

async fn write(connection: &mut Connection, value: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    connection.write_all(&line).await
}

async fn read<T: DeserializeOwned>(connection: &mut Connection) -> io::Result<T> {
    let mut line = Vec::new();
    connection.read_until(b'\n', &mut line).await?;
    Ok(serde_json::from_slice(&line)?)
}

/// One idle connection per endpoint. A call that fails or is cancelled drops its connection.
#[derive(Clone, Default)]
pub struct Pool(Arc<Mutex<HashMap<String, Connection>>>);

impl Pool {
    /// A restart of the peer breaks an idle connection. It is checked first, because a request must not be sent twice.
    fn take(&self, endpoint: &str) -> Option<Connection> {
        let mut idle = self.0.lock().expect("no panic");
        let is_open = |it: &Connection| {
            it.get_ref().try_read(&mut [0]).is_err_and(|it| it.kind() == io::ErrorKind::WouldBlock)
        };
        idle.remove(endpoint).filter(is_open)
    }

    pub async fn call<T: DeserializeOwned>(&self, endpoint: &str, request: &impl Serialize) -> io::Result<T> {
        let mut connection = match self.take(endpoint) {
            Some(connection) => connection,
            None => BufReader::new(TcpStream::connect(endpoint).await?),
        };
        write(&mut connection, request).await?;
        let Response::Reply(response) = read(&mut connection).await?;
        self.0.lock().expect("no panic").insert(endpoint.to_owned(), connection);
        Ok(serde_json::from_value(response)?)
    }
}

/// The wrapper names responses in the timeline.
#[derive(Serialize, serde::Deserialize)]
enum Response {
    Reply(serde_json::Value),
}

pub fn json(value: impl Serialize) -> serde_json::Value {
    serde_json::to_value(value).expect("JSON")
}

/// Answers requests until the process exits.
pub async fn serve<Request, F>(handle: impl Fn(Request) -> F + Clone + Send + 'static) -> io::Result<()>
where
    Request: DeserializeOwned + Send,
    F: Future<Output = serde_json::Value> + Send,
{
    let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
    loop {
        let (mut connection, handle) = (BufReader::new(listener.accept().await?.0), handle.clone());
        tokio::spawn(async move {
            while let Ok(request) = read(&mut connection).await {
                let response = Response::Reply(handle(request).await);
                if write(&mut connection, &response).await.is_err() {
                    return;
                }
            }
        });
    }
}
