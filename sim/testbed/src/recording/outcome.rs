//! The result of a run, which its process sends to the campaign.

use std::collections::{BTreeMap, BTreeSet};

use eraft_testbed_core::comparison::Recorded;
use eraft_testbed_core::digest::{Checkpoint, Trail, hex};
use eraft_testbed_core::verdict::{Verdict, Violation};
use eraft_testbed_core::{RunResult, campaign};
use eraft_testbed_os::stored::Place;
use serde::{Deserialize, Serialize};

use super::behavior::Behavior;
use super::crash::CrashReport;
use crate::plan::{Fault, FaultKind, NodeId, Plan, Switch};
use crate::recording::coverage::Reached;
use crate::recording::property::Property;
use crate::secrets;
use crate::warnings::{Excuse, Level, Levels, Scope, Warning};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub violation: Option<Violation>,
    /// Whether `violation` only says that the run is undecided.
    pub is_undecided: bool,
    pub events: Events,
    /// The faults that began, by their positions in the plan. Those of a script come after the plan's.
    pub hits: BTreeMap<usize, Hit>,
    /// The time at which the script ended and the plan began.
    pub origin_ms: u64,
    /// What power losses have undone and what the script has done.
    pub notes: Vec<Entry>,
    /// What the run has reached, if that was requested.
    pub reached: Reached,
    pub behavior: Behavior,
    /// In a failed run, the time that an outage had lasted, if it exceeds the test's `fault_phase`.
    pub outage_ms: Option<u64>,
    /// The time for which the outage has waited for the workloads, and by which the fault phase has ended later than planned.
    pub outage_wait_ms: u64,
    /// The invocation whose command has failed the run, if one has.
    pub failed_invocation: Option<u32>,
    /// How often the run has used each excuse.
    pub excuses: BTreeMap<Excuse, u64>,
    /// The settings that nodes asked for.
    pub settings: BTreeMap<String, Setting>,
    /// The numbers of operations that started and that succeeded.
    pub operations: (u64, u64),
    /// The same for each kind of operation, such as `read`.
    pub operation_kinds: BTreeMap<String, (u64, u64)>,
    /// In a failed or drawn run, the start time in microseconds and the description of each operation.
    pub calls: Vec<(u64, String)>,
    /// For each assertion, how often it was evaluated and how often it held.
    pub assertions: Vec<(u64, u64)>,
    /// The properties that programs have stated, and the test's commands, by their names.
    pub properties: BTreeMap<String, Property>,
    /// Whether a program has loaded an Antithesis SDK, and so is expected to state properties.
    pub uses_sdk: bool,
    /// The start of each command.
    pub commands: Vec<Entry>,
    pub switches: Vec<Taken>,
    /// The numbers of those after system calls and at instructions, which a passing run reports too.
    pub held: [u64; 2],
    /// The number of disk operations from the start of the plan to the final checks, and the time of the last one in microseconds.
    pub disk_operations: (u64, u64),
    pub crash: CrashReport,
    /// In a failed or replayed run of programs, the real files that it has used.
    pub files: Vec<String>,
    /// In a preparation, all real paths that it has looked up.
    pub visited_paths: Vec<String>,
    pub warnings: BTreeSet<Warning>,
    /// The test's levels of warnings. They reach `merge` through the results of a campaign.
    pub levels: Levels,
    /// Whether the run has continued from a snapshot, which its worker then holds.
    pub is_from_snapshot: bool,
    /// The program that has prevented a snapshot.
    pub uncopyable: Option<String>,
    pub sim_seconds: f64,
    pub core_seconds: f64,
    /// The whole trace or the HTML timeline, if one was requested.
    pub attachment: Vec<u8>,
}

/// A line of a run's story.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub at_us: u64,
    /// Code takes no simulated time, so this count orders a cause and its effects.
    pub order: u64,
    pub text: String,
}

/// A fault as it has happened. Times are in microseconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Hit {
    pub kind: FaultKind,
    /// Whether the fault has had no effect, for example because no sync followed.
    pub is_idle: bool,
    pub nodes: Vec<NodeId>,
    pub text: String,
    pub began: u64,
    /// See [`Entry::order`].
    pub order: u64,
    pub ended: Option<u64>,
}

/// A switch as it has happened. Times are in microseconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Taken {
    pub point: u64,
    pub place: Option<Place>,
    pub hold_us: u64,
    pub node: NodeId,
    pub began: u64,
    /// See [`Entry::order`].
    pub order: u64,
    pub ended: u64,
    pub thread: String,
    /// The system call after which the thread was held back. For a place, its functions once the run has failed.
    pub call: String,
}

impl Taken {
    pub fn switch(&self) -> Switch {
        Switch { point: self.point, place: self.place, hold_us: self.hold_us }
    }

    pub fn describe(&self) -> String {
        format!("{} {}", self.thread, self.predicate())
    }

    /// The description without the thread's name.
    pub fn predicate(&self) -> String {
        let milliseconds = (self.ended - self.began) as f64 / 1e3;
        let word = match self.place {
            None => "after ",
            Some(_) if self.call.is_empty() => "between two system calls",
            Some(_) => "in ",
        };
        format!("is held back for {milliseconds} ms {word}{}", self.call)
    }
}

/// The oracle for a run that exceeds its time limit.
pub(crate) const STUCK: &str = "stuck";
/// The oracle for a program that exceeds its memory limit.
pub(crate) const MEMORY: &str = "memory";

/// Whether a limit has ended a run at a point that depends on the machine, so that its events cannot be compared.
pub(crate) fn is_cut_short(violation: Option<&Violation>, events: &Events) -> bool {
    violation.is_some_and(|it| it.oracle == MEMORY || (it.oracle == STUCK && events.records == 0))
}

/// Whether a failure of this kind can be run again. A run that has exceeded a limit would cost as much again.
pub(crate) fn can_repeat(fingerprint: &str) -> bool {
    ![STUCK, MEMORY, campaign::DETERMINISM].contains(&fingerprint.split(':').next().unwrap_or_default())
}

impl Outcome {
    /// The faults of `plan` that have taken effect.
    pub fn effective_faults<'a>(&self, plan: &'a Plan) -> impl Iterator<Item = &'a Fault> {
        self.hits.iter().filter(|(_, hit)| !hit.is_idle).filter_map(|(place, _)| plan.faults.get(*place))
    }

    /// How long the fault at a position of the plan has lasted. A failure or a program's request for a quiet time may have ended it early.
    pub fn lasted_ms(&self, place: usize) -> Option<u64> {
        let hit = self.hits.get(&place)?;
        let ended = hit.ended.unwrap_or((self.sim_seconds * 1e6).round() as u64);
        Some(ended.saturating_sub(hit.began) / 1_000)
    }

    /// Replaces the values of variables in every text that a report or an artifact may quote. The paths of real files stay,
    /// because the command reads them.
    pub fn hide_secrets(&mut self) {
        self.violation.iter_mut().for_each(hide_secrets_in);
        let entries = self.notes.iter_mut().chain(&mut self.commands).map(|entry| &mut entry.text);
        entries
            .chain(self.hits.values_mut().map(|hit| &mut hit.text))
            .chain(self.calls.iter_mut().map(|(_, call)| call))
            .chain(self.switches.iter_mut().flat_map(|taken| [&mut taken.thread, &mut taken.call]))
            .chain(self.properties.values_mut().map(|property| &mut property.location))
            .chain(&mut self.uncopyable)
            .chain([&mut self.crash.moment])
            .chain(&mut self.crash.unsynced)
            .chain(&mut self.crash.rewritten)
            .chain(&mut self.crash.check_output)
            .chain(self.crash.read_output.iter_mut().flatten())
            .for_each(secrets::hide);
        self.crash.synced = self.crash.synced.iter().map(|file| secrets::hidden(file)).collect();
        let properties = std::mem::take(&mut self.properties).into_iter();
        self.properties = properties.map(|(name, property)| (secrets::hidden(&name), property)).collect();
        let warnings = std::mem::take(&mut self.warnings).into_iter();
        self.warnings = warnings.map(|warning| warning.id.with(warning.text)).collect();
        // A plan that aims a fault at an event has the event's name.
        self.reached.events.retain(|it| secrets::hidden(&it.event.name) == it.event.name);
    }

    /// Whether a warning keeps this run alone from passing.
    pub fn has_undecided_warning(&self) -> bool {
        self.warnings
            .iter()
            .any(|it| it.id.entry().scope == Scope::Run && self.levels.of(it.id) == Level::Undecided)
    }

    /// The exit code of a command that has executed only this run.
    pub fn exit_code(&self) -> u8 {
        let is_open = self.violation.is_none() && self.has_undecided_warning();
        if is_open { Verdict::Undecided } else { self.verdict() }.exit_code()
    }

    pub fn is_cut_short(&self) -> bool {
        is_cut_short(self.violation.as_ref(), &self.events)
    }
}

/// The record of a run's events. A passing run that is not traced has only the first two fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Events {
    #[serde(with = "hex")]
    pub digest: u64,
    pub records: u64,
    pub checkpoints: Vec<Checkpoint>,
    pub trail: Trail,
}

impl Events {
    pub fn recorded(&self) -> Recorded<'_> {
        let Self { digest, records, checkpoints, trail } = self;
        Recorded { digest: *digest, records: *records, checkpoints, trail, tail: &[] }
    }
}

/// The value that was chosen for a setting.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Setting {
    pub position: usize,
    pub text: String,
}

impl RunResult for Outcome {
    fn verdict(&self) -> Verdict {
        match self.violation {
            None => Verdict::Pass,
            Some(_) if self.is_undecided => Verdict::Undecided,
            Some(_) => Verdict::Fail,
        }
    }

    fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    fn digest(&self) -> u64 {
        self.events.digest
    }
}

pub(crate) fn hide_secrets_in(violation: &mut Violation) {
    secrets::hide(&mut violation.message);
    if let Some((oracle, class)) = violation.fingerprint.split_once(':') {
        violation.fingerprint = format!("{oracle}:{}", secrets::hidden(class));
    }
}

/// Creates a violation. Violations with the same `oracle` and `class` count as the same failure when a run is shrunk.
pub(crate) fn violation(oracle: &str, class: &str, message: String) -> Violation {
    let fingerprint = if class.is_empty() { oracle.to_owned() } else { format!("{oracle}: {class}") };
    Violation { oracle: oracle.to_owned(), fingerprint, message }
}
