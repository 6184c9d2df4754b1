//! The stored session record, wire-compatible with [`proto::kv::Session`](eraft_messages::kv::Session).
//!
//! Every mutation rewrites its session's whole record, including one cached reply for each unacknowledged request. Decoding and encoding
//! those would be the largest cost of a pipelined write. They therefore stay encoded, and only a retry decodes its result.

use prost::encoding::{WireType, encode_varint, encoded_len_varint};
use prost::{DecodeError, Message};

use eraft_messages::kv::MutationResult;

/// Returns the byte that starts the field `tag`.
const fn key(tag: u8, wire_type: WireType) -> u8 {
    tag << 3 | wire_type as u8
}

const ACKNOWLEDGED_BELOW: u8 = key(1, WireType::Varint);
const REPLY: u8 = key(2, WireType::LengthDelimited);
const ACTIVE_INDEX: u8 = key(3, WireType::Varint);
const ACTIVE_TIME_MS: u8 = key(4, WireType::Varint);
const CLOSED: u8 = key(5, WireType::Varint);

/// The fields of a reply.
const SEQUENCE: u8 = key(1, WireType::Varint);
const RESULT: u8 = key(2, WireType::LengthDelimited);

/// The first byte of a [`MutationResult`] that has an index and no result.
const INDEX: u8 = key(5, WireType::Varint);

const VARINT_BYTES_MAX: usize = 10;

/// A session.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Session {
    /// The lowest sequence number whose reply the client has not acknowledged.
    pub acknowledged_below: u64,
    pub replies: Replies,
    pub active_index: u64,
    pub active_time_ms: u64,
    pub closed: bool,
}

/// The cached replies of a session, sorted by sequence number.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Replies {
    /// The replies' part of the record.
    encoded: Vec<u8>,
    /// The highest sequence number. Most requests have a higher one, and so need no search.
    last: Option<u64>,
}

/// A cached reply.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Kept<'a> {
    pub sequence: u64,
    /// An encoded [`MutationResult`].
    result: &'a [u8],
}

/// The reason why a record is not a valid session.
#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
pub(super) enum Invalid {
    #[error("the session does not decode")]
    Encoding,
    #[error("the session's cached replies are not in order")]
    Unsorted,
    #[error("the session still caches a reply that the client has acknowledged")]
    Acknowledged,
    #[error("a cached reply has no result")]
    NoResult,
    #[error("the session is closed but still caches a reply")]
    ClosedWithReply,
}

/// The same message for prost, which skips unknown fields and accepts any order. Results stay encoded here too.
#[derive(Message)]
struct AnySession {
    #[prost(uint64, tag = "1")]
    acknowledged_below: u64,
    #[prost(message, repeated, tag = "2")]
    replies: Vec<AnyReply>,
    #[prost(uint64, tag = "3")]
    active_index: u64,
    #[prost(uint64, tag = "4")]
    active_time_ms: u64,
    #[prost(bool, tag = "5")]
    closed: bool,
}

#[derive(Message)]
struct AnyReply {
    #[prost(uint64, tag = "1")]
    sequence: u64,
    #[prost(bytes = "vec", tag = "2")]
    result: Vec<u8>,
}

impl Session {
    /// Decodes and validates a record.
    pub fn decode(record: &[u8]) -> Result<Self, Invalid> {
        match Self::decode_canonical(record) {
            // A later version may add a field, which is not corruption.
            Err(Invalid::Encoding) => {
                let known = AnySession::decode(record).map_err(|_| Invalid::Encoding)?;
                Self::decode_canonical(&known.encode_to_vec())
            }
            decoded => decoded,
        }
    }

    /// Decodes a record that has only known fields, in the order of their tags.
    fn decode_canonical(record: &[u8]) -> Result<Self, Invalid> {
        let mut reader = Reader(record);
        let acknowledged_below = reader.number(ACKNOWLEDGED_BELOW)?;
        let replies = reader.replies()?;
        let active_index = reader.number(ACTIVE_INDEX)?;
        let active_time_ms = reader.number(ACTIVE_TIME_MS)?;
        let closed = reader.number(CLOSED)? != 0;
        reader.finish()?;
        match replies.first() {
            Some(first) if first < acknowledged_below => Err(Invalid::Acknowledged),
            Some(_) if closed => Err(Invalid::ClosedWithReply),
            _ => Ok(Self { acknowledged_below, replies, active_index, active_time_ms, closed }),
        }
    }

    /// Returns the same bytes as prost would, which the replica hash depends on.
    pub fn encode(&self) -> Vec<u8> {
        let numbers = [self.acknowledged_below, self.active_index, self.active_time_ms, self.closed.into()];
        let number_bytes: usize = numbers.into_iter().map(number_bytes).sum();
        let mut record = Vec::with_capacity(number_bytes + self.replies.encoded.len());
        put_number(ACKNOWLEDGED_BELOW, self.acknowledged_below, &mut record);
        record.extend_from_slice(&self.replies.encoded);
        put_number(ACTIVE_INDEX, self.active_index, &mut record);
        put_number(ACTIVE_TIME_MS, self.active_time_ms, &mut record);
        put_number(CLOSED, self.closed.into(), &mut record);
        record
    }
}

impl Replies {
    /// The lowest sequence number.
    pub fn first(&self) -> Option<u64> {
        self.seek(0).1.map(|(kept, _)| kept.sequence)
    }

    pub fn get(&self, sequence: u64) -> Option<Kept<'_>> {
        self.seek(sequence).1.map(|(kept, _)| kept).filter(|kept| kept.sequence == sequence)
    }

    /// Caches `result`, in place of an earlier reply with that `sequence` number.
    pub fn insert(&mut self, sequence: u64, result: &MutationResult) {
        let (start, next) = self.seek(sequence);
        let end = next.filter(|(kept, _)| kept.sequence == sequence).map_or(start, |(_, end)| end);
        let later = self.encoded.split_off(end);
        self.encoded.truncate(start);
        let result_bytes = result.encoded_len();
        let result_field_bytes = 1 + encoded_len_varint(result_bytes as u64) + result_bytes;
        self.encoded.push(REPLY);
        encode_varint((number_bytes(sequence) + result_field_bytes) as u64, &mut self.encoded);
        put_number(SEQUENCE, sequence, &mut self.encoded);
        self.encoded.push(RESULT);
        encode_varint(result_bytes as u64, &mut self.encoded);
        result.encode_raw(&mut self.encoded);
        self.encoded.extend_from_slice(&later);
        self.last = self.last.max(Some(sequence));
    }

    pub fn discard_below(&mut self, sequence: u64) {
        let (start, _) = self.seek(sequence);
        self.encoded.drain(..start);
        self.last.take_if(|last| *last < sequence);
    }

    /// Returns the offset at which the replies below `sequence` end, and the next reply with the offset at which it ends.
    fn seek(&self, sequence: u64) -> (usize, Option<(Kept<'_>, usize)>) {
        let length = self.encoded.len();
        if self.last.is_none_or(|last| last < sequence) {
            return (length, None);
        }
        let mut reader = Reader(&self.encoded);
        loop {
            let start = length - reader.0.len();
            let kept = reader.reply().ok().flatten().expect("the replies are valid, and include `last`");
            if kept.sequence >= sequence {
                return (start, Some((kept, length - reader.0.len())));
            }
        }
    }
}

impl Kept<'_> {
    /// The result of the mutation.
    pub fn result(&self) -> Result<MutationResult, DecodeError> {
        MutationResult::decode(self.result)
    }
}

/// The size of a field with `number`. Protocol Buffers omit a field that is zero.
fn number_bytes(number: u64) -> usize {
    if number == 0 { 0 } else { 1 + encoded_len_varint(number) }
}

fn put_number(key: u8, number: u64, output: &mut Vec<u8>) {
    if number != 0 {
        output.push(key);
        encode_varint(number, output);
    }
}

/// The unread part of a message.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn replies(&mut self) -> Result<Replies, Invalid> {
        /// Space for the small reply that most mutations add.
        const SPARE_BYTES: usize = 32;
        let start = self.0;
        let mut last = None;
        while let Some(kept) = self.reply()? {
            if last.replace(kept.sequence) >= Some(kept.sequence) {
                return Err(Invalid::Unsorted);
            }
            if kept.result.first().is_none_or(|key| *key == INDEX) {
                return Err(Invalid::NoResult);
            }
        }
        let read = &start[..start.len() - self.0.len()];
        let mut encoded = Vec::with_capacity(read.len() + SPARE_BYTES);
        encoded.extend_from_slice(read);
        Ok(Replies { encoded, last })
    }

    #[inline(always)]
    fn reply(&mut self) -> Result<Option<Kept<'a>>, Invalid> {
        let Some(mut reply) = self.bytes(REPLY)?.map(Reader) else { return Ok(None) };
        let sequence = reply.number(SEQUENCE)?;
        let result = reply.bytes(RESULT)?.unwrap_or_default();
        reply.finish()?;
        Ok(Some(Kept { sequence, result }))
    }

    /// Reads the numeric field `key`. Returns zero if another field comes next.
    #[inline]
    fn number(&mut self, key: u8) -> Result<u64, Invalid> {
        Ok(self.varint_after(key)?.unwrap_or(0))
    }

    /// Reads the length-delimited field `key`, if it comes next.
    #[inline]
    fn bytes(&mut self, key: u8) -> Result<Option<&'a [u8]>, Invalid> {
        let Some(length) = self.varint_after(key)? else { return Ok(None) };
        let length = usize::try_from(length).map_err(|_| Invalid::Encoding)?;
        self.0.split_off(..length).map(Some).ok_or(Invalid::Encoding)
    }

    /// Reads `key` and the varint after it, if `key` comes next. Unlike prost's decoder, this loop is inlined and has no allocated error.
    #[inline(always)]
    fn varint_after(&mut self, key: u8) -> Result<Option<u64>, Invalid> {
        let Some(rest) = self.0.strip_prefix(&[key]) else { return Ok(None) };
        let mut number = 0;
        for (nth, &byte) in rest.iter().enumerate() {
            // The last possible byte holds only the 64th bit.
            if nth == VARINT_BYTES_MAX - 1 && byte > 1 {
                break;
            }
            number |= u64::from(byte & 0x7f) << (7 * nth);
            if byte < 0x80 {
                self.0 = &rest[nth + 1..];
                return Ok(Some(number));
            }
        }
        Err(Invalid::Encoding)
    }

    fn finish(self) -> Result<(), Invalid> {
        if self.0.is_empty() { Ok(()) } else { Err(Invalid::Encoding) }
    }
}

#[cfg(test)]
#[path = "record_tests.rs"]
mod tests;
