//! Gives out ports on loopback.
//!
//! Each port is given out once, and neither another process nor an outgoing connection takes it. So a node has its own port again after
//! a restart, and a port without a listener can stand for a node that is down.

use std::io;
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream, UdpSocket};
use std::ops::Range;
use std::os::fd::OwnedFd;

use parking_lot::Mutex;

/// The first port. The range is above the ports that eraft uses by default, and below those of outgoing connections.
const FIRST: u16 = 11_000;
const BLOCKS: u16 = 500;
const BLOCK_PORTS: u16 = 40;

/// Ports that this process has for itself. It claims them by holding the UDP port with the first number until it ends.
struct Block {
    /// The ports that have not been given out.
    left: Range<u16>,
    _claim: UdpSocket,
}

impl Block {
    /// Takes a block that no process has.
    fn take() -> io::Result<Self> {
        // Processes begin at different places, only to find one sooner.
        let begin = (std::process::id() % u32::from(BLOCKS)) as u16;
        let mut firsts = (0..BLOCKS).map(|number| FIRST + (begin + number) % BLOCKS * BLOCK_PORTS);
        let claim = |first| {
            let claim = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?;
            Some(Self { left: first..first + BLOCK_PORTS, _claim: claim })
        };
        firsts.find_map(claim).ok_or_else(|| io::ErrorKind::AddrInUse.into())
    }

    /// Returns the first of `count` consecutive ports on which no other program listens.
    fn give(&mut self, count: u16) -> Option<u16> {
        while self.left.len() >= usize::from(count) {
            let first = self.left.start;
            let taken = (first..first + count).rfind(|port| !is_free(*port));
            self.left.start = taken.map_or(first + count, |port| port + 1);
            if taken.is_none() {
                return Some(first);
            }
        }
        None
    }
}

fn is_free(port: u16) -> bool {
    // Closing is not enough: a process that another thread is starting has a copy of the socket until its exec.
    let release = |probe: TcpListener| TcpStream::from(OwnedFd::from(probe)).shutdown(Shutdown::Both);
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map(release).is_ok()
}

/// Returns the first of `count` consecutive ports.
pub fn free_ports(count: u16) -> io::Result<u16> {
    static OWN: Mutex<Vec<Block>> = Mutex::new(Vec::new());
    if count > BLOCK_PORTS {
        let limit = format!("{count} consecutive ports exceed the limit of {BLOCK_PORTS}");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, limit));
    }
    let mut blocks = OWN.lock();
    loop {
        match blocks.last_mut().and_then(|block| block.give(count)) {
            Some(first) => return Ok(first),
            None => blocks.push(Block::take()?),
        }
    }
}

/// The addresses of `count` ports from `first`, as a command line takes them.
pub fn address_list(first: u16, count: u16) -> String {
    Vec::from_iter((first..first + count).map(|port| format!("127.0.0.1:{port}"))).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_is_claimed_against_other_processes() {
        let one = Block::take().unwrap();
        let other = Block::take().unwrap();
        assert!(one.left.start.abs_diff(other.left.start) >= BLOCK_PORTS);
        assert!(UdpSocket::bind((Ipv4Addr::LOCALHOST, one.left.start)).is_err());
    }

    #[test]
    fn block_skips_a_port_that_another_program_has_and_repeats_none() {
        let mut block = Block::take().unwrap();
        let first = block.give(3).unwrap();
        block.left.start = first;
        let _other = TcpListener::bind((Ipv4Addr::LOCALHOST, first + 1)).unwrap();
        let later = block.give(3).unwrap();
        assert!(later > first + 1 && block.give(1) >= Some(later + 3));
    }
}
