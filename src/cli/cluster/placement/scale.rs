//! The flags of `rebalance --continuous` that add and remove groups, and the operator's start and stop commands.

use std::io::Write as _;
use std::num::NonZeroU64;
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use bytesize::ByteSize;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::json;
use tokio::process::Command;

use super::follow::Followed;
use super::groups::GroupAt;
use crate::cli::common::failure::Failure;
use crate::cli::common::output::{Output, note};
use crate::cli::common::values::positive_ms;
use eraft_ops::ErrorKind;
use eraft_ops::rebalance::{Action, Decision, GroupCommand, RebalanceOptions, ScaleOptions, Scaler};

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Autoscaling")]
pub(super) struct ScaleArgs {
    /// A group that joins under high load and leaves under low load. Repeat the flag, or separate groups with spaces.
    #[arg(long, value_name = "GID=A,B,C", value_delimiter = ' ', requires = "continuous")]
    standby: Vec<GroupAt>,
    /// Requests per second that one group should serve.
    #[arg(long, value_name = "N", value_parser = requests, requires = "standby")]
    group_requests: Option<NonZeroU64>,
    /// Bytes that one group should store, such as 50GiB.
    #[arg(long, value_name = "SIZE", value_parser = bytes, requires = "standby")]
    group_bytes: Option<NonZeroU64>,
    /// How long the load must stay low before a group leaves [default: 10m].
    #[arg(long, value_name = "TIME", value_parser = positive_ms, requires = "standby")]
    scale_in_after: Option<u64>,
    /// Shell command that starts the group $SCALE_GROUP before it joins.
    #[arg(long, value_name = "COMMAND", value_parser = command, requires = "standby")]
    start_command: Option<String>,
    /// Shell command that stops the group $SCALE_GROUP once it holds no data. Both commands must do nothing if either has
    /// already run with a higher $SCALE_GENERATION.
    #[arg(long, value_name = "COMMAND", value_parser = command, requires = "start_command")]
    stop_command: Option<String>,
    /// Time limit of each command, and for a started group to become ready [default: 5m].
    #[arg(long, value_name = "TIME", value_parser = positive_ms, requires = "standby")]
    command_timeout: Option<u64>,
    /// Print the decisions, but change nothing and run no command.
    #[arg(long, requires = "standby")]
    pub dry_run: bool,
}

fn requests(text: &str) -> Result<NonZeroU64, &'static str> {
    text.parse().map_err(|_| "expected a whole number, 1 or more")
}

fn bytes(text: &str) -> Result<NonZeroU64, &'static str> {
    let size = text.parse::<ByteSize>().ok().and_then(|size| NonZeroU64::new(size.0));
    size.ok_or("expected a size above zero, such as 50GiB")
}

/// An empty command would succeed without starting the group or recording the generation.
fn command(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() { Err("expected a shell command") } else { Ok(text.to_owned()) }
}

impl ScaleArgs {
    /// Returns the scaler, if there are standby groups.
    pub(super) fn scaler(
        &self,
        rebalance: RebalanceOptions,
        window: Duration,
    ) -> Result<Option<Scaler>, Failure> {
        if self.standby.is_empty() {
            return Ok(None);
        }
        let mut options = ScaleOptions::default();
        options.standby = self.standby.iter().map(|at| (at.group, at.addresses.clone())).collect();
        (options.group_requests, options.group_bytes) = (self.group_requests, self.group_bytes);
        (options.rebalance, options.window) = (rebalance, window);
        (options.stops_groups, options.dry_run) = (self.stop_command.is_some(), self.dry_run);
        options.starts_groups = self.start_command.is_some();
        options.scale_in_after = self.scale_in_after.map_or(options.scale_in_after, Duration::from_millis);
        options.command_timeout = self.command_timeout.map_or(options.command_timeout, Duration::from_millis);
        Ok(Some(Scaler::new(options)?))
    }

    /// Runs `scaler` until it meets an error that waiting cannot resolve.
    pub(super) async fn run(
        &self,
        mut scaler: Scaler,
        mut ctrlers: Followed,
        window: Duration,
        output: Output,
    ) -> Result<(), Failure> {
        let say: fn(&str) = waiting_printer(output);
        scaler = scaler.on_wait(say);
        loop {
            let round = ctrlers.round(async |connection| {
                match scaler.round(connection, &|command| self.execute(command)).await {
                    Ok(decisions) => decisions.iter().try_for_each(|decision| print(decision, output))?,
                    Err(error) if error.kind == ErrorKind::Unavailable => {
                        wait(say, &error.message, window).await
                    }
                    Err(error) => return Err(Failure::from(error)),
                }
                Ok(())
            });
            match round.await {
                Ok(result) => result?,
                // The certificate files may be in the middle of a renewal.
                Err(failure) => wait(say, &failure.message, window).await,
            }
        }
    }

    async fn execute(&self, command: GroupCommand) -> Result<(), String> {
        let script = if command.starts { &self.start_command } else { &self.stop_command };
        let Some(script) = script else { return Ok(()) };
        // The variables do not start with ERAFT_, which would make them flags of any `eraft` that the script runs.
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", script]).stdin(Stdio::null()).stdout(std::io::stderr());
        // In a session of its own, the command has its own process group, and a prompt fails instead of waiting for the terminal.
        // SAFETY: between fork and exec only setsid is called, which is async-signal-safe.
        unsafe { shell.pre_exec(|| rustix::process::setsid().map(drop).map_err(Into::into)) };
        shell.env("SCALE_GROUP", command.group.to_string());
        shell.env("SCALE_ADDRESSES", command.addresses.to_string());
        shell.env("SCALE_GENERATION", command.generation.to_string());
        let mut child = shell.spawn().map_err(|error| format!("cannot run /bin/sh: {error}"))?;
        let mut unfinished = Unfinished(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));
        // If this process is killed, the pipe closes and the watchdog kills the command.
        let mut watchdog = Command::new("/bin/sh");
        watchdog
            .args(["-c", "read -r _ || kill -KILL \"-$1\"", "sh"])
            .args(child.id().map(|id| id.to_string()));
        watchdog
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .kill_on_drop(true);
        let mut watchdog = watchdog.spawn().map_err(|error| format!("cannot run /bin/sh: {error}"))?;
        let status = child.wait().await.map_err(|error| format!("cannot wait for /bin/sh: {error}"))?;
        // The nodes that a finished command has left in the background keep running.
        unfinished.0 = None;
        let _ = watchdog.kill().await;
        if status.success() { Ok(()) } else { Err(status.to_string()) }
    }
}

/// Kills the process group of a command that has timed out, or whose scaler is exiting.
struct Unfinished(Option<Pid>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

pub(super) fn say_waiting(reason: &str) {
    note(&format!("waiting: {reason} [{}]", now()));
}

pub(super) fn waiting_printer(output: Output) -> fn(&str) {
    if output.is_json() { say_waiting_as_json } else { say_waiting }
}

fn say_waiting_as_json(reason: &str) {
    // A closed output ends the command at its next decision.
    let _ = writeln!(std::io::stdout(), "{}", json!({ "action": "wait", "reason": reason, "time": now() }));
}

fn now() -> String {
    humantime::format_rfc3339_millis(SystemTime::now()).to_string()
}

/// Prints `reason` with `say`, and pauses until the next round.
pub(super) async fn wait(say: fn(&str), reason: &str, window: Duration) {
    say(reason);
    tokio::time::sleep(window).await;
}

fn print(decision: &Decision, output: Output) -> Result<(), Failure> {
    if output.is_json() {
        let mut record = json!(decision);
        record["time"] = now().into();
        return output.json(&record);
    }
    let action = match decision.action {
        Action::Join => "join",
        Action::Leave => "remove",
        Action::Stop => "stop",
        Action::Balance => "balance",
        Action::Start => "start",
        _ if decision.group.is_some() => "standby",
        _ => "no change",
    };
    let group = decision.group.map(|group| format!(" group {group}")).unwrap_or_default();
    let result = match (&decision.error, decision.applied) {
        (Some(error), _) => format!(". Failed: {error}"),
        (None, Some(config)) => format!(". OK: config {config}"),
        (None, None) if decision.dry_run && decision.action != Action::Keep => {
            ". Dry run: nothing was changed".into()
        }
        (None, None) => String::new(),
    };
    // Scripts may rely on how the line begins.
    let (config, reason) = (decision.config, &decision.reason);
    output.line(&format!("config {config}: {action}{group}: {reason}{result} [{}]", now()))
}
