//! A TCP relay in front of a member's peer port. Unlike the network's faults, it affects only the connections to that port.

use std::sync::Mutex;
use std::time::Duration;

use eraft_testbed::{Error, NodeId};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::{PORT, lock};

/// The port on which a member listens behind its relay.
pub const INNER_PORT: u16 = PORT + 2;

#[derive(Clone, Copy)]
pub enum Disturbance {
    /// Delays all that the member's peers send.
    Lag(Duration),
    /// Closes the connection that carries the next gRPC call, which is lost.
    LoseCall,
}

pub static DISTURBED: Mutex<Option<(NodeId, Disturbance)>> = Mutex::new(None);

pub async fn run(member: NodeId) -> Result<(), Error> {
    let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
    loop {
        if let Ok((caller, _)) = listener.accept().await {
            tokio::spawn(forward(member, caller));
        }
    }
}

/// Returns `None` if the piece is lost.
fn delay_of_piece(member: NodeId, is_grpc: bool) -> Option<Duration> {
    let mut disturbed = lock(&DISTURBED);
    match *disturbed {
        Some((at, Disturbance::Lag(lag))) if at == member => Some(lag),
        Some((at, Disturbance::LoseCall)) if at == member && is_grpc => {
            *disturbed = None;
            None
        }
        _ => Some(Duration::ZERO),
    }
}

async fn forward(member: NodeId, mut caller: TcpStream) -> std::io::Result<()> {
    let mut callee = TcpStream::connect(("127.0.0.1", INNER_PORT)).await?;
    let (mut from_caller, mut to_caller) = caller.split();
    let (mut from_callee, mut to_callee) = callee.split();
    let (queue, mut queued) = mpsc::unbounded_channel();
    let receive = async {
        let mut is_grpc = false;
        let mut buffer = vec![0; 16 << 10];
        while let length @ 1.. = from_caller.read(&mut buffer).await? {
            is_grpc |= buffer.starts_with(b"PRI ");
            let Some(delay) = delay_of_piece(member, is_grpc) else { break };
            let _ = queue.send((Instant::now() + delay, buffer[..length].to_vec()));
        }
        Ok(())
    };
    let deliver = async {
        while let Some((due, piece)) = queued.recv().await {
            sleep_until(due).await;
            to_callee.write_all(&piece).await?;
        }
        Ok(())
    };
    tokio::select! {
        biased;
        ended = deliver => ended,
        ended = receive => ended,
        ended = tokio::io::copy(&mut from_callee, &mut to_caller) => ended.map(drop),
    }
}
