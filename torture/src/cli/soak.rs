//! The `soak` command, which runs several scenarios in parallel for minutes each.
//!
//! Each scenario runs on a series of clusters, each managed by a `run` child process. Progress is saved to a
//! file, so an interrupted soak can resume.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use clap::Args;
use eraft_base::untrusted::escaped;
use eraft_sim::fuzz::Source;
use eraft_sim_pure::outcome::Verdict;
use futures_util::StreamExt as _;
use indicatif::{ProgressBar, ProgressStyle};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use super::kept::{self, Made};
use super::run::{Summary, uses_up};
use super::{Failure, program};
use crate::cluster::process::signalled;

/// The default scenarios. Those with many processes are spread out in the list, so that they do not run
/// concurrently.
const USUAL: [&str; 12] = [
    "scenarios/swarm/shardkv.toml",
    "scenarios/swarm/kv.toml",
    "scenarios/swarm/founding.toml",
    "scenarios/swarm/clocks.toml",
    "scenarios/swarm/shard_members.toml",
    "scenarios/swarm/disk.toml",
    "scenarios/swarm/members.toml",
    "scenarios/swarm/lockstep.toml",
    "scenarios/swarm/raft.toml",
    "scenarios/swarm/snapshot.toml",
    "scenarios/swarm/deposed.toml",
    "scenarios/scripted/quota_is_reached_and_left.toml",
];

/// The minutes that one cluster runs. A cluster that a round uses up (see `uses_up`) has a single round.
const CLUSTER_MINUTES: u64 = 1;
/// A cluster that takes so much longer is given up. At the usual patience whatever a round waits for ends sooner, with a
/// verdict.
const OVERTIME_MAX: Duration = Duration::from_secs(15 * 60);
/// The time that a cluster which is given up gets to shut down.
const END_MAX: Duration = Duration::from_secs(20);
/// The time between two status lines if standard error is not a terminal.
const LOG_EVERY: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  eraft-torture soak\n  \
                        eraft-torture soak scenarios/swarm/kv.toml scenarios/swarm/shardkv.toml --minutes 60 --jobs 2\n\n\
                        Rerun the same command to resume after an interruption, or with a larger --minutes to extend \
                        it. A scenario starts over if its file or the binary has changed.\n\
                        Exit codes: 0 all pass · 1 violation · 5 undecided · 70 a run ended with an error")]
pub(super) struct Arguments {
    /// The scenario files [default: twelve that cover all kinds of faults].
    scenarios: Vec<PathBuf>,
    /// Minutes to run each scenario.
    #[arg(long, value_name = "M", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    minutes: u64,
    /// Number of scenarios to run in parallel. Use at most two per CPU.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=64))]
    jobs: u64,
    /// Multiply timeouts by this factor. Raise it on a busy machine.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    patience: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// The `eraft` binary to test [default: the one in this program's directory].
    #[arg(long, value_name = "PATH")]
    eraft: Option<PathBuf>,
    /// Directory for results, logs and the files of failing runs.
    #[arg(long, value_name = "DIR", default_value = "artifacts/soak")]
    keep: PathBuf,
}

/// What came of a scenario so far.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Soaked {
    /// The verdict; `None` if a run itself went wrong.
    verdict: Option<Verdict>,
    /// Why it is no pass.
    why: String,
    seconds: f64,
    operations: u64,
    /// Faults that had an effect.
    faults: u64,
    /// The seed of the next cluster.
    seed: u64,
    /// What contradicts the promise, if something does.
    #[serde(default)]
    message: String,
    /// The command that runs the last plan again, if it did not pass.
    again: String,
}

impl Soaked {
    fn new(seed: u64) -> Self {
        let (verdict, why, message, again) =
            (Some(Verdict::Pass), String::new(), String::new(), String::new());
        Self { verdict, why, seconds: 0.0, operations: 0, faults: 0, seed, message, again }
    }

    fn add(&mut self, summary: &Summary) {
        self.verdict = Some(summary.verdict);
        self.seconds += summary.wall_seconds;
        self.operations += summary.operations;
        self.faults += summary.faults.values().sum::<u64>();
        self.seed = summary.seed + 1;
        if summary.verdict != Verdict::Pass {
            if let Some(found) = &summary.violation {
                (self.why, self.message) = (found.oracle.clone(), found.message.clone());
            }
            self.again.clone_from(&summary.again);
        }
    }

    /// The verdict in the words of the table.
    fn words(&self) -> String {
        match self.verdict {
            Some(Verdict::Pass) => "linearizable".to_owned(),
            Some(Verdict::Fail) => format!("violation: {}", self.why),
            Some(verdict) => verdict.word().to_owned(),
            None => format!("error: {}", self.why),
        }
    }
}

/// The exit code for all results: a violation counts most, then a run that went wrong.
fn code(all: &[Soaked]) -> u8 {
    let codes: BTreeSet<u8> =
        all.iter().map(|soaked| soaked.verdict.map_or(70, Verdict::exit_code)).collect();
    [1, 70, 5].into_iter().find(|code| codes.contains(code)).unwrap_or(0)
}

/// Shows the scenarios that have finished and those that are running.
struct Board {
    bar: ProgressBar,
    running: RefCell<BTreeSet<String>>,
}

impl Board {
    fn new(scenarios: usize) -> Self {
        let style = ProgressStyle::with_template("{elapsed}, {pos} of {len} done: {wide_msg}");
        let bar = ProgressBar::new(scenarios as u64).with_style(style.expect("a valid template"));
        bar.enable_steady_tick(Duration::from_secs(1));
        Self { bar, running: RefCell::default() }
    }

    fn change(&self, change: impl FnOnce(&mut BTreeSet<String>) -> bool) {
        let mut running = self.running.borrow_mut();
        change(&mut running);
        self.bar.set_message(Vec::from_iter(running.iter().map(|name| escaped(name))).join(", "));
    }
}

/// Prints the status at intervals, because the progress bar is hidden without a terminal.
async fn log_status(bar: ProgressBar) {
    while bar.is_hidden() {
        sleep(LOG_EVERY).await;
        let (minutes, all) = (bar.elapsed().as_secs() / 60, bar.length().unwrap_or_default());
        say(&bar, &format!("{minutes} min, {} of {all} done: {}", bar.position(), bar.message()));
    }
}

/// Prints a line to standard error, above the progress bar. A closed pipe is not an error.
fn say(bar: &ProgressBar, line: &str) {
    bar.suspend(|| _ = writeln!(std::io::stderr(), "{}", escaped(line)));
}

/// All that the scenarios have in common.
struct Soak {
    arguments: Arguments,
    /// This program.
    tool: PathBuf,
    /// The program whose processes are run.
    eraft: PathBuf,
}

impl Soak {
    /// Runs a scenario until its time is up or it does not pass.
    async fn go(&self, source: &Source) -> Soaked {
        let went_wrong = |mut soaked: Soaked, why: String| {
            (soaked.verdict, soaked.why) = (None, why);
            soaked
        };
        let seed = self.arguments.seed;
        let made = match Made::by(&self.eraft, source, seed, 0) {
            Ok(made) => made,
            Err(failure) => return went_wrong(Soaked::new(seed), failure.message),
        };
        let file = kept::file(&self.arguments.keep, &source.scenario.name);
        let mut soaked = kept::read(&file, &made).unwrap_or_else(|| Soaked::new(seed));
        while soaked.verdict == Some(Verdict::Pass) && soaked.seconds < 60.0 * self.arguments.minutes as f64 {
            match self.one_cluster(source, soaked.seed, &file.with_extension("log")).await {
                Ok(summary) => soaked.add(&summary),
                Err(why) => return went_wrong(soaked, why),
            }
            if let Err(failure) = kept::write(&file, &made, &soaked) {
                return went_wrong(soaked, failure.message);
            }
        }
        soaked
    }

    /// Runs a scenario on a new cluster, from the round of `seed` on. The error says why there is no verdict.
    async fn one_cluster(&self, source: &Source, seed: u64, log: &Path) -> Result<Summary, String> {
        let words = |error: std::io::Error| format!("{}: {error}", log.display());
        fs::create_dir_all(&self.arguments.keep).map_err(words)?;
        let errors = File::options().create(true).append(true).open(log).map_err(words)?;
        // If this process exits first, SIGTERM makes the child stop its nodes and remove their data.
        let mut command = signalled(&self.tool, Signal::TERM);
        command.args(["run", &source.file, "--output", "json", "--seed", &seed.to_string()]);
        command.args(["--patience", &self.arguments.patience.to_string()]);
        if !uses_up(source, seed) {
            command.args(["--minutes", &CLUSTER_MINUTES.to_string(), "--deletions"]);
        }
        command.arg("--eraft").arg(&self.eraft).arg("--out").arg(&self.arguments.keep);
        command.stdout(Stdio::piped()).stderr(errors);
        let mut child = Command::from(command).spawn().map_err(words)?;
        let mut said = Vec::new();
        let ended = async {
            if let Some(mut output) = child.stdout.take() {
                output.read_to_end(&mut said).await?;
            }
            child.wait().await
        };
        let most = Duration::from_secs(60 * CLUSTER_MINUTES) + OVERTIME_MAX;
        let in_time = timeout(most, ended).await;
        let Ok(ended) = in_time else {
            end(&mut child).await;
            return Err(format!("seed {seed} did not finish within {} min", most.as_secs() / 60));
        };
        let status = ended.map_err(words)?;
        serde_json::from_slice(&said).map_err(|_| {
            let text = fs::read_to_string(log).unwrap_or_default();
            format!("seed {seed}: {} ({status})", text.lines().last().unwrap_or_default())
        })
    }
}

/// Asks a process to end, and kills it if it does not.
async fn end(child: &mut Child) {
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
    // An error means that it has ended.
    let _ = pid.map(|pid| kill_process(pid, Signal::TERM));
    if timeout(END_MAX, child.wait()).await.is_err() {
        let _ = child.kill().await;
    }
}

/// The table of all results, and the commands that run again what did not pass.
fn table(names: &[&str], all: &[Soaked]) -> String {
    let width = names.iter().map(|name| name.len()).max().unwrap_or(0).max("scenario".len());
    let mut text =
        format!("{:<width$}  {:>7}  {:>10}  {:>6}  verdict\n", "scenario", "minutes", "operations", "faults");
    for (name, soaked) in names.iter().zip(all) {
        let (minutes, words) = (soaked.seconds / 60.0, soaked.words());
        let (name, words) = (escaped(name), escaped(&words));
        let Soaked { operations, faults, .. } = soaked;
        text += &format!("{name:<width$}  {minutes:>7.1}  {operations:>10}  {faults:>6}  {words}\n");
    }
    for (name, soaked) in names.iter().zip(all).filter(|(_, soaked)| !soaked.again.is_empty()) {
        text +=
            &format!("{}: {}\nrerun: {}\n", escaped(name), escaped(&soaked.message), escaped(&soaked.again));
    }
    text
}

pub(super) async fn execute(arguments: Arguments) -> Result<u8, Failure> {
    let files = match arguments.scenarios.is_empty() {
        true => USUAL.map(PathBuf::from).to_vec(),
        false => arguments.scenarios.clone(),
    };
    let sources = files.iter().map(|file| super::read_scenario(file));
    let sources = sources.collect::<Result<Vec<_>, _>>()?;
    let names: Vec<&str> = sources.iter().map(|source| &*source.scenario.name).collect();
    if names.iter().collect::<BTreeSet<_>>().len() < names.len() {
        return Err(Failure::usage(
            "two scenarios have the same name and would share a results file; rename or omit one",
        ));
    }
    let tool = std::env::current_exe().map_err(|error| Failure::internal(error.to_string()))?;
    let soak = Soak { eraft: program(arguments.eraft.as_deref(), None)?, tool, arguments };
    let (soak, board) = (&soak, &Board::new(sources.len()));
    let status = tokio::spawn(log_status(board.bar.clone()));
    let mut running = futures_util::stream::iter(sources.iter().enumerate())
        .map(|(place, source)| async move {
            let name = &source.scenario.name;
            board.change(|running| running.insert(name.clone()));
            let soaked = soak.go(source).await;
            board.change(|running| running.remove(name));
            board.bar.inc(1);
            if soaked.verdict != Some(Verdict::Pass) {
                say(&board.bar, &format!("{name}: {}", soaked.words()));
            }
            (place, soaked)
        })
        .buffer_unordered(usize::try_from(soak.arguments.jobs).unwrap_or(1))
        .collect::<Vec<_>>()
        .await;
    status.abort();
    board.bar.finish_and_clear();
    running.sort_by_key(|(place, _)| *place);
    let all: Vec<Soaked> = running.into_iter().map(|(_, soaked)| soaked).collect();
    // A closed pipe is not an error.
    let _ = write!(std::io::stdout(), "{}", table(&names, &all));
    Ok(code(&all))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use eraft_sim_plan::scenario::Scenario;

    use super::*;

    #[derive(clap::Parser)]
    struct Cli {
        #[command(flatten)]
        arguments: Arguments,
    }

    /// A stand-in for this program: it notes each call, and says that a minute has passed.
    const TOOL: &str = r#"#!/bin/sh
echo "$@" >>"$0.calls"
echo '{"scenario":"s","seed":4,"rounds":3,"verdict":"pass","wall_seconds":60.0,"operations":10,"acknowledged":9,"faults":{"node.kill":2},"delivered_otherwise":[],"not_delivered":[],"violation":null,"files":[],"again":""}'
"#;

    #[tokio::test]
    async fn a_soak_goes_on_where_it_was() {
        let home = tempfile::tempdir().unwrap();
        let tool = home.path().join("tool");
        crate::cli::executable::write_script(&tool, TOOL);
        let scenario = Scenario::parse("s.toml", "").unwrap();
        let source = Source { file: "s.toml".to_owned(), text: String::new(), scenario };
        for (minutes, calls) in [("2", 2), ("2", 2), ("3", 3)] {
            let keep = home.path().join("keep");
            let words = ["soak", "--minutes", minutes, "--keep", keep.to_str().unwrap()];
            let arguments = Cli::parse_from(words).arguments;
            let soak = Soak { arguments, tool: tool.clone(), eraft: tool.clone() };
            let soaked = soak.go(&source).await;
            assert_eq!(
                (soaked.words().as_str(), soaked.operations),
                ("linearizable", 10 * calls),
                "{soaked:?}"
            );
            let called = fs::read_to_string(home.path().join("tool.calls")).unwrap();
            assert_eq!(called.lines().count() as u64, calls);
            assert!(called.lines().last().unwrap().contains("--seed 5 --patience 3 --minutes 1"), "{called}");
        }
    }

    #[test]
    fn anything_but_passes_shows_in_the_exit_code() {
        let code_of_all = |verdicts: &[Option<Verdict>]| {
            let soaked = |verdict: &Option<Verdict>| Soaked { verdict: *verdict, ..Soaked::new(0) };
            code(&verdicts.iter().map(soaked).collect::<Vec<_>>())
        };
        let (pass, fail, undecided) = (Some(Verdict::Pass), Some(Verdict::Fail), Some(Verdict::Undecided));
        assert_eq!(code_of_all(&[pass, pass]), 0);
        assert_eq!(code_of_all(&[pass, undecided]), 5);
        assert_eq!(code_of_all(&[undecided, None]), 70);
        assert_eq!(code_of_all(&[None, fail]), 1);
    }
}
