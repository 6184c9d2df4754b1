//! Decodes requests and encodes responses, as gRPC or as the JSON of etcd's gateway.

use std::convert::Infallible;

use axum::body::Body;
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt as _};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, StatusCode};
use prost::Message;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tonic::{Code, Status};

use crate::error::{Error, Result};
use eraft_node::service::{GRPC_PREFIX_BYTES as PREFIX_BYTES, grpc_frame};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Grpc,
    Json,
}

/// A message of a stream, which may be costly to build.
pub trait Outgoing: Send + 'static {
    /// Roughly the size that it will have.
    fn bytes(&self) -> usize;
    fn encode_as(self, format: Format) -> Bytes;
}

impl<M: Message + serde::Serialize + 'static> Outgoing for M {
    fn bytes(&self) -> usize {
        self.encoded_len()
    }

    fn encode_as(self, format: Format) -> Bytes {
        format.encode(&self)
    }
}

/// The fields of requests that JSON has in base64.
const BYTES_FIELDS: [&str; 5] = ["key", "value", "range_end", "rangeEnd", "name"];

/// The messages in the body of a request.
pub struct Requests {
    body: Body,
    format: Format,
    message_bytes_max: usize,
    buffer: BytesMut,
    scanner: Scanner,
}

/// Finds the end of a JSON object that arrives in pieces, without parsing any piece twice.
#[derive(Default)]
struct Scanner {
    scanned: usize,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Scanner {
    fn end(&mut self, input: &[u8]) -> Option<usize> {
        while let Some(byte) = input.get(self.scanned) {
            self.scanned += 1;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' if self.is_in_string => self.is_escaped = true,
                b'"' => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string => {}
                b'{' => self.depth += 1,
                b'}' if self.depth > 1 => self.depth -= 1,
                b'}' => return Some(std::mem::take(self).scanned),
                _ => {}
            }
        }
        None
    }
}

/// Rewrites what etcd's gateway allows but the generated code does not: `null`, integers such as `5.0`, and line breaks in base64.
fn normalize(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            for (name, value) in fields {
                match value {
                    Value::String(text) if BYTES_FIELDS.contains(&name.as_str()) && text.contains('\n') => {
                        text.retain(|character| !matches!(character, '\r' | '\n'))
                    }
                    other => normalize(other),
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(normalize),
        Value::Number(number) if number.is_f64() => {
            if let Some(whole) = number.as_f64().filter(|number| number.fract() == 0.0 && number.abs() < 9e15)
            {
                *value = (whole as i64).into();
            }
        }
        _ => {}
    }
}

fn malformed(reason: impl ToString) -> Error {
    Error::Malformed(reason.to_string())
}

impl Requests {
    pub fn new(body: Body, format: Format, message_bytes_max: usize) -> Self {
        Self { body, format, message_bytes_max, buffer: BytesMut::new(), scanner: Scanner::default() }
    }

    /// Returns the next message, or `None` at the end of the body. Cancel safe.
    pub async fn next<M: Message + Default + DeserializeOwned>(&mut self) -> Result<Option<M>> {
        if self.format == Format::Grpc {
            return self.next_grpc().await;
        }
        let Some(text) = self.next_bytes().await? else { return Ok(None) };
        let mut value: Value = serde_json::from_slice(&text).map_err(malformed)?;
        normalize(&mut value);
        let message = M::deserialize(&value).map_err(malformed)?;
        self.check_size(message.encoded_len()).map(|()| Some(message))
    }

    pub async fn next_grpc<M: Message + Default>(&mut self) -> Result<Option<M>> {
        self.next_bytes().await?.map(|bytes| M::decode(bytes).map_err(malformed)).transpose()
    }

    /// Returns the only message. The gateway takes an empty body for an empty message.
    pub async fn only<M: Message + Default + DeserializeOwned>(mut self) -> Result<M> {
        let message = self.next().await?;
        // A body that is dropped before its end would reset the stream or close the connection.
        while self.body.frame().await.is_some_and(|frame| frame.is_ok()) {}
        message
            .or((self.format == Format::Json).then(M::default))
            .ok_or_else(|| malformed("it has no message"))
    }

    fn check_size(&self, bytes: usize) -> Result<()> {
        if bytes > self.message_bytes_max {
            Err(Error::MessageTooLarge(bytes, self.message_bytes_max))
        } else {
            Ok(())
        }
    }

    async fn next_bytes(&mut self) -> Result<Option<Bytes>> {
        loop {
            match (self.format, self.buffer.first_chunk::<PREFIX_BYTES>()) {
                (Format::Grpc, None) => {}
                (Format::Grpc, Some(&[0, length @ ..])) => {
                    let length = u32::from_be_bytes(length) as usize;
                    self.check_size(length)?;
                    if self.buffer.len() >= PREFIX_BYTES + length {
                        return Ok(Some(
                            self.buffer.split_to(PREFIX_BYTES + length).freeze().slice(PREFIX_BYTES..),
                        ));
                    }
                }
                (Format::Grpc, Some(_)) => {
                    return Err(Error::Unsupported("the compression of requests".to_owned()));
                }
                (Format::Json, _) => match self.scanner.end(&self.buffer) {
                    Some(end) => return Ok(Some(self.buffer.split_to(end).freeze())),
                    // Base64 and white space make a message longer, but not twice as long.
                    None => self.check_size(self.buffer.len() / 2)?,
                },
            }
            match self.body.frame().await {
                Some(frame) => self
                    .buffer
                    .extend_from_slice(frame.map_err(malformed)?.data_ref().map_or(&[], |data| data)),
                None if self.buffer.trim_ascii().is_empty() => return Ok(None),
                None => return Err(malformed("the body ends before its message is complete")),
            }
        }
    }
}

fn trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    let _ = status.add_header(&mut trailers);
    trailers
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown => StatusCode::INTERNAL_SERVER_ERROR,
        _ => StatusCode::BAD_REQUEST,
    }
}

impl Format {
    pub fn encode(self, message: &(impl Message + serde::Serialize)) -> Bytes {
        match self {
            Self::Grpc => grpc_frame(message),
            Self::Json => serde_json::to_vec(message).unwrap_or_default().into(),
        }
    }

    /// Encodes a message of a stream in one piece, because some clients take each HTTP chunk for one message.
    pub fn encode_item(self, message: impl Outgoing) -> Bytes {
        let encoded = message.encode_as(self);
        match self {
            Self::Grpc => encoded,
            Self::Json => [b"{\"result\":", &encoded[..], b"}\n"].concat().into(),
        }
    }

    fn response(self, body: Body) -> Response {
        let mut response = Response::new(body);
        let content_type = if self == Self::Grpc { "application/grpc" } else { "application/json" };
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        response
    }

    /// The response that has one encoded message.
    pub fn success(self, message: Bytes) -> Response {
        if self == Self::Json {
            return self.response(message.into());
        }
        let mut trailers = HeaderMap::with_capacity(1);
        trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
        self.response(Body::new(Full::new(message).with_trailers(std::future::ready(Some(Ok(trailers))))))
    }

    pub fn failure(self, code: Code, text: &str) -> Response {
        if self == Self::Grpc {
            return Status::new(code, text).into_http();
        }
        // Builds of etcd differ in the field that has the text, and so do clients.
        let mut response =
            self.response(json!({ "error": text, "code": code as i32, "message": text }).to_string().into());
        *response.status_mut() = http_status(code);
        response
    }

    /// The response that has the encoded `messages`, up to the first error.
    pub fn stream(self, messages: impl Stream<Item = Result<Bytes>> + Send + 'static) -> Response {
        let frames = async_stream::stream! {
            let (mut messages, mut status) = (std::pin::pin!(messages), Status::ok(""));
            while let Some(message) = messages.next().await {
                match message {
                    Ok(message) => yield Frame::data(message),
                    Err(error) => {
                        status = Status::new(error.code(), error.to_string());
                        break;
                    }
                }
            }
            if self == Self::Grpc {
                yield Frame::trailers(trailers(&status));
            } else if status.code() != Code::Ok {
                let (code, http) = (status.code() as i32, http_status(status.code()));
                let error = json!({
                    "code": code, "grpc_code": code, "http_code": http.as_u16(), "http_status": http.canonical_reason(),
                    "message": status.message(),
                });
                yield Frame::data(Bytes::from(format!("{}\n", json!({ "error": error }))));
            }
        };
        self.response(Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>))))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::proto::pb;

    /// Decodes `input` from pieces of `size` bytes, up to the first error.
    fn decode(format: Format, input: &[u8], size: usize) -> Vec<Result<pb::AuthenticateRequest>> {
        let pieces: Vec<_> = input.chunks(size).map(|piece| Ok::<_, Infallible>(piece.to_vec())).collect();
        let (mut requests, mut found) =
            (Requests::new(Body::from_stream(futures_util::stream::iter(pieces)), format, 200), Vec::new());
        while found.last().is_none_or(Result::is_ok)
            && let Some(next) = requests.next().now_or_never().expect("the body is complete").transpose()
        {
            found.push(next);
        }
        found
    }

    proptest! {
        #[test]
        fn requests_decode_however_they_are_split(
            names in vec(r#"[{}"\\a é]{0,6}"#, 0..4), size in 1..20_usize, damage in any::<(prop::sample::Index, u8)>(),
        ) {
            let messages: Vec<_> = names.into_iter().map(|name| pb::AuthenticateRequest { name, password: "}".to_owned() }).collect();
            for format in [Format::Grpc, Format::Json] {
                let mut input: Vec<u8> = messages.iter().flat_map(|message| format.encode(message)).collect();
                prop_assert_eq!(decode(format, &input, size), messages.iter().cloned().map(Ok).collect::<Vec<_>>());
                input.insert(damage.0.index(input.len() + 1), damage.1);
                prop_assert_eq!(decode(format, &input, size), decode(format, &input, 1));
            }
        }
    }

    #[test]
    fn json_takes_line_breaks_in_base64_and_refuses_an_unknown_operator() {
        let decode = |text: &'static str| {
            Requests::new(text.into(), Format::Json, 200).only::<pb::Compare>().now_or_never().unwrap()
        };
        assert_eq!(decode(r#"{"key":"YWJj\r\nZA==\n"}"#).unwrap().key, "abcd");
        for unknown in [r#"{"result":"not_equal"}"#, r#"{"result":9}"#, r#"{"target":"value"}"#] {
            assert!(matches!(decode(unknown), Err(Error::Malformed(_))), "{unknown}");
        }
    }

    #[test]
    fn requests_refuse_a_large_message_before_its_end() {
        assert_eq!(decode(Format::Grpc, &[0, 0, 0, 0, 201], 5), [Err(Error::MessageTooLarge(201, 200))]);
        assert_eq!(decode(Format::Json, &[b'{'; 500], 402), [Err(Error::MessageTooLarge(201, 200))]);
    }
}
