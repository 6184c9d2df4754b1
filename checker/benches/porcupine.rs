//! Measures this checker's time and memory on a set of histories, and compares them with Porcupine timings from a file.
//!
//! - `PORCUPINE_TIMINGS` names a JSON Lines file with one [`Timing`] per history. Without it, only this checker's results are
//!   printed.
//! - `ERAFT_HISTORY_EXPORT` names a directory that receives each history as `ID.jsonl`, so that Porcupine can be measured on
//!   the same input.
//! - `ERAFT_HISTORY_DATA` adds the recorded histories of Porcupine's test corpus to the generated ones.
//! - An argument selects the histories whose `group: name` contains it.
//!
//! Each history is checked in a separate process. Two times are reported, both without parsing: the wall-clock time per check
//! in the fastest batch, and the mean CPU time per check, which is less sensitive to other load on the machine.
//!
//! The check is repeated for one second, in batches of about 10 ms, because Porcupine visits partitions in
//! random order and its fastest single check would not be representative. CPU time covers all threads. Memory
//! is the peak resident size during the first check, including the history.
//!
//! Use absolute paths in the variables. The corpus belongs in `porcupine/etcd/` and `porcupine/kv/`.
//!
//! # The timings file
//!
//! This repository does not build or run Porcupine. Measure it on the same machine and in the same way,
//! through `CheckEventsTimeout` with a timeout of 5 s. The model provides a state hash and partitions by key,
//! except for the IDs that start with `kv-one-partition`. Writes with an unknown outcome return after all
//! other operations and may have any result. Reads with an unknown outcome are omitted.
//!
//! ```json
//! {"history":"generated-kv-10-clients","verdict":"Ok","micros":900,"processor_micros":1500,"peak_kib":4096}
//! ```
//!
//! `history` is the ID that this benchmark prints. `verdict` is `Ok`, `Illegal`, or `Unknown` for a timeout.
//! The numbers are the time, CPU time and memory. The benchmark fails if two verdicts differ.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use eraft_checker::internal::generate::{Shape, generate};
use eraft_checker::models::whole::Whole;
use eraft_checker::{AnyHistory, Format, Options, Verdict, check, read_history};
use procfs_core::FromRead as _;
use procfs_core::process::{Stat, Status};
use serde::{Deserialize, Serialize};

/// Runs the benchmark as a child process that measures the history file given as the last argument.
const ONE: &str = "--one-history";

/// Makes the child process check the history without partitioning it by key.
const WHOLE: &str = "--whole";

/// How long the check of one history is repeated.
const REPEATED_FOR: Duration = Duration::from_secs(1);

/// The duration of a batch of checks that are timed together. Porcupine visits partitions in random order, so its fastest single
/// check would not be representative. Both checkers are measured in the same way.
const BATCH_FOR: Duration = Duration::from_millis(10);

/// This checker's result for one history.
#[derive(Serialize, Deserialize)]
struct Measured {
    verdict: String,
    /// Wall-clock time per check in the fastest batch.
    micros: f64,
    /// CPU time of all threads per check, averaged over all repetitions because the clock is coarse.
    processor_micros: f64,
    /// Peak resident memory during the first check, including the history.
    peak_kib: u64,
}

/// Porcupine's result for one history: a line of the timings file. The numbers are defined as in [`Measured`].
#[derive(Deserialize)]
struct Timing {
    /// The [`Case::id`] of the history.
    history: String,
    verdict: PorcupineVerdict,
    micros: f64,
    processor_micros: f64,
    peak_kib: u64,
}

#[derive(Clone, Copy, Debug, Deserialize)]
enum PorcupineVerdict {
    Ok,
    Illegal,
    /// The check timed out.
    Unknown,
}

/// A history to check.
struct Case {
    /// Identifies the history in the timings file, and names its exported file.
    id: String,
    history: AnyHistory,
    /// Whether to check it without partitioning by key.
    whole: bool,
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let Some(at) = arguments.iter().position(|argument| argument == ONE) {
        let whole = arguments[at + 1] == WHOLE;
        let measured = measure(Path::new(&arguments[at + 1 + usize::from(whole)]), whole);
        println!("{}", serde_json::to_string(&measured).expect("it can be written"));
        return ExitCode::SUCCESS;
    }
    let only = arguments.into_iter().find(|argument| !argument.starts_with('-')).unwrap_or_default();
    match benchmark(&only) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Reads a path from the environment. Cargo runs benchmarks in `checker/`, so errors show the absolute path.
fn path_variable(name: &str) -> Option<PathBuf> {
    std::path::absolute(std::env::var_os(name)?).ok()
}

fn benchmark(only: &str) -> Result<(), String> {
    let timings = path_variable("PORCUPINE_TIMINGS").map(|file| read_timings(&file)).transpose()?;
    if timings.is_none() {
        println!("skipped: comparison with Porcupine (set PORCUPINE_TIMINGS to a file with its timings)");
    }
    let temporary = tempfile::tempdir().expect("a folder for the histories");
    let export = path_variable("ERAFT_HISTORY_EXPORT");
    for (group, sources) in groups(path_variable("ERAFT_HISTORY_DATA")) {
        let mut summary = Summary::default();
        for (at, case) in sources.iter().filter_map(|source| source.named(group, only)).enumerate() {
            let file = match &export {
                Some(folder) => folder.join(format!("{}.jsonl", case.id)),
                None => temporary.path().join("history.jsonl"),
            };
            write_history(&case.history, &file)
                .map_err(|error| format!("cannot write {}: {error}", file.display()))?;
            if at == 0 {
                println!("\n{group}");
            }
            let ours = measure_in_child(&file, case.whole);
            println!(
                "{}: {} operations, {}; {:.1} µs, CPU {:.1} µs, {:.1} MiB",
                case.id,
                operations(&case.history),
                ours.verdict,
                ours.micros,
                ours.processor_micros,
                ours.peak_kib as f64 / 1024.0,
            );
            match timings.as_ref().map(|timings| timings.get(&case.id)) {
                Some(Some(theirs)) => summary.compare(theirs, &ours)?,
                Some(None) => println!("  Porcupine: not in the timings file"),
                None => {}
            }
        }
        summary.print();
    }
    Ok(())
}

/// Reads the timings file into a map by history ID.
fn read_timings(file: &Path) -> Result<BTreeMap<String, Timing>, String> {
    let text = fs::File::open(file)
        .and_then(|file| std::io::read_to_string(encoding_rs_io::DecodeReaderBytes::new(file)))
        .map_err(|error| format!("cannot read PORCUPINE_TIMINGS file {}: {error}", file.display()))?;
    let mut timings = BTreeMap::new();
    let lines = text.lines().enumerate();
    for (at, line) in lines.filter(|(_, line)| !line.trim().is_empty()) {
        let place = format!("{}:{}", file.display(), at + 1);
        let timing: Timing = serde_json::from_str(line).map_err(|error| {
            format!("{place}: invalid timing: {error}; see checker/benches/porcupine.rs for the format")
        })?;
        if timing.micros <= 0.0 || timing.processor_micros <= 0.0 {
            return Err(format!("{place}: `micros` and `processor_micros` must be greater than 0"));
        }
        if let Some(first) = timings.insert(timing.history.clone(), timing) {
            return Err(format!("{place}: history {:?} is listed twice; remove one line", first.history));
        }
    }
    Ok(timings)
}

fn write_history(history: &AnyHistory, file: &Path) -> std::io::Result<()> {
    file.parent().map_or(Ok(()), fs::create_dir_all)?;
    let mut out = BufWriter::new(fs::File::create(file)?);
    history.write(&mut out)?;
    out.flush()
}

/// Measures one history in a new process, so that its peak memory does not include earlier histories.
fn measure_in_child(file: &Path, whole: bool) -> Measured {
    let mut command = Command::new(std::env::current_exe().expect("this program has a name"));
    let output = command.arg(ONE).args(whole.then_some(WHOLE)).arg(file).output().expect("the program runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("a line of JSON")
}

/// The fastest of some checks for the verdict alone, with as many threads as there are processors.
fn measure(file: &Path, whole: bool) -> Measured {
    let bytes = fs::read(file).expect("a history file");
    let history = read_history(&bytes[..], Format::Jsonl, None).expect("a history");
    drop(bytes);
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    let options = Options { verdict_only: true, confirm: false, jobs, ..Options::default() };
    let check = || match &history {
        AnyHistory::Kv(model, history) if whole => {
            check(&Whole::new(model.clone()), history, &options).verdict
        }
        history => history.check(&options).verdict,
    };
    forget_peak();
    let (start, mut best, mut verdict, mut peak_kib) = (Instant::now(), Duration::MAX, Verdict::Undecided, 0);
    let (used_before, mut repetitions, mut batch) = (processor_time(), 0, 1);
    while repetitions == 0 || start.elapsed() < REPEATED_FOR {
        let at = Instant::now();
        for _ in 0..batch {
            verdict = check();
        }
        let each = at.elapsed() / batch;
        best = best.min(each);
        repetitions += batch;
        if repetitions == 1 {
            peak_kib = peak();
            // The first check is timed alone and is the slowest. Size the later batches from it.
            batch = (BATCH_FOR.as_nanos() / each.as_nanos().max(1)).max(1) as u32;
        }
    }
    let used = processor_time().saturating_sub(used_before);
    Measured {
        verdict: verdict.to_string(),
        micros: micros(best),
        processor_micros: micros(used) / f64::from(repetitions),
        peak_kib,
    }
}

fn micros(time: Duration) -> f64 {
    time.as_nanos() as f64 / 1e3
}

/// What all threads of this process have had of the processors, those included that have ended. Linux only; 0 elsewhere.
fn processor_time() -> Duration {
    let ticks = Stat::from_file("/proc/self/stat").map_or(0, |stat| stat.utime + stat.stime);
    Duration::from_secs(1) * ticks as u32 / TICKS_PER_SECOND
}

const TICKS_PER_SECOND: u32 = 100;

/// Linux only; elsewhere the peak is that of the whole process.
fn forget_peak() {
    let _ = fs::write("/proc/self/clear_refs", "5");
}

fn peak() -> u64 {
    Status::from_file("/proc/self/status").ok().and_then(|status| status.vmhwm).unwrap_or(0)
}

#[derive(Default)]
struct Summary {
    theirs_micros: f64,
    ours_micros: f64,
    ratios: Vec<f64>,
    ratios_on_processors: Vec<f64>,
}

impl Summary {
    /// Prints and records the ratios for one history. Fails if the verdicts differ.
    fn compare(&mut self, theirs: &Timing, ours: &Measured) -> Result<(), String> {
        let timed_out = match (theirs.verdict, ours.verdict.as_str()) {
            (PorcupineVerdict::Ok, "linearizable") | (PorcupineVerdict::Illegal, "violation") => "",
            (PorcupineVerdict::Unknown, _) => " (timed out)",
            (verdict, ours) => {
                let history = &theirs.history;
                return Err(format!(
                    "{history}: verdicts differ: Porcupine {verdict:?}, this checker {ours}"
                ));
            }
        };
        let ratio = theirs.micros / ours.micros;
        let on_processors = theirs.processor_micros / ours.processor_micros;
        println!(
            "  Porcupine{timed_out}: {:.1} µs ({ratio:.1}x), CPU {:.1} µs ({on_processors:.1}x), {:.1} MiB ({:.1}x)",
            theirs.micros,
            theirs.processor_micros,
            theirs.peak_kib as f64 / 1024.0,
            theirs.peak_kib as f64 / ours.peak_kib as f64,
        );
        self.theirs_micros += theirs.micros;
        self.ours_micros += ours.micros;
        self.ratios.push(ratio);
        self.ratios_on_processors.push(on_processors);
        Ok(())
    }

    fn print(&self) {
        if self.ratios.is_empty() {
            return;
        }
        println!(
            "compared {}: Porcupine {:.1} ms, this checker {:.2} ms ({:.0}x); geometric mean {:.1}x, CPU {:.1}x; \
             lowest ratio {:.2}x, CPU {:.2}x",
            self.ratios.len(),
            self.theirs_micros / 1e3,
            self.ours_micros / 1e3,
            self.theirs_micros / self.ours_micros,
            geometric_mean(&self.ratios),
            geometric_mean(&self.ratios_on_processors),
            least(&self.ratios),
            least(&self.ratios_on_processors),
        );
    }
}

fn geometric_mean(ratios: &[f64]) -> f64 {
    let logarithms: f64 = ratios.iter().map(|ratio| ratio.ln()).sum();
    (logarithms / ratios.len() as f64).exp()
}

fn least(ratios: &[f64]) -> f64 {
    ratios.iter().copied().fold(f64::MAX, f64::min)
}

fn operations(history: &AnyHistory) -> usize {
    match history {
        AnyHistory::Kv(_, history) => history.operations.len(),
        AnyHistory::Register(_, history) => history.operations.len(),
        other => panic!("porcupine is not asked about {other:?}"),
    }
}

/// Where a history comes from; it is only made when it is its turn.
enum Source {
    File(PathBuf),
    Generated(String, Shape, u64),
    Whole(Box<Source>),
}

impl Source {
    fn name(&self) -> String {
        match self {
            Source::File(file) => file.file_stem().unwrap_or_default().to_string_lossy().into_owned(),
            Source::Generated(name, ..) => name.clone(),
            Source::Whole(source) => source.name(),
        }
    }

    /// The case, if its name contains `only`, and unless it is an empty file.
    fn named(&self, group: &str, only: &str) -> Option<Case> {
        let name = format!("{group}: {}", self.name());
        let history = name.contains(only).then(|| self.history()).flatten()?;
        let without_commas = name.replace(',', "");
        let words = without_commas.split([' ', ':']).filter(|word| !word.is_empty());
        let id = words.collect::<Vec<_>>().join("-");
        Some(Case { id, history, whole: matches!(self, Source::Whole(_)) })
    }

    fn history(&self) -> Option<AnyHistory> {
        match self {
            Source::File(file) => {
                let bytes = fs::read(file).expect("the file can be read");
                let history = (!bytes.is_empty()).then(|| read_history(&bytes[..], Format::Auto, None));
                history.map(|history| history.expect("the file is a history"))
            }
            Source::Generated(_, shape, seed) => Some(generate(shape, *seed)),
            Source::Whole(source) => source.history(),
        }
    }
}

fn groups(data: Option<PathBuf>) -> Vec<(&'static str, Vec<Source>)> {
    let mut groups = Vec::new();
    if let Some(data) = data {
        let data = data.join("porcupine");
        groups.push(("etcd", files(&data.join("etcd"))));
        let kv = || files(&data.join("kv"));
        groups.push(("kv", kv()));
        let small = kv().into_iter().filter(|source| !source.name().starts_with("c50"));
        groups.push(("kv, one partition", small.map(|source| Source::Whole(Box::new(source))).collect()));
    } else {
        println!("skipped: real histories (set ERAFT_HISTORY_DATA to the folder that holds porcupine/)");
    }
    groups.extend(families());
    groups
}

fn files(folder: &Path) -> Vec<Source> {
    let mut files: Vec<PathBuf> = fs::read_dir(folder)
        .unwrap_or_else(|error| panic!("{}: {error}", folder.display()))
        .map(|entry| entry.expect("the folder can be listed").path())
        .collect();
    files.sort();
    files.into_iter().map(Source::File).collect()
}

/// The families that porcupine can decide, and those that it gives up on.
fn families() -> Vec<(&'static str, Vec<Source>)> {
    let register = Shape { keys: 0, ..Shape::default() };
    let repeated = Shape { values: 5, ..register };
    // As porcupine's own key-value histories.
    let kv = Shape { keys: 10, reads: 46, appends: 48, ..Shape::default() };
    let appends = Shape { operations: 2_000, keys: 4, appends: 50, ..Shape::default() };
    let unknown = Shape { operations: 100, values: 5, cas: 20, ..register };
    let many_keys = Shape { appends: 35, clients: 50, operations: 1_000_000, ..Shape::default() };
    let with = |list: &[(&str, Shape)]| -> Vec<Source> {
        list.iter().map(|(name, shape)| Source::Generated((*name).to_owned(), *shape, 1)).collect()
    };
    let mut undecided = Vec::new();
    for seed in 1..=4 {
        for permille in [50, 100, 170, 250] {
            let shape = Shape { unknown_permille: permille, ..unknown };
            let name = format!("{permille} permille, seed {seed}");
            undecided.push(Source::Generated(format!("{name}, stale"), Shape { stale: true, ..shape }, seed));
            undecided.push(Source::Generated(name, shape, seed));
        }
    }
    vec![
        (
            "generated kv",
            with(&[
                ("1 client", Shape { operations: 60, clients: 1, ..kv }),
                ("10 clients", Shape { operations: 400, clients: 10, ..kv }),
                ("50 clients", Shape { operations: 2_000, clients: 50, ..kv }),
                ("50 clients, stale", Shape { operations: 2_000, clients: 50, stale: true, ..kv }),
            ]),
        ),
        (
            "unique values",
            with(&[
                ("1,000 operations", register),
                ("10,000 operations", Shape { operations: 10_000, ..register }),
                ("10,000 operations, stale", Shape { operations: 10_000, stale: true, ..register }),
                ("100,000 operations", Shape { operations: 100_000, ..register }),
            ]),
        ),
        (
            "5 values",
            with(&[
                ("1,000 operations, 5 clients", repeated),
                ("1,000 operations, 10 clients", Shape { clients: 10, ..repeated }),
                ("1,000 operations, 20 clients", Shape { clients: 20, ..repeated }),
                ("1,000 operations, 50 clients", Shape { clients: 50, ..repeated }),
                ("1,000 operations, 5 clients, stale", Shape { stale: true, ..repeated }),
                ("1,000 operations, 10 clients, stale", Shape { clients: 10, stale: true, ..repeated }),
                ("100,000 operations, 5 clients", Shape { operations: 100_000, ..repeated }),
            ]),
        ),
        (
            "append and get",
            with(&[
                ("5 clients", appends),
                ("20 clients", Shape { clients: 20, ..appends }),
                ("50 clients", Shape { clients: 50, ..appends }),
                ("50 clients, stale", Shape { clients: 50, stale: true, ..appends }),
            ]),
        ),
        (
            "many keys",
            with(&[
                ("1,000,000 operations, 10,000 keys", Shape { keys: 10_000, ..many_keys }),
                ("1,000,000 operations, 1,000 keys", Shape { keys: 1_000, ..many_keys }),
            ]),
        ),
        ("unknown outcomes", undecided),
    ]
}
