//! A server of etcd's API that answers immediately, without storage or peers. Its rate is the limit of the client and of HTTP/2.

use std::net::SocketAddr;

use bytes::Bytes;
use eraft_node::service::grpc_frame;
use tokio::net::{TcpListener, TcpStream};
use tonic::codegen::http::{HeaderMap, HeaderName, HeaderValue, Response, header::CONTENT_TYPE};

use super::api::batching::Batching;
use super::etcd_client::{Pair, RangeResponse};

#[derive(clap::Args)]
pub struct Args {
    listen: SocketAddr,
}

/// Answers every range with `value`, and every other call with an empty message.
pub async fn run(args: &Args, value: Bytes) -> std::io::Result<()> {
    let found = grpc_frame(&RangeResponse { pairs: vec![Pair { value }] });
    let listener = TcpListener::bind(args.listen).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        tokio::spawn(serve(stream, found.clone()));
    }
}

async fn serve(stream: TcpStream, found: Bytes) -> Result<(), h2::Error> {
    let mut connection = h2::server::Builder::new()
        .initial_connection_window_size(4 << 20)
        .handshake(Batching::new(stream))
        .await?;
    while let Some((request, mut respond)) = connection.accept().await.transpose()? {
        let message =
            if request.uri().path().ends_with("Range") { found.clone() } else { Bytes::from_static(&[0; 5]) };
        tokio::spawn(async move {
            let mut body = request.into_body();
            while let Some(data) = body.data().await {
                body.flow_control().release_capacity(data?.len())?;
            }
            let mut head = Response::new(());
            head.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
            let mut response = respond.send_response(head, false)?;
            response.send_data(message, false)?;
            response.send_trailers(HeaderMap::from_iter([(
                HeaderName::from_static("grpc-status"),
                HeaderValue::from(0),
            )]))
        });
    }
    Ok(())
}
