//! The address and the control messages that accompany data.

use super::options;
use crate::kernel::abi::{Buffer, Call, when};

/// What accompanies the data of a message: a `sockaddr`, control messages, and the flags of a received one.
#[derive(Default)]
pub(super) struct Envelope {
    pub name: Vec<u8>,
    pub control: Vec<u8>,
    pub flags: i32,
}

const CONTROL_HEADER: usize = size_of::<libc::cmsghdr>();

/// Returns the level and type, the data and the end of each control message.
pub(super) fn control_messages(control: &[u8]) -> impl Iterator<Item = (options::Key, &[u8], usize)> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let (length, rest) = control.get(start..)?.split_first_chunk()?;
        let (length, (level, rest)) = (usize::from_ne_bytes(*length), rest.split_first_chunk()?);
        let (kind, rest) = rest.split_first_chunk()?;
        let data = rest.get(..length.checked_sub(CONTROL_HEADER)?)?;
        start += length.next_multiple_of(8);
        Some(((i32::from_ne_bytes(*level), i32::from_ne_bytes(*kind)), data, start))
    })
}

impl Envelope {
    pub fn add_control(&mut self, level: i32, kind: i32, data: &[u8]) {
        let length = CONTROL_HEADER + data.len();
        self.control
            .extend([&length.to_ne_bytes()[..], &level.to_ne_bytes(), &kind.to_ne_bytes(), data].concat());
        self.control.resize(self.control.len().next_multiple_of(8), 0);
    }

    /// Copies a datagram into the buffers, and returns the result of the call.
    pub fn unpack(&mut self, call: &Call, buffers: &[Buffer], flags: i32, data: &[u8]) -> usize {
        let copied = call.memory.scatter(buffers, data);
        self.flags = when(copied < data.len(), libc::MSG_TRUNC);
        if flags & libc::MSG_TRUNC != 0 { data.len() } else { copied }
    }
}
