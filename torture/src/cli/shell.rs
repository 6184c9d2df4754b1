//! The `shell` command, for interactive fault injection.

use std::io::{IsTerminal as _, Write as _};
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use eraft_base::untrusted;
use eraft_sim_plan::scenario::Scenario;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_plan::schedule::Plan;
use tokio::sync::mpsc;

use super::{Failure, program};
use crate::arena::{Arena, Start};
use crate::shell::{HELP, Line, Shell, Wanted, find, with_links};

/// As many controllers as `eraft up` starts.
const CTRLERS: u64 = 3;

/// The size limit of one command line.
const LINE_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Args)]
#[command(after_help = format!("{HELP}\n\nCommands are read from standard input, so a drill can be scripted:\n  \
                                printf 'kill 1\\nwait 2\\nrestart 1\\n' | eraft-torture shell"))]
pub(super) struct Arguments {
    /// Attach to your own running nodes, given all loopback addresses of their group. They can be killed and paused but
    /// not partitioned, which needs the proxies of a cluster that this command starts.
    #[arg(long, value_name = "A,B,C", value_delimiter = ',')]
    cluster: Vec<SocketAddr>,
    /// Like --cluster, but attach to the nodes of the `eraft up` that uses this data directory.
    #[arg(long, value_name = "DIR", conflicts_with = "cluster")]
    data: Option<PathBuf>,
    /// Number of nodes to start (per group, with --groups), unless attaching to a running cluster.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    nodes: u64,
    /// Start a sharded cluster like `eraft up`: three controllers and this many groups.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=8))]
    groups: u64,
    /// The `eraft` binary to test [default: the one in this program's directory].
    #[arg(long, value_name = "PATH")]
    eraft: Option<PathBuf>,
}

impl Arguments {
    async fn shell(&self) -> Result<(Shell, String), Failure> {
        if let Some(address) = self.cluster.iter().find(|address| !address.ip().is_loopback()) {
            let message = format!("--cluster {address}: only clusters on loopback addresses are supported");
            return Err(Failure::usage(message));
        }
        if !self.cluster.is_empty() || self.data.is_some() {
            let wanted = Wanted { addresses: self.cluster.clone(), data: self.data.clone() };
            let found = find(&wanted).map_err(|error| Failure::internal(format!("/proc: {error}")))?;
            if found.is_empty() {
                return Err(Failure::usage(
                    "found no matching node that you own on this machine's loopback addresses",
                ));
            }
            let shell = Shell::Foreign(found);
            let words = format!("these nodes can be killed and paused; {}", with_links(&shell.names()));
            return Ok((shell, words));
        }
        let (nodes, groups, ctrlers) = (self.nodes, self.groups, if self.groups > 0 { CTRLERS } else { 0 });
        let text = format!("[cluster]\nnodes = {nodes}\ngroups = {groups}\nctrlers = {ctrlers}\n");
        let scenario = Scenario::parse("shell", &text);
        let plan = Plan::new(&scenario.map_err(|error| Failure::internal(error.to_string()))?, 0);
        let start = Start { eraft: program(self.eraft.as_deref(), None)?, mutant: None, seed: 0 };
        let mut arena = Arena::new(start, &plan, &[]).map_err(Failure::internal)?;
        arena.found(plan).await.map_err(Failure::internal)?;
        let (variable, place) = match groups {
            0 => ("ERAFT_CLUSTER", Place::Alone),
            _ => ("ERAFT_CTRLERS", Place::Ctrlers),
        };
        let addresses = arena.cluster.layout().list(place);
        let words = format!("to use eraft from another terminal: export {variable}={addresses}");
        Ok((Shell::Own(Box::new(arena)), words))
    }
}

/// The lines of standard input.
fn lines() -> mpsc::Receiver<std::io::Result<String>> {
    let (sender, receiver) = mpsc::channel(1);
    // A thread, because a read from a terminal cannot be given up.
    std::thread::spawn(move || {
        for line in untrusted::lines(std::io::stdin().lock(), LINE_BYTES_MAX) {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    receiver
}

/// Prints a line; a closed pipe is not an error.
fn say(text: &str) {
    let _ = writeln!(std::io::stdout(), "{}", untrusted::escaped_lines(text));
}

pub(super) async fn execute(arguments: Arguments) -> Result<u8, Failure> {
    let (shell, words) = arguments.shell().await?;
    if matches!(shell, Shell::Own(_)) && !shell.is_ready().await {
        return Err(Failure::internal("the new cluster did not elect a leader in time"));
    }
    say(&format!("{}: {words}", shell.names().join(", ")));
    let is_typed = std::io::stdin().is_terminal();
    let (mut lines, mut code) = (lines(), 0);
    loop {
        if is_typed {
            let _ = write!(std::io::stdout(), "> ").and_then(|()| std::io::stdout().flush());
        }
        let Some(text) = lines.recv().await else { return Ok(code) };
        let text = text.map_err(|error| Failure::usage(format!("reading standard input: {error}")))?;
        let line = Line::parse(&text);
        if line == Ok(Line::Quit) {
            return Ok(code);
        }
        let obeyed = match &line {
            Ok(line) => shell.obey(line).await,
            Err(why) => Err(why.clone()),
        };
        match obeyed {
            Ok(said) if said.is_empty() => {}
            Ok(said) => say(&said),
            Err(why) => {
                say(&untrusted::message(&why));
                // An error fails a scripted drill, but not an interactive session.
                code = if is_typed { 0 } else { 2 };
            }
        }
    }
}
