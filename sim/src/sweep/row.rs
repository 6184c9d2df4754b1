//! The result of one run of a sweep, as a row of CSV or JSON Lines.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Variant;
use super::statistics::percentile;
use crate::artifact::RunRequest;
use crate::digest::hex;
use crate::fuzz::Line;
use crate::observer::Measurements;
use crate::outcome::{Outcome, Verdict};
use crate::runner::{RunError, Simulate};
use crate::scenario::{FaultKind, Model, Override};

/// A measured column.
pub(crate) struct Metric {
    pub name: &'static str,
    pub about: &'static str,
    of: fn(&Measurements) -> Option<f64>,
}

fn ms(duration: Duration) -> Option<f64> {
    Some(duration.as_micros() as f64 / 1e3)
}

fn latency(found: &Measurements, percent: usize) -> Option<f64> {
    ms(percentile(&found.latencies, percent)?)
}

/// Rounds to three decimals, which every reader of CSV or JSON gives back exactly.
fn ratio(count: usize, per: f64) -> Option<f64> {
    (per > 0.0).then(|| (count as f64 / per * 1e3).round() / 1e3)
}

pub(crate) const METRICS: [Metric; 16] = [
    Metric { name: "measured_ms", about: "length of the measured period (ms)", of: |it| ms(it.duration) },
    Metric { name: "operations", about: "acknowledged operations", of: |it| Some(it.latencies.len() as f64) },
    Metric {
        name: "failed",
        about: "operations without an acknowledgement",
        of: |it| Some(it.failed as f64),
    },
    Metric {
        name: "throughput",
        about: "acknowledged operations per second",
        of: |it| ratio(it.latencies.len(), it.duration.as_secs_f64()),
    },
    Metric { name: "latency_p50_ms", about: "median latency (ms)", of: |it| latency(it, 50) },
    Metric { name: "latency_p90_ms", about: "p90 latency (ms)", of: |it| latency(it, 90) },
    Metric { name: "latency_p99_ms", about: "p99 latency (ms)", of: |it| latency(it, 99) },
    Metric { name: "latency_max_ms", about: "longest latency (ms)", of: |it| latency(it, 100) },
    Metric {
        name: "longest_outage_ms",
        about: "longest wait of clients without any acknowledgement (ms)",
        of: |it| ms(it.longest_outage),
    },
    Metric { name: "leaderless_ms", about: "time without a leader (ms)", of: |it| ms(it.leaderless) },
    Metric { name: "elections", about: "terms with a candidate", of: |it| Some(it.elections as f64) },
    Metric {
        name: "leader_changes",
        about: "terms with a new leader",
        of: |it| Some(it.leader_changes as f64),
    },
    Metric {
        name: "messages",
        about: "messages of nodes and clients",
        of: |it| Some(it.traffic.messages as f64),
    },
    Metric { name: "bytes", about: "bytes in those messages", of: |it| Some(it.traffic.bytes as f64) },
    Metric { name: "fsyncs", about: "synced writes of all nodes", of: |it| Some(it.traffic.fsyncs as f64) },
    Metric {
        name: "fsyncs_per_operation",
        about: "synced writes per acknowledged operation",
        of: |it| ratio(it.traffic.fsyncs as usize, it.latencies.len() as f64),
    },
];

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
    /// The oracle and the message, if the run did not pass.
    pub violation: Option<String>,
    /// Why the metrics may not mean what they seem to.
    pub warning: Option<String>,
    digest: String,
    pub command: String,
}

/// The faults that replace the ordinary client with one that is made to test an interface.
const TESTING_CLIENTS: [FaultKind; 4] = [
    FaultKind::ClientApi,
    FaultKind::ClientApplication,
    FaultKind::ClientGateway,
    FaultKind::ClientTransactions,
];

/// Returns the reasons to distrust the metrics of a run.
fn warning(request: &RunRequest, outcome: &Outcome, measurements: Option<&Measurements>) -> Option<String> {
    let Some(found) = measurements else {
        return Some(match outcome.verdict {
            Verdict::Fail => "not measured, because an oracle stopped the run".to_owned(),
            _ => {
                "not measured, because the fault phase ended before the cluster was ready; raise phases.safety_ms"
                    .to_owned()
            }
        });
    };
    let workload = &request.plan.configuration.workload;
    let fired = outcome
        .hits
        .iter()
        .filter_map(|hit| Some((hit, request.plan.faults.iter().find(|it| it.id == hit.fault)?)));
    let (of_clients, others): (Vec<_>, Vec<_>) =
        fired.partition(|(_, fault)| TESTING_CLIENTS.contains(&fault.kind()));
    let mut reasons = Vec::new();
    if let Some((_, fault)) = of_clients.first() {
        reasons.push(format!(
            "the clients of {} misbehave on purpose, and not all of their requests are measured",
            fault.kind().id()
        ));
    }
    // A random fault has no time to raise.
    let mut timed =
        others.iter().filter(|(_, fault)| !fault.is_random() && fault.kind() != FaultKind::ClientIdle);
    if let Some((_, fault)) = timed.find(|(hit, _)| Duration::from_millis(hit.at_ms) <= found.ready_at) {
        reasons.push(format!(
            "the fault {} was due before the first leader or the first acknowledgement; raise its at_ms",
            fault.id
        ));
    }
    if let Some(missed) = outcome.violation.as_ref().filter(|_| outcome.verdict == Verdict::Vacuous) {
        reasons.push(missed.message.clone());
    }
    if (1..=found.most_started).contains(&workload.operations) {
        reasons.push(
            "a client ran out of operations before the measured period ended; raise workload.operations"
                .to_owned(),
        );
    }
    if found.is_censored {
        reasons.push(
            "an outage or an operation outlasted the measured period, so its length is a lower bound"
                .to_owned(),
        );
    }
    (!reasons.is_empty()).then(|| reasons.join(". Also, "))
}

/// The settings of a run in the shape of its scenario, with the samples of ranges and the defaults of missing keys.
fn settings_of(request: &RunRequest) -> Value {
    let configuration = &request.plan.configuration;
    let model = Model::of(&request.scenario_file, &request.scenario_text).unwrap_or_default();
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
        variant: usize,
        request: &RunRequest,
        artifacts: &Path,
    ) -> Result<Row, RunError> {
        let (mut outcome, diagnosis, measurements) = crate::diagnosis::measure(simulate, request)?;
        let warning = warning(request, &outcome, measurements.as_ref());
        // As in `run`, a fault without an effect is no failure. A sweep may well begin at a rate of zero.
        if outcome.verdict == Verdict::Vacuous {
            outcome.verdict = Verdict::Pass;
            outcome.violation = None;
        }
        if outcome.verdict == Verdict::Fail {
            Line::with_diagnosed_artifact(request, &outcome, diagnosis.as_ref(), artifacts);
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
            metrics: METRICS.iter().map(|metric| measurements.as_ref().and_then(metric.of)).collect(),
            violation: outcome.violation.map(|it| format!("{}: {}", it.oracle, it.message)),
            warning,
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
        values.extend(row.settings.iter().cloned().chain(row.metrics.iter().map(number)));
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

    /// RFC 4180, with a header. A missing value is an empty field.
    pub fn csv(&self, rows: &[Row], variants: &[Variant]) -> String {
        let field = |value: Value| match value {
            Value::Null => String::new(),
            Value::String(text) if text.contains([',', '"', '\n', '\r']) => {
                format!("\"{}\"", text.replace('"', "\"\""))
            }
            Value::String(text) => text,
            other => other.to_string(),
        };
        let header = self.names().into_iter().map(Value::from).collect();
        let lines = [header].into_iter().chain(rows.iter().map(|row| Self::values(row, variants)));
        lines
            .map(|values: Vec<Value>| values.into_iter().map(field).collect::<Vec<_>>().join(",") + "\n")
            .collect()
    }
}
