//! The result of one run of a sweep, as a row of CSV or JSON Lines.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use eraft_sim_plan::scenario::{Override, suggestion};
use eraft_sim_pure::outcome::{Ending, Measurements, Verdict};
use eraft_testbed_core::digest::hex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Variant;
use super::course::{Course, Fired, Recovery};
use super::table;
use super::warnings::{Missed, Warnings, is_faultless};
use crate::artifact::RunRequest;
use crate::explain::{Report, Wanted};
use crate::fuzz::Line;
use crate::quantiles::percentile;
use crate::runner::{RunError, Simulate};

/// What a run's metrics are computed from.
struct Run<'a> {
    found: &'a Measurements,
    recovery: Option<Recovery>,
}

/// A measured column.
pub(crate) struct Metric {
    pub name: &'static str,
    pub about: &'static str,
    of: fn(&Run<'_>) -> Option<f64>,
    /// The metric is omitted if a run has missed this much.
    omitted_from: Missed,
}

impl Metric {
    const fn new(name: &'static str, about: &'static str, of: fn(&Run<'_>) -> Option<f64>) -> Self {
        Self { name, about, of, omitted_from: Missed::Everything }
    }

    /// Marks a metric that would be near zero, and so mislead, if the leader was replaced before the measured period.
    const fn of_failover(self) -> Self {
        Self { omitted_from: Missed::Failover, ..self }
    }
}

fn ms(duration: Duration) -> Option<f64> {
    Some(duration.as_micros() as f64 / 1e3)
}

impl Run<'_> {
    fn latency(&self, percent: usize) -> Option<f64> {
        ms(percentile(&self.found.latencies, percent)?)
    }

    fn latency_of(&self, is_read: bool, percent: usize) -> Option<f64> {
        let of_kind = self.found.operations.iter().filter(|it| it.is_read == is_read);
        let acknowledged = of_kind.filter(|it| it.ending == Some(Ending::Acknowledged));
        let mut latencies: Vec<Duration> = acknowledged.map(|it| it.ended - it.started).collect();
        latencies.sort_unstable();
        ms(percentile(&latencies, percent)?)
    }

    /// Like an operation, a failover counts in the period in which it ends.
    fn longest_failover(&self) -> Option<f64> {
        let measured = self.found.failovers.iter().filter(|it| it.end > self.found.start);
        ms(measured.map(|it| it.end.saturating_sub(it.start)).max()?)
    }
}

/// Rounds to three decimals, which every reader of CSV or JSON gives back exactly.
fn ratio(count: usize, per: f64) -> Option<f64> {
    (per > 0.0).then(|| (count as f64 / per * 1e3).round() / 1e3)
}

/// Journals have the values in this order, so a new metric comes last.
pub(crate) const METRICS: [Metric; 22] = [
    Metric::new("measured_ms", "length of the measured period (ms)", |it| ms(it.found.duration)),
    Metric::new("operations", "acknowledged operations", |it| Some(it.found.latencies.len() as f64)),
    Metric::new("failed", "operations without an acknowledgement", |it| Some(it.found.failed as f64)),
    Metric::new("throughput", "acknowledged operations per second", |it| {
        ratio(it.found.latencies.len(), it.found.duration.as_secs_f64())
    }),
    Metric::new("latency_p50_ms", "median latency (ms)", |it| it.latency(50)),
    Metric::new("latency_p90_ms", "p90 latency (ms)", |it| it.latency(90)),
    Metric::new("latency_p99_ms", "p99 latency (ms)", |it| it.latency(99)),
    Metric::new("latency_max_ms", "longest latency (ms)", |it| it.latency(100)),
    Metric::new("longest_outage_ms", "longest wait for any acknowledgement (ms)", |it| {
        ms(it.found.longest_outage)
    })
    .of_failover(),
    Metric::new("leaderless_ms", "time without a leader (ms)", |it| ms(it.found.leaderless)).of_failover(),
    Metric::new("elections", "terms with a candidate", |it| Some(it.found.elections as f64)).of_failover(),
    Metric::new("leader_changes", "terms with a new leader", |it| Some(it.found.leader_changes as f64))
        .of_failover(),
    Metric::new("messages", "messages of nodes and clients", |it| Some(it.found.traffic.messages as f64)),
    Metric::new("bytes", "bytes in those messages", |it| Some(it.found.traffic.bytes as f64)),
    Metric::new("fsyncs", "synced writes of all nodes", |it| Some(it.found.traffic.fsyncs as f64)),
    Metric::new("fsyncs_per_operation", "synced writes per acknowledged operation", |it| {
        ratio(it.found.traffic.fsyncs as usize, it.found.latencies.len() as f64)
    }),
    Metric::new("failover_ms", "longest time to replace a lost leader (ms)", |it| it.longest_failover())
        .of_failover(),
    Metric::new("recovery_ms", "time to recover after the faults (ms)", |it| ms(it.recovery?.time)),
    Metric::new("read_latency_p50_ms", "median latency of reads (ms)", |it| it.latency_of(true, 50)),
    Metric::new("read_latency_p99_ms", "p99 latency of reads (ms)", |it| it.latency_of(true, 99)),
    Metric::new("write_latency_p50_ms", "median latency of writes (ms)", |it| it.latency_of(false, 50)),
    Metric::new("write_latency_p99_ms", "p99 latency of writes (ms)", |it| it.latency_of(false, 99)),
];

/// The index of a metric in [`METRICS`].
pub(crate) fn metric_named(name: &str) -> Result<usize, String> {
    METRICS.iter().position(|metric| metric.name == name).ok_or_else(|| {
        let names = METRICS.each_ref().map(|metric| metric.name);
        let hint = Some(suggestion(name, names)).filter(|hint| !hint.is_empty());
        format!("unknown metric `{name}`{}", hint.unwrap_or_else(|| format!("; known: {}", names.join(", "))))
    })
}

/// The tables whose ranges and choices are sampled once per run.
const SAMPLED_TABLES: [&str; 6] = ["cluster", "workload", "operators", "network", "disk", "phases"];

/// A row has nothing that depends on the machine, so equal sweeps give equal files.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Row {
    /// The index of the variant.
    pub variant: usize,
    pub seed: u64,
    pub verdict: Verdict,
    /// The values of the [`Columns`]' settings.
    settings: Vec<Value>,
    /// The values of [`METRICS`].
    pub metrics: Vec<Option<f64>>,
    /// The oracle and the message, if the run has failed or is undecided.
    pub violation: Option<String>,
    /// Why the metrics may not mean what they seem to.
    pub warning: Option<String>,
    digest: String,
    pub command: String,
    #[serde(default)]
    pub(super) course: Course,
    /// The file name of a failed run's artifact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) artifact: Option<String>,
    /// Whether the run enabled faults, and none had an effect.
    #[serde(default)]
    is_faultless: bool,
    #[serde(default)]
    missed: Missed,
}

impl Row {
    /// Whether a fault or an oracle that the scenario asks for was not exercised.
    pub fn is_vacuous(&self) -> bool {
        self.verdict == Verdict::Vacuous || self.is_faultless
    }

    /// Whether the run has not measured `metric` as its scenario intends.
    pub fn omits(&self, metric: usize) -> bool {
        self.missed >= METRICS[metric].omitted_from
    }
}

/// The settings of a run in the shape of its scenario, with the samples of ranges and the defaults of missing keys.
fn settings_of(request: &RunRequest) -> Value {
    let configuration = &request.plan.configuration;
    let model = &request.model;
    let mut settings = serde_json::to_value(configuration).unwrap_or_default();
    settings["cluster"]["election_timeout_max_ms"] =
        model.election_timeout_ms(&configuration.cluster).1.into();
    settings["phases"]["measure_from_ms"] = (model.measure_from.as_millis() as u64).into();
    for fault in &request.plan.faults {
        if let Some(index) = fault.index_in_scenario() {
            settings["faults"][index.to_string()] = serde_json::to_value(fault).unwrap_or_default();
        }
    }
    settings
}

/// The settings that differ between the runs of a sweep, or from its file.
pub(crate) struct Columns {
    settings: Vec<Override>,
}

impl Columns {
    pub fn of(variants: &[Variant]) -> Self {
        let (mut settings, mut keys) = (Vec::new(), BTreeSet::new());
        for variant in variants {
            let mut file: toml::Table = variant.source.text.parse().unwrap_or_default();
            if let Some(toml::Value::Array(faults)) = file.remove("faults") {
                let by_index =
                    faults.into_iter().enumerate().map(|(index, fault)| (index.to_string(), fault));
                file.insert("faults".to_owned(), toml::Value::Table(by_index.collect()));
            }
            let written = Override::all_in(&file);
            let is_sampled = |it: &&Override| {
                let is_setting = match &it.path[..] {
                    [table, _] => SAMPLED_TABLES.contains(&table.as_str()),
                    [table, _, _] => table == "faults",
                    _ => false,
                };
                let is_range = it.value.as_array().is_some_and(|ends| !ends.iter().any(toml::Value::is_str));
                is_setting && (is_range || it.value.is_table())
            };
            let differing = variant.overrides.iter().chain(written.iter().filter(is_sampled));
            settings.extend(differing.filter(|it| keys.insert(it.path.clone())).cloned());
        }
        Self { settings }
    }

    /// Runs and measures one seed of a variant. A run that does not pass leaves its artifact in `artifacts`.
    pub fn run(
        &self,
        simulate: Simulate,
        variants: &[Variant],
        variant: usize,
        request: &RunRequest,
        artifacts: &Path,
    ) -> Result<Row, RunError> {
        let mut outcome =
            Report::of(simulate, request, Wanted { measurements: true, ..Wanted::default() })?.outcome;
        let mut metrics = vec![None; METRICS.len()];
        let mut course = Course::default();
        let mut warnings = Warnings::of_unmeasured(&outcome);
        if let Some(found) = &outcome.measurements {
            let interval_ms = variants[variant].interval_ms;
            let fired = Fired::all(&request.plan, &outcome.hits, found.start + found.duration);
            let run = Run { found, recovery: Recovery::of(found, &fired, interval_ms) };
            warnings = Warnings::of(&request.plan, &outcome, found, &fired, run.recovery);
            warnings.check_start(found, variants[variant].measure_from);
            let value = |metric: &Metric| {
                if warnings.missed < metric.omitted_from { (metric.of)(&run) } else { None }
            };
            metrics = METRICS.iter().map(value).collect();
            if warnings.missed < Missed::Everything {
                course = Course::of(found, &fired, interval_ms);
            }
        }
        // The warning has the message of a vacuous run.
        outcome.violation.take_if(|_| outcome.verdict == Verdict::Vacuous);
        let mut artifact = None;
        if outcome.verdict == Verdict::Fail {
            let line = Line::with_artifact(request, &outcome, artifacts);
            artifact = line.artifact.and_then(|path| Some(path.file_name()?.to_str()?.to_owned()));
        }
        let sampled = settings_of(request);
        let written: Value = toml::from_str(&request.scenario_text).unwrap_or_default();
        let value_of = |setting: &Override| {
            let pointer: String = setting
                .path
                .iter()
                .map(|part| format!("/{}", part.replace('~', "~0").replace('/', "~1")))
                .collect();
            // A plan has the sample of a range and the default of a missing key, but no fraction.
            let exact = written.pointer(&pointer).filter(|it| !it.is_array() && !it.is_object());
            let default = (setting.path[0] == "protocol").then_some(&Value::Bool(true));
            match exact.or(sampled.pointer(&pointer)).or(written.pointer(&pointer)).or(default) {
                Some(nested @ (Value::Array(_) | Value::Object(_))) => nested.to_string().into(),
                value => value.cloned().unwrap_or_default(),
            }
        };
        Ok(Row {
            variant,
            seed: request.seed,
            verdict: outcome.verdict,
            settings: self.settings.iter().map(value_of).collect(),
            metrics,
            course,
            artifact,
            is_faultless: is_faultless(&request.plan, &outcome),
            missed: warnings.missed,
            violation: outcome.violation.map(|it| format!("{}: {}", it.oracle, it.message)),
            warning: warnings.text(),
            digest: format!("0x{}", hex::text(outcome.digest)),
            command: request.command(),
        })
    }

    fn names(&self) -> Vec<String> {
        let mut names = ["variant", "seed", "verdict"].map(str::to_owned).to_vec();
        names.extend(self.settings.iter().map(Override::key));
        names.extend(
            METRICS
                .iter()
                .map(|it| it.name)
                .chain(["violation", "warning", "digest", "command"])
                .map(str::to_owned),
        );
        names
    }

    fn values(row: &Row, variants: &[Variant]) -> Vec<Value> {
        let number = |value: &Option<f64>| match value {
            Some(whole) if whole.fract() == 0.0 => Value::from(*whole as u64),
            other => Value::from(*other),
        };
        let mut values =
            vec![variants[row.variant].name.as_str().into(), row.seed.into(), row.verdict.word().into()];
        let metrics = row.metrics.iter().map(number);
        values.extend(row.settings.iter().cloned().chain(metrics));
        values.extend([
            row.violation.clone().into(),
            row.warning.clone().into(),
            row.digest.as_str().into(),
            row.command.as_str().into(),
        ]);
        values
    }

    /// One flat object per line.
    pub fn json_lines(&self, rows: &[Row], variants: &[Variant]) -> String {
        let names: Vec<Value> = self.names().into_iter().map(Value::from).collect();
        let line = |row| {
            let members =
                names.iter().zip(Self::values(row, variants)).map(|(name, value)| format!("{name}:{value}"));
            format!("{{{}}}\n", members.collect::<Vec<_>>().join(","))
        };
        rows.iter().map(line).collect()
    }

    /// The rows under a header.
    pub fn csv(&self, rows: &[Row], variants: &[Variant]) -> String {
        let header = self.names().into_iter().map(Value::from).collect();
        table::csv([header].into_iter().chain(rows.iter().map(|row| Self::values(row, variants))))
    }
}
