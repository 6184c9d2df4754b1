//! The tokio runtime of a host.
//!
//! One thread takes turns between the host's main function and the runtime, which runs the spawned tasks. The main function is
//! polled outside of `block_on`, where tokio would forbid it to block or to start a runtime of its own.

use std::future::{Future, pending, poll_fn};
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, Wake, Waker};

use eraft_testbed_os::kernel;
use tokio::runtime::{Builder, Runtime};
use tokio::task::{LocalSet, yield_now};

use crate::lock::lock;

/// Tells the runtime that the main function or one of its local tasks can continue.
#[derive(Default)]
struct Turn {
    is_due: AtomicBool,
    /// Whether `usual` is waiting.
    is_awaited: AtomicBool,
    /// The first waker of `block_on`. It rarely has another, so most turns need no lock.
    usual: OnceLock<Waker>,
    other: Mutex<Option<Waker>>,
}

impl Wake for Turn {
    fn wake(self: Arc<Self>) {
        self.is_due.store(true, Relaxed);
        if self.is_awaited.load(Relaxed) {
            self.is_awaited.store(false, Relaxed);
            self.usual.get().into_iter().for_each(Waker::wake_by_ref);
        } else {
            // Waking can switch threads, so the lock is released first.
            let other = lock(&self.other).take();
            other.into_iter().for_each(Waker::wake);
        }
    }
}

impl Turn {
    async fn wait(&self) {
        // A main function that is always ready must not starve the runtime.
        if self.is_due.load(Relaxed) {
            yield_now().await;
        }
        poll_fn(|context| {
            if self.is_due.load(Relaxed) {
                self.is_due.store(false, Relaxed);
                return Poll::Ready(());
            }
            let waker = context.waker();
            let is_usual = self.usual.get_or_init(|| waker.clone()).will_wake(waker);
            self.is_awaited.store(is_usual, Relaxed);
            if !is_usual {
                *lock(&self.other) = Some(waker.clone());
            }
            Poll::Pending
        })
        .await;
    }
}

/// A future with its type erased. Otherwise tokio's code for tasks is compiled again for each workload.
pub(super) type Task = Pin<Box<dyn Future<Output = ()>>>;

/// Starts a detached thread. The box lets all callers share the standard library's code for it.
pub(crate) fn spawn_thread(main: Box<dyn FnOnce() + Send>) {
    std::thread::spawn(main);
}

/// Runs `main`, and the tasks that it spawns, until the host stops.
pub(crate) fn run(has_io: bool, main: impl Future<Output = ()> + 'static) -> ! {
    run_task(has_io, Box::pin(main))
}

fn run_task(has_io: bool, main: Task) -> ! {
    let mut builder = Builder::new_current_thread();
    let builder = if has_io { builder.enable_all() } else { builder.enable_time() };
    // A host never frees its memory.
    let runtime: &Runtime = Box::leak(Box::new(builder.build().expect("a runtime")));
    // A main function that waits for another thread may be waiting for the runtime, as in `Handle::block_on`.
    let start_worker = move || spawn_thread(Box::new(move || runtime.block_on(pending::<()>())));
    let mut start_worker: Option<&dyn Fn()> = Some(Box::leak(Box::new(start_worker)));
    let (_context, mut tasks, turn) = (runtime.enter(), LocalSet::new(), Arc::<Turn>::default());
    let waker = Waker::from(turn.clone());
    tasks.spawn_local(main);
    loop {
        let _ = kernel::before_first_wait(&mut start_worker, || {
            Pin::new(&mut tasks).poll(&mut Context::from_waker(&waker))
        });
        // The worker runs only while this thread is suspended.
        if start_worker.is_none() && turn.is_due.load(Relaxed) {
            std::thread::yield_now();
        }
        runtime.block_on(turn.wait());
    }
}
