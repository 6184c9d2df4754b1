//! A minimal HTTP client, which can also send requests that a library would refuse to build.

use eraft_testbed::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    head: String,
    pub body: String,
}

impl Response {
    /// `name` is in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

/// Sends one request on a new connection. `line` is the method and the path. `headers` come before the default ones.
pub async fn send(address: &str, line: &str, headers: &[&str], body: &str) -> Result<Response, Error> {
    let defaults = [format!("Host: {address}"), format!("Content-Length: {}", body.len())];
    let is_given =
        |header: &str| headers.iter().any(|given| given.split(':').next() == header.split(':').next());
    let all = headers.iter().copied().chain(defaults.iter().map(String::as_str).filter(|it| !is_given(it)));
    let head: String = all.flat_map(|header| [header, "\r\n"]).collect();
    let (mut stream, mut text) = (TcpStream::connect(address).await?, String::new());
    stream.write_all(format!("{line} HTTP/1.1\r\nConnection: close\r\n{head}\r\n{body}").as_bytes()).await?;
    stream.read_to_string(&mut text).await?;
    let (head, body) = text.split_once("\r\n\r\n").ok_or("the response has no head")?;
    let status = head.split(' ').nth(1).ok_or("the response has no status")?.parse()?;
    let response = Response { status, head: head.to_owned(), body: body.to_owned() };
    let length = response.header("content-length").filter(|_| status != 304 && !line.starts_with("HEAD"));
    match length.is_none_or(|length| length.parse() == Ok(body.len())) {
        true => Ok(response),
        false => Err("the response is incomplete".into()),
    }
}

/// Reads a stream of server-sent events until `count` events have arrived.
pub async fn events(address: &str, path: &str, count: usize) -> Result<(), Error> {
    let (mut stream, mut received) = (TcpStream::connect(address).await?, Vec::new());
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n").as_bytes()).await?;
    while String::from_utf8_lossy(&received).matches("data: ").count() < count {
        if stream.read_buf(&mut received).await? == 0 {
            return Err("the stream of events has ended".into());
        }
    }
    Ok(())
}
