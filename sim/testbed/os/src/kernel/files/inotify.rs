//! inotify.

use std::collections::VecDeque;

use libc::*;

use super::disk::{Inode, Name};
use super::{Files, Found};
use crate::kernel::abi::{Buffer, Call, Fd, Result, Text, capacity, check_flags, errno, when};
use crate::kernel::descriptors::{Descriptors, Id, Object, with_synonyms};
use crate::kernel::interface::Host;

/// The default of `fs.inotify.max_queued_events`.
const EVENTS_MAX: usize = 16_384;
const HEADER_BYTES: usize = size_of::<inotify_event>();

#[derive(Clone, Copy)]
pub(super) struct Watch {
    inode: Inode,
    pub instance: Id,
    number: i32,
    mask: u32,
}

#[derive(Default)]
struct Inotify {
    /// The records that have not been read.
    events: VecDeque<Vec<u8>>,
    watches_added: i32,
}

fn record(number: i32, mask: u32, cookie: u32, name: &[u8]) -> Vec<u8> {
    let length = if name.is_empty() { 0 } else { (name.len() + 1).next_multiple_of(HEADER_BYTES) };
    let mut record = [number as u32, mask, cookie, length as u32].map(u32::to_ne_bytes).concat();
    record.extend(name);
    record.resize(HEADER_BYTES + length, 0);
    record
}

impl Files {
    pub fn inotify_init(&mut self, flags: i32) -> Result {
        check_flags(flags, 0)?;
        self.open(Inotify::default(), flags)
    }

    pub fn inotify_add_watch(&mut self, call: &Call, fd: Fd, path: Text, mask: u32) -> Result {
        let instance = self.lookup_usable(fd)?;
        let number = self.expect::<Inotify>(instance)?.watches_added + 1;
        if mask == 0 || mask & (IN_MASK_ADD | IN_MASK_CREATE) == IN_MASK_ADD | IN_MASK_CREATE {
            return errno(EINVAL);
        }
        let (host, inode) =
            self.find(Fd::CWD, &call.text(path)?, when(mask & IN_DONT_FOLLOW != 0, AT_SYMLINK_NOFOLLOW))?;
        if mask & IN_ONLYDIR != 0 && !self.inode((host, inode)).is_directory() {
            return errno(ENOTDIR);
        }
        let watches = &mut self.disks[host].watches;
        match watches.iter_mut().find(|it| (it.inode, it.instance) == (inode, instance)) {
            Some(_) if mask & IN_MASK_CREATE != 0 => return errno(EEXIST),
            Some(watch) => {
                watch.mask = mask | if mask & IN_MASK_ADD != 0 { watch.mask } else { 0 };
                return Ok(watch.number as usize);
            }
            None => watches.push(Watch { inode, instance, number, mask }),
        }
        self.expect::<Inotify>(instance)?.watches_added = number;
        Ok(number as usize)
    }

    pub fn inotify_rm_watch(&mut self, fd: Fd, number: i32) -> Result {
        let (instance, hosts) = (self.lookup_usable(fd)?, self.hosts());
        let remove = |host| self.remove_watches(host, |it| (it.instance, it.number) == (instance, number));
        let removed: usize = hosts.map(remove).sum();
        if removed > 0 { Ok(0) } else { errno(EINVAL) }
    }

    fn remove_watches(&mut self, host: Host, is_removed: impl Fn(&Watch) -> bool) -> usize {
        let removed: Vec<Watch> = self.disks[host].watches.extract_if(.., |it| is_removed(it)).collect();
        removed
            .iter()
            .for_each(|watch| self.queue_event(watch.instance, record(watch.number, IN_IGNORED, 0, b"")));
        removed.len()
    }

    /// An event that equals the last one, except for its cookie, is merged with it.
    fn queue_event(&mut self, instance: Id, event: Vec<u8>) {
        let Some(Inotify { events, .. }) = self.get_mut(instance) else { return };
        let event = if events.len() < EVENTS_MAX { event } else { record(-1, IN_Q_OVERFLOW, 0, b"") };
        if events.back().is_none_or(|last| last[..8] != event[..8] || last[12..] != event[12..]) {
            events.push_back(event);
            self.notify(instance, EPOLLIN);
        }
    }

    /// Reports an event to the watches of one file. For a directory, it may concern one of its names.
    fn report_to(&mut self, (host, inode): Found, mask: u32, cookie: u32, name: &[u8]) {
        let is_selected = |watch: &Watch| watch.inode == inode && watch.mask & mask & IN_ALL_EVENTS != 0;
        for watch in self.disks[host].watches.iter().copied().filter(is_selected).collect::<Vec<_>>() {
            self.queue_event(watch.instance, record(watch.number, mask, cookie, name));
        }
        self.remove_watches(host, |watch| is_selected(watch) && watch.mask & IN_ONESHOT != 0);
    }

    fn directory_flag(&mut self, found: Found) -> u32 {
        if self.inode(found).is_directory() { IN_ISDIR } else { 0 }
    }

    /// Reports that a file has been used or changed, also to the watches of its directory.
    #[inline]
    pub(super) fn report_use(&mut self, found: Found, mask: u32) {
        if !self.disks[found.0].watches.is_empty() {
            let mask = mask | self.directory_flag(found);
            if let Some((directory, name)) = self.disks[found.0].name_of(found.1).cloned() {
                self.report_to((found.0, directory), mask, 0, &name);
            }
            self.report_to(found, mask, 0, b"");
        }
    }

    pub(super) fn report_rename(&mut self, found: Found, old: &Name, new: &Name, replaced: Option<Inode>) {
        let (host, flag) = (found.0, self.directory_flag(found));
        self.renames += 1;
        self.report_to((host, old.0), IN_MOVED_FROM | flag, self.renames, &old.1);
        self.report_to((host, new.0), IN_MOVED_TO | flag, self.renames, &new.1);
        replaced.inspect(|inode| self.report_to((host, *inode), IN_ATTRIB | flag, 0, b""));
        self.report_to(found, IN_MOVE_SELF, 0, b"");
        replaced.inspect(|inode| self.report_if_gone((host, *inode)));
    }

    /// Reports that a file has lost a name or got one.
    pub(super) fn report_name(&mut self, found: Found, old: Option<&Name>, new: Option<&Name>) {
        let (host, flag) = (found.0, self.directory_flag(found));
        if self.disks[host].watches.is_empty() {
            return;
        } else if flag == 0 {
            // Its number of links has changed.
            self.report_to(found, IN_ATTRIB, 0, b"");
        }
        self.report_if_gone(found);
        old.inspect(|old| self.report_to((host, old.0), IN_DELETE | flag, 0, &old.1));
        new.inspect(|new| self.report_to((host, new.0), IN_CREATE | flag, 0, &new.1));
    }

    /// Ends the watches of a file that has no name and is not open.
    pub(super) fn report_if_gone(&mut self, found: Found) {
        let disk = &self.disks[found.0];
        if !disk.watches.is_empty() && disk.links(found.1) + self.inode(found).holds == 0 {
            self.report_to(found, IN_DELETE_SELF, 0, b"");
            self.remove_watches(found.0, |watch| watch.inode == found.1);
        }
    }
}

impl Object for Inotify {
    type Subsystem = Files;

    fn flags(&self) -> i32 {
        O_RDONLY
    }

    fn readiness(&self, _: &Descriptors, _: Id) -> i32 {
        with_synonyms(when(!self.events.is_empty(), EPOLLIN))
    }

    fn read(kernel: &mut Files, id: Id, call: &mut Call, buffers: &[Buffer]) -> Result {
        let (events, mut bytes) = (&mut kernel.expect::<Self>(id)?.events, Vec::new());
        if events.is_empty() {
            return kernel.would_block(id, call, 0, None);
        }
        while events.front().is_some_and(|event| bytes.len() + event.len() <= capacity(buffers)) {
            bytes.extend(events.pop_front().into_iter().flatten());
        }
        if bytes.is_empty() { errno(EINVAL) } else { Ok(call.memory.scatter(buffers, &bytes)) }
    }

    fn ioctl(kernel: &mut Files, id: Id, call: &Call, request: Ioctl, address: usize) -> Option<Result> {
        let unread: usize = kernel.get::<Self>(id)?.events.iter().map(Vec::len).sum();
        (request == FIONREAD).then(|| call.reply(address, unread as i32))
    }

    fn release(kernel: &mut Files, id: Id, _: bool) {
        kernel.disks.iter_mut().for_each(|disk| disk.watches.retain(|watch| watch.instance != id));
    }
}
