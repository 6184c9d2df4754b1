//! A simulated Linux kernel, on which unmodified programs run deterministically.
//!
//! Each *host* has threads, clocks, entropy, a disk and a network address. Their code runs natively, and their system calls are
//! answered here: a seccomp filter traps every call that does not manage anonymous memory, and a few frequent libc functions
//! are overridden to save the trap. A call that is not implemented halts the run.
//!
//! A host can also start *programs*: real processes that the driver traces. They use the same kernel and the same scheduler.
//!
//! # Safety argument
//!
//! - **One thread.** The process has a single kernel thread, which [`Kernel::boot`] checks. Its own code is the *driver*.
//!   `clone` is simulated, so every other thread is a coroutine on that kernel thread. libc still allocates its stack and its
//!   thread-local storage, and `context::switch` exchanges the stack pointer and the thread pointer together. To the program,
//!   these are ordinary threads that happen to never run at the same time, and that are only suspended inside system calls.
//! - **The kernel's state** is reached only through `entry::with`, which refuses to nest. No borrow lives across a switch.
//! - **Pointers in system calls** are used as the real kernel would use them, through `memory::Memory`. Making a system call
//!   is `unsafe`, so its caller has already vouched for them.
//! - **The handler for `SIGSYS`** runs synchronously, in a system call of the program. It may therefore allocate,
//!   unless the allocator itself made the call. The allocator's calls are not trapped, and `boot` turns off those that would be.
//!   A thread that polls the clock is suspended there too. The handler for `SIGSEGV` only redirects the instruction `rdtsc`.
//! - **Mapped files** are real mappings of a copy in a `memfd`. The kernel accesses that copy only through system calls, so it
//!   never has a reference to memory that a program can change.
//! - **Programs** have their own memory, which the kernel reaches through system calls. They share one mapping with this
//!   process, which is only written here, through raw pointers.
//! - **A crash** never resumes the host's threads and never frees their stacks, so it cannot invalidate a borrow. It is
//!   indistinguishable from threads that stay blocked.

mod calls;
mod clocks;
mod contents;
mod context;
mod counters;
mod descriptors;
mod directories;
mod disk;
mod entry;
mod epoll;
mod files;
mod holds;
mod local;
mod locks;
mod losses;
mod mappings;
mod memory;
mod metadata;
mod mirror;
mod network;
mod options;
mod paths;
mod process;
mod programs;
mod real;
mod resolver;
mod scheduler;
mod segments;
mod signals;
mod sockets;
mod state;
mod sync;
mod tcp;
mod tcp_timers;
mod trap;
mod udp;

use std::io;
use std::marker::PhantomData;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;

pub(crate) use entry::{abandon, is_booted, system_call};
pub use holds::Hold;
pub use programs::{Child, ProgramSetup};
pub(crate) use programs::{forked_call, is_forked};
use signals::Reaction;

/// The position of a host, in the order in which hosts were added.
pub type Host = usize;

/// The default size of the unit that a disk writes atomically.
pub const SECTOR_BYTES: usize = 512;

/// The guarantees that a file system gives for unsynced changes at a power loss. `docs/testbed/DISK.md` has the rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum DiskModel {
    /// What both ext4 and XFS guarantee with their default options. Overwrites persist in any order, while appends to a file
    /// and changes to directories keep theirs.
    #[default]
    Linux,
    /// Only what a sync promises. An unsynced append can leave zeros or garbage, changes to directories persist in any
    /// order, and a new file needs a sync of its directory.
    Posix,
}

/// The effect of [`Kernel::terminate`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Termination {
    /// The signal has its default action, so the caller must [`kill`](Kernel::kill) the host.
    Ends,
    /// The signal is ignored.
    Ignored,
    /// A thread of the host will run the handler. All hosts share it and its statics, so any of them may notice.
    Handled,
    /// The signal has been sent to the programs that the host has started. No other host notices.
    Sent,
}

/// The condition of one direction between two hosts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// Packets are dropped silently. TCP delivers its data once the link is open again.
    pub is_blocked: bool,
    /// TCP connections are reset.
    pub is_reset: bool,
    /// The smallest latency and the largest addition to it, in nanoseconds.
    pub latency: (u64, u64),
    /// The share of lost packets. TCP retransmits them.
    pub loss_percent: u64,
    /// The share of duplicated UDP datagrams.
    pub duplicate_percent: u64,
}

/// The faults of a running host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// Its threads do not run.
    pub is_paused: bool,
    /// The rate of its clock in percent, and the offset of its wall clock in nanoseconds, unless they are normal.
    pub clock: Option<(u64, i64)>,
    /// The next `fsync` ends in [`Halt::AtSync`].
    pub halts_at_sync: bool,
    /// If the tracer asks to halt at a change of its disk, the thread stops in that system call and not when it next blocks.
    pub halts_at_change: bool,
    /// Files cannot grow. The first write that needs space is short.
    pub is_disk_full: bool,
    /// The share of writes and syncs that fail with `EIO`.
    pub disk_error_percent: u64,
    /// The largest additional duration of a sync, in nanoseconds.
    pub sync_delay: u64,
    /// The additional duration of a name lookup, in nanoseconds.
    pub lookup_delay: u64,
}

/// An event that the kernel reports to its tracer.
#[derive(Debug)]
pub enum Event<'a> {
    /// A host has sent data over TCP or UDP.
    Sent(Host, &'a [u8]),
    /// A packet has arrived or was lost, `age` nanoseconds after it was sent. Without `data`, it is a TCP reset.
    #[allow(missing_docs, reason = "the fields explain themselves")]
    Packet { from: Host, to: Host, age: u64, is_delivered: bool, data: Option<&'a [u8]> },
    /// A sync has completed after this many nanoseconds.
    Synced(Host, u64),
    /// A host's disk has changed, by a `write`, `resize`, `create`, `rename`, `link` or `remove`.
    Changed(Host, &'static str),
    /// A host has written to standard output (1) or standard error (2).
    Output(Host, i32, &'a [u8]),
    /// A host's disk has returned an injected error.
    DiskError(Host, io::ErrorKind),
}

/// Receives each event with its time. It returns true to end [`Kernel::run_until`] early.
pub type Tracer = Box<dyn FnMut(u64, Event<'_>) -> bool>;

/// Why [`Kernel::run_until`] has returned early.
#[derive(Debug, PartialEq, Eq)]
pub enum Halt {
    /// The tracer or [`interrupt`] has asked for it.
    Interrupted,
    /// A host has begun a sync under [`Conditions::halts_at_sync`]. The sync never completes.
    AtSync(Host),
    /// A host has called `exit` with a status, or has aborted.
    Exited(Host, Option<i32>),
    /// A host has made a system call that is not simulated.
    #[allow(missing_docs, reason = "the fields explain themselves")]
    Unsupported { host: Host, call: String, backtrace: String },
    /// A thread of a host's program has run for too long without a system call. The string is its backtrace.
    Spinning(Host, String),
}

/// The driver's handle to the kernel.
#[derive(Debug)]
pub struct Kernel(PhantomData<*mut ()>);

impl Kernel {
    /// Starts the simulation, which lasts for the rest of the process. The process must have one thread. With `programs`,
    /// hosts can start a [`Child`].
    pub fn boot(seed: u64, tracer: Tracer, programs: Option<ProgramSetup<'_>>) -> io::Result<Self> {
        crate::process::check_single_thread()?;
        mirror::raise_descriptor_limit();
        entry::boot(state::State::new(seed, tracer), programs).map(|()| Self(PhantomData))
    }

    /// Adds a host whose names resolve to its address. The first one is its host name.
    pub fn add_host(&mut self, names: Vec<String>) -> Host {
        entry::with(|state| state.add_host(names))
    }

    /// Sets the guarantees of a host's disk. `sector_bytes` is rounded up to a power of two, and is at most 4,096.
    pub fn set_disk(&mut self, host: Host, model: DiskModel, sector_bytes: usize) {
        let sector_bytes = sector_bytes.min(contents::PAGE).next_power_of_two();
        entry::with(|state| {
            (state.hosts[host].disk.model, state.hosts[host].disk.sector_bytes) = (model, sector_bytes)
        });
    }

    /// Lists the real files that programs have opened or executed.
    pub fn real_files(&self) -> Vec<PathBuf> {
        entry::with(|state| state.programs.sources.keys().cloned().collect())
    }

    /// Ends the programs of all hosts, so that their CPU time counts as that of this process.
    pub fn discard_programs(&mut self) {
        entry::with(|state| (0..state.hosts.len()).for_each(|host| state.discard_programs(host)));
    }

    /// Powers a host on, and starts a thread on it.
    pub fn start(&mut self, host: Host, main: impl FnOnce() + Send + 'static) -> io::Result<()> {
        entry::with(|state| state.power_on(host));
        std::thread::Builder::new().stack_size(process::STACK_BYTES).spawn(main).map(drop)
    }

    /// Sends `SIGTERM` to a running host.
    pub fn terminate(&mut self, host: Host) -> io::Result<Termination> {
        if entry::with(|state| state.signal_started_programs(host, libc::SIGTERM)) {
            return Ok(Termination::Sent);
        }
        let reaction = entry::with(|state| {
            state.scheduler.spawns_on = host;
            state.actions.deliver(libc::SIGTERM)
        });
        match reaction {
            Reaction::Ends => Ok(Termination::Ends),
            Reaction::Ignores => Ok(Termination::Ignored),
            Reaction::Calls(handler) => {
                // SAFETY: The address comes from the table of `sigaction`.
                let run = move || unsafe { entry::call_handler(handler, libc::SIGTERM) };
                std::thread::Builder::new().spawn(run)?;
                Ok(Termination::Handled)
            }
        }
    }

    /// Ends all threads of a host without running any of their code, and closes its sockets and files.
    pub fn kill(&mut self, host: Host) {
        entry::with(|state| state.stop(host, false));
    }

    /// Like [`kill`](Self::kill), but peers are not notified, and the disk loses or tears unsynced writes. Returns a
    /// description of each change that was undone.
    pub fn cut_power(&mut self, host: Host) -> Vec<String> {
        entry::with(|state| {
            state.stop(host, true);
            let machine = &mut state.hosts[host];
            machine.disk.lose_power(&mut machine.random)
        })
    }

    /// Gives a stopped host a new address.
    pub fn change_address(&mut self, host: Host) {
        entry::with(|state| state.change_address(host));
    }

    /// Sets the faults of a host.
    pub fn set_conditions(&mut self, host: Host, conditions: Conditions) {
        entry::with(|state| state.set_conditions(host, conditions));
    }

    /// Sets the condition of the direction from one host to another.
    pub fn set_link(&mut self, from: Host, to: Host, link: Link) {
        entry::with(|state| state.set_link(from, to, link));
    }

    /// Starts to hold back packets.
    pub fn hold(&mut self, hold: Hold) {
        entry::with(|state| state.holds.push((hold, Vec::new())));
    }

    /// Ends the hold with an ID, if there is one, and delivers its packets.
    pub fn release(&mut self, id: usize) {
        entry::with(|state| state.end_hold(id));
    }

    /// Makes the current time the time 0 of [`now`], [`Kernel::run_until`] and the tracer. The hosts' clocks are not affected.
    pub fn restart_time(&mut self) {
        entry::with(|state| state.origin = state.now);
    }

    /// Runs the hosts until the time `limit`, or until something halts them.
    pub fn run_until(&mut self, limit: u64) -> Option<Halt> {
        entry::with(|state| state.limit = (state.origin + limit).max(state.now));
        entry::reschedule();
        while entry::with(state::State::run_traced) {
            entry::reschedule();
        }
        entry::with(|state| state.halt.take())
    }
}

/// The simulated time, in nanoseconds.
pub fn now() -> u64 {
    entry::with(|state| state.now - state.origin)
}

/// The host of the calling thread, or `None` for the driver.
pub fn current_host() -> Option<Host> {
    entry::try_with(|state| state.is_guest().then(|| state.host())).flatten()
}

/// Like [`current_host`], but it also works in a signal handler that has interrupted the kernel.
pub fn running_host() -> Option<Host> {
    Some(scheduler::RUNNING_HOST.load(Relaxed)).filter(|host| *host != Host::MAX)
}

/// Runs `body`. If it is about to wait for another thread, this first takes `function` and calls it.
#[inline]
pub fn before_first_wait<T>(function: &mut Option<&'static dyn Fn()>, body: impl FnOnce() -> T) -> T {
    entry::BEFORE_WAIT.set(function.take());
    let result = body();
    *function = entry::BEFORE_WAIT.take();
    result
}

/// The current address of a host.
pub fn address(host: Host) -> Ipv4Addr {
    entry::with(|state| state.hosts[host].address)
}

/// A path to the directory `/data` of a host that is valid on every host, but only until that host stops. A library that keeps
/// paths or threads in statics, which all hosts share, then cannot confuse two hosts or two processes of one host.
pub fn data_directory(host: Host) -> PathBuf {
    entry::with(|state| format!("{}{host}.{}/data", paths::MOUNTS, state.hosts[host].generation).into())
}

/// Puts a durable file at an absolute path on the disk of the calling host, and creates its directories.
pub fn add_file(path: &Path, bytes: &[u8]) {
    entry::with(|state| state.machine().disk.install(path, bytes, 0));
}

/// Makes [`Kernel::run_until`] return when the calling thread next blocks.
pub fn interrupt() {
    entry::with(|state| _ = state.halt.get_or_insert(Halt::Interrupted));
}

/// Ends the process of the calling host with a status. Unlike `std::process::exit`, this runs no exit handlers, which all hosts
/// share.
pub fn exit(status: i32) -> ! {
    entry::halt(Halt::Exited(entry::with(|state| state.host()), Some(status)))
}

/// Runs `body` with real system calls, for example to read the symbols of a backtrace.
pub fn unsimulated<T>(body: impl FnOnce() -> T) -> T {
    entry::unsimulated(body)
}
