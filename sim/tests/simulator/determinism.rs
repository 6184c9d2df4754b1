//! The digest: the same wherever a seed runs, and different as soon as something leaks in that no seed decides.
#![cfg(madsim)]

use std::collections::HashSet;
use std::collections::hash_map::RandomState;
use std::io::BufReader;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use eraft_sim::artifact::RunRequest;
use eraft_sim::fuzz::Source;
use eraft_sim::runner::{Leak, RunOptions, run};
use eraft_sim_plan::scenario::Scenario;
use eraft_sim_pure::outcome::{Outcome, Verdict};
use eraft_testbed_core::trace::{Reader, diff};

/// The swarms that are run in every way: one group, controllers, and the whole sharded store; with so many seeds.
const SWARMS: [(&str, u64); 3] = [(KV, 20), (CTRLER, 6), (SHARDKV, 6)];
const KV: &str = "scenarios/swarm/kv.toml";
const CTRLER: &str = "scenarios/swarm/ctrler.toml";
const SHARDKV: &str = "scenarios/swarm/shardkv.toml";

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace")
}

fn swarm(file: &str) -> Source {
    let text = std::fs::read_to_string(root().join(file)).expect("the scenario is read");
    let file = file.to_owned();
    let scenario = Scenario::parse(&file, &text).unwrap_or_else(|error| panic!("{error}"));
    Source { file, text, scenario }
}

fn digest_of(file: &str, seed: u64, options: &RunOptions) -> Outcome {
    run(eraft_sim::world::run, &swarm(file).request(seed, None), options).expect("no internal error")
}

/// The digests that the command prints, in a process of its own.
fn digests_of_a_process(file: &str, seeds: u64, jobs: &str) -> Vec<String> {
    let seeds = format!("0..{seeds}");
    let output = Command::new(env!("CARGO_BIN_EXE_eraft-sim"))
        .current_dir(root())
        .args(["fuzz", file, "--seeds", &seeds, "--jobs", jobs, "-o", "json", "--keep-going"])
        .output()
        .expect("the simulator runs");
    let lines = String::from_utf8(output.stdout).expect("text");
    let digest = |line: &str| {
        let line: serde_json::Value = serde_json::from_str(line).expect("a line of JSON");
        line["digest"].as_str().map(str::to_owned)
    };
    lines.lines().filter_map(digest).collect()
}

#[test]
#[ignore = "nightly"]
fn a_seed_has_one_digest_in_this_process_in_others_and_whatever_the_jobs() {
    for (file, seeds) in SWARMS {
        let digest = |seed| format!("{:016x}", digest_of(file, seed, &RunOptions::default()).digest);
        let here: Vec<String> = (0..seeds).map(digest).collect();
        assert_eq!(here, digests_of_a_process(file, seeds, "1"), "{file}: a fresh process");
        assert_eq!(here, digests_of_a_process(file, seeds, "2"), "{file}: a fresh process with two jobs");
        let distinct: HashSet<&String> = here.iter().collect();
        assert_eq!(distinct.len() as u64, seeds, "{file}: different seeds have different digests");
    }
}

/// Shrinking relies on this: a fault that is left out changes nothing before its time.
///
/// That holds for most plans. In the others several timers end at the same nanosecond: madsim keeps timers in a heap without
/// a number of their own, so which of them is first depends on the others in the heap, that of the fault among them.
#[test]
#[ignore = "slower"]
fn removing_a_fault_rarely_changes_earlier_events() {
    let directory = tempfile::tempdir().expect("a directory");
    let traced = |request: &RunRequest, until_ms: u64, name: &str| {
        let path = directory.path().join(name);
        let options =
            RunOptions { trace: Some(path.clone()), until_ms: Some(until_ms), ..RunOptions::default() };
        run(eraft_sim::world::run, request, &options).expect("no internal error");
        Reader::new(BufReader::new(std::fs::File::open(path).expect("a trace"))).expect("a trace")
    };
    let (mut cases, mut early) = (0, Vec::new());
    for seed in (0..).filter(|seed| !swarm(KV).request(*seed, None).plan.faults.is_empty()).take(8) {
        // Leaves out the last of 20 faults, the last of two, and the only one.
        for kept in [20, 2, 1] {
            let mut request = swarm(KV).request(seed, None);
            request.plan.faults.sort_by_key(|fault| fault.at_ms);
            request.plan.faults.truncate(kept);
            let last = request.plan.faults.last().expect("there are faults").clone();
            let until_ms = last.at_ms + 1000;
            let mut all = traced(&request, until_ms, "all");
            request.plan.faults.pop();
            let found =
                diff(&mut all, &mut traced(&request, until_ms, "one less"), 0).expect("readable traces");
            let at_ms = found.ok().and_then(|found| found.left.first().map(|event| event.at_ns / 1_000_000));
            cases += 1;
            if at_ms.is_some_and(|at_ms| at_ms < last.at_ms) {
                early.push((seed, kept, last.id, last.at_ms, at_ms));
            }
        }
    }
    assert!(early.len() * 2 < cases, "{} of {cases} part before the fault: {early:#?}", early.len());
}

/// Runs one seed until two runs with `leak` differ, and shows where.
fn assert_noticed(what: &str, leak: impl Fn() -> Leak) {
    let directory = tempfile::tempdir().expect("a directory");
    let traced = |name: &str| {
        let path = directory.path().join(name);
        let options = RunOptions { trace: Some(path.clone()), leak: Some(leak()), ..RunOptions::default() };
        (digest_of(KV, 3, &options).digest, path)
    };
    let (first, one) = traced("one");
    // A leak may have the same value twice by chance; it will not have it ten times.
    for _ in 0..10 {
        let (again, other) = traced("other");
        if again == first {
            continue;
        }
        let open =
            |path| Reader::new(BufReader::new(std::fs::File::open(path).expect("a trace"))).expect("a trace");
        let (mut left, mut right) = (open(one.as_path()), open(other.as_path()));
        let found = diff(&mut left, &mut right, 3).expect("readable traces").expect("the traces differ too");
        let shown = format!("{:?}{:?}", found.left, found.right);
        assert!(shown.contains("client") || shown.contains("step"), "{what}: located at {shown}");
        return;
    }
    panic!("{what}: ten runs had one digest, so the digest does not see it");
}

#[test]
fn hash_order_is_noticed() {
    assert_noticed("hash order", || {
        let order = RandomState::new();
        Leak(Arc::new(move || {
            let mut delays = HashSet::with_hasher(order.clone());
            delays.extend(0..50);
            delays.into_iter().next().unwrap_or_default()
        }))
    });
}

#[test]
fn the_wall_clock_is_noticed() {
    // Not through libc, where the simulator would answer.
    let uptime_hundredths = || {
        let uptime = std::fs::read_to_string("/proc/uptime").expect("the machine's clock");
        let digits: String = uptime.split(' ').next().unwrap_or_default().replace('.', "");
        digits.parse::<u64>().expect("a number") % 50
    };
    assert_noticed("wall clock", || Leak(Arc::new(uptime_hundredths)));
}

#[test]
fn ambient_randomness_is_noticed() {
    use std::io::Read as _;
    let byte = || {
        let mut byte = [0];
        let mut device = std::fs::File::open("/dev/urandom").expect("the machine's randomness");
        device.read_exact(&mut byte).expect("a byte");
        u64::from(byte[0])
    };
    assert_noticed("ambient randomness", || Leak(Arc::new(byte)));
}

/// What a thread does comes in an order that no seed decides, so the simulator does not let one begin: the run ends there
/// and says where that was.
#[test]
fn a_thread_is_refused_and_located() {
    let line = line!() + 1;
    let leak = Leak(Arc::new(|| std::thread::spawn(|| 7).join().unwrap_or_default()));
    let outcome = digest_of(KV, 3, &RunOptions { leak: Some(leak), ..RunOptions::default() });
    let violation = outcome.violation.expect("the thread is noticed");
    assert_eq!(violation.oracle, "sim.panic");
    assert!(violation.message.starts_with('c'), "it names the client: {}", violation.message);
    for words in ["thread", "determinism.rs", &format!(":{line}:")] {
        assert!(violation.message.contains(words), "{words}: {}", violation.message);
    }
}

/// A panic ends a run before anything is judged, so it is no pass even if the scenario does not ask for panics.
#[test]
fn a_panic_is_no_pass_whatever_the_scenario_checks() {
    let mut request = swarm(KV).request(3, None);
    request.plan.configuration.checks.retain(|oracle| oracle == "kv.linearizable");
    let leak = Leak(Arc::new(|| std::thread::spawn(|| 7).join().unwrap_or_default()));
    let options = RunOptions { leak: Some(leak), ..RunOptions::default() };
    let outcome = run(eraft_sim::world::run, &request, &options).expect("no internal error");
    assert_eq!(outcome.verdict, Verdict::Fail);
    assert_eq!(outcome.violation.expect("the panic").oracle, "sim.panic");
}

#[test]
fn a_number_that_is_always_the_same_is_no_leak() {
    let digest = || {
        let leak = Some(Leak(Arc::new(|| 7)));
        digest_of(KV, 3, &RunOptions { leak, ..RunOptions::default() }).digest
    };
    assert_eq!(digest(), digest());
}
