//! Lets clients connect whose `:authority` is invalid. gRPC servers ignore the field, but the h2 crate resets such a stream.
//!
//! The Go clients of etcd 3.5.0, such as that of CoreDNS 1.8, send `#initially=[…]`. This filter renames their field to `user-agent`.
//! gRPC's C core sends the escaped path of a Unix socket, or the whole list of a target such as `ipv4:A,B`, which is overwritten with
//! letters. Neither repair changes a length, so both sides' dynamic tables stay in step. A connection whose first request needs no
//! repair is not examined further.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use hyper::http::uri::Authority;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::huffman;
use eraft_env::wire::BoxWire;

const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
/// The server does not allow larger frames.
const FRAME_BYTES_MAX: usize = 16 << 10;
const NAME: &[u8] = b":authority";
const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// Literal fields that enter the dynamic table, with names from the static table.
const AUTHORITY: u8 = 0x40 | 1;
const USER_AGENT: u8 = 0x40 | 58;

/// Wraps the stream of an HTTP/2 connection, from its preface on.
pub fn filter(stream: BoxWire) -> BoxWire {
    Box::new(Filter { stream, buffer: BytesMut::new(), examined: PREFACE_BYTES, is_needed: None })
}

struct Filter {
    stream: BoxWire,
    buffer: BytesMut,
    /// The number of bytes that may pass, from the start of the buffer. They need not have arrived.
    examined: usize,
    /// Unknown before the first request.
    is_needed: Option<bool>,
}

/// Reads an HPACK integer whose first byte has `bits` of it.
fn integer(block: &[u8], at: &mut usize, bits: u32) -> Option<usize> {
    let mut next = || block.get(*at).map(|byte| usize::from(*byte)).inspect(|_| *at += 1);
    let mask = (1 << bits) - 1;
    let mut value = next()? & mask;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14] {
        let byte = next()?;
        value += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Repairs the invalid field of a header block. Returns `None` if there is none.
fn repair(block: &mut [u8], mut at: usize) -> Option<()> {
    loop {
        let start = at;
        let first = *block.get(at)?;
        let (bits, has_value) = match first {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let name_index = integer(block, &mut at, bits)?;
        let has_name = name_index == 0;
        let mut is_authority = name_index == 1;
        for part in 0..if has_value { 1 + usize::from(has_name) } else { 0 } {
            let is_huffman = *block.get(at)? >= 0x80;
            let length = integer(block, &mut at, 7)?;
            // The Huffman code of `#` is 0xffa.
            match (first, is_huffman, block.get(at..at + length)?) {
                (AUTHORITY, true, [0xff, 0xa0..=0xaf, ..]) | (AUTHORITY, false, [b'#', ..]) => {
                    block[start] = USER_AGENT;
                    return Some(());
                }
                (_, false, value) if is_authority && Authority::try_from(value).is_err() => {
                    block[at..at + length].fill(b'x');
                    return Some(());
                }
                (_, true, value) if is_authority && Authority::try_from(huffman::decode(value)).is_err() => {
                    huffman::overwrite(&mut block[at..at + length]);
                    return Some(());
                }
                (.., text) => {
                    let is_name = has_name && part == 0;
                    is_authority =
                        is_name && if is_huffman { huffman::decode(text) == NAME } else { text == NAME };
                    at += length;
                }
            }
        }
    }
}

impl Filter {
    /// Examines the frames in the buffer, as far as they have arrived.
    fn examine(&mut self) {
        while self.is_needed != Some(false)
            && let Some(&[a, b, c, kind, flags, ..]) =
                self.buffer.get(self.examined..self.examined + FRAME_HEADER_BYTES)
        {
            let start = self.examined + FRAME_HEADER_BYTES;
            let length = u32::from_be_bytes([0, a, b, c]) as usize;
            if kind == HEADERS && length <= FRAME_BYTES_MAX {
                let Some(block) = self.buffer.get_mut(start..start + length) else { return };
                let found =
                    repair(block, usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0));
                self.is_needed.get_or_insert(found.is_some());
            }
            self.examined = start + length;
        }
    }
}

impl AsyncRead for Filter {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        output: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let is_done = self.is_needed == Some(false);
            let count = self.buffer.len().min(output.remaining()).min(if is_done {
                usize::MAX
            } else {
                self.examined
            });
            if count > 0 {
                output.put_slice(&self.buffer[..count]);
                self.buffer.advance(count);
                self.examined = self.examined.saturating_sub(count);
                return Poll::Ready(Ok(()));
            } else if is_done {
                // Idle connections keep no buffer.
                self.buffer = BytesMut::new();
                return Pin::new(&mut self.stream).poll_read(context, output);
            }
            let mut bytes = [0; 4 << 10];
            let mut input = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut input))?;
            if input.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            self.buffer.extend_from_slice(input.filled());
            self.examine();
        }
    }
}

impl AsyncWrite for Filter {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len() as u8, kind, 4, 0, 0, 0, 1], payload].concat()
    }

    /// Passes `input` through the filter in pieces of `size` bytes.
    fn filtered(input: &[u8], size: usize) -> Vec<u8> {
        let ((mut sender, receiver), mut output) = (tokio::io::duplex(size), Vec::new());
        let sending = async move { sender.write_all(input).await };
        let mut receiver = filter(Box::new(receiver));
        let mut both = Box::pin(futures_util::future::join(sending, receiver.read_to_end(&mut output)));
        while both.as_mut().now_or_never().is_none() {}
        drop(both);
        output
    }

    #[test]
    fn filter_overwrites_the_path_of_a_unix_socket() {
        let connection = |value: &[u8]| {
            [
                &[b'P'; PREFACE_BYTES][..],
                &frame(HEADERS, &[b"\x40\x0a:authority\x05", value, b"\x83"].concat()),
            ]
            .concat()
        };
        assert_eq!(filtered(&connection(b"a%2Fb"), 7), connection(b"xxxxx"));
    }

    #[test]
    fn filter_overwrites_an_address_list_but_not_one_address() {
        let connection = |value: &[u8]| {
            [&[b'P'; PREFACE_BYTES][..], &frame(HEADERS, &[b"\x83\x41", value, b"\x84"].concat())].concat()
        };
        assert_eq!(filtered(&connection(b"\x07a:1,b:2"), 7), connection(b"\x07xxxxxxx"));
        let list = b"\x86\x1d\xc0\xfd\x47\x70\x5f";
        let one = b"\x83\x1d\xc0\xff";
        assert_eq!(huffman::decode(&list[1..]), b"a:1,b:2");
        let repaired = filtered(&connection(list), 7);
        assert_eq!(huffman::decode(&repaired[repaired.len() - 7..][..6]), b"tztZuzt");
        assert_eq!(huffman::decode(&one[1..]), b"a:1");
        assert_eq!(filtered(&connection(one), 7), connection(one));
    }

    proptest! {
        #[test]
        fn filter_renames_only_an_invalid_authority(size in 1..60_usize, noise in vec(any::<u8>(), 0..30)) {
            let connection = |name: u8, value: &[u8]| {
                let block = [b"\x83\x44\x03A\x01#", &[name][..], value].concat();
                [&[b'P'; PREFACE_BYTES][..], &frame(4, &noise), &frame(HEADERS, &block), &frame(0, &block), &frame(HEADERS, &block)].concat()
            };
            for value in [&b"\x02#a"[..], b"\x82\xff\xa1"] {
                let input = connection(AUTHORITY, value);
                let output = filtered(&connection(AUTHORITY, value), size);
                let changed = input.iter().zip(&output).filter(|(one, other)| one != other).map(|(one, other)| (*one, *other));
                prop_assert_eq!((output.len(), changed.collect::<Vec<_>>()), (input.len(), vec![(AUTHORITY, USER_AGENT); 2]));
            }
            let valid = connection(AUTHORITY, b"\x01a");
            prop_assert_eq!(filtered(&valid, size), valid);
            let damaged = [connection(AUTHORITY, b"\x01#"), frame(HEADERS, &noise)].concat();
            prop_assert_eq!(filtered(&damaged, size).len(), damaged.len());
        }
    }
}
