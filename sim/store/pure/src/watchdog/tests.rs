//! The watchdog replaces its process, so the test runs a campaign in a copy of the test program.

use std::hint::black_box;
use std::process::Command;

use super::*;

const CHILD_VARIABLE: &str = "ERAFT_WATCHDOG_TEST";
const SECOND: Duration = Duration::from_secs(1);

fn recurse(depth: u64) -> u64 {
    if black_box(false) { 0 } else { black_box(recurse(black_box(depth + 1))) + depth }
}

/// Runs that cannot finish, between slow ones that can.
const RUNS: [(&str, fn()); 5] = [
    ("loop", || while black_box(true) {}),
    ("descheduled", || std::thread::sleep(2 * SECOND)),
    ("recursion", || _ = recurse(0)),
    ("abort", || std::process::abort()),
    ("long", || {
        let begun = std::time::Instant::now();
        (0..).take_while(|_| begun.elapsed() < 2 * SECOND).for_each(note_event);
    }),
];

fn campaign() {
    start().unwrap();
    let fingerprints = RUNS.map(|(name, run)| {
        let watch = Watch::begin(|| name);
        let violation = watch.violation();
        // Each restart begins again, and one slow run is enough.
        if violation.is_none() && (name != "descheduled" || runaways().len() == 1) {
            run();
        }
        violation.map_or("pass".to_owned(), |it| it.fingerprint.clone())
    });
    println!("\n{}", fingerprints.join("|"));
}

#[test]
fn campaign_continues_past_loops_and_aborts_and_accuses_no_slow_run() {
    if std::env::var_os(CHILD_VARIABLE).is_some() {
        return campaign();
    }
    let name = "watchdog::tests::campaign_continues_past_loops_and_aborts_and_accuses_no_slow_run";
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args([name, "--exact", "--nocapture"]).env(CHILD_VARIABLE, "1").env("ERAFT_STUCK_SECONDS", "1");
    let output = child.output().unwrap();
    let expected = "sim.stuck: loop|pass|sim.abort: overflow|sim.abort: abort|pass";
    assert!(String::from_utf8_lossy(&output.stdout).lines().any(|line| line == expected), "{output:?}");
}
