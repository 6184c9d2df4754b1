//! Splits messages of any size into frames of bounded size, and reassembles them.
//!
//! gRPC rejects messages above its size limit (in eRaft, replication stalled permanently at 4 MB: B6), so larger
//! messages are split into parts. Streams preserve order, but the simulator may drop or reorder a part. The whole
//! message is then lost, which all higher-level protocols tolerate.

use bytes::{Bytes, BytesMut};
use eraft_base::limits::Limit;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

/// The maximum payload of one frame. A frame with its header stays well below gRPC's 4 MiB limit.
pub const FRAME_PAYLOAD_BYTES_MAX: usize = 1 << 20;

/// The maximum message size. A peer that announces a larger message is rejected.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// One part of a message.
#[derive(Clone, PartialEq, prost::Message)]
struct Part {
    /// The number of the message on its stream.
    #[prost(uint64, tag = "1")]
    message: u64,
    #[prost(uint32, tag = "2")]
    part: u32,
    #[prost(uint32, tag = "3")]
    parts: u32,
    #[prost(bytes = "bytes", tag = "4")]
    payload: Bytes,
}

/// The tag of [`Part::payload`].
const PAYLOAD_TAG: u32 = 4;

/// Splits messages into frames.
#[derive(Clone, Debug, Default)]
pub struct Splitter {
    messages: u64,
}

impl Splitter {
    /// The frames of `message`.
    pub fn split(&mut self, message: &impl prost::Message) -> Vec<Bytes> {
        self.split_at(message, FRAME_PAYLOAD_BYTES_MAX)
    }

    /// The frames of `message`, each with at most `payload_max` of its bytes.
    pub fn split_at(&mut self, message: &impl prost::Message, payload_max: usize) -> Vec<Bytes> {
        self.messages += 1;
        let bytes = message.encoded_len();
        let payload_max = Limit::FrameBytes.of(payload_max);
        if (1..=payload_max).contains(&bytes) {
            // Nearly all messages fit into one frame, and are encoded only once, directly into it.
            let header = Part { message: self.messages, part: 0, parts: 1, payload: Bytes::new() };
            let payload_header = key_len(PAYLOAD_TAG) + encoded_len_varint(bytes as u64);
            // The capacity is exact: with any to spare, the conversion to `Bytes` would allocate once more.
            let mut frame = Vec::with_capacity(header.encoded_len() + payload_header + bytes);
            header.encode_raw(&mut frame);
            encode_key(PAYLOAD_TAG, WireType::LengthDelimited, &mut frame);
            encode_varint(bytes as u64, &mut frame);
            message.encode_raw(&mut frame);
            return vec![frame.into()];
        }
        let mut rest = Bytes::from(message.encode_to_vec());
        let parts = rest.len().div_ceil(payload_max).max(1) as u32;
        (0..parts)
            .map(|part| {
                let payload = rest.split_to(rest.len().min(payload_max));
                Part { message: self.messages, part, parts, payload }.encode_to_vec().into()
            })
            .collect()
    }
}

/// Reassembles messages from frames.
#[derive(Clone, Debug, Default)]
pub struct Joiner {
    message: u64,
    parts: u32,
    buffer: BytesMut,
}

impl Joiner {
    /// Adds one frame and returns the message if it is now complete. Out-of-sequence parts are dropped.
    pub fn join(&mut self, frame: Bytes) -> Result<Option<Bytes>, String> {
        let part = Part::decode(frame).map_err(|error| format!("cannot decode a frame: {error}"))?;
        if part.parts == 1 {
            return Ok(Some(part.payload));
        }
        if part.part == 0 {
            // The log keeps this buffer, which doubling would leave half empty. The limit protects against a wrong count.
            let expected = part.payload.len().saturating_mul(part.parts as usize);
            let buffer = BytesMut::with_capacity(expected.min(2 * FRAME_PAYLOAD_BYTES_MAX));
            *self = Self { message: part.message, parts: 0, buffer };
        } else if part.message != self.message || part.part != self.parts {
            *self = Self::default();
            return Ok(None);
        }
        if self.buffer.len() + part.payload.len() > MESSAGE_BYTES_MAX {
            return Err(format!("message exceeds the limit of {MESSAGE_BYTES_MAX} bytes"));
        }
        self.parts = part.part + 1;
        self.buffer.extend_from_slice(&part.payload);
        if self.parts < part.parts {
            return Ok(None);
        }
        Ok(Some(std::mem::take(self).buffer.freeze()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_proto::raft as pb;

    fn large(byte: u8) -> pb::KeyValue {
        pb::KeyValue { key: Bytes::new(), value: vec![byte; 2 * FRAME_PAYLOAD_BYTES_MAX + 5].into() }
    }

    #[test]
    fn eraft_b06_large_messages_are_cut_and_joined() {
        let (mut splitter, mut joiner) = (Splitter::default(), Joiner::default());
        for byte in [1, 2] {
            let frames = splitter.split(&large(byte));
            assert_eq!(frames.len(), 3);
            let joined: Vec<Bytes> = frames.into_iter().filter_map(|f| joiner.join(f).unwrap()).collect();
            assert_eq!(joined, vec![Bytes::from(large(byte).encode_to_vec())]);
        }
        let frames = splitter.split(&pb::KeyValue::default());
        assert_eq!(joiner.join(frames[0].clone()), Ok(Some(Bytes::new())));
        let small = pb::KeyValue { key: "k".into(), value: "v".into() };
        let payload = Bytes::from(small.encode_to_vec());
        let part = Part { message: 4, part: 0, parts: 1, payload: payload.clone() };
        let frames = splitter.split(&small);
        assert_eq!(frames, [Bytes::from(part.encode_to_vec())], "what is written straight is the same");
        assert_eq!(joiner.join(frames[0].clone()), Ok(Some(payload)));
    }

    #[test]
    fn a_message_with_a_lost_or_overtaken_part_is_lost_as_a_whole() {
        let (mut splitter, mut joiner) = (Splitter::default(), Joiner::default());
        let (first, second) = (splitter.split(&large(1)), splitter.split(&large(2)));
        for frame in [&first[0], &first[2], &first[1], &second[1], &second[2], &first[1]] {
            assert_eq!(joiner.join(frame.clone()), Ok(None));
        }
        let joined: Vec<_> = second.iter().filter_map(|f| joiner.join(f.clone()).unwrap()).collect();
        assert_eq!(joined.len(), 1);
        assert!(joiner.join(Bytes::from_static(&[0xff; 9])).is_err());
    }
}
