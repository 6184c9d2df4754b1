//! The workloads, which are the same source for each simulator. The including crate provides `net` and `time`.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{net, time};

/// The simulated length of a run.
pub const LENGTH: Duration = Duration::from_secs(600);
pub const LATENCY_MAX: Duration = Duration::from_millis(4);
const PING_EVERY: Duration = Duration::from_millis(10);
pub const IDLE_NODES: usize = 5;

pub async fn echo() -> io::Result<()> {
    let (mut stream, _) = net::TcpListener::bind("0.0.0.0:7000").await?.accept().await?;
    loop {
        let number = stream.read_u64().await?;
        stream.write_u64(number).await?;
        stream.flush().await?;
    }
}

/// The pace is fixed, so that the number of messages does not depend on how a simulator samples latencies.
pub async fn ping(server: &str) -> io::Result<()> {
    time::sleep(PING_EVERY).await;
    let (mut stream, mut ticks) = (net::TcpStream::connect(server).await?, time::interval(PING_EVERY));
    for number in 0.. {
        ticks.tick().await;
        stream.write_u64(number).await?;
        stream.flush().await?;
        assert_eq!(stream.read_u64().await?, number);
    }
    Ok(())
}

pub async fn idle() -> io::Result<()> {
    loop {
        time::sleep(Duration::from_millis(100)).await;
    }
}
