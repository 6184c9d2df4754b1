//! `epoll`, `poll` and `select`.

use std::collections::{BTreeMap, VecDeque};

use libc::{EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT};

use super::calls::Call;
use super::descriptors::{Id, Object};
use super::disk::Device;
use super::state::{Result, SECOND, State, errno};

/// The events that are reported without being requested.
const ALWAYS: i32 = EPOLLERR | EPOLLHUP;

/// A descriptor and its description. The descriptor may have been closed and reused since.
type Key = (usize, Id);

struct Interest {
    events: i32,
    token: u64,
    is_queued: bool,
}

#[derive(Default)]
pub(super) struct Epoll {
    interests: BTreeMap<Key, Interest>,
    /// The interests that have had an event. Their readiness is checked again when they are reported.
    queue: VecDeque<Key>,
}

impl Epoll {
    fn remove(&mut self, key: Key) {
        if self.interests.remove(&key).is_some_and(|interest| interest.is_queued) {
            self.queue.retain(|other| *other != key);
        }
    }
}

/// Converts a timeout in milliseconds, where a negative one means none.
pub(super) fn milliseconds(timeout: usize) -> Option<u64> {
    u64::try_from(timeout as i32).ok().map(|ms| ms * 1_000_000)
}

impl State {
    fn epoll(&mut self, id: Id) -> Result<&mut Epoll> {
        if let Object::Epoll(epoll) = self.object(id) { Ok(epoll) } else { errno(libc::EINVAL) }
    }

    pub fn has_events(&self, epoll: &Epoll) -> bool {
        epoll.queue.iter().any(|key| self.readiness(key.1) & epoll.interests[key].events != 0)
    }

    /// Whether `outer` is `inner`, or an epoll instance that watches it directly or indirectly.
    fn reaches(&self, outer: Id, inner: Id) -> bool {
        outer == inner
            || self.descriptors.all[inner].watchers.iter().any(|(watcher, _)| self.reaches(outer, *watcher))
    }

    pub fn epoll_control(&mut self, call: &Call) -> Result {
        let [instance, operation, descriptor, event, ..] = call.arguments;
        let (instance, id) = (self.lookup_usable(instance)?, self.lookup_usable(descriptor)?);
        let key = (descriptor as u32 as usize, id);
        if matches!(self.object(id), Object::File(_) | Object::Device(Device::Null | Device::Zero)) {
            return errno(libc::EPERM);
        }
        match (operation as i32, self.epoll(instance)?.interests.contains_key(&key)) {
            _ if id == instance => return errno(libc::EINVAL),
            (libc::EPOLL_CTL_ADD, true) => return errno(libc::EEXIST),
            (libc::EPOLL_CTL_ADD, false) if self.reaches(id, instance) => return errno(libc::ELOOP),
            (libc::EPOLL_CTL_ADD, false) | (libc::EPOLL_CTL_MOD, true) => {}
            (libc::EPOLL_CTL_MOD | libc::EPOLL_CTL_DEL, false) => return errno(libc::ENOENT),
            (libc::EPOLL_CTL_DEL, true) => {
                self.descriptors.all[id].watchers.retain(|watcher| *watcher != (instance, key.0));
                self.epoll(instance)?.remove(key);
                return Ok(0);
            }
            _ => return errno(libc::EINVAL),
        }
        let event: libc::epoll_event = call.memory.read(event)?;
        if operation as i32 == libc::EPOLL_CTL_ADD {
            self.descriptors.all[id].watchers.push((instance, key.0));
        }
        let interests = &mut self.epoll(instance)?.interests;
        let is_queued = interests.get(&key).is_some_and(|old| old.is_queued);
        interests.insert(key, Interest { events: event.events as i32 | ALWAYS, token: event.u64, is_queued });
        self.mark_ready(instance, key, self.readiness(id));
        Ok(0)
    }

    pub fn unwatch_all(&mut self, id: Id) {
        for (instance, descriptor) in std::mem::take(&mut self.descriptors.all[id].watchers) {
            let _ = self.epoll(instance).map(|epoll| epoll.remove((descriptor, id)));
        }
    }

    pub fn mark_ready(&mut self, instance: Id, key: Key, events: i32) {
        let Ok(epoll) = self.epoll(instance) else { return };
        let Some(interest) = epoll.interests.get_mut(&key).filter(|it| it.events & events != 0) else {
            return;
        };
        if !std::mem::replace(&mut interest.is_queued, true) {
            epoll.queue.push_back(key);
        }
        self.notify(instance, EPOLLIN);
    }

    pub fn epoll_wait(&mut self, call: &mut Call, timeout: Option<u64>) -> Result {
        let [instance, buffer, capacity, ..] = call.arguments;
        let (instance, mut count) = (self.lookup_usable(instance)?, 0);
        if capacity as i32 <= 0 {
            return errno(libc::EINVAL);
        }
        for _ in 0..self.epoll(instance)?.queue.len() {
            let Some(key) = self.epoll(instance)?.queue.pop_front() else { break };
            let (ready, epoll) = (self.readiness(key.1), self.epoll(instance)?);
            let Some(interest) = epoll.interests.get_mut(&key) else { continue };
            let event = libc::epoll_event { events: (ready & interest.events) as u32, u64: interest.token };
            interest.is_queued = false;
            if event.events == 0 {
                continue;
            }
            call.memory.write(buffer + count * size_of_val(&event), event);
            count += 1;
            if interest.events & libc::EPOLLONESHOT != 0 {
                interest.events = 0;
            } else if interest.events & libc::EPOLLET == 0 {
                interest.is_queued = true;
                epoll.queue.push_back(key);
            }
            if count == capacity as u32 as usize {
                break;
            }
        }
        if count > 0 || self.has_expired(call, timeout) { Ok(count) } else { self.wait_on(&[instance], call) }
    }

    /// The events of `poll` have the same values as those of `epoll`.
    pub fn poll(&mut self, call: &mut Call, timeout: Option<u64>) -> Result {
        let [array, length, ..] = call.arguments;
        let (mut ids, mut count) = (Vec::new(), 0);
        for address in (0..length as u32 as usize).map(|place| array + place * size_of::<libc::pollfd>()) {
            let mut entry: libc::pollfd = call.memory.read(address)?;
            entry.revents = match self.lookup_usable(entry.fd as usize) {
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
        if count > 0 || self.has_expired(call, timeout) { Ok(count) } else { self.wait_on(&ids, call) }
    }

    /// `pselect6`, and `select`, whose timeout has microseconds.
    pub fn select(&mut self, call: &mut Call) -> Result {
        let [limit, readable, writable, exceptional, timeout, _] = call.arguments;
        let limit = usize::try_from(limit as i32).or(errno(libc::EINVAL))?;
        let sets =
            [(readable, EPOLLIN | ALWAYS), (writable, EPOLLOUT | EPOLLERR), (exceptional, libc::EPOLLPRI)];
        let (mut ids, mut results) = (Vec::new(), Vec::new());
        for (set, events) in sets.into_iter().filter(|(set, _)| *set != 0) {
            for first in (0..limit).step_by(64) {
                let (wanted, mut ready): (u64, u64) = (call.memory.read(set + first / 8)?, 0);
                for bit in (0..64.min(limit - first)).filter(|bit| wanted >> bit & 1 == 1) {
                    let id = self.lookup_usable(first + bit)?;
                    ready |= u64::from(self.readiness(id) & events != 0) << bit;
                    ids.push(id);
                }
                results.push((set + first / 8, ready));
            }
        }
        let count = results.iter().map(|(_, ready)| ready.count_ones() as usize).sum();
        let unit = if call.number == libc::SYS_select { 1_000 } else { 1 };
        let duration =
            call.memory.duration(timeout)?.map(|it| (it - it % SECOND).saturating_add(it % SECOND * unit));
        if !self.has_expired(call, duration) && count == 0 {
            return self.wait_on(&ids, call);
        }
        results.into_iter().for_each(|(address, ready)| call.memory.write(address, ready));
        let left = self.until(call.deadline.unwrap_or(0), false);
        call.memory.write(timeout, [left / SECOND, left % SECOND / unit]);
        Ok(count)
    }
}
