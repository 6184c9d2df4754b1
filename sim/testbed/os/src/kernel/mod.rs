//! A simulated Linux kernel, on which unmodified programs run deterministically.
//!
//! Each *host* has threads, clocks, entropy, a disk and a network address. Their code runs natively, and their system calls are
//! answered here: a seccomp filter traps every call that does not manage anonymous memory, and a few frequent libc functions
//! are overridden to save the trap. A call that is not implemented halts the run.
//!
//! A host can also start *programs*: real processes that the driver traces. They use the same kernel and the same scheduler.
//!
//! # Structure
//!
//! The state is a stack of subsystems, each in a folder. From the bottom, they are `waiting`, `signals`, `descriptors`,
//! `files`, `network` and `processes`; `layer` explains the rules. `calls/table.rs` declares each system call and names its
//! handler. A call enters through `entry` in this process, and through `supervisor` for a program.
//!
//! # Safety argument
//!
//! - **One thread.** The process has a single kernel thread, which [`Kernel::boot`] checks. Its own code is the *driver*.
//!   `clone` is simulated, so every other thread is a coroutine on that kernel thread. libc still allocates its stack and its
//!   thread-local storage, and `context::switch` exchanges the stack pointer and the thread pointer together. To the program,
//!   these are ordinary threads that happen to never run at the same time, and that are only suspended inside system calls.
//! - **The kernel's state** is reached only through `entry::with`, which refuses to nest. No borrow lives across a switch.
//! - **Pointers in system calls** are used as the real kernel would use them, through `abi::Memory`. Making a system call
//!   is `unsafe`, so its caller has already vouched for them.
//! - **The handler for `SIGSYS`** runs synchronously, in a system call of the program. It may therefore allocate,
//!   unless the allocator itself made the call. The allocator's calls are not trapped, and `boot` turns off those that would be.
//!   A thread that polls the clock is suspended there too. The handler for `SIGSEGV` only redirects the instruction `rdtsc`.
//! - **Mapped files** are real mappings of a copy in a `memfd`. The kernel accesses that copy only through system calls, so it
//!   never has a reference to memory that a program can change.
//! - **Programs** have their own memory, which the kernel reaches through system calls. They share one mapping with this
//!   process, which is only written here, through raw pointers.
//! - **A snapshot** forks this process, which copies all of its coroutines. The original never runs a host again, and only one
//!   copy exists at a time.
//! - **A crash** never resumes the host's threads and never frees their stacks, so it cannot invalidate a borrow. It is
//!   indistinguishable from threads that stay blocked.

mod abi;
mod calls;
mod child;
mod clocks;
mod container;
mod descriptors;
mod entry;
mod files;
mod interface;
mod layer;
mod native;
mod network;
mod processes;
mod resolver;
mod signals;
mod supervisor;
mod trap;
mod waiting;

use std::collections::BTreeSet;
use std::io;
use std::marker::PhantomData;
use std::net::Ipv4Addr;
use std::os::fd::{FromRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;

pub(crate) use calls::recent::is_changing as is_noting_call;
pub use calls::recent::{Activity, last_activity};
pub use child::Child;
pub use container::{Container, HostSetup, Service, Volume, VolumeSource};
pub(crate) use entry::{abandon, forked_call, is_booted, system_call};
pub use interface::*;
pub(crate) use native::usage::total_cpu_time;
pub use network::Hold;
pub use processes::interpreter_of;
pub(crate) use processes::is_forked;
use signals::Reaction;
pub use waiting::Load;

use crate::process::Resumed;

/// The driver's handle to the kernel.
#[derive(Debug)]
pub struct Kernel(PhantomData<*mut ()>);

impl Kernel {
    /// Starts the simulation, which lasts for the rest of the process. The process must have one thread. With `child_main`,
    /// hosts can start a [`Child`], which runs that function in a copy of this process as it is at boot, and then exits.
    pub fn boot(seed: u64, tracer: Tracer, child_main: Option<&dyn Fn()>) -> io::Result<Self> {
        crate::process::check_single_thread()?;
        native::mirror::raise_descriptor_limit();
        if is_booted() || !native::context::is_supported() {
            return Err(io::Error::other(
                "the simulated kernel needs Linux 5.9 or later and FSGSBASE, and boots only once",
            ));
        }
        clocks::replace_vdso()?;
        let mut state = processes::Processes::new(waiting::Scheduler::new(
            seed,
            tracer,
            native::context::thread_pointer(),
        ));
        child_main.map_or(Ok(()), |main| state.enable_programs(main, || trap::apply_filter(true)))?;
        entry::boot(state);
        clocks::capture_counter()?;
        trap::install().map(|()| Self(PhantomData))
    }

    /// Sets how system calls are treated.
    pub fn set_options(&mut self, options: Options) {
        entry::with(|state| state.options = options);
    }

    /// Limits the resident memory of each program. One that exceeds it is an [`Event::Exhausted`].
    pub fn limit_memory(&mut self, bytes: u64) {
        native::usage::MEMORY_LIMIT.store(bytes, Relaxed);
    }

    /// Adds a host.
    pub fn add_host(&mut self, setup: HostSetup) -> Host {
        entry::with(|state| state.add_host(setup))
    }

    /// Mounts the [shared](VolumeSource::Shared) volumes, once all hosts have been added.
    pub fn share_volumes(&mut self) {
        entry::with(|state| state.share_volumes());
    }

    /// Sets the guarantees and the size of a host's disk. `sector_bytes` is rounded up to a power of two, and is at most 4,096.
    pub fn set_disk(&mut self, host: Host, model: DiskModel, sector_bytes: usize, size: usize) {
        entry::with(|state| state.set_disk(host, model, sector_bytes, size));
    }

    /// Lists the real files that programs have opened or executed.
    pub fn real_files(&self) -> Vec<PathBuf> {
        entry::with(|state| state.real_files())
    }

    /// The real files, directories and links that any host has looked up.
    pub fn visited_paths(&mut self) -> Vec<PathBuf> {
        entry::with(|state| state.visited_paths())
    }

    /// Where the programs of a host have looked for files.
    pub fn searches(&self, host: Host) -> Searches {
        entry::with(|state| state.searches(host))
    }

    /// What the programs have done so far.
    pub fn load(&mut self) -> Load {
        entry::with(|state| state.load.clone())
    }

    /// A hash of the data that a host has stored through mappings of the files on its disk.
    pub fn hash_stores(&mut self, host: Host) -> u64 {
        entry::with(|state| state.hash_stores(host))
    }

    /// Ends the programs of all hosts, so that their CPU time counts as that of this process.
    pub fn discard_programs(&mut self) {
        entry::with(|state| state.hosts().for_each(|host| state.discard_programs(host)));
    }

    /// Powers a host on, and starts a thread on it.
    pub fn start(&mut self, host: Host, main: impl FnOnce() + Send + 'static) -> io::Result<()> {
        entry::with(|state| state.start_host(host));
        std::thread::Builder::new().stack_size(waiting::STACK_BYTES).spawn(main).map(drop)
    }

    /// Starts another thread on a running host.
    pub fn spawn(&mut self, host: Host, main: impl FnOnce() + Send + 'static) -> io::Result<()> {
        entry::with(|state| state.spawn_on(host));
        std::thread::Builder::new().spawn(main).map(drop)
    }

    /// Kills the [`Child`] with a label, and its descendants.
    pub fn kill_labelled(&mut self, host: Host, label: u32) {
        entry::with(|state| state.kill_labelled(host, label));
    }

    /// Kills one program of a host whose parent is another program, and whose label is at most `label_max`. Returns a
    /// description of it, if there is one.
    pub fn kill_child(&mut self, host: Host, label_max: u32) -> Option<String> {
        entry::with(|state| state.kill_child(host, label_max))
    }

    /// Describes where each of the last `count` holds at an instruction has stopped its thread.
    pub fn describe_holds(&self, count: usize) -> Vec<String> {
        entry::with(|state| state.describe_holds(count))
    }

    /// Describes where the threads of the [`Child`] with a label and of its descendants are.
    pub fn describe_threads(&mut self, host: Host, label: u32) -> Vec<String> {
        entry::with(|state| state.describe_threads(host, label))
    }

    /// The hosts and ports to which the programs with a label are connected.
    pub fn peers(&mut self, host: Host, label: u32) -> BTreeSet<(Host, u16)> {
        entry::with(|state| {
            state.labelled(host, label).into_iter().flat_map(|program| state.peers_of(program)).collect()
        })
    }

    /// Sets the system calls and the instructions at which programs are preempted.
    pub fn set_switches(&mut self, switches: Switches) {
        entry::with(|state| state.set_switches(switches));
    }

    /// Adds a file whose writes are [`Event::Reported`]. It stays empty, and no fault of the disk affects it.
    pub fn add_report_file(&mut self, host: Host, path: &Path) {
        entry::with(|state| state.install_report_file(host, path));
    }

    /// Lists a directory of a host and the files below it, with their permissions. Returns `None` if they exceed `bytes_max`.
    pub fn save_tree(
        &mut self,
        host: Host,
        top: &Path,
        bytes_max: usize,
    ) -> Option<Vec<(PathBuf, Saved, u32)>> {
        entry::with(|state| state.save_tree(host, top, bytes_max))
    }

    /// Shows further real paths on the disk of a host, like those of [`Self::add_host`].
    pub fn mount(&mut self, host: Host, paths: &[PathBuf]) {
        entry::with(|state| state.mount(host, paths));
    }

    /// Makes everything on a host's disk durable.
    pub fn sync_disk(&mut self, host: Host) {
        entry::with(|state| state.write_back_all(host));
    }

    /// Sends `SIGTERM`, or the [stop signal](Container::stop_signal) of its container, to a running host.
    pub fn terminate(&mut self, host: Host) -> io::Result<Termination> {
        if entry::with(|state| state.has_programs()) {
            entry::with(|state| state.terminate_programs(host));
            return Ok(Termination::Sent);
        }
        let reaction = entry::with(|state| {
            state.spawn_on(host);
            state.actions().deliver(libc::SIGTERM)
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
        entry::with(|state| state.stop_host(host, false));
    }

    /// Like [`kill`](Self::kill), but peers are not notified, and the disk loses or tears unsynced writes. Returns a
    /// description of each change that was undone.
    pub fn cut_power(&mut self, host: Host) -> Vec<String> {
        entry::with(|state| {
            state.stop_host(host, true);
            state.lose_power(host)
        })
    }

    /// Makes `/run` a `tmpfs` on the new disk of a host with programs, and lets them use `O_TMPFILE`.
    pub fn refine_disk(&mut self, host: Host) {
        entry::with(|state| state.refine_disk(host));
    }

    /// Makes the random power losses of a host often leave an extreme state, such as all names and no data.
    pub fn choose_extreme_losses(&mut self, host: Host) {
        entry::with(|state| state.choose_extreme_losses(host));
    }

    /// Sets whether stores, changes of attributes, the start of a sync and a `fallocate` that writes zeros count as changes of a host's disk.
    pub fn watch_crash_points(&mut self, host: Host, is_watched: bool) {
        entry::with(|state| state.watch_crash_points(host, is_watched));
    }

    /// Tells what has happened on the disk of a host while its crash points were watched.
    pub fn disk_notes(&self, host: Host) -> DiskNotes {
        entry::with(|state| state.disk_notes(host))
    }

    /// Lists states in which a crash would leave the disk of a host now. Call [`Self::hash_stores`] first, which collects those.
    pub fn crash_states(&mut self, host: Host, wanted: Wanted) -> States {
        entry::with(|state| state.crash_states(host, wanted))
    }

    /// Makes the next power loss of a host undo exactly `losses`.
    pub fn plan_losses(&mut self, host: Host, losses: Vec<Loss>) -> Syncs {
        entry::with(|state| state.plan_losses(host, losses))
    }

    /// Undoes a [`LossKind::Torn`] on a host that has been killed, and describes it.
    pub fn tear_write(&mut self, host: Host, losses: &[Loss]) -> Option<String> {
        entry::with(|state| state.tear_write(host, losses))
    }

    /// Begins to note whether a path leads to a directory of a host, or through it.
    pub fn probe_directory(&mut self, host: Host, path: &Path) {
        entry::with(|state| state.probe_directory(host, path));
    }

    /// Whether that has happened since [`Self::probe_directory`].
    pub fn has_used_probe(&self, host: Host) -> bool {
        entry::with(|state| state.has_used_probe(host))
    }

    /// The names that have been looked up in that directory, whether they exist or not.
    pub fn probed_names(&self, host: Host) -> Vec<String> {
        entry::with(|state| state.probed_names(host))
    }

    /// The `ctime` of the file at an absolute path without symbolic links. It is 0 until a file from [`add_file`] changes.
    pub fn changed_at(&self, host: Host, path: &Path) -> Option<u64> {
        entry::with(|state| state.changed_at(host, path))
    }

    /// Whether any program of a host is still running.
    pub fn has_running(&self, host: Host) -> bool {
        entry::with(|state| !state.running_programs(host).is_empty())
    }

    /// Whether the [`Child`] with a label, or one of its descendants, is still running.
    pub fn has_labelled(&mut self, host: Host, label: u32) -> bool {
        entry::with(|state| !state.labelled(host, label).is_empty())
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

    /// Sets whether TCP resumes only with its next retransmission when a link opens again.
    pub fn set_backoff(&mut self, backs_off: bool) {
        entry::with(|state| state.set_backoff(backs_off));
    }

    /// The time until the last retransmission that is pending on an open link, in nanoseconds.
    pub fn backoff_left(&mut self) -> u64 {
        entry::with(|state| state.backoff_left())
    }

    /// Starts to hold back packets.
    pub fn hold(&mut self, hold: Hold) {
        entry::with(|state| state.hold(hold));
    }

    /// Adds a fault that waits for an operation of a disk.
    pub fn add_disk_fault(&mut self, fault: DiskFault) {
        entry::with(|state| state.add_disk_fault(fault));
    }

    /// Ends the faults that [`Self::add_disk_fault`] has added to a host.
    pub fn end_disk_faults(&mut self, host: Host) {
        entry::with(|state| state.end_disk_faults(|fault| fault.host == host));
    }

    /// After a [`Halt::Interrupted`], returns the write that a [`DiskEffect::Tear`] has ended, if that was the cause.
    pub fn take_torn_write(&mut self) -> Option<TornWrite> {
        entry::with(|state| state.take_torn_write())
    }

    /// Ends the disk faults and the hold with an ID, and delivers the packets of that hold.
    pub fn release(&mut self, id: usize) {
        entry::with(|state| {
            state.end_disk_faults(|fault| fault.id == id);
            state.end_hold(id)
        });
    }

    /// Makes the current time the time 0 of [`now`], [`Kernel::run_until`] and the tracer. The hosts' clocks are not affected.
    pub fn restart_time(&mut self) {
        entry::with(|state| state.restart_time());
    }

    /// Derives all further random choices from another seed.
    pub fn reseed(&mut self, seed: u64) {
        entry::with(|state| state.reseed(seed));
    }

    /// Takes a snapshot of all hosts, and makes this process the worker. This returns in a copy of it, first for the current
    /// run, which has a time limit of `seconds`, and then for each further request. If a program cannot be copied, it returns
    /// `None` immediately.
    pub fn serve_from_snapshot(&mut self, seconds: u32) -> io::Result<Option<Resumed>> {
        let Some(snapshot) = entry::with(|state| state.take_snapshot())? else { return Ok(None) };
        let resumed = crate::process::serve_copies(seconds, || snapshot.cpu_time() / 1_000)?;
        entry::with(|state| state.restore_snapshot(&snapshot)).map(|()| Some(resumed))
    }

    /// Runs the hosts until the time `limit`, or until something halts them.
    pub fn run_until(&mut self, limit: u64) -> Option<Halt> {
        entry::with(|state| state.set_limit(limit));
        entry::reschedule();
        while entry::with(supervisor::run_traced) {
            entry::reschedule();
        }
        entry::with(|state| state.take_halt())
    }
}

/// The simulated time, in nanoseconds.
pub fn now() -> u64 {
    entry::with(|state| state.driver_time())
}

/// The host of the calling thread, or `None` for the driver.
pub fn current_host() -> Option<Host> {
    entry::try_with(|state| state.is_guest().then(|| state.host())).flatten()
}

/// Like [`current_host`], but it also works in a signal handler that has interrupted the kernel.
pub fn running_host() -> Option<Host> {
    Some(waiting::RUNNING_HOST.load(Relaxed)).filter(|host| *host != Host::MAX)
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
    entry::with(|state| state.ipv4_address(host))
}

/// A path to the directory `/data` of a host that is valid on every host, but only until that host stops. A library that keeps
/// paths or threads in statics, which all hosts share, then cannot confuse two hosts or two processes of one host.
pub fn data_directory(host: Host) -> PathBuf {
    entry::with(|state| format!("{}{host}.{}/data", files::MOUNTS, state.machine(host).generation).into())
}

/// Puts a durable file at an absolute path on the disk of the calling host, and creates its directories. Without `bytes`, it
/// is a directory.
pub fn add_file(path: &Path, bytes: Option<&[u8]>, permissions: u32) {
    entry::with(|state| match (state.host(), bytes) {
        (host, Some(bytes)) => state.install_file(host, path, bytes, permissions),
        (host, None) => state.install_directory(host, path, permissions),
    });
}

/// Sets the modification time of what [`add_file`] has added, in seconds since 1970.
pub fn set_modified(path: &Path, seconds: u64) {
    entry::with(|state| {
        let host = state.host();
        state.install_time(host, path, seconds * abi::SECOND)
    });
}

/// Puts `/usr/lib/libvoidstar.so` on the disk of the calling host. Each message to it is a line of [`Event::Reported`], and its
/// random numbers come from the host's entropy.
pub fn add_sdk_library() {
    entry::with(|state| {
        let host = state.host();
        state.install_sdk_library(host)
    });
}

/// Makes each regular file that gets this path on the calling host a [report file](Kernel::add_report_file).
pub fn follow_report_path(path: &Path) {
    entry::with(|state| {
        let host = state.host();
        state.follow_report_path(host, path)
    });
}

/// Like [`add_file`], for a directory that belongs to root.
pub fn add_system_directory(path: &Path) {
    entry::with(|state| {
        let host = state.host();
        state.install_system_directory(host, path)
    });
}

/// Sets whether the DNS server knows the names of a [`Service`]. It forgets them when the host stops.
pub fn set_registered(host: Host, is_registered: bool) {
    entry::with(|state| state.set_registered(host, is_registered));
}

/// Whether a service has looked up a stopped one since it was last registered.
pub fn has_missed_service(host: Host) -> bool {
    entry::with(|state| state.has_missed_service(host))
}

/// How often a host has begun to listen on a TCP port that other hosts can reach.
pub fn listen_count(host: Host) -> u64 {
    entry::with(|state| state.listen_count(host))
}

/// Like [`add_file`], for a symbolic link.
pub fn add_link(path: &Path, target: &[u8]) {
    entry::with(|state| {
        let host = state.host();
        state.install_link(host, path, target)
    });
}

/// Opens a descriptor on the calling host whose writes are an [`Event::Output`] with the number `stream`. It is a pipe or a terminal.
pub fn open_output(stream: i32, is_terminal: bool) -> io::Result<OwnedFd> {
    let descriptor =
        entry::with(|state| state.open(descriptors::Output { stream, is_terminal }, libc::O_WRONLY).ok());
    let descriptor = descriptor.ok_or_else(|| io::Error::from_raw_os_error(libc::EMFILE))?;
    // SAFETY: The descriptor has just been opened, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor as i32) })
}

/// Makes [`Kernel::run_until`] return when the calling thread next blocks.
pub fn interrupt() {
    entry::with(|state| state.interrupt_run());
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
