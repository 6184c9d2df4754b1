//! Decodes and encodes the typed API's small calls and its watches.
//!
//! tonic treats a unary call as two streams, each with an 8 KiB buffer and several header maps. For a small key that costs more
//! than executing the call. A watch would keep a buffer of the size of its last value. Scans, and all calls that use compression,
//! are left to tonic.

use std::convert::Infallible;
use std::future::ready;
use std::task::{Context, Poll};

use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Request, Response};
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::server::NamedService;

use super::grpc::{Calling, trailers, typed_method};
use crate::service::gateway::Gateway;
use crate::service::gateway::grpc::KeyValueService;
use eraft_env::BoxFuture;
use eraft_proto::api::coordination_server::{Coordination as _, CoordinationServer};
use eraft_proto::api::key_value_server::{KeyValue as _, KeyValueServer};
use eraft_proto::api::locks_server::{Locks as _, LocksServer};
use eraft_proto::api::prefixes_server::PrefixesServer;

/// A message is preceded by a compression flag and its length.
pub const PREFIX_BYTES: usize = 5;

/// The server of one service of `proto/api.proto`. `G` is the server that tonic has generated for it.
#[derive(Clone)]
pub struct TypedServer<G> {
    service: KeyValueService,
    generated: G,
    message_bytes_max: usize,
}

/// A method of a service.
type Method<Q, A> = for<'a> fn(
    &'a KeyValueService,
    tonic::Request<Q>,
) -> futures_util::future::BoxFuture<'a, Result<tonic::Response<A>, Status>>;

impl TypedServer<KeyValueServer<KeyValueService>> {
    pub fn key_value(gateway: Gateway) -> Self {
        let message_bytes_max = gateway.message_bytes_max();
        let service = KeyValueService::new(gateway);
        let generated = KeyValueServer::new(service.clone()).max_decoding_message_size(message_bytes_max);
        Self { service, generated, message_bytes_max }
    }
}

impl TypedServer<CoordinationServer<KeyValueService>> {
    pub fn coordination(gateway: Gateway) -> Self {
        let message_bytes_max = gateway.transaction_bytes_max();
        let service = KeyValueService::new(gateway);
        let generated = CoordinationServer::new(service.clone()).max_decoding_message_size(message_bytes_max);
        Self { service, generated, message_bytes_max }
    }
}

impl TypedServer<LocksServer<KeyValueService>> {
    pub fn locks(gateway: Gateway) -> Self {
        let message_bytes_max = gateway.message_bytes_max();
        let service = KeyValueService::new(gateway);
        let generated = LocksServer::new(service.clone()).max_decoding_message_size(message_bytes_max);
        Self { service, generated, message_bytes_max }
    }
}

impl TypedServer<PrefixesServer<KeyValueService>> {
    pub fn prefixes(gateway: Gateway) -> Self {
        // A cursor contains a key.
        let message_bytes_max = gateway.message_bytes_max() + gateway.options().key_bytes_max;
        let service = KeyValueService::new(gateway);
        let generated = PrefixesServer::new(service.clone()).max_decoding_message_size(message_bytes_max);
        Self { service, generated, message_bytes_max }
    }
}

impl<G> TypedServer<G> {
    fn unary<Q, A>(&self, request: Request<Incoming>, method: Method<Q, A>) -> Calling
    where
        Q: Message + Default + 'static,
        A: Message + 'static,
    {
        self.serve(request, method, |answer| respond(&answer))
    }

    fn serve<Q, A>(
        &self,
        request: Request<Incoming>,
        method: Method<Q, A>,
        encode: fn(A) -> Response<Body>,
    ) -> Calling
    where
        Q: Message + Default + 'static,
        A: 'static,
    {
        let (service, bytes_max) = (self.service.clone(), self.message_bytes_max);
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let answer = match receive(body, bytes_max).await {
                Ok(message) => {
                    method(&service, tonic::Request::from_http(Request::from_parts(head, message))).await
                }
                Err(status) => Err(status),
            };
            Ok(answer.map_or_else(Status::into_http, |answer| encode(answer.into_inner())))
        })
    }
}

impl<G: NamedService> NamedService for TypedServer<G> {
    const NAME: &'static str = G::NAME;
}

impl<G: Service<Request<Incoming>, Future = Calling>> Service<Request<Incoming>> for TypedServer<G> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Calling {
        let is_plain = request.headers().get("grpc-encoding").is_none_or(|encoding| encoding == "identity");
        match typed_method(&request).filter(|_| is_plain) {
            Some("Get") => self.unary(request, |service, request| service.get(request)),
            Some("Put") => self.unary(request, |service, request| service.put(request)),
            Some("Append") => self.unary(request, |service, request| service.append(request)),
            Some("Delete") => self.unary(request, |service, request| service.delete(request)),
            Some("Watch") => {
                self.serve(request, |service, request| service.watch(request), respond_with_stream)
            }
            Some("Transact") => self.unary(request, |service, request| service.transact(request)),
            Some("GetEntry") => self.unary(request, |service, request| service.get_entry(request)),
            Some("Grant") => self.unary(request, |service, request| service.grant(request)),
            Some("Renew") => self.unary(request, |service, request| service.renew(request)),
            Some("Revoke") => self.unary(request, |service, request| service.revoke(request)),
            Some("Lock") => self.unary(request, |service, request| service.lock(request)),
            Some("WatchPrefix") => {
                self.serve(request, |service, request| service.watch_prefix(request), respond_with_stream)
            }
            _ => self.generated.call(request),
        }
    }
}

/// Reads a request body that consists of one message. The status codes are those that tonic uses.
async fn receive<M, B>(mut body: B, bytes_max: usize) -> Result<M, Status>
where
    M: Message + Default,
    B: hyper::body::Body<Data = Bytes, Error: std::error::Error + Send + Sync + 'static> + Unpin,
{
    let (mut input, mut expected) = (BytesMut::new(), None);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Status::from_error(Box::new(error)))?;
        input.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        let Some(&[is_compressed, length @ ..]) = input.first_chunk::<PREFIX_BYTES>() else { continue };
        let length = u32::from_be_bytes(length) as usize;
        if is_compressed != 0 {
            return Err(Status::internal("the message is compressed, but the call has no grpc-encoding"));
        } else if length > bytes_max {
            return Err(Status::out_of_range(format!(
                "the message has {length} bytes; at most {bytes_max} are allowed"
            )));
        } else if input.len() > PREFIX_BYTES + length {
            return Err(Status::internal("a unary call has more than one request message"));
        }
        expected = Some(PREFIX_BYTES + length);
    }
    if expected != Some(input.len()) {
        return Err(Status::internal("the request message is missing or incomplete"));
    }
    M::decode(input.freeze().slice(PREFIX_BYTES..)).map_err(|error| Status::internal(error.to_string()))
}

/// Returns the response of a successful call.
fn respond(message: &impl Message) -> Response<Body> {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    response(Body::new(Full::new(frame(message)).with_trailers(ready(Some(Ok(trailers))))))
}

/// Returns the response of a watch, which ends only with an error.
fn respond_with_stream<M: Message + 'static>(
    messages: BoxStream<'static, Result<M, Status>>,
) -> Response<Body> {
    response(Body::new(StreamBody::new(messages.map(|message| match message {
        Ok(message) => Ok(Frame::data(frame(&message))),
        Err(status) => trailers(&status),
    }))))
}

/// Encodes `message` with the prefix of gRPC.
pub fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut output = Vec::with_capacity(PREFIX_BYTES + length);
    output.put_u8(0);
    output.put_u32(u32::try_from(length).expect("the size of a value is limited"));
    message.encode(&mut output).expect("a vector grows as needed");
    output.into()
}

fn response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;
    use eraft_env::random::Draws;
    use eraft_proto::api::PutRequest;

    const BYTES_MAX: usize = 20;

    fn put() -> PutRequest {
        PutRequest { key: "key".into(), value: "value".into(), ..PutRequest::default() }
    }

    async fn framed(message: &PutRequest) -> Vec<u8> {
        respond(message).into_body().collect().await.expect("a body").to_bytes().to_vec()
    }

    async fn receive_in_chunks(input: &[u8], chunk_bytes: usize) -> Result<PutRequest, Code> {
        let frame = |chunk| Ok::<_, Infallible>(Frame::data(Bytes::copy_from_slice(chunk)));
        let body = StreamBody::new(futures_util::stream::iter(input.chunks(chunk_bytes).map(frame)));
        receive(body, BYTES_MAX).await.map_err(|status| status.code())
    }

    #[tokio::test]
    async fn receive_accepts_a_message_in_frames_of_any_size() {
        for message in [put(), PutRequest::default()] {
            let input = framed(&message).await;
            for chunk_bytes in 1..=input.len() {
                assert_eq!(receive_in_chunks(&input, chunk_bytes).await, Ok(message.clone()));
            }
        }
    }

    #[tokio::test]
    async fn receive_rejects_anything_but_one_uncompressed_message() {
        let input = framed(&put()).await;
        let compressed = [&[1], &input[1..]].concat();
        let truncated = (0..input.len()).map(|length| input[..length].to_vec());
        for invalid in truncated.chain([input.repeat(2), compressed, vec![0, 0, 0, 0, 1, 0xff]]) {
            assert_eq!(receive_in_chunks(&invalid, 3).await, Err(Code::Internal), "{invalid:?}");
        }
    }

    #[tokio::test]
    async fn receive_rejects_an_oversize_message_by_its_prefix() {
        assert_eq!(receive_in_chunks(&[0, 0, 0, 0, BYTES_MAX as u8 + 1], 5).await, Err(Code::OutOfRange));
    }

    #[tokio::test]
    async fn receive_result_is_independent_of_framing_for_corrupted_input() {
        let (input, mut draws) = (framed(&put()).await, Draws::new(1, "unary").site("corruption", 0));
        for _ in 0..500 {
            let (mut draw, mut input) = (draws.next(), input.clone());
            let position = draw.below(input.len() as u64) as usize;
            input[position] = draw.below(256) as u8;
            assert_eq!(receive_in_chunks(&input, 1).await, receive_in_chunks(&input, 64).await, "{input:?}");
        }
    }
}
