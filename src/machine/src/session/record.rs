//! The stored session record, wire-compatible with [`proto::kv::Session`](eraft_messages::kv::Session).
//!
//! Every mutation rewrites its session's whole record, including one cached reply for each unacknowledged
//! request. To keep that cheap with many requests in flight, results stay encoded and are decoded only for a
//! retry.

use bytes::{Buf, BufMut};
use prost::encoding::{self, DecodeContext, WireType, encode_key, encoded_len_varint, key_len};
use prost::{DecodeError, Message};
use smallvec::SmallVec;

use eraft_messages::kv::MutationResult;

/// A session.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Session {
    /// The lowest sequence number whose reply the client has not acknowledged.
    #[prost(uint64, tag = "1")]
    pub acknowledged_below: u64,
    /// The cached replies, sorted by sequence number.
    #[prost(message, repeated, tag = "2")]
    pub replies: Vec<Kept>,
    #[prost(uint64, tag = "3")]
    pub active_index: u64,
    #[prost(uint64, tag = "4")]
    pub active_time_ms: u64,
    #[prost(bool, tag = "5")]
    pub closed: bool,
}

/// A cached reply in a session.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Kept {
    pub sequence: u64,
    /// A [`MutationResult`].
    result: Encoded,
}

/// An encoded result. That of most mutations fits inline, without an allocation.
type Encoded = SmallVec<[u8; 16]>;

const SEQUENCE_TAG: u32 = 1;
const RESULT_TAG: u32 = 2;

/// The first byte of a [`MutationResult`] that has an index and no result.
const INDEX_KEY: u8 = 5 << 3;

impl Kept {
    pub fn new(sequence: u64, result: &MutationResult) -> Self {
        let mut encoded = Encoded::from_elem(0, result.encoded_len());
        result.encode_raw(&mut &mut encoded[..]);
        Self { sequence, result: encoded }
    }

    /// The result of the mutation.
    pub fn result(&self) -> Result<MutationResult, DecodeError> {
        MutationResult::decode(&self.result[..])
    }

    /// Whether the reply contains a result, as every valid reply does.
    pub fn has_result(&self) -> bool {
        self.result.first().is_some_and(|key| *key != INDEX_KEY)
    }
}

/// Returns the error for a field that ends too early. Only prost can make that error, so it is given a truncated field.
fn cut_off() -> Result<(), DecodeError> {
    encoding::merge_loop(&mut (), &mut &[1_u8][..], DecodeContext::default(), |_, _, _| Ok(()))
}

impl Message for Kept {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        if self.sequence != 0 {
            encoding::uint64::encode(SEQUENCE_TAG, &self.sequence, buf);
        }
        encode_key(RESULT_TAG, WireType::LengthDelimited, buf);
        encoding::encode_varint(self.result.len() as u64, buf);
        buf.put_slice(&self.result);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            SEQUENCE_TAG => encoding::uint64::merge(wire_type, &mut self.sequence, buf, context),
            RESULT_TAG => {
                encoding::check_wire_type(WireType::LengthDelimited, wire_type)?;
                let length = encoding::decode_varint(buf)?;
                if length > buf.remaining() as u64 {
                    return cut_off();
                }
                let before = self.result.len();
                self.result.resize(before + length as usize, 0);
                buf.copy_to_slice(&mut self.result[before..]);
                Ok(())
            }
            _ => encoding::skip_field(wire_type, tag, buf, context),
        }
    }

    fn encoded_len(&self) -> usize {
        let sequence = match self.sequence {
            0 => 0,
            sequence => encoding::uint64::encoded_len(SEQUENCE_TAG, &sequence),
        };
        let length = self.result.len();
        sequence + key_len(RESULT_TAG) + encoded_len_varint(length as u64) + length
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use eraft_messages::kv as pb;
    use eraft_messages::kv::mutation_result::Result as Did;

    /// What a result begins with in a [`Kept`].
    const RESULT_KEY: u8 = (RESULT_TAG << 3) as u8 | WireType::LengthDelimited as u8;

    fn results() -> impl Strategy<Value = MutationResult> {
        let did = prop_oneof![
            Just(Did::Done(true)),
            Just(Did::CasMismatch(true)),
            ".{0,40}".prop_map(Did::Refused),
            any::<u64>().prop_map(Did::Config),
            vec(any::<u8>(), 0..40).prop_map(|reply| Did::Application(reply.into())),
        ];
        (did, any::<u64>()).prop_map(|(did, index)| MutationResult { result: Some(did), index })
    }

    proptest! {
        #[test]
        fn a_record_is_that_of_the_protocol_buffer(
            replies in vec((any::<u64>(), results()), 0..5),
            [below, index, time_ms] in any::<[u64; 3]>(),
            closed in any::<bool>(),
        ) {
            let reply = |(sequence, result)| pb::SessionReply { sequence, result: Some(result) };
            let session = pb::Session {
                acknowledged_below: below,
                replies: replies.iter().cloned().map(reply).collect(),
                active_index: index,
                active_time_ms: time_ms,
                closed,
            };
            let record = session.encode_to_vec();
            let read = Session::decode(&record[..]).expect("it is one");
            prop_assert_eq!(read.encode_to_vec(), record);
            prop_assert_eq!(read.replies.len(), replies.len());
            for (kept, (sequence, result)) in read.replies.iter().zip(&replies) {
                prop_assert_eq!(kept, &Kept::new(*sequence, result));
                prop_assert!(kept.has_result());
                prop_assert_eq!(kept.result(), Ok(result.clone()));
            }
        }
    }

    #[test]
    fn a_record_that_is_cut_off_anywhere_in_a_reply_is_an_error() {
        let result = MutationResult { result: Some(Did::Refused("no".into())), index: 300 };
        let record = Session { replies: vec![Kept::new(7, &result)], ..Session::default() }.encode_to_vec();
        for end in 1..record.len() {
            assert!(Session::decode(&record[..end]).is_err(), "{end} of {record:?}");
        }
        // The reply is whole, and its result says that it is longer.
        assert!(Kept::decode(&[RESULT_KEY, 2, 0][..]).is_err());
    }

    #[test]
    fn a_reply_without_a_result_is_told() {
        for result in [MutationResult::default(), MutationResult { result: None, index: 9 }] {
            assert!(!Kept::new(1, &result).has_result(), "{result:?}");
        }
    }
}
