//! The watchdog's thread, the signal handler that halts a run, and the restart.
//!
//! A halted thread may hold any lock, also one of the allocator. The watchdog's thread therefore allocates nothing.

use std::any::Any;
use std::cell::Cell;
use std::ffi::{CString, c_int, c_void};
use std::fs::File;
use std::io::{self, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicI32, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::runaway::{Cause, FRAMES_MAX, Runaway, anchor};
use super::{Progress, RESTART, RUNAWAYS, STOP, runaways};

/// The CPU time for which a run may make no progress, and the variable that sets it in seconds. A step takes microseconds, and a
/// whole schedule milliseconds.
const STALL_MAX: Duration = Duration::from_secs(5);
const STALL_VARIABLE: &str = "ERAFT_STUCK_SECONDS";
/// A loop that allocates could exhaust the memory in that time. It is halted after this much growth, and at least this CPU time.
const GROWTH_MAX: (u64, Duration) = (2 << 30, Duration::from_millis(500));
const INTERVAL: Duration = Duration::from_millis(50);
/// The time for which a restart waits for a thread to halt, and for a result to be written.
const PATIENCE: Duration = Duration::from_secs(2);
/// Holds `PID:FD` for the file with the records of this process. A child process has another ID, and ignores it.
const RECORDS_VARIABLE: &str = "ERAFT_WATCHDOG";
/// The last signal is the watchdog's own.
const SIGNALS: [c_int; 5] = [libc::SIGSEGV, libc::SIGBUS, libc::SIGILL, libc::SIGABRT, libc::SIGUSR2];
const SIGNAL_STACK_BYTES: usize = 64 << 10;
const CAUSES: [Cause; 4] = [Cause::Loop, Cause::Growth, Cause::Overflow, Cause::Abort];

/// A [`Runaway`] in the file: five fields, and then the frames.
type Record = [[u8; 8]; 5 + FRAMES_MAX];

/// A thread that has begun a run.
struct Thread {
    handle: libc::pthread_t,
    progress: Arc<Progress>,
    /// The signal that has halted it, or 0.
    signal: AtomicI32,
    frames: [AtomicUsize; FRAMES_MAX],
    /// Its steps when they last changed, with its CPU time and the memory of the process at that moment.
    sample: Mutex<(u64, Duration, u64)>,
}

/// A thread leaves this list before it exits, so the handles are valid while the list is locked.
static THREADS: Mutex<Vec<Arc<Thread>>> = Mutex::new(Vec::new());
/// The actions that [`SIGNALS`] had before.
static PREVIOUS: OnceLock<[libc::sigaction; SIGNALS.len()]> = OnceLock::new();

thread_local! {
    static CURRENT: Cell<*const Thread> = const { Cell::new(std::ptr::null()) };
}

/// Keeps a thread in [`THREADS`], and owns the stack on which it handles the overflow of its own.
struct Registration {
    thread: Arc<Thread>,
    _stack: Box<[MaybeUninit<u8>]>,
}

pub(super) fn register(progress: &Arc<Progress>) -> Box<dyn Any> {
    let mut stack = Box::new_uninit_slice(SIGNAL_STACK_BYTES);
    let description = libc::stack_t { ss_sp: stack.as_mut_ptr().cast(), ss_flags: 0, ss_size: stack.len() };
    // SAFETY: the registration owns the stack, and disables it before it frees it.
    let handle = unsafe {
        libc::sigaltstack(&description, std::ptr::null_mut());
        libc::pthread_self()
    };
    let thread = Arc::new(Thread {
        handle,
        progress: progress.clone(),
        signal: AtomicI32::new(0),
        frames: [const { AtomicUsize::new(0) }; FRAMES_MAX],
        sample: Mutex::default(),
    });
    THREADS.lock().push(thread.clone());
    CURRENT.set(Arc::as_ptr(&thread));
    Box::new(Registration { thread, _stack: stack })
}

impl Drop for Registration {
    fn drop(&mut self) {
        CURRENT.set(std::ptr::null());
        THREADS.lock().retain(|other| !Arc::ptr_eq(other, &self.thread));
        let none = libc::stack_t {
            ss_sp: std::ptr::null_mut(),
            ss_flags: libc::SS_DISABLE,
            ss_size: SIGNAL_STACK_BYTES,
        };
        // SAFETY: the call only reads the description.
        unsafe { libc::sigaltstack(&none, std::ptr::null_mut()) };
    }
}

/// Records where a run is, and halts its thread until the restart. Any other signal gets its previous action.
extern "C" fn halt(signal: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // SAFETY: the kernel passes valid information. `CURRENT` is null or kept alive by this thread's registration. All calls are
    // safe in a signal handler, and the unwinder only reads this thread's stack.
    unsafe {
        let is_fault = (*info).si_code > 0;
        let is_own = is_fault || (*info).si_pid() == libc::getpid();
        let is_running = |thread: &&Thread| signal == libc::SIGUSR2 || thread.progress.run.load(Relaxed) != 0;
        let Some(thread) = CURRENT.get().as_ref().filter(|thread| is_own && is_running(thread)) else {
            let previous =
                SIGNALS.iter().zip(PREVIOUS.get().into_iter().flatten()).find(|(it, _)| **it == signal);
            previous.map(|(_, action)| libc::sigaction(signal, action, std::ptr::null_mut()));
            // A fault repeats when the handler returns.
            if !is_fault {
                libc::raise(signal);
            }
            return;
        };
        let mut frames = thread.frames.iter();
        backtrace::trace_unsynchronized(|frame| {
            frames
                .next()
                .inspect(|it| it.store((frame.ip() as usize).wrapping_sub(anchor()), Relaxed))
                .is_some()
        });
        thread.signal.store(signal, Release);
        loop {
            libc::pause();
        }
    }
}

impl Thread {
    fn cpu_time(&self) -> Duration {
        let (mut clock, mut time) = (0, libc::timespec::default());
        // SAFETY: the caller has locked `THREADS`, so the handle is valid.
        unsafe {
            if libc::pthread_getcpuclockid(self.handle, &mut clock) == 0 {
                libc::clock_gettime(clock, &mut time);
            }
        }
        Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
    }
}

struct Watchdog {
    stall_max: Duration,
    begun: Instant,
    records: File,
    /// `/proc/self/statm`, and the size of its pages.
    memory: (File, u64),
    arguments: Vec<CString>,
    environment: Vec<CString>,
}

pub(super) fn start() -> io::Result<()> {
    let stall_max = match std::env::var(STALL_VARIABLE) {
        Ok(text) => {
            text.parse().ok().filter(|seconds| *seconds > 0).map(Duration::from_secs).ok_or_else(|| {
                io::Error::other(format!(
                    "{STALL_VARIABLE} is `{text}`; set it to a positive number of seconds"
                ))
            })?
        }
        Err(_) => STALL_MAX,
    };
    let (records, runaways) = open_records()?;
    let own = format!("{RECORDS_VARIABLE}={}:{}", std::process::id(), records.as_raw_fd());
    let variables = std::env::vars_os().filter(|(name, _)| name != RECORDS_VARIABLE);
    let variables = variables.map(|(name, value)| [name.into_vec(), value.into_vec()].join(&b'='));
    let environment = variables.chain([own.into_bytes()]).map(CString::new).collect::<Result<_, _>>()?;
    let arguments: Vec<_> =
        std::env::args_os().map(|it| CString::new(it.into_vec())).collect::<Result<_, _>>()?;
    // SAFETY: the call has no preconditions.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as u64;
    let memory = (File::open("/proc/self/statm")?, page_bytes);
    if !runaways.is_empty() {
        // The kernel has named the process after the link through which it was executed.
        let program = arguments.first().and_then(|it| it.as_bytes().rsplit(|byte| *byte == b'/').next());
        std::fs::write("/proc/self/comm", program.unwrap_or_default())?;
    }
    RUNAWAYS.get_or_init(|| runaways);
    PREVIOUS.get_or_init(|| {
        // SAFETY: zeros are a valid action, and `halt` has the signature that `SA_SIGINFO` requires.
        SIGNALS.map(|signal| unsafe {
            let [mut action, mut previous]: [libc::sigaction; 2] = std::mem::zeroed();
            action.sa_sigaction = halt as extern "C" fn(_, _, _) as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
            libc::sigaction(signal, &action, &mut previous);
            previous
        })
    });
    let watchdog = Watchdog { stall_max, begun: Instant::now(), records, memory, arguments, environment };
    std::thread::Builder::new().name("watchdog".to_owned()).spawn(|| watchdog.run()).map(drop)
}

/// Returns the file of the earlier executions with its records, or a new one. It stays open across a restart.
fn open_records() -> io::Result<(File, Vec<Runaway>)> {
    let inherited = std::env::var(RECORDS_VARIABLE).unwrap_or_default();
    let inherited =
        inherited.strip_prefix(&format!("{}:", std::process::id())).and_then(|it| it.parse().ok());
    // SAFETY: the name is terminated.
    let descriptor = inherited.unwrap_or_else(|| unsafe { libc::memfd_create(c"watchdog".as_ptr(), 0) });
    if descriptor < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new, or the previous execution has left it for this one.
    let file = unsafe { File::from_raw_fd(descriptor) };
    let mut bytes = vec![0; file.metadata()?.len() as usize];
    file.read_exact_at(&mut bytes, 0)?;
    let decode = |record: &Record| {
        let [run, cause, events, process_ms, was_interrupted, frames @ ..] = record.map(u64::from_ne_bytes);
        let (cause, frames) = (*CAUSES.get(cause as usize)?, frames.map(|it| it as usize));
        Some(Runaway { run, cause, events, process_ms, was_interrupted: was_interrupted != 0, frames })
    };
    Ok((file, bytes.as_chunks().0.as_chunks().0.iter().filter_map(decode).collect()))
}

impl Watchdog {
    fn run(self) {
        let pointers =
            |texts: &[CString]| Vec::from_iter(texts.iter().map(|it| it.as_ptr()).chain([std::ptr::null()]));
        let (arguments, environment) = (pointers(&self.arguments), pointers(&self.environment));
        loop {
            std::thread::sleep(INTERVAL);
            let (memory, threads) = (self.memory_bytes().unwrap_or(0), THREADS.lock());
            let Some((thread, cause)) = threads.iter().find_map(|it| Some((it, self.cause(it, memory)?)))
            else {
                continue;
            };
            let (run, _results) = (thread.progress.run.load(Relaxed), RESTART.try_lock_for(PATIENCE));
            // A run that is known to run away should have been cut short, so another restart would not help.
            if !runaways().iter().any(|it| it.run == run) && self.record(thread, run, cause).is_ok() {
                // SAFETY: both lists end with a null pointer, and `self` owns their texts.
                unsafe { libc::execve(c"/proc/self/exe".as_ptr(), arguments.as_ptr(), environment.as_ptr()) };
            }
            let message = b"a run loops or aborts, and the command cannot continue past it; repeat it under a debugger\n";
            // SAFETY: the call reads only the message.
            unsafe {
                libc::write(libc::STDERR_FILENO, message.as_ptr().cast(), message.len());
                libc::_exit(70);
            }
        }
    }

    fn memory_bytes(&self) -> Option<u64> {
        let ((file, page_bytes), mut text) = (&self.memory, [0; 256]);
        let length = file.read_at(&mut text, 0).ok()?;
        let resident: u64 = str::from_utf8(&text[..length]).ok()?.split(' ').nth(1)?.parse().ok()?;
        Some(resident * page_bytes)
    }

    /// Says why the run on `thread` cannot finish, if that is so. Only CPU time counts, so a busy machine changes nothing.
    fn cause(&self, thread: &Thread, memory: u64) -> Option<Cause> {
        let Progress { run, steps, .. } = &*thread.progress;
        let (now, mut sample) = (thread.cpu_time(), thread.sample.lock());
        if run.load(Relaxed) == 0 || steps.load(Relaxed) != sample.0 {
            *sample = (steps.load(Relaxed), now, memory);
        }
        let (stall, growth) = (now.saturating_sub(sample.1), memory.saturating_sub(sample.2));
        match thread.signal.load(Acquire) {
            0 if growth >= GROWTH_MAX.0 && stall >= GROWTH_MAX.1 => Some(Cause::Growth),
            0 => (stall >= self.stall_max).then_some(Cause::Loop),
            libc::SIGSEGV | libc::SIGBUS => Some(Cause::Overflow),
            _ => Some(Cause::Abort),
        }
    }

    fn record(&self, thread: &Thread, run: u64, cause: Cause) -> io::Result<()> {
        if thread.signal.load(Acquire) == 0 {
            // SAFETY: the caller has locked `THREADS`, so the handle is valid.
            unsafe { libc::pthread_kill(thread.handle, libc::SIGUSR2) };
            let begun = Instant::now();
            while thread.signal.load(Acquire) == 0 && begun.elapsed() < PATIENCE {
                std::thread::yield_now();
            }
        }
        let events = thread.progress.events.load(Relaxed);
        let was_interrupted = STOP.get().is_some_and(|stop| stop.load(Relaxed));
        let fields =
            [run, cause as u64, events, self.begun.elapsed().as_millis() as u64, was_interrupted.into()];
        let words = fields.into_iter().chain(thread.frames.iter().map(|it| it.load(Relaxed) as u64));
        let mut record: Record = [[0; 8]; _];
        record.iter_mut().zip(words).for_each(|(bytes, word)| *bytes = word.to_ne_bytes());
        (&self.records).write_all(record.as_flattened())
    }
}
