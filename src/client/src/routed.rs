//! The encoding of a request with its route. The route is not a field of the request, because released programs construct that struct.

use bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType, message};
use prost::{DecodeError, Message};

use eraft_env::timers::{Clock, Pauses};
use eraft_env::trace::Traced;
use eraft_proto::kv::Route;

/// The number of the field, which `proto/kv.proto` reserves.
const TAG: u32 = 14;

/// A request on a client stream.
#[derive(Debug, Default, PartialEq)]
#[doc(hidden)]
#[non_exhaustive]
pub struct Routed {
    pub traced: Traced,
    pub route: Option<Route>,
    /// See [`CallOptions::pauses`](crate::context::CallOptions::pauses). It is not encoded.
    pub(crate) pauses: Option<Pauses>,
}

impl Routed {
    /// Whether the request has waited through a pause of this process, and must not be sent.
    pub(crate) fn predates_pause(&self, clock: &Clock) -> bool {
        self.pauses.is_some_and(|pauses| pauses != clock.pauses())
    }
}

impl From<Traced> for Routed {
    fn from(traced: Traced) -> Self {
        Self { traced, route: None, pauses: None }
    }
}

impl Message for Routed {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        self.traced.encode_raw(buf);
        self.route.iter().for_each(|route| message::encode(TAG, route, buf));
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            TAG => message::merge(wire_type, self.route.get_or_insert_default(), buf, context),
            _ => self.traced.merge_field(tag, wire_type, buf, context),
        }
    }

    fn encoded_len(&self) -> usize {
        self.traced.encoded_len() + self.route.map_or(0, |route| message::encoded_len(TAG, &route))
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}
