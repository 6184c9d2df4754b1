//! `poll` and `select`.

use libc::{EPOLLERR, EPOLLIN, EPOLLOUT};

use super::Descriptors;
use super::epoll::ALWAYS;
use crate::kernel::abi::{Call, Fd, Result, SECOND, errno};

impl Descriptors {
    /// The events of `poll` have the same values as those of `epoll`.
    pub fn poll(
        &mut self,
        call: &mut Call,
        array: usize,
        length: u32,
        timeout: Option<u64>,
        mask: usize,
    ) -> Result {
        if u64::from(length) > self.limit(libc::RLIMIT_NOFILE) {
            return errno(libc::EINVAL);
        }
        call.mask = mask;
        let (mut ids, mut count) = (Vec::new(), 0);
        for address in (0..length as usize).map(|place| array + place * size_of::<libc::pollfd>()) {
            let mut entry: libc::pollfd = call.memory.read(address)?;
            entry.revents = match self.lookup_usable(Fd(entry.fd)) {
                Ok(id) => {
                    ids.push(id);
                    (self.readiness(id) & (i32::from(entry.events) | ALWAYS)) as i16
                }
                Err(_) if entry.fd < 0 => 0,
                Err(_) => libc::POLLNVAL,
            };
            count += usize::from(entry.revents != 0);
            call.memory.write(address, entry);
        }
        if count > 0 || (self.has_expired(call, timeout) && !self.is_interrupted(call)) {
            Ok(count)
        } else {
            self.wait_on(&ids, call)
        }
    }

    /// The fraction of the timeout counts in units of `unit` nanoseconds.
    pub fn select(
        &mut self,
        call: &mut Call,
        limit: i32,
        [readable, writable, exceptional]: [usize; 3],
        (timeout, unit): (usize, u64),
        mask: usize,
    ) -> Result {
        call.mask = mask;
        let limit = usize::try_from(limit).or(errno(libc::EINVAL))?;
        let sets =
            [(readable, EPOLLIN | ALWAYS), (writable, EPOLLOUT | EPOLLERR), (exceptional, libc::EPOLLPRI)];
        let (mut ids, mut results) = (Vec::new(), Vec::new());
        for (set, events) in sets.into_iter().filter(|(set, _)| *set != 0) {
            for first in (0..limit).step_by(64) {
                let (wanted, mut ready): (u64, u64) = (call.memory.read(set + first / 8)?, 0);
                for bit in (0..64.min(limit - first)).filter(|bit| wanted >> bit & 1 == 1) {
                    let id = self.lookup_usable(Fd((first + bit) as i32))?;
                    ready |= u64::from(self.readiness(id) & events != 0) << bit;
                    ids.push(id);
                }
                results.push((set + first / 8, ready));
            }
        }
        let count = results.iter().map(|(_, ready)| ready.count_ones() as usize).sum();
        let duration =
            call.memory.duration(timeout)?.map(|it| (it - it % SECOND).saturating_add(it % SECOND * unit));
        call.remainder = (timeout, unit);
        if (!self.has_expired(call, duration) || self.is_interrupted(call)) && count == 0 {
            return self.wait_on(&ids, call);
        }
        results.into_iter().for_each(|(address, ready)| call.memory.write(address, ready));
        let left = self.until(call.deadline.unwrap_or(0), false);
        call.memory.write(timeout, [left / SECOND, left % SECOND / unit]);
        Ok(count)
    }
}
