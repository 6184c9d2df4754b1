//! The types that the driver and the kernel exchange.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitStatus;

pub use crate::stored::{ANY_POINT, Attention, DiskModel, Holding, Loss, LossKind, Place, Saved, Scope};

/// The position of a host, in the order in which hosts were added.
pub type Host = usize;

/// The default size of the unit that a disk writes atomically.
pub const SECTOR_BYTES: usize = 512;

/// The default size of a disk.
pub const DISK_BYTES: usize = 2 << 30;

/// The operation of an [`Event::Changed`]. Some are reported only under [`Kernel::watch_crash_points`](super::Kernel::watch_crash_points).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskChange {
    /// A write to a file.
    Write,
    /// A new file or directory.
    Create,
    /// A change of a file's length.
    Resize,
    /// A `fallocate` that writes zeros.
    Allocate,
    /// A rename.
    Rename,
    /// A new hard link.
    Link,
    /// The removal of a name.
    Remove,
    /// A store to a mapped file.
    Store,
    /// A change of permissions, owners or timestamps.
    Attributes,
    /// The start of a sync.
    SyncBegins,
}

impl DiskChange {
    /// Its name in traces, which enters their digests.
    pub fn name(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::Create => "create",
            Self::Resize => "resize",
            Self::Allocate => "fallocate",
            Self::Rename => "rename",
            Self::Link => "link",
            Self::Remove => "remove",
            Self::Store => "store",
            Self::Attributes => "change of attributes",
            Self::SyncBegins => "start of a sync",
        }
    }
}

/// Selects some of the states in which a crash can leave a disk.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the variants explain the fields")]
pub enum Wanted {
    /// The state after a kill.
    Kill,
    /// At most `few` of the states after a kill during the last write.
    Tears { few: usize },
    /// The states after a power loss that keeps all or none of the names, and all or none of the data.
    Corners,
    /// All states after a power loss, if there are `few`. Otherwise the extreme ones that concern `width` files, writes and
    /// changes to directories, and random `samples`.
    Power { few: usize, width: usize, samples: u32, seed: u64 },
}

/// Distinct states of a disk.
#[derive(Debug, Default)]
pub struct States {
    /// For each, a hash of its names, permissions, contents and modification times, and the losses that lead to it.
    pub list: Vec<(u64, Vec<Loss>)>,
    /// Whether the crash can leave no other state.
    pub is_complete: bool,
    /// The number of unsynced sector writes, to which the cost of listing one state is proportional.
    pub sectors: usize,
}

/// What has happened on a disk under [`Kernel::watch_crash_points`](super::Kernel::watch_crash_points).
#[derive(Clone, Debug, Default)]
pub struct DiskNotes {
    /// Whether a fault has failed an operation.
    pub has_failed: bool,
    /// Whether a call has returned such an error. A short write has not.
    pub has_returned_error: bool,
    /// Whether a fault has failed a sync.
    pub has_failed_sync: bool,
    /// The changes to directories that the last sync has made durable.
    pub synced_names: Vec<Loss>,
    /// The first file with a writable mapping that is too large to be compared at each system call.
    pub large_mapping: Option<String>,
    /// The directories of the first rename or link into or out of a temporary directory.
    pub crossing: Option<[String; 2]>,
    /// The file that was truncated to nothing, unless another one has changed since.
    pub rewritten: Option<String>,
    /// The file of the last sync.
    pub last_synced: Option<String>,
    /// How programs have looked at the changes since [`Kernel::probe_directory`](super::Kernel::probe_directory).
    pub attention: Attention,
    /// Whether they have listed a directory that may lack real files since then.
    pub has_listed: bool,
    /// The host's own files that they have looked up since then, but not created, each with its length at the first lookup.
    pub lengths: BTreeMap<String, usize>,
}

/// Where the programs of a host have looked for files.
#[derive(Debug)]
pub struct Searches {
    /// The absolute paths that did not exist, and that no program has created or removed. They may contain `..`.
    pub missed: BTreeSet<PathBuf>,
    /// The paths that programs have created, replaced or removed.
    pub created: BTreeSet<PathBuf>,
    /// The directories that programs have listed, each with all names that it has had.
    pub listed: BTreeMap<PathBuf, BTreeSet<OsString>>,
}

/// What a sync could change about a planned power loss.
#[derive(Debug)]
pub struct Syncs {
    /// The files and directories whose syncs would each prevent some of the losses.
    pub preventing: Vec<String>,
    /// The losses that the same files could still have after those syncs: of their data instead of their names, or the reverse.
    pub remaining: Vec<Loss>,
}

/// The effect of [`Kernel::terminate`](super::Kernel::terminate).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Termination {
    /// The signal has its default action, so the caller must [`kill`](super::Kernel::kill) the host.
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

/// A fault that strikes at one operation of a host's disk. It lasts until [`Kernel::release`](super::Kernel::release).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskFault {
    /// The argument of [`Kernel::release`](super::Kernel::release).
    pub id: usize,
    /// The host of the disk.
    pub host: Host,
    /// The number of operations that it lets pass first. Each [`Event::Changed`] and each [`Event::Synced`] is one.
    pub skipped: u64,
    /// What it does to the next operation to which it applies.
    pub effect: DiskEffect,
}

/// The effect of a [`DiskFault`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskEffect {
    /// A write ends at the page boundary with this position, modulo the number of boundaries inside it, and its thread never
    /// continues. The run is interrupted, and the driver must kill the host of the [`TornWrite`].
    Tear(usize),
    /// The disk fills during a write, which gets this many new bytes, modulo the number that it needs. Later writes that need
    /// space fail with `ENOSPC`, but empty files can still be created.
    Fill(usize),
    /// Each operation that needs space fails with `ENOSPC`, including the creation of a name. So does a sync, if it is the
    /// first operation to fail.
    Full,
    /// One operation fails with `EIO`.
    Error,
}

/// A write that a [`DiskEffect::Tear`] has ended.
#[derive(Debug)]
pub struct TornWrite {
    /// The ID of the fault.
    pub id: usize,
    /// The host of the writer.
    pub host: Host,
    /// The path of the file.
    pub path: String,
    /// The number of bytes that it has stored.
    pub stored: usize,
    /// The number of bytes that it would have stored.
    pub wanted: usize,
}

/// How the kernel treats system calls.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// A call that is not simulated returns the usual error, and does not end in [`Halt::Unsupported`].
    pub continues_at_unknown: bool,
    /// Each call is reported as an [`Event::Call`].
    pub traces_calls: bool,
    /// If the tracer asks to halt during a call of a program, the thread stops at the end of that call, with an [`Event::Stopped`].
    pub halts_immediately: bool,
    /// The calls of programs that read or change files are reported as [`Event::FileUsed`].
    pub traces_files: bool,
    /// Each packet that is delivered is reported as an [`Event::Captured`].
    pub captures: bool,
    /// The sleeps and timeouts of programs end only at intervals of this many nanoseconds, unless it is 0.
    pub timer_tick: u64,
    /// A thread of a program yields while it spins, and time passes between its readings of a clock.
    pub times_threads: bool,
    /// The JVM cannot create the file of its performance counters, so it keeps them in memory.
    pub denies_jvm_counters: bool,
    /// The wall clock of new hosts at the start of the run, in seconds since 1970, unless it is the default.
    pub date: Option<u64>,
}

/// A packet with its addresses. A host's own address stands for its loopback address.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the fields explain themselves")]
pub struct Frame<'a> {
    pub source: SocketAddr,
    pub destination: SocketAddr,
    pub kind: FrameKind,
    pub data: &'a [u8],
}

/// A UDP datagram, or the kind of a TCP segment.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "TCP's names")]
pub enum FrameKind {
    Datagram,
    Syn,
    SynAck,
    Data,
    Fin,
    Reset,
}

/// Selects the system calls and the instructions at which the threads of programs are held back. Times are in nanoseconds.
#[derive(Clone, Debug, Default)]
pub struct Switches {
    /// Only the hosts below this one have switches.
    pub hosts: Host,
    /// The time in which threads are preempted. Every hold ends with it.
    pub period: Range<u64>,
    /// The duration of the hold at each of these points, which earlier [`Event::Switched`] have named.
    pub listed: BTreeMap<u64, u64>,
    /// On average, one in this many other calls has a switch. With 0, none has.
    pub one_in: u64,
    /// The longest hold of such a switch.
    pub hold_max: u64,
    /// Which calls can have such a switch.
    pub scope: Scope,
    /// For some points, the instructions at which the thread is held before its next call, each with the duration.
    pub places: BTreeMap<u64, Vec<(Place, u64)>>,
    /// The choice of further instructions.
    pub holding: Option<Holding>,
}

/// A system call of a program that has just ended.
#[derive(Debug)]
pub struct LastCall {
    /// The label of the [`Child`](super::Child) from which the program descends.
    pub label: u32,
    /// The name of the executable, and the ID of the thread.
    pub thread: String,
    /// The name of the call, with its paths or data.
    pub text: String,
}

/// The end of a program.
#[derive(Debug)]
pub struct Exit {
    /// The name of its executable.
    pub name: String,
    /// The name under which it was started, such as that of a link to BusyBox.
    pub started_as: Option<String>,
    /// Its status.
    pub status: ExitStatus,
    /// Who learns it.
    pub origin: Origin,
}

/// Who learns the status of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The thread that has its [`Child`](super::Child).
    Started,
    /// Its parent.
    Child,
    /// Nobody, because its parent has ended.
    Daemon,
}

/// An event that the kernel reports to its tracer.
#[derive(Debug)]
pub enum Event<'a> {
    /// A host has sent data over TCP or UDP.
    Sent(Host, &'a [u8]),
    /// A descendant of the [`Child`](super::Child) with this label has read data from TCP or UDP.
    Received(u32),
    /// A packet has arrived or was lost, `age` nanoseconds after it was sent. Without `data`, it is a TCP reset.
    /// Under [`Options::traces_files`], it has the `ports` of its TCP connection.
    #[allow(missing_docs, reason = "the fields explain themselves")]
    Packet {
        from: Host,
        to: Host,
        age: u64,
        is_delivered: bool,
        data: Option<&'a [u8]>,
        ports: Option<(u16, u16)>,
    },
    /// A packet has been delivered, under [`Options::captures`].
    Captured(Frame<'a>),
    /// A host has sent a datagram.
    Datagram {
        /// The sender.
        from: Host,
        /// The receiver.
        to: Host,
        /// Whether a fault has duplicated it.
        is_duplicated: bool,
    },
    /// A host has asked the simulated resolver for a name, or a program has opened the file of hosts.
    LookedUp(Host),
    /// No snapshot was taken, because a fork would not copy the program with this name.
    CannotCopy(String),
    /// A sync has completed after this many nanoseconds.
    Synced(Host, u64),
    /// A host's disk has changed, by a `write`, `resize`, `create`, `rename`, `link` or `remove`.
    Changed(Host, DiskChange),
    /// A host has written to standard output (1), to standard error (2), or to another [stream](super::open_output).
    Output(Host, i32, &'a [u8]),
    /// A host has written to its [report file](super::Kernel::add_report_file) through the open file description with a number.
    /// Without bytes, that description has been closed.
    Reported(Host, usize, &'a [u8]),
    /// A program has used the [SDKs' library](super::add_sdk_library).
    SdkLoaded,
    /// A thread is held back at a point of [`Switches`] or at a place after it, for `hold` nanoseconds or until the end of their
    /// period.
    #[allow(missing_docs, reason = "the fields explain themselves")]
    Switched { host: Host, point: u64, place: Option<Place>, hold: u64, call: LastCall },
    /// A thread has made a system call or has entered a function while one of its host is held back, under [`Options::traces_files`].
    Meanwhile(Host, LastCall),
    /// A program has read or changed a file that is not mounted, under [`Options::traces_files`].
    FileUsed(Host, LastCall),
    /// A thread has stopped under [`Options::halts_immediately`].
    Stopped(Host, LastCall),
    /// A host's disk has returned an injected error.
    DiskError(Host, io::ErrorKind),
    /// A host's disk has no space left, without a fault.
    DiskFull(Host),
    /// A host has written data to a file on its disk.
    Written(Host, &'a [u8]),
    /// A program has ended, other than with its host.
    Ended(Host, Exit),
    /// A program with this name has exceeded the [memory limit](super::Kernel::limit_memory), and is ended. The time at which the kernel notices that
    /// depends on the real machine.
    Exhausted(Host, String),
    /// A call has failed because it asks for a feature that real kernels may lack too.
    Absent(String),
    /// A call that is not simulated has failed, under [`Options::continues_at_unknown`].
    Unknown(String),
    /// A line that describes a system call, under [`Options::traces_calls`].
    Call(Host, String),
}

/// Receives each event with its time. It returns true to end [`Kernel::run_until`](super::Kernel::run_until) early.
pub type Tracer = Box<dyn FnMut(u64, Event<'_>) -> bool>;

/// Why [`Kernel::run_until`](super::Kernel::run_until) has returned early.
#[derive(Debug, PartialEq, Eq)]
pub enum Halt {
    /// The tracer or [`interrupt`](super::interrupt) has asked for it.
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

/// A character device that every host has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "their names in /dev")]
pub enum Device {
    Null,
    Zero,
    Random,
    Full,
}

impl Device {
    /// The device that a path names.
    pub fn at(path: &std::path::Path) -> Option<Self> {
        let path = if path.as_os_str() == "/dev/random" { Self::Random.path() } else { path.to_str()? };
        [Self::Null, Self::Zero, Self::Random, Self::Full].into_iter().find(|device| device.path() == path)
    }

    pub(crate) fn path(self) -> &'static str {
        ["/dev/null", "/dev/zero", "/dev/urandom", "/dev/full"][self as usize]
    }

    /// The major and the minor number.
    pub fn numbers(self) -> (u32, u32) {
        (1, [3, 5, 9, 7][self as usize])
    }
}
