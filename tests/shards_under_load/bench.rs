//! Runs `eraft bench` beside the other clients, as an operator does, and checks its history.

use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use eraft_checker::{Options, Verdict, check_jsonl};
use eraft_launcher::dies_with_us;
use serde_json::Value;

use super::cluster::eraft;

/// The length of the benchmark. It is interrupted long before its end.
const SECONDS: &str = "600";
/// The most time for its last operations once it is interrupted.
const ENDS_WITHIN: Duration = Duration::from_secs(30);
/// The most time for checking its history.
const CHECK_MAX: Duration = Duration::from_secs(60);

pub struct Bench {
    child: Child,
    history: PathBuf,
}

impl Bench {
    /// Starts the benchmark against the cluster with these controllers. Its history goes to `directory`.
    pub fn start(ctrlers: &str, directory: &Path) -> Self {
        let history = directory.join("bench.jsonl");
        let mut command = eraft();
        command.args(["bench", "--clients", "2", "--pipeline", "2", "--keys", "30", "--value-bytes", "40"]);
        command.args(["--mix", "get=40,put=30,append=20,delete=5,cas=5", "--seconds", SECONDS, "-o", "json"]);
        command.args(["--timeout", "20s", "--ctrlers", ctrlers, "--history"]).arg(&history);
        let child = dies_with_us(&mut command).stdout(Stdio::piped()).spawn().expect("the binary starts");
        Self { child, history }
    }

    /// Interrupts the benchmark, as Ctrl-C does. Checks that it reports and that its history is linearizable.
    pub fn finish(mut self) {
        // SAFETY: kill has no preconditions; the child was not waited for.
        assert_eq!(unsafe { libc::kill(self.child.id().cast_signed(), libc::SIGINT) }, 0);
        let begun = Instant::now();
        while self.child.try_wait().expect("a child").is_none() {
            assert!(begun.elapsed() < ENDS_WITHIN, "it does not end");
            std::thread::sleep(Duration::from_millis(10));
        }
        let output = self.child.wait_with_output().expect("it has ended");
        assert!(output.status.success(), "{:?}", output.status);
        let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        let operations = report["operations"].as_u64().expect("a number");
        println!("bench: {operations} operations, {} errors", report["errors"]);
        assert_eq!((&report["errors"], &report["interrupted"]), (&0.into(), &true.into()), "{report:#}");
        assert!(operations > 100, "{report:#}");
        let history = std::fs::File::open(&self.history).expect("the history");
        let options = Options { timeout: Some(CHECK_MAX), jobs: 2, ..Options::default() };
        let checked =
            check_jsonl(std::io::BufReader::new(history), None, &options).expect("a history as it should be");
        assert_eq!(checked.verdict, Verdict::Linearizable, "{checked:?}");
        assert_eq!(checked.operations as u64, operations, "each operation is recorded");
    }
}
