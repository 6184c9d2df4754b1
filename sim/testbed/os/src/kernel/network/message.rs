//! The address and the control messages that accompany data.

use super::{Network, options};
use crate::kernel::abi::{Buffer, Call, Fd, Result, errno, when};
use crate::kernel::descriptors::{self, Id};

/// What accompanies the data of a message: a `sockaddr`, control messages, and the flags of a received one.
#[derive(Default)]
pub(super) struct Envelope {
    pub name: Vec<u8>,
    pub control: Vec<u8>,
    pub flags: i32,
    /// The space for the control messages of a received one.
    pub room: usize,
    /// The descriptions that it passes.
    pub rights: Vec<Id>,
}

const CONTROL_HEADER: usize = size_of::<libc::cmsghdr>();
/// Linux passes at most this many descriptors in one message.
const RIGHTS_MAX: usize = 253;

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
    /// Adds as much of a control message as fits.
    pub fn add_control(&mut self, level: i32, kind: i32, data: &[u8]) {
        let length = (CONTROL_HEADER + data.len()).min(self.room - self.control.len());
        self.flags |= when(length < CONTROL_HEADER + data.len(), libc::MSG_CTRUNC);
        if let Some(fitting) = length.checked_sub(CONTROL_HEADER) {
            self.control.extend(
                [&length.to_ne_bytes()[..], &level.to_ne_bytes(), &kind.to_ne_bytes(), &data[..fitting]]
                    .concat(),
            );
            self.control.resize(self.control.len().next_multiple_of(8).min(self.room), 0);
        }
    }

    /// Copies a datagram into the buffers, and returns the result of the call.
    pub fn unpack(&mut self, call: &Call, buffers: &[Buffer], flags: i32, data: &[u8]) -> usize {
        let copied = call.memory.scatter(buffers, data);
        self.flags |= when(copied < data.len(), libc::MSG_TRUNC);
        if flags & libc::MSG_TRUNC != 0 { data.len() } else { copied }
    }
}

impl Network {
    /// Checks the control messages for a Unix socket, and returns the descriptions that they pass.
    pub(super) fn rights_in(&self, control: &[u8]) -> Result<Vec<Id>> {
        let own =
            [false, true].map(|is_effective| self.identity(is_effective).0.map(u32::to_ne_bytes).concat());
        let (mut rights, mut checked) = (Vec::new(), 0);
        for (key, data, end) in control_messages(control) {
            let numbers = data.as_chunks().0.iter().map(|bytes| i32::from_ne_bytes(*bytes));
            match key {
                (libc::SOL_SOCKET, libc::SCM_RIGHTS) => {
                    rights.extend(numbers.map(|fd| self.lookup(Fd(fd))).collect::<Result<Vec<_>>>()?);
                }
                (libc::SOL_SOCKET, libc::SCM_CREDENTIALS) if own.iter().any(|it| it == data) => {}
                (libc::SOL_SOCKET, libc::SCM_CREDENTIALS) if data.len() == own[0].len() => {
                    return errno(libc::EPERM);
                }
                (libc::SOL_SOCKET, _) => return errno(libc::EINVAL),
                _ => {}
            }
            checked = end;
        }
        if rights.len() > RIGHTS_MAX || checked + CONTROL_HEADER <= control.len() {
            errno(libc::EINVAL)
        } else {
            Ok(rights)
        }
    }

    /// Gives the caller descriptors for as many of a received message's descriptions as fit, and drops the rest.
    pub(super) fn unpack_rights(&mut self, envelope: &mut Envelope, flags: i32) {
        let (rights, flags) = (
            std::mem::take(&mut envelope.rights),
            when(flags & libc::MSG_CMSG_CLOEXEC != 0, libc::O_CLOEXEC),
        );
        let fitting =
            (envelope.room - envelope.control.len()).saturating_sub(CONTROL_HEADER) / size_of::<i32>();
        let opened: Vec<usize> =
            rights.iter().take(fitting).map_while(|id| self.add_descriptor(*id, 0, flags).ok()).collect();
        if !opened.is_empty() {
            let data: Vec<u8> = opened.iter().flat_map(|fd| (*fd as i32).to_ne_bytes()).collect();
            envelope.add_control(libc::SOL_SOCKET, libc::SCM_RIGHTS, &data);
        }
        envelope.flags |= when(opened.len() < rights.len(), libc::MSG_CTRUNC);
        self.drop_rights(rights);
    }

    pub(super) fn drop_rights(&mut self, rights: Vec<Id>) {
        rights.into_iter().for_each(|id| descriptors::drop_reference(self, id, 0));
    }
}
