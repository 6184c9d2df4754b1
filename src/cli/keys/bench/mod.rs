//! `bench`: runs a timed workload with concurrent clients and reports the results.

mod report;
mod workload;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join, join_all};
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::{Mutex, MutexGuard};
use serde_json::json;
use tokio::task::JoinSet;

use self::report::{Counts, HEADER};
use self::workload::{Keys, Mix, Request, TXN, Worker};
use crate::cli::common::client::{ClientArgs, HistoryArgs, signals, surroundings};
use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::output::{Output, command_line, note};
use crate::cli::common::target::Fallback;
use crate::cli::common::values::byte_count;
use eraft_client::history::{Operation, OperationResult};
use eraft_client::{Client, Error, Outcome, Refused, Store};
use eraft_env::Env;
use eraft_env::timers::Moment;
use eraft_node::process::shutdown::Signals;

/// The interval at which the progress bar is updated.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Bench {
    /// Number of clients, each with its own connections and session.
    #[arg(long, value_name = "N", default_value = "10", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    clients: u32,
    /// Number of in-flight operations per client.
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u32).range(1..=64))]
    pipeline: u32,
    /// Relative weights of get, put, append, delete, cas and txn operations. A txn puts two keys atomically.
    #[arg(long, value_name = "KIND=SHARE,…", default_value = "get=50,put=50")]
    mix: Mix,
    /// Size of each value.
    #[arg(long, value_name = "BYTES", default_value = "100", value_parser = byte_count)]
    value_bytes: usize,
    /// Number of distinct keys.
    #[arg(long, value_name = "N", default_value = "1000", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    keys: u64,
    /// Choose keys from a Zipf distribution with this exponent, such as 0.99. The default is uniform.
    #[arg(long, value_name = "S", value_parser = exponent)]
    zipf: Option<f64>,
    /// Duration in seconds.
    #[arg(long, value_name = "S", default_value = "10", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Key prefix [default: random, because a recorded history must start with keys that do not exist].
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    #[command(flatten)]
    history: HistoryArgs,
    #[command(flatten)]
    client: ClientArgs,
}

fn exponent(text: &str) -> Result<f64, String> {
    let exponent: f64 = text.parse().map_err(|_| format!("{text:?} is not a number"))?;
    if (0.0..=10.0).contains(&exponent) {
        Ok(exponent)
    } else {
        Err("the Zipf exponent must be between 0 and 10".to_owned())
    }
}

/// The state that all workers share.
struct Run {
    mix: Mix,
    keys: Keys,
    value_bytes: usize,
    until: Moment,
    stopped: AtomicBool,
    around: Env,
    counts: Mutex<Counts>,
}

impl Run {
    fn counts(&self) -> MutexGuard<'_, Counts> {
        // A panic leaves nothing half done under this lock, so the value can still be used.
        self.counts.lock()
    }

    fn is_over(&self) -> bool {
        self.stopped.load(Ordering::Relaxed) || self.around.clock.now() >= self.until
    }

    /// Awaits a request, and records its latency or its error.
    async fn measure<T>(&self, kind: &'static str, request: impl Future<Output = Outcome<T>>) -> Outcome<T> {
        let begun = self.around.clock.now();
        let outcome = request.await;
        let took = self.around.clock.now().since(begun);
        self.counts().add(kind, took, &outcome);
        outcome
    }

    async fn work(self: Arc<Self>, client: Arc<Client>, store: Option<Store>, name: String, number: u64) {
        let draws = self.around.draws.site("bench", number);
        let mut worker = Worker::new(&self.mix, &self.keys, self.value_bytes, name, draws);
        while !self.is_over() {
            match worker.next() {
                Request::Plain(operation) => {
                    let outcome = self.measure(operation.name(), client.execute(operation.clone())).await;
                    if let (Operation::Get { key }, Outcome::Ok(OperationResult::Value(value))) =
                        (operation, outcome)
                    {
                        worker.saw(key, value);
                    }
                }
                Request::Transaction(transaction) => {
                    let store = store.as_ref().expect("a mix with transactions has a store");
                    let request =
                        async { store.transact(transaction).await.map_or_else(outcome_of, Outcome::Ok) };
                    let _ = self.measure(TXN, request).await;
                }
            }
        }
    }
}

fn outcome_of<T>(error: Error) -> Outcome<T> {
    match error {
        Error::Unknown { message, .. } => Outcome::Unknown(message),
        error => Outcome::Refused(Refused::new(error.code(), error.is_retryable(), error.to_string())),
    }
}

impl Bench {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        if self.mix.has_transactions() && self.history.history.is_some() {
            return Err(Failure::usage("--history cannot record transactions; remove txn from --mix"));
        }
        let target = self.client.target.resolve(&self.client.reach, Fallback::Never).await?;
        let around = surroundings()?;
        let recorder = self.history.recorder()?;
        let mut signals = signals()?;
        let fresh = || format!("bench-{:08x}-", around.draws.draw("prefix", 0, 0).bits() >> 32);
        let prefix = self.prefix.clone().unwrap_or_else(fresh);
        let delete_keys = command_line(["eraft", "delete-prefix", &prefix]);
        let begun = around.clock.now();
        let run = Arc::new(Run {
            mix: self.mix.clone(),
            keys: Keys::new(prefix, self.keys, self.zipf),
            value_bytes: self.value_bytes,
            until: begun.after(Duration::from_secs(self.seconds)),
            stopped: AtomicBool::new(false),
            around,
            counts: Mutex::default(),
        });
        let mut workers = JoinSet::new();
        let (mut clients, mut stores) = (Vec::new(), Vec::new());
        for number in 0..self.clients {
            let client = Arc::new(self.client.connect_to(&target)?.client(recorder.clone()));
            let connection =
                self.mix.has_transactions().then(|| self.client.connect_to(&target)).transpose()?;
            let store = connection.map(|connection| Store::from(connection.client(None)));
            clients.push(client.clone());
            stores.extend(store.clone());
            for lane in 0..self.pipeline {
                let worker = u64::from(number) * u64::from(self.pipeline) + u64::from(lane);
                workers.spawn(run.clone().work(
                    client.clone(),
                    store.clone(),
                    format!("{number}.{lane}"),
                    worker,
                ));
            }
        }
        let bar = progress_bar(self.seconds);
        let interrupted = self.wait(&run, begun, &mut workers, &mut signals, &bar).await;
        let took = run.around.clock.now().since(begun);
        bar.finish_and_clear();
        join(
            join_all(clients.iter().map(|client| client.close())),
            join_all(stores.iter().map(Store::close)),
        )
        .await;
        self.history.finish(recorder.as_deref())?;
        self.print(&run.counts(), took, interrupted, output)?;
        // A prefix that the user has chosen may also match other keys.
        if self.prefix.is_none() && !bar.is_hidden() {
            note(&format!("to delete the benchmark's keys, run: {delete_keys}"));
        }
        Ok(())
    }

    /// Waits until all workers are done. Returns true if a signal made them stop early.
    async fn wait(
        &self,
        run: &Run,
        begun: Moment,
        workers: &mut JoinSet<()>,
        signals: &mut Signals,
        bar: &ProgressBar,
    ) -> bool {
        let mut interrupted = false;
        loop {
            tokio::select! {
                biased;
                _ = signals.next() => {
                    if interrupted {
                        workers.abort_all();
                    }
                    interrupted = true;
                    run.stopped.store(true, Ordering::Relaxed);
                }
                done = workers.join_next() => if done.is_none() {
                    return interrupted;
                },
                () = run.around.clock.sleep(PROGRESS_INTERVAL), if !bar.is_hidden() => {
                    let (took, answered) = (run.around.clock.now().since(begun), run.counts().answered());
                    bar.set_position(took.as_secs().min(self.seconds));
                    bar.set_message(format!("{:.0} operations/s", answered as f64 / took.as_secs_f64()));
                }
            }
        }
    }

    fn print(
        &self,
        counts: &Counts,
        took: Duration,
        interrupted: bool,
        output: Output,
    ) -> Result<(), Failure> {
        let report = counts.report(took);
        if output.is_json() {
            let mut json = serde_json::to_value(&report).map_err(|error| {
                Failure::new(Code::Internal, format!("cannot encode the report as JSON: {error}"))
            })?;
            json["clients"] = json!(self.clients);
            json["pipeline"] = json!(self.pipeline);
            json["keys"] = json!(self.keys);
            json["value_bytes"] = json!(self.value_bytes);
            json["interrupted"] = json!(interrupted);
            json["history"] = json!(self.history.history);
            output.json(&json)?;
        } else {
            output.line(&format!(
                "{} operations in {:.1} s: {:.0} operations/s; {} errors; {} clients x {}, {} keys, values of {} bytes",
                report.operations, report.seconds, report.operations_per_second, report.errors, self.clients,
                self.pipeline, self.keys, self.value_bytes
            ))?;
            output.rows(&HEADER, report.rows())?;
        }
        match &counts.first_error {
            Some(error) if report.operations == 0 => {
                let unknown = report.kinds.values().any(|kind| kind.errors.unknown > 0);
                let refused = report.kinds.values().any(|kind| kind.errors.refused > 0);
                let code = match (unknown, refused) {
                    (true, _) => Code::Unknown,
                    (false, true) => Code::Refused,
                    (false, false) => Code::Unavailable,
                };
                Err(Failure::new(code, format!("bench: no operation succeeded; first error: {error}")))
            }
            _ => Ok(()),
        }
    }
}

fn progress_bar(seconds: u64) -> ProgressBar {
    let bar = ProgressBar::new(seconds); // hidden if standard error is not a terminal
    let template = "{bar:30} {pos}/{len} s  {msg}";
    bar.set_style(ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar
}
