//! `lock`: runs a command while it holds a lock.

mod guard;
mod witness;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use bytes::Bytes;
use tokio::process::{Child, Command};

use self::witness::Witness;
use crate::cli::common::client::{ClientArgs, signals};
use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::output::note;
use crate::cli::common::target::Fallback;
use crate::cli::common::values::{argument, duration, shown};
use crate::cli::keys::items::{failed, ttl};
use eraft_client::internal::*;
use eraft_client::store::Lock as Held;
use eraft_client::{Error, Store};
use eraft_node::process::panics::exit_now;
use eraft_node::process::shutdown::{Hangups, Signals};

/// The shortest time to live that outlasts the failover from a leader whose disk hangs, with the default election timeout.
const SAFE_TTL: Duration = Duration::from_secs(10);

/// Runs a helper process of `eraft lock` and returns its exit code, if this process is one. Call this before any thread starts.
pub(crate) fn run_helper() -> Option<u8> {
    guard::run().or_else(witness::run)
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Lock {
    /// The key that represents the lock. It exists while the lock is held.
    name: String,
    /// Interpret the name as hexadecimal.
    #[arg(long)]
    key_hex: bool,
    /// The lock is released after this time if its holder dies or is partitioned. With less than 10s, a failover can stop the command.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = ttl)]
    ttl: Duration,
    /// The value of the key, which tells others who holds the lock [default: the host name and process ID].
    #[arg(long = "value", value_name = "TEXT")]
    holder: Option<String>,
    /// Exit with code 1 instead of waiting if the lock is held.
    #[arg(long, conflicts_with = "wait_max")]
    no_wait: bool,
    /// Exit with code 1 if the lock is still held after this time [default: wait indefinitely].
    #[arg(long, value_name = "TIME", value_parser = duration)]
    wait_max: Option<Duration>,
    #[command(flatten)]
    client: ClientArgs,
    /// The command and its arguments.
    #[arg(value_name = "COMMAND", last = true, required = true)]
    command: Vec<OsString>,
}

/// The signals that are forwarded to the command.
struct Terminations {
    signals: Signals,
    /// `None` if SIGHUP is ignored, as under `nohup`. The command then inherits that.
    hangups: Option<Hangups>,
}

impl Terminations {
    fn catch() -> Result<Self, Failure> {
        // SAFETY: all zeros is a valid `sigaction`, and without a new action the call only reads the current one.
        let is_ignored = unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut action) == 0
                && action.sa_sigaction == libc::SIG_IGN
        };
        Ok(Self { signals: signals()?, hangups: if is_ignored { None } else { Hangups::catch().ok() } })
    }

    async fn next(&mut self) -> i32 {
        let hangup = async { Some(self.hangups.as_mut()?.next().await) };
        tokio::select! {
            biased;
            signal = self.signals.next() => signal,
            Some(true) = hangup => libc::SIGHUP,
        }
    }
}

/// The running command.
struct Running {
    guard: Child,
    /// The time between SIGTERM and SIGKILL.
    grace: Duration,
    /// Present in a terminal, where the command shares the process group of this process.
    witness: Option<Witness>,
}

impl Running {
    fn start(words: &[OsString], lock: &Held, grace: Duration) -> io::Result<Self> {
        let witness = File::open("/dev/tty").ok().map(|_| Witness::start()).transpose()?;
        let guard = Command::from(guard::command(words, grace, witness.is_some())?)
            .env("ERAFT_LOCK_TOKEN", lock.token().to_string())
            .env("ERAFT_LOCK_LEASE", lock.lease().to_string())
            // `eraft put` would take the lock's time to live for its own.
            .env_remove("ERAFT_TTL")
            .spawn()?;
        Ok(Self { guard, grace, witness })
    }

    fn signal(&self, signal: i32) {
        if let Some(id) = self.guard.id() {
            // SAFETY: kill has no preconditions. The ID is not reused before the guard has been waited for.
            unsafe { libc::kill(id as libc::pid_t, signal) };
        }
    }

    /// Sends `signal` to each process of the command that has not received it together with this one.
    fn forward(&mut self, signal: i32) {
        match (self.witness.as_mut().map(|witness| witness.has_received(signal)), self.guard.id()) {
            (Some(Ok(true)), Some(id)) => return guard::signal_other_groups(id as libc::pid_t, signal),
            (Some(Err(_)), _) => self.witness = None,
            _ => {}
        }
        self.signal(signal);
    }

    /// Waits until all processes of the command have ended, and returns its exit code. Cancel safe.
    async fn wait(&mut self) -> i32 {
        let status = self.guard.wait().await.ok();
        self.witness = None;
        if status.is_some_and(|status| status.signal().is_some()) {
            // This blocks only the main thread, so the lock is still renewed.
            guard::Job::default().stop(self.grace);
        }
        guard::exit_code(status)
    }
}

impl Lock {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let key = argument("NAME", &self.name, self.key_hex)?;
        let what = format!("lock {}", shown(&key));
        if self.ttl < SAFE_TTL {
            note(&format!(
                "warning: {what}: --ttl {} may be too short: if a leader's disk hangs, renewals fail for about 5s, and the \
                 command is stopped; use at least 10s",
                humantime::format_duration(self.ttl)
            ));
        }
        match self
            .client
            .with_store(Fallback::Announced, async |store| self.execute(store, &key, &what).await)
            .await?
        {
            0 => Ok(()),
            code => exit_now(code),
        }
    }

    /// Returns the exit code.
    async fn execute(&self, store: &Store, key: &Bytes, what: &str) -> Result<i32, Failure> {
        let mut terminations = Terminations::catch()?;
        let lock = tokio::select! {
            biased;
            signal = terminations.next() => return Ok(128 + signal),
            lock = self.acquire(store, key, what) => lock?,
        };
        // Failed renewals are reported a tenth of the time to live before the lease can end.
        let code = match Running::start(&self.command, &lock, self.ttl / 20) {
            Ok(running) => self.supervise(running, &lock, terminations).await.map_err(|cause| {
                Failure::new(
                    Code::Unknown,
                    format!("{what}: the lock was lost, so the command was stopped: {cause}"),
                )
            }),
            Err(error) => {
                note(&format!(
                    "eraft: {what}: cannot start the process that supervises the command: {error}"
                ));
                Ok(126)
            }
        };
        // After the time to live, the lock expires anyway.
        let unlocked =
            store.clock().timeout(if code.is_ok() { self.ttl } else { self.ttl / 10 }, lock.unlock()).await;
        if code.is_ok() && !matches!(unlocked, Some(Ok(()))) {
            note(&format!("{what}: cannot release the lock now; it expires after its time to live"));
        }
        code
    }

    async fn acquire(&self, store: &Store, key: &Bytes, what: &str) -> Result<Held, Failure> {
        let failed = |error: Error| match failed(what, &error, "the lock may stay held for --ttl") {
            // The command has not run, whatever has happened to the lock.
            Failure { code: Code::Unknown, message } => Failure::new(Code::Unavailable, message),
            failure => failure,
        };
        let holder = self.holder.clone().unwrap_or_else(|| format!("{}:{}", host_name(), std::process::id()));
        let patience = async {
            let waiting = async {
                if io::stderr().is_terminal()
                    && let Ok(obstacle) = obstacle(store, key).await
                {
                    note(&format!("{what}: waiting, because {obstacle}"));
                }
                std::future::pending::<()>().await;
            };
            match self.wait_max {
                Some(wait_max) => _ = store.clock().timeout(wait_max, waiting).await,
                None => waiting.await,
            }
        };
        // Both fail at first if the cluster is unavailable, which is more likely a wrong address than an outage.
        let lock = match self.no_wait {
            true => store.try_lock(key.clone(), holder, self.ttl).await,
            false => store.lock_within(key, &holder.into(), self.ttl, patience).await,
        };
        if let Some(lock) = lock.map_err(failed)? {
            return Ok(lock);
        }
        Err(Failure::new(
            Code::Refused,
            format!(
                "{what}: the command was not run, because {}",
                obstacle(store, key).await.map_err(failed)?
            ),
        ))
    }

    /// Waits for the command and returns its exit code. If the lock is lost first, stops the command and returns the cause.
    async fn supervise(
        &self,
        mut running: Running,
        lock: &Held,
        mut terminations: Terminations,
    ) -> Result<i32, String> {
        let cause = loop {
            tokio::select! {
                biased;
                error = lock.lost() => break error.message().to_owned(),
                code = running.wait() => return Ok(code),
                signal = terminations.next() => running.forward(signal),
            }
        };
        running.signal(guard::STOP);
        running.wait().await;
        Err(cause)
    }
}

/// Explains why the lock `key` is not available.
async fn obstacle(store: &Store, key: &Bytes) -> Result<String, Error> {
    Ok(match store.get_item(key.clone()).await? {
        Some(item) if item.lease.is_none() && item.ttl.is_none() => {
            "an ordinary key with this name exists; delete it or choose another name".to_owned()
        }
        Some(item) => format!("the lock is held by {}", shown(&item.value)),
        None => "the lock was held".to_owned(),
    })
}

fn host_name() -> String {
    let mut name = [0_u8; 256];
    // SAFETY: the call writes at most the given number of bytes.
    unsafe { libc::gethostname(name.as_mut_ptr().cast(), name.len()) };
    String::from_utf8_lossy(name.split(|byte| *byte == 0).next().unwrap_or_default()).into_owned()
}
