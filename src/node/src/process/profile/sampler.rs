//! A sampling profiler that records stack traces in proportion to CPU use.
//!
//! The kernel sends SIGPROF to a running thread after each [`TICK`] of CPU time. The handler only writes the thread's
//! return addresses into preallocated memory, because it may interrupt any code, including the allocator.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::available_parallelism;
use std::time::Duration;

use super::SECONDS_MAX;

/// The CPU time between two samples on a single processor. It is multiplied by the number of processors, so the maximum
/// number of samples per second is constant.
const TICK: Duration = Duration::from_millis(10);
/// The most samples of a profile, with some to spare because the kernel counts time in ticks of its own.
const SAMPLES_MAX: usize = SECONDS_MAX as usize * 150;
/// The most functions that are noted of a sample, the innermost ones.
const DEPTH_MAX: usize = 96;

/// The memory that samples go to: [`DEPTH_MAX`] addresses for each. It is never given back, because a handler on another
/// thread may still write when the timer is off.
struct Memory {
    taken: AtomicUsize,
    addresses: Box<[AtomicUsize]>,
}

static MEMORY: OnceLock<Memory> = OnceLock::new();
static IS_ON: AtomicBool = AtomicBool::new(false);

/// A stack sample: the addresses of the active frames, innermost first.
pub(super) type Stack = Vec<usize>;

/// Takes samples until it is stopped or dropped. There must be only one at a time.
pub(super) struct Sampler {
    tick: Duration,
}

/// The samples of one profile.
pub(super) struct Samples {
    /// The CPU time that each sample represents.
    pub tick: Duration,
    pub stacks: Vec<Stack>,
}

/// Called by the kernel, on any thread and at any moment.
#[inline(never)]
pub(super) extern "C" fn on_tick(_: libc::c_int) {
    let errno = errno::errno();
    if let Some(memory) = MEMORY.get().filter(|_| IS_ON.load(Ordering::Relaxed)) {
        let first = memory.taken.fetch_add(1, Ordering::Relaxed).saturating_mul(DEPTH_MAX);
        if let Some(places) = memory.addresses.get(first..first.saturating_add(DEPTH_MAX)) {
            let mut places = places.iter();
            // SAFETY: it must not run twice at the same time where the system's own unwinder needs a lock. That of Linux
            // needs none, or takes one that this thread may have already.
            unsafe {
                backtrace::trace_unsynchronized(|frame| match places.next() {
                    Some(place) => {
                        place.store(frame.ip() as usize, Ordering::Relaxed);
                        true
                    }
                    None => false,
                });
            }
        }
    }
    errno::set_errno(errno);
}

fn set_timer(tick: Duration) -> io::Result<()> {
    let every = libc::timeval {
        tv_sec: tick.as_secs() as libc::time_t,
        tv_usec: tick.subsec_micros() as libc::suseconds_t,
    };
    let timer = libc::itimerval { it_interval: every, it_value: every };
    // SAFETY: `timer` is a valid value, and the old one is not asked for.
    match unsafe { libc::setitimer(libc::ITIMER_PROF, &raw const timer, std::ptr::null_mut()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

impl Sampler {
    pub(super) fn start() -> io::Result<Self> {
        let memory = MEMORY.get_or_init(|| Memory {
            taken: AtomicUsize::new(0),
            addresses: (0..SAMPLES_MAX * DEPTH_MAX).map(|_| AtomicUsize::new(0)).collect(),
        });
        let used = memory.taken.swap(0, Ordering::Relaxed).min(SAMPLES_MAX) * DEPTH_MAX;
        memory.addresses[..used].iter().for_each(|address| address.store(0, Ordering::Relaxed));
        // The unwinder allocates what it needs when it is used first.
        // SAFETY: as in the handler.
        unsafe { backtrace::trace_unsynchronized(|_| true) };

        // SAFETY: a zeroed `sigaction` is a valid value.
        let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
        action.sa_sigaction = on_tick as extern "C" fn(libc::c_int) as usize;
        action.sa_flags = libc::SA_RESTART;
        // SAFETY: both are valid, and the handler does only what a handler may do. It stays, so that a signal that comes
        // late does not end the process.
        if unsafe { libc::sigaction(libc::SIGPROF, &raw const action, std::ptr::null_mut()) } != 0 {
            return Err(io::Error::last_os_error());
        }
        let processors = available_parallelism().map_or(1, |processors| processors.get() as u32);
        let tick = TICK * processors;
        IS_ON.store(true, Ordering::Relaxed);
        let sampler = Self { tick };
        set_timer(tick)?;
        Ok(sampler)
    }

    /// Returns what was noted.
    pub(super) fn stop(self) -> Samples {
        let tick = self.tick;
        drop(self);
        let memory = MEMORY.get().expect("it was started");
        let taken = memory.taken.load(Ordering::Relaxed).min(SAMPLES_MAX);
        let stack = |sample: &[AtomicUsize]| {
            let addresses = sample.iter().map(|address| address.load(Ordering::Relaxed));
            addresses.take_while(|address| *address != 0).collect()
        };
        Samples { tick, stacks: memory.addresses.chunks(DEPTH_MAX).take(taken).map(stack).collect() }
    }
}

impl Drop for Sampler {
    fn drop(&mut self) {
        let _ = set_timer(Duration::ZERO); // it cannot fail with a valid time
        IS_ON.store(false, Ordering::Relaxed);
    }
}
