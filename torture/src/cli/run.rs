//! The `run` command, which runs a scenario on real processes, once or for a given duration.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use eraft_base::mutants::MutantId;
use eraft_sim::artifact::shell_word;
use eraft_sim::fuzz::Source;
use eraft_sim_plan::scenario::{ActionKind, Model, Scenario, Setting, Step};
use eraft_sim_plan::schedule::{Configuration, Plan};
use eraft_sim_pure::outcome::{Verdict, Violation};
use serde::{Deserialize, Serialize};

use super::{Failure, program};
use crate::arena::{Arena, Round, Start, keep_logs};
use crate::deletions::{self, Deletions};
use crate::delivery;

/// The number of seeds whose plans are checked for undeliverable faults before a timed run.
const SOAK_PLANS: u64 = 100;

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  eraft-torture run scenarios/scripted/kill_leader_under_load.toml\n  \
                        eraft-torture run scenarios/swarm/kv.toml --seed 7 --only 'node.*,net.partition'\n  \
                        eraft-torture run scenarios/swarm/shardkv.toml --minutes 10\n\n\
                        A seed produces the same operations and faults as in the simulator. Timing is real here, so \
                        two runs with the same seed can differ.")]
pub(super) struct Arguments {
    /// The scenario file.
    scenario: PathBuf,
    /// The seed that generates the operations and faults.
    #[arg(long, default_value_t = 0, env = "ERAFT_SEED")]
    seed: u64,
    /// Run consecutive seeds on the same cluster for this many minutes, checking the client history after each. Not
    /// supported for scenarios with `steps`.
    #[arg(long, value_name = "M", value_parser = clap::value_parser!(u64).range(1..=100_000))]
    minutes: Option<u64>,
    /// Multiply node and client timeouts, and the recovery deadlines after the faults, by this factor. Raise it on a
    /// busy machine.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
    patience: u64,
    /// The `eraft` binary to test [default: the one in this program's directory].
    #[arg(long, value_name = "PATH")]
    eraft: Option<PathBuf>,
    /// Enable a mutant (a deliberately injected bug). Requires the `eraft-planted` binary.
    #[arg(long, value_name = "ID", env = "ERAFT_MUTANT")]
    mutant: Option<MutantId>,
    /// Inject only these kinds of faults, such as node.kill,net.*.
    #[arg(long, value_name = "FAULTS", value_delimiter = ',')]
    only: Vec<String>,
    /// Also write keys, and delete them during backups. After each round, check that they stay deleted and that all replicas
    /// store the same state. Not supported for scenarios with `steps` or `spares`.
    #[arg(long)]
    deletions: bool,
    /// Fail if any part of the scenario cannot be applied to real processes, or has no effect on them.
    #[arg(long)]
    strict: bool,
    /// Directory for the history, timeline and logs of a failing run.
    #[arg(long, value_name = "DIR", default_value = "artifacts", env = "ERAFT_OUT")]
    out: PathBuf,
    /// Write the client history to this file, even if the run passes. With --minutes, writes the last round's.
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Write the timeline of a failing run to this file instead of --out.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "plain", env = "ERAFT_OUTPUT")]
    output: Output,
}

/// How the result is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Output {
    /// Human-readable lines.
    #[value(alias = "table")]
    Plain,
    /// One line of JSON.
    Json,
}

/// The summary of a run.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Summary {
    scenario: String,
    /// The seed of the last round.
    pub(super) seed: u64,
    rounds: u64,
    pub(super) verdict: Verdict,
    pub(super) wall_seconds: f64,
    pub(super) operations: u64,
    acknowledged: u64,
    /// The keys that `--deletions` has deleted, and the backups that it has saved.
    #[serde(default)]
    deleted: usize,
    #[serde(default)]
    backups: u64,
    /// Faults that had an effect, by their kind.
    pub(super) faults: BTreeMap<String, u64>,
    /// Faults that were approximated by another mechanism.
    delivered_otherwise: Vec<String>,
    /// Features that real processes do not support, and faults that had no effect.
    pub(super) not_delivered: Vec<String>,
    pub(super) violation: Option<Violation>,
    /// The files that were written.
    files: Vec<PathBuf>,
    pub(super) again: String,
}

impl Summary {
    fn add(&mut self, seed: u64, round: &Round) {
        self.seed = seed;
        self.rounds += 1;
        self.verdict = round.judgement.verdict;
        self.violation.clone_from(&round.judgement.violation);
        self.operations += round.remains.operations;
        self.acknowledged += round.remains.acknowledged;
        for (kind, count) in &round.remains.delivered {
            *self.faults.entry(kind.id().to_owned()).or_default() += count;
        }
    }

    fn print(&self) {
        let counts = self.faults.iter().map(|(kind, count)| format!("{kind} {count}")).collect::<Vec<_>>();
        let mut facts = vec![
            ("scenario", self.scenario.clone()),
            ("seed", self.seed.to_string()),
            ("wall", format!("{:.3} s", self.wall_seconds)),
            ("operations", format!("{}, {} acknowledged", self.operations, self.acknowledged)),
            ("faults", if counts.is_empty() { "none".to_owned() } else { counts.join(", ") }),
        ];
        if self.rounds > 1 {
            facts.insert(2, ("rounds", self.rounds.to_string()));
        }
        if self.deleted > 0 {
            facts.push(("deletions", format!("{} keys, beside {} backups", self.deleted, self.backups)));
        }
        facts.extend(self.delivered_otherwise.iter().map(|fault| ("approximated", fault.clone())));
        facts.extend(self.not_delivered.iter().map(|fault| ("not delivered", fault.clone())));
        facts.push(("verdict", self.verdict.word().to_owned()));
        if let Some(violation) = &self.violation {
            facts.push(("oracle", violation.oracle.clone()));
            facts.push(("violation", violation.message.clone()));
        }
        facts.extend(self.files.iter().map(|file| ("written", file.display().to_string())));
        if self.verdict != Verdict::Pass {
            facts.push(("rerun", self.again.clone()));
        }
        let mut out = std::io::stdout().lock();
        for (name, value) in facts {
            // A closed pipe is not an error.
            let _ = writeln!(out, "{name:<13}  {}", eraft_base::untrusted::escaped(&value));
        }
    }
}

/// Leaves only the faults whose kind one of `patterns` names; without patterns all.
fn keep_only(plan: &mut Plan, patterns: &[String]) -> Result<(), Failure> {
    let matches = |pattern: &str, kind: ActionKind| match pattern.strip_suffix('*') {
        Some(prefix) => kind.id().starts_with(prefix),
        None => kind.id() == pattern,
    };
    let is_known = |pattern: &&String| ActionKind::ALL.iter().any(|kind| matches(pattern, *kind));
    if let Some(unknown) = patterns.iter().find(|pattern| !is_known(pattern)) {
        let message = format!("--only {unknown}: unknown fault; `cargo sim list` shows all faults");
        return Err(Failure::usage(message));
    }
    if !patterns.is_empty() {
        plan.faults.retain(|fault| patterns.iter().any(|pattern| matches(pattern, fault.kind())));
    }
    Ok(())
}

/// The scenario with clients that do next to nothing. No other draw changes.
fn idle(scenario: &Scenario) -> Scenario {
    let mut idle = scenario.clone();
    idle.workload.operations = Setting::Fixed(0);
    idle
}

/// Whether a round uses its cluster up: a script begins with a new one, and spare machines join once.
pub(super) fn uses_up(source: &Source, seed: u64) -> bool {
    let cluster = Plan::new(&idle(&source.scenario), seed).configuration.cluster;
    !source.scenario.steps.is_empty() || cluster.spares > 0
}

/// What is run.
pub(super) struct Job {
    pub(super) source: Source,
    pub(super) seed: u64,
    pub(super) time: Option<Duration>,
    pub(super) patience: u64,
    pub(super) eraft: PathBuf,
    pub(super) mutant: Option<MutantId>,
    pub(super) only: Vec<String>,
    pub(super) has_deletions: bool,
}

impl Job {
    /// The plan of `seed`, for the cluster of the first one.
    fn plan(&self, seed: u64) -> Result<Plan, Failure> {
        self.plan_of(&self.source.scenario, seed)
    }

    /// The same without the operations of clients: to draw these takes far longer than everything else.
    fn idle_plan(&self, seed: u64) -> Result<Plan, Failure> {
        self.plan_of(&idle(&self.source.scenario), seed)
    }

    fn plan_of(&self, scenario: &Scenario, seed: u64) -> Result<Plan, Failure> {
        let mut plan = Plan::new(scenario, seed);
        plan.configuration.cluster = Plan::new(&idle(scenario), self.seed).configuration.cluster;
        let Configuration { cluster, phases, workload, .. } = &mut plan.configuration;
        for time in [
            &mut cluster.heartbeat_ms,
            &mut cluster.election_timeout_ms,
            &mut workload.deadline_ms,
            &mut phases.leader_timeouts,
            &mut phases.settle_ms,
            &mut phases.acknowledge_ms,
        ] {
            *time = time.saturating_mul(self.patience);
        }
        wait_longer(&mut plan.steps, self.patience);
        keep_only(&mut plan, &self.only)?;
        Ok(plan)
    }

    /// A cluster for it.
    pub(super) fn arena(&self) -> Result<Arena, Failure> {
        if self.time.is_some() && !self.source.scenario.steps.is_empty() {
            let message = "--minutes: a scenario with `steps` needs a fresh cluster and can run only once; omit --minutes";
            return Err(Failure::usage(message));
        }
        if self.has_deletions && uses_up(&self.source, self.seed) {
            let message = "--deletions: the nodes of a scenario with `steps` or `spares` cannot all be restored for the check; omit --deletions";
            return Err(Failure::usage(message));
        }
        let seeds = self.seed..self.seed + if self.time.is_some() { SOAK_PLANS } else { 1 };
        let plans = seeds.map(|seed| self.idle_plan(seed)).collect::<Result<Vec<_>, _>>()?;
        let start = Start { eraft: self.eraft.clone(), mutant: self.mutant, seed: self.seed };
        let arguments: &[&str] = if self.has_deletions { &deletions::NODE_ARGUMENTS } else { &[] };
        Arena::with_arguments(start, &plans[0], &plans, arguments).map_err(Failure::internal)
    }

    /// Runs it, up to the first violation.
    pub(super) async fn run(&self, arena: &mut Arena) -> Result<(Summary, Round), Failure> {
        let begun = Instant::now();
        let mut summary = Summary {
            scenario: self.source.scenario.name.clone(),
            seed: self.seed,
            rounds: 0,
            verdict: Verdict::Pass,
            wall_seconds: 0.0,
            operations: 0,
            acknowledged: 0,
            deleted: 0,
            backups: 0,
            faults: BTreeMap::new(),
            delivered_otherwise: arena.shortfall.otherwise.clone(),
            not_delivered: arena.shortfall.missing.clone(),
            violation: None,
            files: Vec::new(),
            again: String::new(),
        };
        let mut deletions = Deletions::new(arena.cluster.clone(), &arena.net);
        for seed in self.seed.. {
            let title = format!("{}, seed {seed}, on real processes", self.source.scenario.name);
            let prefix = self.time.map_or(String::new(), |_| format!("r{seed}."));
            let plan = self.plan(seed)?;
            let faults = plan.faults.clone();
            let round = match self.has_deletions {
                true => arena.round_with(&mut deletions, seed, plan, &prefix, &title).await,
                false => arena.round(seed, plan, &prefix, &title).await,
            };
            let round = round.map_err(Failure::internal)?;
            summary.deleted = deletions.deleted.len();
            summary.backups = deletions.backups;
            summary.add(seed, &round);
            // As in the simulator, faults at named moments have to have an effect, unless a violation came first.
            if summary.verdict == Verdict::Pass && self.source.scenario.is_scripted() {
                let has_shim = arena.cluster.setup().shim.is_some();
                let silent = delivery::without_effect(&faults, &round.remains.delivered, has_shim);
                summary.not_delivered.extend(silent);
            }
            summary.wall_seconds = begun.elapsed().as_secs_f64();
            if summary.verdict != Verdict::Pass || self.time.is_none_or(|time| begun.elapsed() >= time) {
                return Ok((summary, round));
            }
            let Summary { scenario, operations, wall_seconds, .. } = &summary;
            super::note(&format!(
                "{scenario}, seed {seed}: pass, {operations} operations, {wall_seconds:.0} s"
            ));
            arena.recover().await.map_err(Failure::internal)?;
        }
        Err(Failure::internal("the seed range is exhausted"))
    }
}

pub(super) async fn execute(arguments: Arguments) -> Result<u8, Failure> {
    let job = Job {
        source: super::read_scenario(&arguments.scenario)?,
        seed: arguments.seed,
        time: arguments.minutes.map(|minutes| Duration::from_secs(60 * minutes)),
        patience: arguments.patience,
        eraft: program(arguments.eraft.as_deref(), arguments.mutant)?,
        mutant: arguments.mutant,
        only: arguments.only.clone(),
        has_deletions: arguments.deletions,
    };
    let mut arena = job.arena()?;
    if job.source.scenario.model != Model::default() {
        let settings = "[protocol], regions, election_timeout_max_ms and fractions of a millisecond (available only in the simulator)";
        arena.shortfall.missing.push(settings.to_owned());
    }
    arena
        .no_shim
        .iter()
        .for_each(|why| super::note(&format!("disk and clock faults are unavailable: {why}")));
    arena.shortfall.otherwise.iter().for_each(|fault| super::note(&format!("approximated: {fault}")));
    arena.shortfall.missing.iter().for_each(|fault| super::note(&format!("not delivered: {fault}")));
    if arguments.strict && !arena.shortfall.missing.is_empty() {
        return Err(Failure {
            code: 1,
            message: "--strict: parts of the scenario cannot be applied to real \
                                                processes"
                .to_owned(),
        });
    }
    let (mut summary, round) = job.run(&mut arena).await?;
    if arguments.strict && summary.verdict == Verdict::Pass && !summary.not_delivered.is_empty() {
        summary.verdict = Verdict::Vacuous;
    }
    summary.again = again(&arguments, summary.seed);
    let mut keep = |path: PathBuf, bytes: &[u8]| -> Result<(), Failure> {
        write(&path, bytes)?;
        summary.files.push(path);
        Ok(())
    };
    if let Some(path) = &arguments.history {
        keep(path.clone(), &round.history)?;
    }
    if let Some(picture) = &round.judgement.picture {
        let name =
            job.source.scenario.name.replace(|character: char| !character.is_ascii_alphanumeric(), "-");
        let folder = arguments.out.join(format!("torture-{name}-{}", summary.seed));
        keep(arguments.html.clone().unwrap_or_else(|| folder.join("run.html")), picture.as_bytes())?;
        if arguments.history.is_none() {
            keep(folder.join("history.jsonl"), &round.history)?;
        }
        let logs = keep_logs(&arena, &folder);
        summary.files.extend(logs.map_err(|error| Failure::usage(format!("{}: {error}", folder.display())))?);
    }
    match arguments.output {
        Output::Plain => summary.print(),
        Output::Json => println!("{}", serde_json::to_string(&summary).unwrap_or_default()),
    }
    Ok(summary.verdict.exit_code())
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    let folder = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    let written = folder.and_then(|()| std::fs::write(path, bytes));
    written.map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
}

/// The command that runs the plan of `seed` again.
fn again(arguments: &Arguments, seed: u64) -> String {
    let file = |path: &Path| shell_word(&path.display().to_string()).into_owned();
    let mut command = format!("eraft-torture run {} --seed {seed}", file(&arguments.scenario));
    if let Some(mutant) = &arguments.mutant {
        command += &format!(" --mutant {mutant}");
    }
    if !arguments.only.is_empty() {
        command += &format!(" --only '{}'", arguments.only.join(","));
    }
    if arguments.deletions {
        command += " --deletions";
    }
    if arguments.patience != 1 {
        command += &format!(" --patience {}", arguments.patience);
    }
    if let Some(eraft) = &arguments.eraft {
        command += &format!(" --eraft {}", file(eraft));
    }
    command
}

/// Multiplies the time of `wait` steps by `patience`: they wait for timeouts of nodes, which are that many times as long.
fn wait_longer(steps: &mut [Step], patience: u64) {
    for step in steps {
        match step {
            Step::Wait { ms } => *ms = ms.saturating_mul(patience),
            Step::Repeat { steps, .. } => wait_longer(steps, patience),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_wait_as_much_longer_as_timeouts_are() {
        let text = "steps = [{ do = \"repeat\", times = 2, steps = [{ do = \"wait\", ms = 2000 }] }]\n";
        let mut steps = Scenario::parse("s.toml", text).unwrap().steps;
        wait_longer(&mut steps, 3);
        let Step::Repeat { steps, .. } = &steps[0] else { panic!("{steps:?}") };
        assert!(matches!(steps[0], Step::Wait { ms: 6000 }), "{steps:?}");
    }

    #[test]
    fn only_the_named_faults_are_left() {
        let text = "[random_faults]\nkinds = [\"node.*\", \"net.partition\"]\nmean_interval_ms = 500\nduration_ms = 100\n";
        let plan = Plan::new(&Scenario::parse("s.toml", text).unwrap(), 1);
        let left = |patterns: &[&str]| {
            let mut plan = plan.clone();
            keep_only(&mut plan, &patterns.iter().map(|pattern| (*pattern).to_owned()).collect::<Vec<_>>())
                .map(|()| {
                    plan.faults
                        .iter()
                        .map(|fault| fault.kind().id())
                        .collect::<std::collections::BTreeSet<_>>()
                })
                .map_err(|failure| failure.code)
        };
        assert_eq!(left(&["net.*"]), Ok(["net.partition"].into()));
        assert_eq!(left(&["node.kill", "net.partition"]), Ok(["net.partition", "node.kill"].into()));
        assert!(left(&[]).unwrap().len() > 2);
        assert_eq!(left(&["node.kil"]), Err(2));
    }

    #[test]
    fn steps_do_not_run_twice_on_one_cluster() {
        let text = "steps = [{ do = \"one_leader\" }]\n";
        let scenario = Scenario::parse("s.toml", text).unwrap();
        let job = Job {
            source: Source { file: "s.toml".to_owned(), text: text.to_owned(), scenario },
            seed: 0,
            time: Some(Duration::from_secs(60)),
            has_deletions: false,
            patience: 1,
            eraft: PathBuf::new(),
            mutant: None,
            only: Vec::new(),
        };
        assert_eq!(job.arena().err().map(|failure| failure.code), Some(2));
    }

    #[test]
    fn idle_clients_leave_cluster_and_faults_as_they_are() {
        let text = "[cluster]\nnodes = [1, 9]\n[random_faults]\nkinds = [\"net.*\"]\nmean_interval_ms = 500\n\
                    duration_ms = 100\n";
        let scenario = Scenario::parse("s.toml", text).unwrap();
        let (busy, idle) = (Plan::new(&scenario, 7), Plan::new(&idle(&scenario), 7));
        assert!(!busy.faults.is_empty() && idle.operations.iter().all(Vec::is_empty));
        assert_eq!((busy.faults, busy.configuration.cluster), (idle.faults, idle.configuration.cluster));
    }
}
