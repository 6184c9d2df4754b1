//! Benchmarks of the APIs for applications. Both systems are driven by the same minimal HTTP/1.1 and gRPC connections,
//! because the load generator competes with the servers for the CPU.

pub mod batching;
pub mod grpc;
mod http;
pub mod stores;
pub mod throughput;
pub mod watches;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
enum Protocol {
    Http,
    Grpc,
}

impl Protocol {
    fn name(self) -> &'static str {
        match self {
            Self::Http => "HTTP",
            Self::Grpc => "gRPC",
        }
    }
}

/// Opens a TCP connection without Nagle's algorithm.
async fn connect(address: std::net::SocketAddr) -> Result<tokio::net::TcpStream, String> {
    let stream = tokio::net::TcpStream::connect(address).await;
    let stream = stream.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
    stream.map_err(|error| format!("connecting to {address}: {error}"))
}
