//! Gives each run its own process, so that statics do not leak from one run to the next.
//!
//! A *worker* is a new instance of the test binary. It forks for each request and allocates nothing in between, so all runs
//! start from the same memory, whatever ran before them. The worker's standard input is a socket to its parent.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

pub use crate::timeout::Overrun;

/// The first byte of a response, which the process of a run writes.
const RESPONSE: u8 = 1;
/// The first byte of the cause for which that process has given up.
pub(crate) const FAILURE: u8 = 2;
/// The first byte of the report that the worker writes when that process has exited.
const EXIT: u8 = 0;
const KILLED: &str =
    "the process of the run was killed from outside, probably because the machine has run out of memory";

/// How the process of a run ended.
#[derive(Debug)]
pub struct Ended {
    /// The response, unless the process died before it was complete.
    pub response: Option<Vec<u8>>,
    /// The lack of memory on the real machine that has ended the run, if that is known or likely.
    pub failure: Option<String>,
    /// The exit status. A run that exceeds its time limit ends with `SIGALRM`, unless it has reported that itself.
    pub status: ExitStatus,
    /// The CPU time of the process.
    pub cpu: Duration,
}

impl Ended {
    /// Whether the time limit ended the run.
    pub fn is_timed_out(&self) -> bool {
        self.status.signal() == Some(libc::SIGALRM)
    }
}

/// The parent's handle to a worker. Dropping it ends the worker.
#[derive(Debug)]
pub struct Worker {
    child: Child,
    socket: UnixStream,
}

impl Worker {
    /// Starts a worker. `command` must lead to a call of [`serve`].
    pub fn spawn(mut command: Command) -> io::Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        #[cfg(target_os = "linux")]
        // SAFETY: `personality` is a plain system call, which is allowed between `fork` and `exec`.
        unsafe {
            // Some hashers are seeded with addresses. Containers may forbid this call, and most runs repeat without it.
            std::os::unix::process::CommandExt::pre_exec(&mut command, || {
                libc::personality(libc::ADDR_NO_RANDOMIZE as libc::c_ulong);
                Ok(())
            });
        }
        Ok(Self { child: command.stdin(OwnedFd::from(theirs)).spawn()?, socket })
    }

    /// Handles `request` in a new process, which has a [time limit](Overrun) of `seconds`. If the response is missing, the
    /// worker cannot be used again.
    pub fn run(&mut self, request: &[u8], seconds: u32) -> io::Result<Ended> {
        self.socket.write_all(&[&seconds.to_le_bytes()[..], &frame(request)].concat())?;
        crate::interrupt::await_response(&self.socket)?;
        let (mut response, mut failure) = (None, None);
        loop {
            match read(&mut self.socket)? {
                [RESPONSE] => response = Some(read_frame(&mut self.socket)?),
                [FAILURE] => {
                    failure = Some(String::from_utf8_lossy(&read_frame(&mut self.socket)?).into_owned())
                }
                _ => break,
            }
        }
        let status = ExitStatus::from_raw(i32::from_le_bytes(read(&mut self.socket)?));
        let is_killed = response.is_none() && status.signal() == Some(libc::SIGKILL);
        Ok(Ended {
            response,
            failure: failure.or_else(|| is_killed.then(|| KILLED.to_owned())),
            status,
            cpu: Duration::from_micros(u64::from_le_bytes(read(&mut self.socket)?)),
        })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Sends the response of a run.
#[derive(Debug)]
pub struct Responder(UnixStream);

impl Responder {
    /// Makes a run that exceeds its time limit respond with the result of `report`, which gets a backtrace of the run.
    pub fn on_timeout(&self, report: fn(Overrun, &str) -> Vec<u8>) -> io::Result<()> {
        self.0.try_clone().map(|socket| crate::timeout::install(Self(socket), report))
    }

    /// Sends the response and ends the process, without running destructors. With `--cfg coverage`, which cargo-llvm-cov
    /// sets, it first writes the coverage counters.
    pub fn finish(mut self, response: &[u8]) -> ! {
        // SAFETY: `alarm` takes no pointers. Cancelling it keeps a second response from interrupting this one.
        unsafe { libc::alarm(0) };
        #[cfg(coverage)]
        // SAFETY: The function belongs to LLVM's profiling runtime, which an instrumented build links. It takes no arguments.
        unsafe {
            unsafe extern "C" {
                fn __llvm_profile_write_file() -> libc::c_int;
            }
            __llvm_profile_write_file();
        }
        let result = self.0.write_all(&[&[RESPONSE][..], &frame(response)].concat());
        // `std::process::exit` would wait for a node that has called it before, or that holds the lock of standard output.
        // SAFETY: `_exit` has no preconditions.
        unsafe { libc::_exit(i32::from(result.is_err())) }
    }
}

/// Gives the run of this process `seconds` from now, if it has a time limit.
pub fn renew_time_limit(seconds: u32) {
    // SAFETY: `alarm` takes no pointers.
    if unsafe { libc::alarm(0) } != 0 {
        crate::timeout::start(seconds);
    }
}

/// The limit of `ulimit -v` in bytes, which programs inherit.
pub fn address_space_limit() -> Option<u64> {
    let mut limit = libc::rlimit { rlim_cur: libc::RLIM_INFINITY, rlim_max: 0 };
    // SAFETY: The pointer refers to a local variable.
    unsafe { libc::getrlimit(libc::RLIMIT_AS, &raw mut limit) };
    (limit.rlim_cur != libc::RLIM_INFINITY).then_some(limit.rlim_cur)
}

/// Fails if the process has a second thread, because a forked process could then inherit a held lock.
pub fn check_single_thread() -> io::Result<()> {
    if std::fs::read_dir("/proc/self/task").is_ok_and(|threads| threads.count() > 1) {
        return Err(io::Error::other(
            "the testbed was called from a process with several threads; set `harness = false` for this test in \
             Cargo.toml, and call the testbed first in `fn main`",
        ));
    }
    Ok(())
}

/// The main function of a worker. Calls `run` in a new process for each request, until the parent closes the socket.
pub fn serve(run: impl FnOnce(Vec<u8>, Responder)) -> io::Result<()> {
    check_single_thread()?;
    let mut socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let Ok(seconds) = read(&mut socket).map(u32::from_le_bytes) else { return Ok(()) };
    // SAFETY: The process has one thread, so the child may do anything that the parent could.
    let fork = || match unsafe { libc::fork() } {
        ..0 => Err(io::Error::last_os_error()),
        child => Ok(child),
    };
    let await_run = |child, _socket: &UnixStream| {
        #[cfg(target_os = "linux")]
        if is_abandoned(child, _socket) {
            // The run ends with the worker.
            return Ok(None);
        }
        wait(child).map(|(_, status, micros)| Some((status, micros)))
    };
    if !fork_runs(&mut socket, seconds, fork, await_run)? {
        return Ok(());
    }
    crate::shortage::install(socket.as_raw_fd());
    run(read_frame(&mut socket)?, Responder(socket));
    Err(io::Error::other("the run sent no response"))
}

/// Forks for a run that has `seconds`, and then for each further request. `await_run` returns the status and the CPU time of a
/// run, unless it is abandoned. Returns true in each new process, and false once a run has failed or the parent is gone.
fn fork_runs(
    socket: &mut UnixStream,
    mut seconds: u32,
    fork: fn() -> io::Result<libc::pid_t>,
    mut await_run: impl FnMut(libc::pid_t, &UnixStream) -> io::Result<Option<(i32, u64)>>,
) -> io::Result<bool> {
    loop {
        let child = fork()?;
        if child == 0 {
            limit_life(seconds);
            return Ok(true);
        }
        let Some((status, micros)) = await_run(child, socket)? else { return Ok(false) };
        if report_exit(socket, status, micros).is_err() || status != 0 {
            return Ok(false);
        }
        let Ok(next) = read(socket) else { return Ok(false) };
        seconds = u32::from_le_bytes(next);
    }
}

/// The run that a copy of a process must continue.
#[derive(Debug)]
pub enum Resumed {
    /// The run of that process.
    Original,
    /// The run of a later request.
    Request(Vec<u8>),
}

/// Makes the process of a run take the place of its worker, and returns only in the processes that it forks. Its other children
/// are those of the runs, or have used `other_micros` of CPU time so far.
#[cfg(all(feature = "kernel", target_os = "linux"))]
pub(crate) fn serve_copies(seconds: u32, other_micros: impl Fn() -> u64) -> io::Result<Resumed> {
    let mut socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    // SAFETY: `alarm` takes no pointers.
    unsafe { libc::alarm(0) };
    let mut reported = None;
    // SAFETY: The process has one kernel thread. libc's `fork` would make a call that the simulated kernel answers.
    let fork = || match unsafe { crate::raw::syscall(libc::SYS_fork, [0; 6]) } as i32 {
        error @ ..0 => Err(io::Error::from_raw_os_error(-error)),
        child => Ok(child),
    };
    let await_run = |child, _: &UnixStream| {
        let status = loop {
            let (ended, status, _) = wait(-1)?;
            if ended == child {
                break status;
            }
        };
        // SAFETY: Zero is valid for the integers of `rusage`, and the pointers are null or refer to a local variable.
        let own = unsafe {
            while libc::waitpid(-1, std::ptr::null_mut(), libc::WNOHANG) > 0 {}
            [libc::RUSAGE_SELF, libc::RUSAGE_CHILDREN].map(|who| {
                let mut usage = std::mem::zeroed();
                libc::getrusage(who, &raw mut usage);
                cpu_micros(&usage)
            })
        };
        let total = own[0] + own[1] + other_micros();
        Ok(Some((status, total.saturating_sub(reported.replace(total).unwrap_or(0)))))
    };
    if !fork_runs(&mut socket, seconds, fork, await_run)? {
        // SAFETY: `_exit` has no preconditions.
        unsafe { libc::_exit(1) };
    }
    reported.map_or(Ok(Resumed::Original), |_| read_frame(&mut socket).map(Resumed::Request))
}

/// Makes the process of a run end at its time limit, or with its parent.
fn limit_life(seconds: u32) {
    crate::timeout::start(seconds);
    #[cfg(target_os = "linux")]
    // SAFETY: This call takes no pointers.
    unsafe {
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
    }
}

fn report_exit(socket: &mut UnixStream, status: i32, micros: u64) -> io::Result<()> {
    let mut report = [EXIT; 13];
    report[1..5].copy_from_slice(&status.to_le_bytes());
    report[5..].copy_from_slice(&micros.to_le_bytes());
    socket.write_all(&report)
}

/// Waits until a child has exited, or until the worker's parent has closed the socket. Returns true in the second case.
#[cfg(target_os = "linux")]
fn is_abandoned(child: libc::pid_t, socket: &UnixStream) -> bool {
    let socket = socket.as_raw_fd();
    // SAFETY: `poll` gets a local array with its length, and only the new descriptor is closed.
    unsafe {
        let child = libc::syscall(libc::SYS_pidfd_open, child, 0) as i32;
        let mut entries =
            [(child, libc::POLLIN), (socket, 0)].map(|(fd, events)| libc::pollfd { fd, events, revents: 0 });
        if child >= 0 {
            libc::poll(entries.as_mut_ptr(), 2, -1);
            libc::close(child);
        }
        entries[1].revents != 0
    }
}

/// Waits for a child, or for any if it is -1. Returns its ID, its raw status and its CPU time in microseconds.
fn wait(child: libc::pid_t) -> io::Result<(libc::pid_t, i32, u64)> {
    let mut status = 0;
    // SAFETY: `rusage` consists of integers, for which zero is valid.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    loop {
        // SAFETY: Both pointers refer to local variables.
        let ended = unsafe { libc::wait4(child, &raw mut status, 0, &raw mut usage) };
        if ended >= 0 {
            return Ok((ended, status, cpu_micros(&usage)));
        }
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
}

pub(crate) fn cpu_micros(usage: &libc::rusage) -> u64 {
    let micros = |time: libc::timeval| time.tv_sec as u64 * 1_000_000 + time.tv_usec as u64;
    micros(usage.ru_utime) + micros(usage.ru_stime)
}

fn frame(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u64).to_le_bytes()[..], bytes].concat()
}

fn read<const N: usize>(socket: &mut UnixStream) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    socket.read_exact(&mut bytes).map(|()| bytes)
}

fn read_frame(socket: &mut UnixStream) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; u64::from_le_bytes(read(socket)?) as usize];
    socket.read_exact(&mut bytes).map(|()| bytes)
}
