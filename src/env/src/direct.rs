//! Direct streams: client sessions and peer messages sent over plain TCP.
//!
//! Direct streams carry the same frames as gRPC streams but avoid HTTP/2, whose streams, tasks and headers account for
//! most of the latency of a small request. The caller sends [`PREFACE`], and a node that supports direct streams
//! echoes it. An older node or a proxy either replies with other bytes or closes the connection, and the caller then
//! falls back to gRPC. Connections with TLS always use gRPC.
//!
//! After the preface, both sides send frames, each a four-byte big-endian length followed by the payload. The node's
//! first frame is empty and confirms that the stream is open. The node closes a stream by sending a status instead of a
//! frame: `STATUS`, the status code, and the length-prefixed message.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures_util::{Stream, StreamExt as _};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tonic::{Code, Status};

use super::dial::connect;
use super::link::Link;

/// The first bytes in both directions. The first byte differs from those of HTTP/2 and TLS. The length equals that of
/// the HTTP/2 preface, so that an HTTP/2 server rejects it without waiting for more input.
pub const PREFACE: &[u8; 24] = b"eraft session frames 1\r\n";

/// The preface of a stream of peer messages. The node also answers it with [`PREFACE`]. A node that supports only
/// direct client streams closes the connection.
pub const MESSAGES: &[u8; PREFACE.len()] = b"eraft message frames 1\r\n";

/// The value of the length field that announces a status.
const STATUS: u32 = u32::MAX;

/// The maximum payload size, which is the same as for gRPC.
const PAYLOAD_BYTES_MAX: usize = 4 << 20;

/// A reader reserves this many bytes when less than [`READ_BYTES_MIN`] is free. Frames share the allocation until they
/// are dropped.
const READ_BYTES: usize = 16 << 10;
const READ_BYTES_MIN: usize = 2 << 10;

/// A writer should be flushed before it accepts more frames once it buffers this many bytes.
const WRITE_BYTES_MAX: usize = 256 << 10;

/// A write buffer with a larger capacity is freed after a flush. Few frames are that large, and a node has many
/// streams.
const WRITE_BYTES_KEPT: usize = 2 * WRITE_BYTES_MAX;

/// A frame of at least this size is sent from its own memory, without a copy into the write buffer.
const SHARED_BYTES_MIN: usize = 16 << 10;

/// TCP keepalive: the idle time before the first probe, and the interval between probes.
const KEEP_ALIVE: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(5));

/// The reading half of a stream. It ends after an error.
pub struct Reader<R> {
    half: Option<R>,
    buffer: BytesMut,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    /// Reads frames from `half`, whose preface has already been consumed.
    pub fn new(half: R) -> Self {
        Self { half: Some(half), buffer: BytesMut::new() }
    }

    /// Removes a frame or a status from the buffer if it has been received completely.
    fn next_buffered(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(mut head) = self.buffer.get(..4) else { return Ok(None) };
        let bytes = head.get_u32();
        if bytes == STATUS {
            let Some(mut head) = self.buffer.get(4..12) else { return Ok(None) };
            let (code, length) = (head.get_i32(), head.get_u32() as usize);
            check(length)?;
            let Some(message) = self.buffer.get(12..12 + length) else { return Ok(None) };
            return Err(Status::new(Code::from_i32(code), String::from_utf8_lossy(message)));
        }
        let length = bytes as usize;
        check(length)?;
        if self.buffer.len() < 4 + length {
            self.buffer.reserve(4 + length - self.buffer.len());
            return Ok(None);
        }
        self.buffer.advance(4);
        Ok(Some(self.buffer.split_to(length).freeze()))
    }
}

fn check(length: usize) -> Result<(), Status> {
    if length <= PAYLOAD_BYTES_MAX {
        return Ok(());
    }
    Err(Status::out_of_range(format!(
        "frame of {length} bytes exceeds the limit of {PAYLOAD_BYTES_MAX} bytes"
    )))
}

impl<R: AsyncRead + Unpin> Stream for Reader<R> {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            let taken = self.next_buffered();
            let Self { half, buffer } = &mut *self;
            let Some(open) = half else { return Poll::Ready(None) };
            match taken {
                Ok(None) => {}
                Ok(Some(frame)) => return Poll::Ready(Some(Ok(frame))),
                Err(status) => {
                    *half = None;
                    return Poll::Ready(Some(Err(status)));
                }
            }
            if buffer.capacity() - buffer.len() < READ_BYTES_MIN {
                buffer.reserve(READ_BYTES);
            }
            match ready!(poll_read(open, context, buffer)) {
                Ok(0) => {
                    *half = None;
                    return Poll::Ready(None);
                }
                Ok(_) => {}
                Err(error) => {
                    *half = None;
                    return Poll::Ready(Some(Err(Status::unavailable(error.to_string()))));
                }
            }
        }
    }
}

/// Reads into the free part of `buffer`. Returns the number of bytes.
fn poll_read(
    half: &mut (impl AsyncRead + Unpin),
    context: &mut Context<'_>,
    buffer: &mut BytesMut,
) -> Poll<io::Result<usize>> {
    let mut read = std::pin::pin!(half.read_buf(buffer));
    read.as_mut().poll(context)
}

/// The writing half of a stream. Frames are buffered until the next flush, so that several are sent in one write.
pub struct Writer<W> {
    half: W,
    /// Large frames and the buffered bytes between them. They are sent before `buffer`.
    queued: VecDeque<Bytes>,
    buffer: BytesMut,
    written: u64,
}

impl<W: AsyncWrite + Unpin> Writer<W> {
    /// Writes frames to `half`.
    pub fn new(half: W) -> Self {
        Self { half, queued: VecDeque::new(), buffer: BytesMut::new(), written: 0 }
    }

    /// The total number of bytes written to the socket.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Whether all frames have been written to the socket.
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.queued.is_empty()
    }

    /// Whether another frame may be added before the next flush.
    pub fn has_room(&self) -> bool {
        self.queued.iter().map(Bytes::len).sum::<usize>() + self.buffer.len() < WRITE_BYTES_MAX
    }

    /// Adds a frame to the buffer.
    pub fn push(&mut self, payload: &[u8]) {
        self.buffer.reserve(4 + payload.len());
        self.buffer.put_u32(payload.len() as u32);
        self.buffer.put_slice(payload);
    }

    /// Like [`Self::push`], but does not copy a large payload.
    pub fn push_shared(&mut self, payload: Bytes) {
        if payload.len() < SHARED_BYTES_MIN {
            return self.push(&payload);
        }
        self.buffer.put_u32(payload.len() as u32);
        self.queued.extend([self.buffer.split().freeze(), payload]);
    }

    /// Adds the status that ends the stream.
    pub fn push_status(&mut self, status: &Status) {
        self.buffer.put_u32(STATUS);
        self.buffer.put_i32(status.code().into());
        self.buffer.put_u32(status.message().len() as u32);
        self.buffer.put_slice(status.message().as_bytes());
    }

    /// Adds the reply to the caller's preface, which either confirms the stream or rejects it with a status.
    pub fn push_answer(&mut self, refused: Option<&Status>) {
        self.buffer.put_slice(PREFACE);
        match refused {
            None => self.push(&[]),
            Some(status) => self.push_status(status),
        }
    }

    /// Writes all buffered frames to the socket.
    pub fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.queued.is_empty() {
            let slices: Vec<_> = self.queued.iter().map(|bytes| IoSlice::new(bytes)).collect();
            let mut written = ready!(Pin::new(&mut self.half).poll_write_vectored(context, &slices))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.written += written as u64;
            while let Some(first) = self.queued.front_mut() {
                let Some(rest) = written.checked_sub(first.len()) else {
                    first.advance(written);
                    break;
                };
                written = rest;
                self.queued.pop_front();
            }
        }
        while !self.buffer.is_empty() {
            match ready!(Pin::new(&mut self.half).poll_write(context, &self.buffer))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => {
                    self.buffer.advance(written);
                    self.written += written as u64;
                }
            }
        }
        // `capacity` excludes the bytes that were already consumed, so `try_reclaim` is used to measure the whole
        // allocation.
        if self.buffer.try_reclaim(WRITE_BYTES_KEPT + 1) {
            self.buffer = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

/// The caller's side of a direct stream.
pub struct Session {
    /// The writer for request frames.
    pub requests: Writer<OwnedWriteHalf>,
    /// The reader for reply frames.
    pub replies: Reader<OwnedReadHalf>,
}

/// The node's response to an attempt to open a direct stream.
pub enum Opened {
    /// The node accepted the stream.
    Session(Session),
    /// The node rejected this caller, permanently or temporarily.
    Refused(Status),
    /// The other side does not support direct streams.
    Unknown,
}

/// Opens a client stream to the node at `address`, which may stand for a name. `link` must not use TLS.
///
/// An error of kind `ConnectionReset` means that the other side accepted the connection and then closed it. The caller
/// should try gRPC, because proxies such as HAProxy respond to an unknown preface in this way.
pub async fn open(link: &Link, address: SocketAddr) -> io::Result<Opened> {
    open_as(PREFACE, link, address).await
}

/// Like [`open`], for a stream that starts with `preface`.
pub async fn open_as(
    preface: &'static [u8; PREFACE.len()],
    link: &Link,
    address: SocketAddr,
) -> io::Result<Opened> {
    let mut stream = connect(address).await?;
    link.show(&stream);
    keep_alive(&stream)?;
    let mut answer = [0; PREFACE.len()];
    let greeted = async {
        stream.write_all(preface).await?;
        // Read one byte first, because a server that does not know the preface may send a shorter reply.
        stream.read_exact(&mut answer[..1]).await?;
        if answer[0] == PREFACE[0] {
            stream.read_exact(&mut answer[1..]).await?;
        }
        io::Result::Ok(())
    };
    greeted.await.map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionAborted => {
            closed()
        }
        _ => error,
    })?;
    if answer != *PREFACE {
        return Ok(Opened::Unknown);
    }
    let (read, write) = stream.into_split();
    let mut replies = Reader::new(read);
    match replies.next().await {
        Some(Ok(_)) => Ok(Opened::Session(Session { requests: Writer::new(write), replies })),
        Some(Err(status)) => Ok(Opened::Refused(status)),
        None => Err(closed()),
    }
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionReset, "the node closed the connection")
}

/// Makes the kernel detect a dead remote host, both while the connection is idle and while sent data is
/// unacknowledged.
pub fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    use rustix::net::sockopt;
    let (idle, interval) = KEEP_ALIVE;
    sockopt::set_socket_keepalive(stream, true)?;
    #[cfg(target_os = "linux")]
    {
        sockopt::set_tcp_keepidle(stream, idle)?;
        sockopt::set_tcp_keepintvl(stream, interval)?;
        sockopt::set_tcp_user_timeout(stream, (idle + interval).as_millis() as u32)?;
    }
    let _ = (idle, interval);
    Ok(())
}

/// Whether the caller's first byte is that of [`PREFACE`]. Does not consume the byte.
pub fn poll_is_direct(stream: &TcpStream, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
    let mut first = [0];
    let peeked = ready!(stream.poll_peek(context, &mut ReadBuf::new(&mut first)))?;
    Poll::Ready(Ok(peeked == 1 && first[0] == PREFACE[0]))
}

/// Reads the caller's preface, which must be [`PREFACE`] or [`MESSAGES`].
pub async fn expect_preface(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<&'static [u8; PREFACE.len()]> {
    let mut preface = [0; PREFACE.len()];
    stream.read_exact(&mut preface).await?;
    let known = [PREFACE, MESSAGES].into_iter().find(|known| **known == preface);
    known.ok_or_else(|| io::ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::duplex;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn frames_of_all_sizes_arrive_in_order_and_a_status_ends_them() {
        let (near, far) = duplex(1000);
        let sizes = [0, 1, READ_BYTES_MIN, READ_BYTES, 3 * READ_BYTES + 7, 5, SHARED_BYTES_MIN + 1, 6];
        let send = async move {
            let mut writer = Writer::new(near);
            for size in sizes {
                writer.push_shared(vec![size as u8; size].into());
            }
            writer.push_status(&Status::failed_precondition("of another cluster"));
            poll_fn(|context| writer.poll_flush(context)).await.expect("the other end reads");
        };
        let mut reader = Reader::new(far);
        let receive = async {
            for size in sizes {
                let frame = reader.next().await.expect("a frame").expect("no status yet");
                assert_eq!(frame, vec![size as u8; size]);
            }
            let status = reader.next().await.expect("the status").expect_err("no frame");
            assert_eq!((status.code(), status.message()), (Code::FailedPrecondition, "of another cluster"));
            assert!(reader.next().await.is_none());
        };
        tokio::join!(send, receive);
    }

    #[tokio::test]
    async fn a_writer_keeps_no_large_buffer() {
        let mut writer = Writer::new(tokio::io::sink());
        for (size, is_kept) in [(1000, true), (WRITE_BYTES_KEPT + 1, false), (1000, true)] {
            writer.push(&vec![0; size]);
            poll_fn(|context| writer.poll_flush(context)).await.expect("it takes everything");
            assert_eq!(writer.buffer.try_reclaim(1000), is_kept, "{size}");
            assert!(!writer.buffer.try_reclaim(WRITE_BYTES_KEPT + 1), "{size}");
        }
    }

    #[tokio::test]
    async fn a_frame_that_is_too_large_is_refused_before_it_is_read() {
        let head = (PAYLOAD_BYTES_MAX as u32 + 1).to_be_bytes();
        let mut reader = Reader::new(&head[..]);
        let refused = reader.next().await.expect("an answer").expect_err("no frame");
        assert_eq!(refused.code(), Code::OutOfRange);
    }

    /// An older node replies with an HTTP/2 SETTINGS frame.
    #[tokio::test]
    async fn a_node_that_does_not_know_the_preface_is_told_from_one_that_hangs_up() {
        for words in [&b"\0\0\x12\x04"[..], b""] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            let address = listener.local_addr().expect("its address");
            let node = async {
                let (mut stream, _) = listener.accept().await.expect("a caller");
                let mut preface = [0; PREFACE.len()];
                stream.read_exact(&mut preface).await.expect("the caller speaks");
                stream.write_all(words).await.expect("the caller reads");
            };
            let link = Link;
            let (opened, ()) = tokio::join!(open(&link, address), node);
            assert_eq!(matches!(opened, Ok(Opened::Unknown)), !words.is_empty());
            assert_eq!(opened.is_err(), words.is_empty());
        }
    }
}
