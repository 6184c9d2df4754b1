//! A minimal HTTP/1.1 client connection with keep-alive.

use std::fmt::Display;
use std::io::Write as _;
use std::net::SocketAddr;

use bytes::{Buf as _, Bytes, BytesMut};
use httparse::Status;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

pub struct Connection {
    stream: TcpStream,
    host: String,
    output: Vec<u8>,
    input: BytesMut,
}

pub struct Response {
    pub status: u16,
    pub body: Bytes,
}

impl Response {
    /// Returns the body if the response has the given status.
    pub fn with_status(self, status: u16) -> Result<Bytes, String> {
        if self.status == status {
            return Ok(self.body);
        }
        Err(format!("expected HTTP {status}, got {}: {}", self.status, String::from_utf8_lossy(&self.body)))
    }
}

fn failed(error: impl Display) -> String {
    format!("HTTP: {error}")
}

impl Connection {
    pub async fn open(address: SocketAddr) -> Result<Self, String> {
        let stream = super::connect(address).await?;
        Ok(Self { stream, host: address.to_string(), output: Vec::new(), input: BytesMut::new() })
    }

    /// Sends a request. `start` holds the parts of the method and the target. Each line of `headers` ends with CRLF.
    pub async fn send(&mut self, start: &[&[u8]], headers: &str, body: &[u8]) -> Result<(), String> {
        self.output.clear();
        start.iter().for_each(|part| self.output.extend_from_slice(part));
        write!(self.output, " HTTP/1.1\r\nHost: {}\r\n{headers}", self.host).map_err(failed)?;
        if !body.is_empty() {
            write!(self.output, "Content-Length: {}\r\n", body.len()).map_err(failed)?;
        }
        self.output.extend_from_slice(b"\r\n");
        self.output.extend_from_slice(body);
        self.stream.write_all(&self.output).await.map_err(failed)
    }

    /// Reads the next response.
    pub async fn receive(&mut self) -> Result<Response, String> {
        let (status, length) = loop {
            match self.take_head()? {
                Some(head) => break head,
                None => self.read().await?,
            }
        };
        let body = match length {
            Some(length) => self.take(length).await?,
            None => self.take_chunks().await?,
        };
        Ok(Response { status, body })
    }

    /// Consumes a complete response head. Returns the status, and the length of the body unless the body is chunked.
    fn take_head(&mut self) -> Result<Option<(u16, Option<usize>)>, String> {
        let mut headers = [httparse::EMPTY_HEADER; 32];
        let mut head = httparse::Response::new(&mut headers);
        let Status::Complete(size) = head.parse(&self.input).map_err(failed)? else { return Ok(None) };
        let mut length = Some(0);
        for header in head.headers.iter() {
            if header.name.eq_ignore_ascii_case("content-length") {
                length = Some(str::from_utf8(header.value).map_err(failed)?.parse().map_err(failed)?);
            } else if header.name.eq_ignore_ascii_case("transfer-encoding") {
                length = None;
            }
        }
        let status = head.code.unwrap_or_default();
        self.input.advance(size);
        Ok(Some((status, length)))
    }

    async fn take_chunks(&mut self) -> Result<Bytes, String> {
        let mut body = Vec::new();
        loop {
            let Status::Complete((head, size)) = httparse::parse_chunk_size(&self.input).map_err(failed)?
            else {
                self.read().await?;
                continue;
            };
            let size = usize::try_from(size).map_err(failed)?;
            let chunk = self.take(head + size + 2).await?;
            if !chunk.ends_with(b"\r\n") {
                return Err(failed("a chunk is malformed, or is followed by trailers"));
            }
            if size == 0 {
                return Ok(body.into());
            }
            body.extend_from_slice(&chunk[head..head + size]);
        }
    }

    async fn take(&mut self, length: usize) -> Result<Bytes, String> {
        while self.input.len() < length {
            self.read().await?;
        }
        Ok(self.input.split_to(length).freeze())
    }

    async fn read(&mut self) -> Result<(), String> {
        self.input.reserve(2048);
        match self.stream.read_buf(&mut self.input).await.map_err(failed)? {
            0 => Err(failed(format_args!("{} closed the connection", self.host))),
            _ => Ok(()),
        }
    }
}
