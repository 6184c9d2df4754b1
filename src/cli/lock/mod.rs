//! `lock`: runs a command while it holds a lock.

pub(super) mod guard;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use bytes::Bytes;
use tokio::process::{Child, Command};

use super::client::{ClientArgs, signals};
use super::failure::{Code, Failure};
use super::items::{failed, ttl};
use super::output::note;
use super::target::Fallback;
use super::values::{argument, duration, shown};
use crate::client::store::Lock as Held;
use crate::client::{Error, Store};
use crate::process::panics::exit_now;
use crate::process::shutdown::{Hangups, Signals};

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Lock {
    /// The key that represents the lock. It exists while the lock is held.
    name: String,
    /// Interpret the name as hexadecimal.
    #[arg(long)]
    key_hex: bool,
    /// The lock is released after this time if its holder dies or is partitioned.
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
    terminal: Option<File>,
}

impl Running {
    fn start(words: &[OsString], lock: &Held, grace: Duration) -> io::Result<Self> {
        let terminal = File::open("/dev/tty").ok();
        let guard = Command::from(guard::command(words, grace, terminal.is_some())?)
            .env("ERAFT_LOCK_TOKEN", lock.token().to_string())
            .env("ERAFT_LOCK_LEASE", lock.lease().to_string())
            // `eraft put` would take the lock's time to live for its own.
            .env_remove("ERAFT_TTL")
            .spawn()?;
        Ok(Self { guard, grace, terminal })
    }

    fn signal(&self, signal: i32) {
        if let Some(id) = self.guard.id() {
            // SAFETY: kill has no preconditions. The ID is not reused before the guard has been waited for.
            unsafe { libc::kill(id as libc::pid_t, signal) };
        }
    }

    fn forward(&self, signal: i32) {
        // SAFETY: both calls only read the state of the process.
        let is_foreground =
            |terminal: &File| unsafe { libc::tcgetpgrp(terminal.as_raw_fd()) == libc::getpgrp() };
        // Ctrl-C has already reached the command, and many programs take a second one as the order to abort.
        if signal != libc::SIGINT || !self.terminal.as_ref().is_some_and(is_foreground) {
            self.signal(signal);
        }
    }

    /// Waits until all processes of the command have ended, and returns its exit code. Cancel safe.
    async fn wait(&mut self) -> i32 {
        let status = self.guard.wait().await.ok();
        if status.is_some_and(|status| status.signal().is_some()) {
            // This blocks only the main thread, so the lock is still renewed.
            guard::Job::default().stop(self.grace);
        }
        guard::exit_code(status)
    }
}

impl Lock {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let key = argument("NAME", &self.name, self.key_hex)?;
        let what = format!("lock {}", shown(&key));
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
            Ok(running) => self.supervise(running, store, key, &lock, terminations).await.map_err(|cause| {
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
        // This attempt fails if the cluster is unavailable, which is more likely a wrong address than an outage.
        if let Some(lock) = store.try_lock(key.clone(), holder.clone(), self.ttl).await.map_err(failed)? {
            return Ok(lock);
        }
        if !self.no_wait {
            if io::stderr().is_terminal()
                && let Ok(obstacle) = obstacle(store, key).await
            {
                note(&format!("{what}: waiting, because {obstacle}"));
            }
            let lock = store.lock(key.clone(), holder, self.ttl);
            let lock = match self.wait_max {
                Some(wait_max) => store.clock().timeout(wait_max, lock).await,
                None => Some(lock.await),
            };
            if let Some(lock) = lock {
                return lock.map_err(failed);
            }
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
        store: &Store,
        key: &Bytes,
        lock: &Held,
        mut terminations: Terminations,
    ) -> Result<i32, String> {
        // Renewals do not notice that somebody has deleted or overwritten the key.
        let mut taken = std::pin::pin!(async {
            loop {
                store.clock().sleep(self.ttl / 3).await;
                let item = store.get_item(key.clone()).await;
                if item.is_ok_and(|item| item.and_then(|item| item.lease) != Some(lock.lease())) {
                    break;
                }
            }
        });
        let cause = loop {
            tokio::select! {
                biased;
                error = lock.lost() => break error.message().to_owned(),
                code = running.wait() => return Ok(code),
                signal = terminations.next() => running.forward(signal),
                () = &mut taken => break "its key has expired, or was deleted or overwritten".to_owned(),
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
