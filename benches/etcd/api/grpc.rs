//! A minimal gRPC client connection, directly on HTTP/2.

use std::fmt::Display;
use std::net::SocketAddr;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use prost::Message;
use tonic::codegen::http::header::{CONTENT_TYPE, HeaderMap, HeaderValue, TE};
use tonic::codegen::http::{Method, Request, Uri};

use super::batching::Batching;

/// The flow control window, which is large enough never to delay a response.
const WINDOW_BYTES: u32 = 4 << 20;
/// A message is preceded by a compression flag and its length.
const PREFIX_BYTES: usize = 5;

/// Clones share the connection.
#[derive(Clone)]
pub struct Connection {
    sender: SendRequest<Bytes>,
    address: SocketAddr,
}

/// The request messages of one call.
pub struct Requests(SendStream<Bytes>);

/// The response messages of one call.
pub struct Responses {
    stream: RecvStream,
    input: BytesMut,
}

fn failed(error: impl Display) -> String {
    format!("gRPC: {error}")
}

fn check_status(headers: &HeaderMap) -> Result<(), String> {
    match headers.get("grpc-status") {
        Some(status) if status == "0" => Ok(()),
        _ => Err(failed(format_args!("the call failed: {headers:?}"))),
    }
}

impl Connection {
    pub async fn open(address: SocketAddr) -> Result<Self, String> {
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (sender, connection) =
            builder.handshake(Batching::new(super::connect(address).await?)).await.map_err(failed)?;
        tokio::spawn(connection);
        Ok(Self { sender, address })
    }

    /// Returns the URI of a method such as `package.Service/Method`.
    pub fn method(&self, name: &str) -> Result<Uri, String> {
        format!("http://{}/{name}", self.address).parse().map_err(failed)
    }

    /// Starts a call with one request message.
    pub async fn call(&self, method: &Uri, message: impl Message) -> Result<Responses, String> {
        Ok(self.stream(method, message, true).await?.1)
    }

    /// Starts a call with its first request message.
    pub async fn stream(
        &self,
        method: &Uri,
        message: impl Message,
        is_last: bool,
    ) -> Result<(Requests, Responses), String> {
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = method.clone();
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        request.headers_mut().insert(TE, HeaderValue::from_static("trailers"));
        let mut sender = self.sender.clone().ready().await.map_err(failed)?;
        let (response, body) = sender.send_request(request, false).map_err(failed)?;
        let mut requests = Requests(body);
        requests.send(message, is_last)?;

        let (head, stream) = response.await.map_err(failed)?.into_parts();
        // A call that fails before its first message has its status in the headers.
        if !head.status.is_success() || head.headers.contains_key("grpc-status") {
            check_status(&head.headers)?;
        }
        Ok((requests, Responses { stream, input: BytesMut::new() }))
    }

    pub async fn unary<R: Message + Default>(
        &self,
        method: &Uri,
        message: impl Message,
    ) -> Result<R, String> {
        let mut responses = self.call(method, message).await?;
        let response = responses.next().await?;
        responses.finish().await?;
        Ok(response)
    }
}

impl Requests {
    pub fn send(&mut self, message: impl Message, is_last: bool) -> Result<(), String> {
        let length = message.encoded_len();
        let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
        frame.put_u8(0);
        frame.put_u32(u32::try_from(length).map_err(failed)?);
        message.encode(&mut frame).map_err(failed)?;
        self.0.send_data(frame.freeze(), is_last).map_err(failed)
    }
}

impl Responses {
    /// Reads the next message. The end of the stream is an error.
    pub async fn next<R: Message + Default>(&mut self) -> Result<R, String> {
        loop {
            let length = self.input.get(1..PREFIX_BYTES).map(|mut length| length.get_u32() as usize);
            if let Some(length) = length.filter(|length| self.input.len() >= PREFIX_BYTES + length) {
                self.input.advance(PREFIX_BYTES);
                return R::decode(self.input.split_to(length).freeze()).map_err(failed);
            }
            let Some(data) = self.stream.data().await else {
                self.finish().await?;
                return Err(failed("the call ended without the expected message"));
            };
            let data = data.map_err(failed)?;
            self.stream.flow_control().release_capacity(data.len()).map_err(failed)?;
            self.input.extend_from_slice(&data);
        }
    }

    /// Reads the trailers and checks the status.
    async fn finish(&mut self) -> Result<(), String> {
        while let Some(data) = self.stream.data().await {
            if !data.map_err(failed)?.is_empty() {
                return Err(failed("the call returned an extra message"));
            }
        }
        check_status(&self.stream.trailers().await.map_err(failed)?.unwrap_or_default())
    }
}
