//! An HTTP client for one request per connection. Requests are written by hand, because the tests also send malformed ones that a
//! library would refuse to build.

use eraft_testbed::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const HEADERS_MAX: usize = 64;

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    headers: Vec<(String, String)>,
    pub body: String,
}

impl Response {
    fn parse(text: &str) -> Result<Self, Error> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Response::new(&mut headers);
        let (httparse::Status::Complete(length), Some(status)) = (head.parse(text.as_bytes())?, head.code)
        else {
            return Err("the response has no head".into());
        };
        let headers = head
            .headers
            .iter()
            .map(|it| (it.name.to_owned(), String::from_utf8_lossy(it.value).into_owned()));
        Ok(Self { status, headers: headers.collect(), body: text[length..].to_owned() })
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(known, _)| known.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.as_str())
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
    let response = Response::parse(&text)?;
    let length =
        response.header("content-length").filter(|_| response.status != 304 && !line.starts_with("HEAD"));
    match length.is_none_or(|length| length.parse() == Ok(response.body.len())) {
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
