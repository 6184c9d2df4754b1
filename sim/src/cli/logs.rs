//! Prints the logs of simulated nodes to standard error, with the run's time and the names that reports use.

use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::Args;
use eraft_sim_plan::scenario::places::{self, Place};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use super::{Failure, output};
use crate::log_lines::{LogLine, LogLines, WORLD};

static IS_MUTED: AtomicBool = AtomicBool::new(false);
/// Set while logs have been requested, but none of their lines has been printed.
static AWAITS_LINE: AtomicBool = AtomicBool::new(false);

#[derive(Debug, Args)]
pub(super) struct Logs {
    /// Print node logs with the run's time: error, warn, info, debug, or a filter like info,raft=debug.
    #[arg(long, global = true, value_name = "LEVEL", env = "ERAFT_LOG_LEVEL")]
    log_level: Option<String>,
    /// Print only the logs of these nodes, groups or clients, such as n1,n2 or g100,world. The default level is then info.
    #[arg(long, global = true, value_name = "NAME", value_delimiter = ',', value_parser = parse_name, env = "ERAFT_LOG_NODE")]
    log_node: Vec<String>,
}

fn parse_name(name: &str) -> Result<String, &'static str> {
    let is_party = places::node_of(name).is_some() || places::client_of(name).is_some();
    if is_party || Place::parse(name).is_some() || name == WORLD {
        return Ok(name.to_owned());
    }
    Err("expected a node (n1, s1, g100n1), a group (ctrlers, g100), a client (c1), an operator (o1) or world")
}

impl Logs {
    /// Starts logging, if an option asks for it.
    pub(super) fn start(self) -> Result<(), Failure> {
        let implied = (!self.log_node.is_empty()).then_some("info");
        let Some(level) = self.log_level.as_deref().or(implied) else { return Ok(()) };
        let filter = EnvFilter::try_new(directives(level)).map_err(|error| {
            Failure::usage(format!(
                "--log-level {level}: {error}; use a level, or a filter such as info,raft=debug"
            ))
        })?;
        AWAITS_LINE.store(!level.eq_ignore_ascii_case("off"), Ordering::Relaxed);
        let printer = Printer { only: self.log_node };
        let subscriber =
            tracing_subscriber::registry().with(filter).with(LogLines(move |line| printer.print(line)));
        subscriber.try_init().map_err(|error| Failure::usage(format!("--log-level {level}: {error}")))
    }
}

/// Tells the user if the filters have matched no line, as after a typo in a component or with a node of another cluster.
pub(super) fn finish() {
    if AWAITS_LINE.load(Ordering::Relaxed) {
        let note = "eraft-sim: no log line matched; check the names in --log-level and --log-node, or try --log-level info alone";
        let _ = output::line(&mut std::io::stderr().lock(), note);
    }
}

/// Ends the log, before a command repeats a run for its own purposes.
pub(super) fn mute() {
    IS_MUTED.store(true, Ordering::Relaxed);
}

/// Completes a filter. As on a real node, `raft=debug` applies to `eraft::raft`.
fn directives(filter: &str) -> String {
    // This hides madsim's own lines, but keeps the spans that name its machines.
    let mut all = format!("madsim=error,{filter}");
    for directive in filter.split(',') {
        let target = directive.split('=').next().unwrap_or_default();
        if target.chars().all(char::is_alphabetic) && target.parse::<LevelFilter>().is_err() {
            let _ = write!(all, ",eraft::{directive}");
        }
    }
    all
}

struct Printer {
    /// The values of `--log-node`.
    only: Vec<String>,
}

impl Printer {
    fn shows(&self, name: &str) -> bool {
        let group = places::node_of(name).map(Place::of);
        let selects = |wanted: &String| wanted == name || group.is_some() && Place::parse(wanted) == group;
        !IS_MUTED.load(Ordering::Relaxed) && (self.only.is_empty() || self.only.iter().any(selects))
    }

    fn print(&self, LogLine { at, subject, metadata, text, .. }: LogLine) {
        if self.shows(&subject) {
            AWAITS_LINE.store(false, Ordering::Relaxed);
            let seconds = at.as_secs_f64();
            let level = metadata.level();
            let target = metadata.target();
            let line = format!("{seconds:10.6} {subject:<6} {level:<5} {target}: {text}");
            let _ = output::line(&mut std::io::stderr().lock(), line);
        }
    }
}
