//! A history recorder for Rust tests. Clients record their invocations and results, and the test then asserts
//! that the history is linearizable.
//!
//! ```
//! use eraft_checker::Recorder;
//! use eraft_checker::models::register::{Register, RegisterOp, RegisterRet};
//!
//! let recorder = Recorder::new();
//! std::thread::scope(|clients| {
//!     clients.spawn(|| {
//!         let call = recorder.invoke(RegisterOp::Write { key: None, value: "1".into() });
//!         // Send the request and wait for the response here.
//!         call.ok(RegisterRet::Done);
//!     });
//!     clients.spawn(|| {
//!         let call = recorder.invoke(RegisterOp::Read { key: None });
//!         // The request timed out, so its outcome is unknown.
//!         call.unknown();
//!     });
//! });
//! recorder.invoke(RegisterOp::Read { key: None }).ok(RegisterRet::Value(Some("1".into())));
//! recorder.assert(&Register::plain());
//! ```

use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use crate::check::{Options, check};
use crate::evidence::suspect_failed;
use crate::history::{History, HistoryBuilder, Misfit, Operation};
use crate::model::{Class, Model};
use crate::picture::picture;
use crate::report::Verdict;

/// What [`Recorder::assert`] may take.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Records operations of many threads or tasks. A clone records into the same history.
pub struct Recorder<O, R>(Arc<Shared<O, R>>);

struct Shared<O, R> {
    start: Instant,
    record: Mutex<Record<O, R>>,
}

struct Record<O, R> {
    builder: HistoryBuilder<O, R>,
    /// The number of processes so far. A call reuses the lowest idle process, so that the timeline has few
    /// rows.
    processes: u64,
    idle: BTreeSet<u64>,
}

/// A pending operation. Dropping it records an unknown outcome.
#[must_use = "record the outcome with ok, failed or unknown"]
pub struct Call<O, R> {
    recorder: Recorder<O, R>,
    process: u64,
    is_open: bool,
}

impl<O, R> Clone for Recorder<O, R> {
    fn clone(&self) -> Self {
        Recorder(Arc::clone(&self.0))
    }
}

impl<O, R> Default for Recorder<O, R> {
    fn default() -> Self {
        let record = Record { builder: HistoryBuilder::new(), processes: 0, idle: BTreeSet::new() };
        Recorder(Arc::new(Shared { start: Instant::now(), record: Mutex::new(record) }))
    }
}

impl<O, R> fmt::Debug for Recorder<O, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recorder").finish_non_exhaustive()
    }
}

impl<O, R> fmt::Debug for Call<O, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").field("process", &self.process).finish_non_exhaustive()
    }
}

impl<O, R> Recorder<O, R> {
    /// Creates a recorder with an empty history.
    pub fn new() -> Self {
        Self::default()
    }

    fn record(&self) -> (MutexGuard<'_, Record<O, R>>, Option<u64>) {
        let record = self.0.record.lock();
        // Read under the lock, so that times rise with the events.
        let time_ns = u64::try_from(self.0.start.elapsed().as_nanos()).ok();
        (record, time_ns)
    }

    /// Records the invocation of `op`. Call this before sending the request.
    pub fn invoke(&self, op: O) -> Call<O, R> {
        let (mut record, time_ns) = self.record();
        let process = record.idle.pop_first().unwrap_or_else(|| {
            record.processes += 1;
            record.processes - 1
        });
        let invoked = record.builder.invoke(process, op, 0, time_ns);
        debug_assert_eq!(invoked, Ok(()), "an idle process has nothing open");
        Call { recorder: self.clone(), process, is_open: true }
    }

    /// Returns the history so far and resets the recorder. Pending operations get an unknown outcome.
    pub fn take(&self) -> History<O, R> {
        let (mut record, _) = self.record();
        // Calls that are still open keep their numbers, so that they end nothing that comes later.
        record.idle.clear();
        std::mem::take(&mut record.builder).finish()
    }

    /// Asserts that the recorded history is linearizable, with a time limit of one minute.
    ///
    /// # Panics
    ///
    /// Panics if the history is not linearizable, if the check is undecided, or if no operation but a blind write has
    /// succeeded. The message gives the reason and the path of an HTML timeline.
    #[track_caller]
    pub fn assert<M: Model<Op = O, Ret = R>>(&self, model: &M) {
        let jobs = thread::available_parallelism().map_or(1, usize::from);
        let options = Options { steps_max: u64::MAX, timeout: Some(TIMEOUT), jobs, ..Options::default() };
        self.assert_within(model, &options);
    }

    /// Like [`Recorder::assert`], with custom limits.
    ///
    /// # Panics
    ///
    /// Panics in the same cases as [`Recorder::assert`].
    #[track_caller]
    pub fn assert_within<M: Model<Op = O, Ret = R>>(&self, model: &M, options: &Options) {
        let history = self.take();
        let mut report = check(model, &history, options);
        let observes = |operation: &Operation<O, R>| {
            operation.ret().is_some_and(|ret| model.class(&operation.op, Some(ret)) != Class::BlindWrite)
        };
        if report.verdict == Verdict::Linearizable {
            if history.operations.iter().any(observes) {
                return;
            }
            report.verdict = Verdict::Undecided;
            report.reason =
                Some("no read succeeded, so nothing was checked; end the test with a read".to_owned());
        }
        suspect_failed(&mut report, model, &history);
        let name = name_of_test();
        let page = picture(model, &history, &report, &name, options);
        let drawn = match leave(&name, &page) {
            Ok(file) => format!("the HTML timeline is at {}", file.display()),
            Err(error) => format!("cannot write the HTML timeline: {error}"),
        };
        panic!("{report}{}\n  {drawn}", report.explanation());
    }
}

impl<O, R> Call<O, R> {
    fn end(mut self, end: impl FnOnce(&mut HistoryBuilder<O, R>, u64, Option<u64>) -> Result<(), Misfit>) {
        self.is_open = false;
        let (mut record, time_ns) = self.recorder.record();
        // What began before the history was taken is part of no history any more.
        if end(&mut record.builder, self.process, time_ns).is_ok() {
            record.idle.insert(self.process);
        }
    }

    /// Records that the operation completed with the result `ret`.
    pub fn ok(self, ret: R) {
        self.end(|builder, process, time_ns| builder.ok(process, ret, None, 0, time_ns));
    }

    /// Records that the operation definitely did not take effect and never will. If that is not certain, use
    /// [`unknown`](Call::unknown).
    pub fn failed(self) {
        self.end(|builder, process, time_ns| builder.fail(process, 0, time_ns));
    }

    /// Records that the operation may have taken effect or may do so later, for example after a timeout or a
    /// lost connection.
    pub fn unknown(self) {}
}

impl<O, R> Drop for Call<O, R> {
    fn drop(&mut self) {
        if self.is_open {
            let (mut record, _) = self.recorder.record();
            if record.builder.info(self.process).is_ok() {
                record.idle.insert(self.process);
            }
        }
    }
}

/// The program and the thread, which has the name of the test.
fn name_of_test() -> String {
    let program = std::env::current_exe().ok();
    let program = program.as_deref().and_then(Path::file_stem).and_then(|name| name.to_str());
    // Cargo puts a hash behind the name of a test program.
    let program = program.map(|name| name.rsplit_once('-').map_or(name, |(name, _)| name));
    let thread = thread::current();
    let name = program.into_iter().chain(thread.name()).collect::<Vec<_>>().join("-");
    name.chars().map(|letter| if letter.is_alphanumeric() || letter == '_' { letter } else { '-' }).collect()
}

/// If Cargo has built `program` as a test, in `PROFILE/build/PACKAGE/HASH/out`, returns the directory of the profile.
pub fn cargo_test_profile(program: &Path) -> Option<&Path> {
    let out = program.parent().filter(|folder| folder.ends_with("out"))?;
    out.ancestors().nth(3).filter(|build| build.ends_with("build"))?.parent()
}

/// Like [`cargo_test_profile`], but also for an example, which is in `PROFILE/examples`.
fn cargo_profile(program: &Path) -> Option<&Path> {
    let folder = program.parent()?;
    if folder.ends_with("examples") { folder.parent() } else { cargo_test_profile(program) }
}

/// Writes a timeline to Cargo's target directory, where it is easy to find and ignored by version control.
/// Falls back to the temporary directory.
fn leave(name: &str, page: &str) -> std::io::Result<PathBuf> {
    let program = std::env::current_exe()?;
    let target = cargo_profile(&program).and_then(Path::parent);
    let folder = target.map_or_else(std::env::temp_dir, Path::to_owned).join("linearizability");
    fs::create_dir_all(&folder)?;
    let file = folder.join(format!("{name}.html"));
    crate::private::create_private(&file)?.write_all(page.as_bytes())?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::panic::{self, AssertUnwindSafe};

    use super::*;
    use crate::models::register::{Register, RegisterOp, RegisterRet};

    fn write(value: &str) -> RegisterOp {
        RegisterOp::Write { key: None, value: value.into() }
    }

    const READ: RegisterOp = RegisterOp::Read { key: None };

    #[test]
    fn every_thread_is_heard_in_its_time() {
        let recorder = Recorder::new();
        let last = Mutex::new(None);
        thread::scope(|clients| {
            for client in 0..4 {
                let (recorder, last) = (&recorder, &last);
                clients.spawn(move || {
                    for number in 0..50 {
                        let value = format!("{client}.{number}");
                        let call = recorder.invoke(write(&value));
                        *last.lock() = Some(value.as_str().into());
                        call.ok(RegisterRet::Done);
                        let call = recorder.invoke(READ);
                        let read = last.lock().clone();
                        call.ok(RegisterRet::Value(read));
                    }
                });
            }
        });
        let open = recorder.invoke(write("open"));
        let history = recorder.take();
        assert_eq!(history.operations.len(), 401);
        assert!(history.operations.iter().all(|operation| operation.process < 5));
        assert_eq!(check(&Register::plain(), &history, &Options::default()).verdict, Verdict::Linearizable);
        // It belongs to what was taken.
        let next = recorder.invoke(READ);
        open.ok(RegisterRet::Done);
        next.ok(RegisterRet::Value(None));
        recorder.assert(&Register::plain());
    }

    #[test]
    fn whoever_gives_up_leaves_it_open_and_a_failure_does_not() {
        let recorder = Recorder::<_, RegisterRet>::new();
        drop(recorder.invoke(write("1")));
        recorder.invoke(write("2")).failed();
        recorder.invoke(write("3")).unknown();
        let history = recorder.take();
        assert_eq!((history.operations.len(), history.failed.len()), (2, 1));
        assert!(history.operations.iter().all(|operation| operation.ret().is_none()));
    }

    #[test]
    fn a_violation_is_told_and_drawn() {
        let recorder = Recorder::new();
        recorder.invoke(write("1")).ok(RegisterRet::Done);
        recorder.invoke(READ).ok(RegisterRet::Value(None));
        let failure = panic::catch_unwind(AssertUnwindSafe(|| recorder.assert(&Register::plain())));
        let message = *failure.unwrap_err().downcast::<String>().unwrap();
        assert!(message.starts_with("violation: 2 operations"), "{message}");
        assert!(message.contains("read -> nil") && !message.contains("line 0"), "{message}");
        let (_, file) = message.split_once("the HTML timeline is at ").unwrap();
        assert!(file.ends_with("a_violation_is_told_and_drawn.html"), "{file}");
        assert!(fs::read_to_string(file).unwrap().contains("<html"));
    }

    /// Fails if Cargo changes its layout.
    #[test]
    fn cargo_profile_finds_the_profile_of_this_test_and_none_for_an_installed_program() {
        let program = std::env::current_exe().unwrap();
        assert!(cargo_profile(&program).unwrap().join(".cargo-build-lock").exists());
        assert_eq!(cargo_profile(Path::new("/target/debug/examples/bank")), Some(Path::new("/target/debug")));
        assert_eq!(cargo_profile(Path::new("/build/usr/local/bin/bank")), None);
    }
}
