//! The floor: the least work that any store with these connections and this durability has to do.
//!
//! A get is answered with a constant by one process, which does not confirm its leadership. A put is appended to a preallocated
//! file by three processes, with group commit, and answered once two of them have fsynced it. There is no state machine, no
//! checksum, no encoding and no failure handling.
//!
//! A request is a four-byte length, followed by a put's key and value. A length of 0 is a get.

pub mod server;

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Mutex;

use super::load::Store;

/// A connection with one request in flight.
#[derive(Clone)]
pub struct Floor {
    stream: Arc<Mutex<TcpStream>>,
    value_bytes: usize,
}

/// Connects to the leader, whose gets return `value_bytes` bytes.
pub async fn connect(leader: SocketAddr, value_bytes: usize) -> Result<Floor, String> {
    let stream =
        TcpStream::connect(leader).await.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
    Ok(Floor { stream: Arc::new(Mutex::new(stream.map_err(failed)?)), value_bytes })
}

fn failed(error: std::io::Error) -> String {
    format!("floor: {error}")
}

impl Floor {
    async fn call(&self, request: &[u8], reply_bytes: usize) -> Result<Bytes, String> {
        let mut stream = self.stream.lock().await;
        stream.write_all(request).await.map_err(failed)?;
        // The spare byte makes the read a short one, after which tokio does not try another read before the next event.
        let mut reply = Vec::with_capacity(reply_bytes + 1);
        while reply.len() < reply_bytes {
            if stream.read_buf(&mut reply).await.map_err(failed)? == 0 {
                return Err(failed(std::io::ErrorKind::UnexpectedEof.into()));
            }
        }
        Ok(reply.into())
    }
}

impl Store for Floor {
    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), String> {
        let length = ((key.len() + value.len()) as u32).to_be_bytes();
        self.call(&[&length, &key[..], &value].concat(), 1).await.map(drop)
    }

    async fn get(&self, _: Bytes) -> Result<Option<Bytes>, String> {
        self.call(&[0; 4], self.value_bytes).await.map(Some)
    }
}
