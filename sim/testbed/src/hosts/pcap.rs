//! Writes the packets that hosts receive as a pcap file: <https://datatracker.ietf.org/doc/draft-ietf-opsawg-pcap/>.
//!
//! The simulated network has no headers, so they are made up here. It has no bare acknowledgments or retransmissions either.
//! The two record headers are written by hand too, because the crate pcap-file would add syn 1 to the build of every test on tokio.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};

use eraft_testbed_os::kernel::{Frame, FrameKind};

const MAGIC_NANOSECONDS: u32 = 0xa1b2_3c4d;
/// Each record begins with an IPv4 or an IPv6 header.
const LINKTYPE_RAW: u32 = 101;
const RECORD_BYTES_MAX: u32 = 1 << 18;
/// A longer write to a stream becomes several segments.
const SEGMENT_BYTES_MAX: usize = 32_000;
const TCP: u8 = 6;
const UDP: u8 = 17;
const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const PSH: u8 = 0x08;
const ACK: u8 = 0x10;

pub(crate) struct Capture<W> {
    out: W,
    /// The next sequence number of each direction of each connection.
    sequences: BTreeMap<(SocketAddr, SocketAddr), u32>,
}

/// The checksum of RFC 1071.
fn checksum(bytes: &[u8]) -> [u8; 2] {
    let sum: u64 =
        bytes.chunks(2).map(|pair| u64::from(pair[0]) << 8 | u64::from(*pair.get(1).unwrap_or(&0))).sum();
    // UDP reserves 0 for a missing checksum, and 0xffff is the same number in ones' complement.
    (0xffff - (sum % 0xffff) as u16).to_be_bytes()
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

impl<W: Write> Capture<W> {
    pub fn new(mut out: W) -> io::Result<Self> {
        let version = 2 | 4 << 16;
        out.write_all(
            &[MAGIC_NANOSECONDS, version, 0, 0, RECORD_BYTES_MAX, LINKTYPE_RAW]
                .map(u32::to_le_bytes)
                .concat(),
        )?;
        Ok(Self { out, sequences: BTreeMap::new() })
    }

    pub fn add(&mut self, now: u64, frame: &Frame<'_>) -> io::Result<()> {
        let (Frame { source, destination, kind, data }, mut parts) = (*frame, Vec::new());
        let ports = [source.port(), destination.port()].map(u16::to_be_bytes).concat();
        let flags = match kind {
            FrameKind::Datagram => {
                let header = [&ports[..], &(8 + data.len() as u16).to_be_bytes(), &[0, 0]].concat();
                return self.write(now, frame, UDP, [&header, data].concat());
            }
            FrameKind::Syn => SYN,
            FrameKind::SynAck => SYN | ACK,
            FrameKind::Data => PSH | ACK,
            FrameKind::Fin => FIN | ACK,
            FrameKind::Reset => RST | ACK,
        };
        parts.extend(data.chunks(SEGMENT_BYTES_MAX).chain(data.is_empty().then_some(data)));
        for part in parts {
            let acknowledged =
                self.sequences.get(&(destination, source)).copied().filter(|_| flags != SYN).unwrap_or(0);
            let next = self.sequences.entry((source, destination)).or_default();
            // A new connection between the same ports must begin with another number.
            let sequence = if flags & SYN == 0 { *next } else { (now / 1_000) as u32 };
            *next = sequence.wrapping_add(part.len() as u32 + u32::from(flags & (SYN | FIN) != 0));
            let numbers = [sequence, acknowledged].map(u32::to_be_bytes).concat();
            self.write(
                now,
                frame,
                TCP,
                [&ports[..], &numbers, &[5 << 4, flags, 0xff, 0xff, 0, 0, 0, 0], part].concat(),
            )?;
        }
        Ok(())
    }

    /// Completes the checksum of a TCP or UDP `segment`, and writes it as a record.
    fn write(&mut self, now: u64, frame: &Frame<'_>, protocol: u8, mut segment: Vec<u8>) -> io::Result<()> {
        let addresses = [frame.source, frame.destination].map(|it| octets(it.ip())).concat();
        let (length, place) = (segment.len() as u16, if protocol == TCP { 16 } else { 6 });
        let sum = checksum(&[&addresses[..], &[0, protocol], &length.to_be_bytes(), &segment].concat());
        segment[place..place + 2].copy_from_slice(&sum);
        let header = if frame.source.is_ipv4() {
            let mut header = [
                &[0x45, 0][..],
                &(20 + length).to_be_bytes(),
                &[0, 0, 0x40, 0, 64, protocol, 0, 0],
                &addresses,
            ]
            .concat();
            let sum = checksum(&header);
            header[10..12].copy_from_slice(&sum);
            header
        } else {
            [&[0x60, 0, 0, 0][..], &length.to_be_bytes(), &[protocol, 64], &addresses].concat()
        };
        let size = (header.len() + segment.len()) as u32;
        let record = [(now / 1_000_000_000) as u32, (now % 1_000_000_000) as u32, size, size]
            .map(u32::to_le_bytes)
            .concat();
        self.out.write_all(&[record, header, segment].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capture_numbers_the_bytes_of_a_stream_and_has_valid_checksums() {
        let (client, server) = ("10.0.0.1:40000".parse().unwrap(), "10.0.0.2:80".parse().unwrap());
        let (mut capture, long) = (Capture::new(Vec::new()).unwrap(), vec![7; SEGMENT_BYTES_MAX + 1]);
        for (source, destination, kind, data) in [
            (client, server, FrameKind::Syn, &[][..]),
            (server, client, FrameKind::SynAck, &[]),
            (client, server, FrameKind::Data, &long),
            (server, client, FrameKind::Fin, &[]),
        ] {
            capture.add(5_000, &Frame { source, destination, kind, data }).unwrap();
        }
        let (mut rest, mut numbers) = (&capture.out[24..], Vec::new());
        while !rest.is_empty() {
            assert_eq!(rest[..8], [0, 5_000].map(u32::to_le_bytes).concat(), "seconds and nanoseconds");
            let packet;
            (packet, rest) =
                rest[16..].split_at(u32::from_le_bytes(rest[8..12].try_into().unwrap()) as usize);
            let pseudo =
                [&packet[12..20], &[0, TCP], &(packet.len() as u16 - 20).to_be_bytes(), &packet[20..]]
                    .concat();
            assert_eq!([checksum(&packet[..20]), checksum(&pseudo)], [[0xff; 2]; 2]);
            numbers.push([24, 28].map(|at| u32::from_be_bytes(packet[at..at + 4].try_into().unwrap())));
        }
        assert_eq!(numbers, [[5, 0], [5, 6], [6, 6], [32_006, 6], [6, 32_007]]);
    }
}
