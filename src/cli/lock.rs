//! `lock`: runs a command while it holds a lock.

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
use super::up::end_with_parent;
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
    child: Child,
    /// The argument of `kill`: the command's process ID, negated if it has its own process group.
    target: libc::pid_t,
    terminal: Option<File>,
}

impl Running {
    fn start(words: &[OsString], lock: &Held) -> io::Result<Self> {
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]);
        command
            .env("ERAFT_LOCK_TOKEN", lock.token().to_string())
            .env("ERAFT_LOCK_LEASE", lock.lease().to_string());
        // A process group lets signals reach the command's children, but would cut the command off from a terminal.
        let terminal = File::open("/dev/tty").ok();
        if terminal.is_none() {
            command.process_group(0);
        }
        end_with_parent(&mut command);
        let child = command.spawn()?;
        let id = child.id().and_then(|id| libc::pid_t::try_from(id).ok()).ok_or(io::ErrorKind::Other)?;
        Ok(Self { child, target: if terminal.is_none() { -id } else { id }, terminal })
    }

    fn signal(&self, signal: i32) {
        // SAFETY: kill has no preconditions. The ID is not reused before the child has been waited for.
        unsafe { libc::kill(self.target, signal) };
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

    /// Sends SIGTERM, and SIGKILL to whatever is left after `grace`.
    async fn stop(&mut self, store: &Store, grace: Duration) {
        self.signal(libc::SIGTERM);
        store.clock().sleep(grace).await;
        self.signal(libc::SIGKILL);
        let _ = self.child.wait().await;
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
        let code = match Running::start(&self.command, &lock) {
            Ok(running) => self.supervise(running, store, key, &lock, terminations).await.map_err(|cause| {
                Failure::new(
                    Code::Unknown,
                    format!("{what}: the lock was lost, so the command was stopped: {cause}"),
                )
            }),
            Err(error) => {
                note(&format!(
                    "eraft: {what}: cannot run {}: {error}",
                    shown(self.command[0].as_encoded_bytes())
                ));
                // These are the exit codes of a shell.
                Ok(if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 })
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
        if let Some(lock) = store.try_lock(key.clone(), holder.clone(), self.ttl).await.map_err(failed)? {
            return Ok(lock);
        }
        if !self.no_wait {
            if io::stderr().is_terminal() {
                note(&format!("{what}: waiting, because {}", obstacle(store, key).await));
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
            format!("{what}: the command was not run, because {}", obstacle(store, key).await),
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
                status = running.child.wait() => {
                    let code = status.ok().and_then(|status| status.code().or(status.signal().map(|signal| 128 + signal)));
                    return Ok(code.unwrap_or(Code::Internal as i32));
                }
                signal = terminations.next() => running.forward(signal),
                () = &mut taken => break "its key has expired, or was deleted or overwritten".to_owned(),
            }
        };
        // Failed renewals are reported a tenth of the time to live before the lease can end.
        running.stop(store, self.ttl / 20).await;
        Err(cause)
    }
}

/// Explains why the lock `key` is not available.
async fn obstacle(store: &Store, key: &Bytes) -> String {
    match store.get_item(key.clone()).await {
        Ok(Some(item)) if item.lease.is_none() && item.ttl.is_none() => {
            "an ordinary key with this name exists; delete it or choose another name".to_owned()
        }
        Ok(Some(item)) => format!("the lock is held by {}", shown(&item.value)),
        _ => "the lock was held".to_owned(),
    }
}

fn host_name() -> String {
    let mut name = [0_u8; 256];
    // SAFETY: the call writes at most the given number of bytes.
    unsafe { libc::gethostname(name.as_mut_ptr().cast(), name.len()) };
    String::from_utf8_lossy(name.split(|byte| *byte == 0).next().unwrap_or_default()).into_owned()
}
