//! `epoll` and `poll`.

use std::collections::{BTreeMap, VecDeque};

use super::calls::Call;
use super::descriptors::{Id, Object};
use super::state::{Result, State, Stop, errno};

/// The events that are reported without being requested.
const ALWAYS: i32 = libc::EPOLLERR | libc::EPOLLHUP;

struct Interest {
    id: Id,
    events: i32,
    token: u64,
    is_queued: bool,
}

#[derive(Default)]
pub(super) struct Epoll {
    interests: BTreeMap<usize, Interest>,
    /// The descriptors that have had an event. Their readiness is checked again when they are reported.
    queue: VecDeque<usize>,
}

impl Epoll {
    pub fn may_be_ready(&self) -> bool {
        !self.queue.is_empty()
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

    pub fn epoll_control(&mut self, call: &Call) -> Result {
        let [instance, operation, descriptor, event, ..] = call.arguments;
        let (instance, id, descriptor) =
            (self.lookup(instance)?, self.lookup(descriptor)?, descriptor as u32 as usize);
        if matches!(self.object(id), Object::File(_)) {
            return errno(libc::EPERM);
        }
        match (operation as i32, self.epoll(instance)?.interests.contains_key(&descriptor)) {
            (libc::EPOLL_CTL_ADD, true) => return errno(libc::EEXIST),
            (libc::EPOLL_CTL_ADD, false) => self.descriptors.all[id].watchers.push((instance, descriptor)),
            (_, false) => return errno(libc::ENOENT),
            (libc::EPOLL_CTL_DEL, true) => {
                self.descriptors.all[id].watchers.retain(|watcher| *watcher != (instance, descriptor));
                self.epoll(instance)?.interests.remove(&descriptor);
                return Ok(0);
            }
            _ => {}
        }
        let event: libc::epoll_event = call.memory.read(event)?;
        let interest =
            Interest { id, events: event.events as i32 | ALWAYS, token: event.u64, is_queued: false };
        self.epoll(instance)?.interests.insert(descriptor, interest);
        self.mark_ready(instance, descriptor, self.readiness(id));
        Ok(0)
    }

    pub fn unwatch_all(&mut self, id: Id) {
        for (instance, descriptor) in std::mem::take(&mut self.descriptors.all[id].watchers) {
            let _ = self.epoll(instance).map(|epoll| epoll.interests.remove(&descriptor));
        }
    }

    pub fn mark_ready(&mut self, instance: Id, descriptor: usize, events: i32) {
        let Ok(epoll) = self.epoll(instance) else { return };
        let Some(interest) = epoll.interests.get_mut(&descriptor) else { return };
        if interest.events & events != 0 && !std::mem::replace(&mut interest.is_queued, true) {
            epoll.queue.push_back(descriptor);
            self.notify(instance, libc::EPOLLIN);
        }
    }

    pub fn epoll_wait(&mut self, call: &mut Call) -> Result {
        let [instance, buffer, capacity, timeout, ..] = call.arguments;
        let (instance, mut count) = (self.lookup(instance)?, 0);
        for _ in 0..self.epoll(instance)?.queue.len() {
            if count == capacity as u32 as usize {
                break;
            }
            let epoll = self.epoll(instance)?;
            let descriptor = epoll.queue.pop_front().ok_or(Stop::Errno(libc::EINVAL))?;
            let Some(interest) = epoll.interests.get_mut(&descriptor).filter(|it| it.is_queued) else {
                continue;
            };
            interest.is_queued = false;
            let (id, wanted, token) = (interest.id, interest.events, interest.token);
            let events = self.readiness(id) & wanted;
            if events == 0 {
                continue;
            }
            let event = libc::epoll_event { events: events as u32, u64: token };
            call.memory.write(buffer + count * size_of_val(&event), event);
            count += 1;
            if wanted & libc::EPOLLONESHOT != 0 {
                self.epoll(instance)?.interests.entry(descriptor).and_modify(|interest| interest.events = 0);
            } else if wanted & libc::EPOLLET == 0 {
                self.mark_ready(instance, descriptor, events);
            }
        }
        if count > 0 || self.has_expired(call, milliseconds(timeout)) {
            Ok(count)
        } else {
            self.wait_on(&[instance], call)
        }
    }

    /// The events of `poll` have the same values as those of `epoll`.
    pub fn poll(&mut self, call: &mut Call, timeout: Option<u64>) -> Result {
        let [array, length, ..] = call.arguments;
        let (mut ids, mut count) = (Vec::new(), 0);
        for address in (0..length).map(|place| array + place * size_of::<libc::pollfd>()) {
            let mut entry: libc::pollfd = call.memory.read(address)?;
            entry.revents = match self.lookup(entry.fd as usize) {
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
}
