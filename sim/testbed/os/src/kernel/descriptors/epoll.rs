//! `epoll`.

use std::collections::{BTreeMap, VecDeque};

use libc::{EPOLLERR, EPOLLHUP, EPOLLIN};

use super::{Descriptors, Id, Object, with_synonyms};
use crate::kernel::abi::{Call, Fd, Result, errno, when};

/// The events that are reported without being requested.
pub(super) const ALWAYS: i32 = EPOLLERR | EPOLLHUP;

/// A descriptor and its description. The descriptor may have been closed and reused since.
type Key = (usize, Id);

struct Interest {
    events: i32,
    token: u64,
    is_queued: bool,
}

#[derive(Default)]
struct Epoll {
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
pub(crate) fn milliseconds(timeout: i32) -> Option<u64> {
    u64::try_from(timeout).ok().map(|ms| ms * 1_000_000)
}

impl Object for Epoll {
    type Subsystem = Descriptors;

    fn readiness(&self, all: &Descriptors, _: Id) -> i32 {
        let has_events = self.queue.iter().any(|key| all.readiness(key.1) & self.interests[key].events != 0);
        with_synonyms(when(has_events, EPOLLIN))
    }
}

impl Descriptors {
    pub fn epoll_create(&mut self, flags: i32) -> Result {
        if flags & !libc::EPOLL_CLOEXEC == 0 {
            self.open(Epoll::default(), flags)
        } else {
            errno(libc::EINVAL)
        }
    }

    #[inline]
    fn epoll(&mut self, id: Id) -> Result<&mut Epoll> {
        self.expect(id)
    }

    /// Whether `outer` is `inner`, or an epoll instance that watches it directly or indirectly.
    fn reaches(&self, outer: Id, inner: Id) -> bool {
        outer == inner || self.all[inner].watchers.iter().any(|(watcher, _)| self.reaches(outer, *watcher))
    }

    pub fn epoll_ctl(
        &mut self,
        call: &Call,
        instance: Fd,
        operation: i32,
        descriptor: Fd,
        event: usize,
    ) -> Result {
        let (instance, id) = (self.lookup_usable(instance)?, self.lookup_usable(descriptor)?);
        let key = (descriptor.index(), id);
        if !self.object(id).can_wait() {
            return errno(libc::EPERM);
        }
        match (operation, self.epoll(instance)?.interests.contains_key(&key)) {
            _ if id == instance => return errno(libc::EINVAL),
            (libc::EPOLL_CTL_ADD, true) => return errno(libc::EEXIST),
            (libc::EPOLL_CTL_ADD, false) if self.reaches(id, instance) => return errno(libc::ELOOP),
            (libc::EPOLL_CTL_ADD, false) | (libc::EPOLL_CTL_MOD, true) => {}
            (libc::EPOLL_CTL_MOD | libc::EPOLL_CTL_DEL, false) => return errno(libc::ENOENT),
            (libc::EPOLL_CTL_DEL, true) => {
                self.all[id].watchers.retain(|watcher| *watcher != (instance, key.0));
                self.epoll(instance)?.remove(key);
                return Ok(0);
            }
            _ => return errno(libc::EINVAL),
        }
        let event: libc::epoll_event = call.memory.read(event)?;
        if operation == libc::EPOLL_CTL_ADD {
            self.all[id].watchers.push((instance, key.0));
        }
        let interests = &mut self.epoll(instance)?.interests;
        let is_queued = interests.get(&key).is_some_and(|old| old.is_queued);
        interests.insert(key, Interest { events: event.events as i32 | ALWAYS, token: event.u64, is_queued });
        self.mark_ready(instance, key, self.readiness(id));
        Ok(0)
    }

    pub(super) fn unwatch_all(&mut self, id: Id) {
        for (instance, descriptor) in std::mem::take(&mut self.all[id].watchers) {
            let _ = self.epoll(instance).map(|epoll| epoll.remove((descriptor, id)));
        }
    }

    pub(super) fn mark_ready(&mut self, instance: Id, key: Key, events: i32) {
        let Ok(epoll) = self.epoll(instance) else { return };
        let Some(interest) = epoll.interests.get_mut(&key).filter(|it| it.events & events != 0) else {
            return;
        };
        if !std::mem::replace(&mut interest.is_queued, true) {
            epoll.queue.push_back(key);
        }
        self.notify(instance, EPOLLIN);
    }

    pub fn epoll_wait(
        &mut self,
        call: &mut Call,
        instance: Fd,
        (buffer, capacity): (usize, i32),
        timeout: Option<u64>,
        mask: usize,
    ) -> Result {
        call.mask = mask;
        let (instance, mut count) = (self.lookup_usable(instance)?, 0);
        if capacity <= 0 {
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
            if count == capacity as usize {
                break;
            }
        }
        if count > 0 || (self.has_expired(call, timeout) && !self.is_interrupted(call)) {
            Ok(count)
        } else {
            self.wait_on(&[instance], call)
        }
    }
}
