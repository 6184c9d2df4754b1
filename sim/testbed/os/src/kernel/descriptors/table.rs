//! The table of descriptors of each process.

use libc::{EBADF, EINVAL, EMFILE, O_CLOEXEC, RLIMIT_NOFILE};

use super::object::{Boxed, Closed, operations};
use super::{Descriptors, Id, Object};
use crate::kernel::abi::{Fd, Result, errno, unknown};
use crate::kernel::interface::Host;
use crate::kernel::layer::Layer;
use crate::kernel::waiting::{DESCRIPTORS_MAX, DRIVER, Process};

/// Lower numbers of the shared table belong to the real process.
pub(crate) const FIRST: usize = 100;
/// The descriptors of the standard streams, which have the descriptions with the same numbers.
const STANDARD: usize = 3;

/// A description, and the flag `FD_CLOEXEC`.
type Entry = Option<(Id, bool)>;

pub(super) struct Table {
    /// The threads in this process use those of the driver's process.
    entries: Vec<Entry>,
    /// The descriptions with lower numbers belong to earlier processes.
    first_description: Id,
}

impl Table {
    pub fn new(first_description: Id) -> Self {
        Self { entries: Vec::new(), first_description }
    }
}

impl Descriptors {
    pub fn add_process(&mut self, process: Process, parent: Option<usize>) -> usize {
        self.tables.push(Table::new(if process.real.is_some() { 0 } else { self.all.len() }));
        let number = self.signals.add_process(process, parent);
        if let Some(parent) = parent {
            self.tables[parent]
                .entries
                .clone()
                .into_iter()
                .for_each(|entry| self.append_descriptor(number, entry));
        }
        number
    }

    /// Keeps a description alive until [`drop_reference`], although it may have no descriptor.
    pub fn add_reference(&mut self, id: Id) {
        self.all[id].references += 1;
    }

    /// Extends the table of a new process.
    pub fn append_descriptor(&mut self, process: usize, entry: Entry) {
        entry.inspect(|(id, _)| self.all[*id].references += 1);
        self.tables[process].entries.push(entry);
    }

    #[inline]
    fn entries(&self) -> &[Entry] {
        &self.tables[self.program().unwrap_or(DRIVER)].entries
    }

    /// The table of the calling thread, and the lowest descriptor in it that may change.
    fn entries_mut(&mut self) -> (&mut Vec<Entry>, usize) {
        let (table, first) = self.program().map_or((DRIVER, FIRST), |program| (program, 0));
        (&mut self.tables[table].entries, first)
    }

    /// Fails unless the process's limit allows `count` more descriptors. A call checks this first if it has other effects.
    pub fn check_room(&self, count: usize) -> Result<()> {
        let (limit, entries) = (self.limit(RLIMIT_NOFILE) as usize, self.entries());
        if limit >= entries.len() + count {
            return Ok(());
        }
        let (host, first) = (self.host(), self.tables[self.caller()].first_description);
        let is_own = |id: Id| id < STANDARD || (id >= first && self.all[id].host == host);
        let used = match self.program() {
            Some(_) => entries.iter().take(limit).flatten().count(),
            // The numbers in the shared table say nothing about one host.
            None => entries.iter().flatten().filter(|(id, _)| is_own(*id)).count(),
        };
        if used + count > limit { errno(EMFILE) } else { Ok(()) }
    }

    /// The numbers from this one on are not valid descriptors.
    fn end(&self) -> usize {
        self.program().map_or(DESCRIPTORS_MAX, |_| self.limit(RLIMIT_NOFILE) as usize)
    }

    /// The open descriptors of a program, with their descriptions.
    pub fn descriptors_of(&self, program: usize) -> impl Iterator<Item = (usize, Id)> {
        self.tables[program]
            .entries
            .iter()
            .enumerate()
            .filter_map(|(place, entry)| Some((place, (*entry)?.0)))
    }

    /// Returns the lowest free descriptor from `lowest` on, which now refers to `id`. `flags` may contain `O_CLOEXEC`.
    pub fn add_descriptor(&mut self, id: Id, lowest: usize, flags: i32) -> Result {
        self.check_room(1)?;
        let (end, (entries, first)) = (self.end(), self.entries_mut());
        let place = (lowest.max(first)..end).find(|place| !matches!(entries.get(*place), Some(Some(_))));
        Ok(self.assign(place.map_or(errno(EMFILE), Ok)?, id, flags))
    }

    fn assign(&mut self, place: usize, id: Id, flags: i32) -> usize {
        let (entries, _) = self.entries_mut();
        entries.resize(entries.len().max(place + 1), None);
        entries[place] = Some((id, flags & O_CLOEXEC != 0));
        self.all[id].references += 1;
        place
    }

    /// Opens the first descriptor of a description. `O_NONBLOCK` and `O_CLOEXEC` have the same values for all kinds.
    pub fn install(&mut self, id: Id, flags: i32) -> Result {
        self.all[id].is_nonblocking = flags & libc::O_NONBLOCK != 0;
        self.add_descriptor(id, 0, flags)
    }

    pub fn open(&mut self, object: impl Object, flags: i32) -> Result {
        self.check_room(1)?;
        let id = self.describe(self.host(), object);
        self.install(id, flags)
    }

    #[inline]
    pub fn lookup(&self, fd: Fd) -> Result<Id> {
        match self.entries().get(fd.index()) {
            Some(Some((id, _))) => Ok(*id),
            _ => errno(EBADF),
        }
    }

    /// Like [`Self::lookup`], but rejects a descriptor that was opened with `O_PATH`.
    #[inline]
    pub fn lookup_usable(&self, fd: Fd) -> Result<Id> {
        let id = self.lookup(fd)?;
        if self.all[id].is_path { errno(EBADF) } else { Ok(id) }
    }

    /// The entry of an open descriptor. The standard streams of the shared table cannot be changed, because all hosts use them.
    fn entry(&mut self, fd: Fd) -> Result<&mut Entry> {
        self.lookup(fd)?;
        let (entries, first) = self.entries_mut();
        if fd.index() < first { unknown(EBADF, "a standard stream") } else { Ok(&mut entries[fd.index()]) }
    }

    pub(super) fn closes_on_exec(&self, fd: Fd) -> bool {
        matches!(self.entries().get(fd.index()), Some(Some((_, true))))
    }

    pub(super) fn set_close_on_exec(&mut self, fd: Fd, closes: bool) -> Result {
        self.entry(fd)?.iter_mut().for_each(|entry| entry.1 = closes);
        Ok(0)
    }

    pub fn duplicate(&mut self, fd: Fd, lowest: usize, flags: i32) -> Result {
        let id = self.lookup(fd)?;
        if lowest >= self.end() { errno(EINVAL) } else { self.add_descriptor(id, lowest, flags) }
    }
}

pub(crate) fn dup3(kernel: &mut dyn Layer, fd: Fd, target: Fd, flags: i32) -> Result {
    let all = kernel.get::<Descriptors>();
    let id = all.lookup(fd)?;
    match target.index() {
        _ if target == fd || flags & !O_CLOEXEC != 0 => errno(EINVAL),
        ..FIRST if all.program().is_none() => unknown(EBADF, "a target below 100"),
        place if place >= all.end() => errno(EBADF),
        place => {
            let _ = close(kernel, target);
            Ok(kernel.get::<Descriptors>().assign(place, id, flags))
        }
    }
}

pub(crate) fn close(kernel: &mut dyn Layer, fd: Fd) -> Result {
    let all = kernel.get::<Descriptors>();
    let (id, process) = (all.lookup(fd)?, all.own_id());
    *all.entry(fd)? = None;
    drop_reference(kernel, id, process);
    Ok(0)
}

pub(crate) fn close_range(kernel: &mut dyn Layer, first: u32, last: u32, flags: u32) -> Result {
    if first > last {
        return errno(EINVAL);
    }
    let end = kernel.get::<Descriptors>().entries().len().min(last as usize + 1);
    for fd in (first as usize..end).map(|place| Fd(place as i32)) {
        let _ = match flags & libc::CLOSE_RANGE_CLOEXEC {
            0 => close(kernel, fd),
            _ => kernel.get::<Descriptors>().set_close_on_exec(fd, true),
        };
    }
    Ok(0)
}

/// Closes the descriptors that `execve` closes.
pub(crate) fn close_on_exec(kernel: &mut dyn Layer) {
    for fd in (0..kernel.get::<Descriptors>().entries().len()).map(|place| Fd(place as i32)) {
        if kernel.get::<Descriptors>().closes_on_exec(fd) {
            let _ = close(kernel, fd);
        }
    }
}

/// Closes the descriptors of a program that has ended.
pub(crate) fn close_table(kernel: &mut dyn Layer, program: usize) {
    let all = kernel.get::<Descriptors>();
    let process = all.process(program).id;
    for (id, _) in std::mem::take(&mut all.tables[program].entries).into_iter().flatten() {
        drop_reference(kernel, id, process);
    }
}

/// Closes the pipes and Unix sockets of a discarded program, whose other ends may be on another host.
pub(crate) fn close_channels(kernel: &mut dyn Layer, program: usize) {
    let all = kernel.get::<Descriptors>();
    let is_channel = |id: &Id| {
        let object = &all.all[*id].object;
        all.fifo(*id).is_some()
            || (object.mode() & libc::S_IFMT == libc::S_IFSOCK && !object.ends_with_host())
    };
    let channels: Vec<Id> = all.descriptors_of(program).map(|(_, id)| id).filter(is_channel).collect();
    let process = all.process(program).id;
    all.tables[program].entries.clear();
    channels.into_iter().for_each(|id| drop_reference(kernel, id, process));
}

/// Releases the network sockets and files of a host that has stopped.
pub(crate) fn close_host(kernel: &mut dyn Layer, host: Host, is_silent: bool) {
    for id in kernel.get::<Descriptors>().descriptions() {
        let description = &kernel.get::<Descriptors>().all[id];
        if description.host == host && description.object.ends_with_host() {
            release(kernel, id, is_silent);
        }
    }
}

/// Ends a reference to a description. For a descriptor, `process` is the ID of its process.
pub(crate) fn drop_reference(kernel: &mut dyn Layer, id: Id, process: usize) {
    (operations(kernel, id).flush)(kernel, id, process);
    let all = kernel.get::<Descriptors>();
    all.all[id].references -= 1;
    if all.all[id].references == 0 {
        all.unwatch_all(id);
        release(kernel, id, false);
    }
}

fn release(kernel: &mut dyn Layer, id: Id, is_silent: bool) {
    (operations(kernel, id).release)(kernel, id, is_silent);
    let description = &mut kernel.get::<Descriptors>().all[id];
    if !description.object.outlives_release() {
        description.object = Boxed::new(Closed);
    }
}
