//! Reads the faults of a scenario: `[[faults]]` at fixed times or triggers, and `[random_faults]` at random times.

use eraft_base::types::NodeId;
use eraft_testbed_core::plural::count;

use super::error::Invalid;
use super::fault::{ActionKind, Hits, Profile, Trigger};
use super::file::{File, KindTable, RandomTable, TimedTable};
use super::hint::nearest_or_all;
use super::parameters::{AT_MS, DURATION_MS, MEAN_INTERVAL_MS, meanings};
use super::reader::{Others, Section};
use super::setting::Setting;
use super::target::Target;
use super::{Cluster, PhasesSettings};
use crate::scenario::places::{self, OPERATORS};

/// A fault at a fixed time or after a trigger.
#[derive(Clone, Debug, PartialEq)]
pub struct TimedFault {
    /// When the fault fires, or when it starts waiting for its trigger.
    pub at_ms: Setting<u64>,
    /// The fault.
    pub profile: Profile,
}

/// Faults of one kind at random times.
#[derive(Clone, Debug, PartialEq)]
pub struct RandomFault {
    /// The mean time between two faults, which is sampled once per run.
    pub mean_interval_ms: Setting<u64>,
    /// The fraction of the faults that fire twice.
    pub twice: Setting<f64>,
    /// The possible forms of the fault, which are sampled for each occurrence.
    pub profile: Profile,
}

/// Faults at random times.
#[derive(Clone, Debug, PartialEq)]
pub struct RandomFaults {
    /// Whether each run has only a random half of the kinds.
    pub subset: bool,
    /// The kinds.
    pub kinds: Vec<RandomFault>,
}

/// The parties that the faults of a scenario can name.
pub(super) struct Known<'a> {
    /// The smallest cluster that a seed can generate.
    cluster: &'a Cluster,
    /// The most spare nodes that a seed can generate.
    spares_max: u64,
    /// The number of clients that a fault can target.
    clients: u64,
    /// The number of operators that a fault can target.
    operators: u64,
}

impl<'a> Known<'a> {
    /// `smallest` is the smallest cluster of `file`.
    pub(super) fn of(file: &File, smallest: &'a Cluster) -> Self {
        // In a scenario without random faults every fault has to be delivered, so every run needs the clients that are hit.
        let sure =
            |number: &Setting<u64>| if file.random_faults.is_some() { number.high() } else { number.low() };
        Self {
            cluster: smallest,
            spares_max: file.cluster.spares.high(),
            clients: sure(&file.workload.clients),
            operators: sure(&file.operators.operators),
        }
    }

    /// Returns an error unless some runs can have faults of this kind.
    fn check_possible(&self, kind: ActionKind) -> Result<(), String> {
        let with_spares = Cluster { spares: self.spares_max, ..self.cluster.clone() };
        kind.check_cluster(self.cluster).or_else(|_| kind.check_cluster(&with_spares))
    }

    /// Whether there is a client or operator with this number.
    fn has_client(&self, number: u64) -> bool {
        number <= self.clients || (OPERATORS + 1..=OPERATORS + self.operators).contains(&number)
    }
}

/// Reads `[[faults]]`.
pub(super) fn read_timed(
    root: &Section<'_>,
    known: &Known<'_>,
    phases: &PhasesSettings,
) -> Result<Vec<TimedFault>, Invalid> {
    root.tables("faults")?.iter().map(|section| read_one_timed(section, known, phases)).collect()
}

pub(super) fn read_one_timed(
    section: &Section<'_>,
    known: &Known<'_>,
    phases: &PhasesSettings,
) -> Result<TimedFault, Invalid> {
    let TimedTable { action, at_ms, after, within_ms, target } =
        section.read(Others::Keys(&ActionKind::all_parameters()))?;
    let Some(action) = action else {
        return Err(
            section.error("action", "missing: expected a fault id; `cargo sim list` shows all faults")
        );
    };
    let kind = section.meaning("action", &action, &ActionKind::ALL.map(|kind| (kind.id(), kind)))?;
    if at_ms.is_none() && after.is_none() {
        return Err(section.error("at_ms", "missing: a fault needs a time (`at_ms`) or a trigger (`after`)"));
    }
    let at_ms = AT_MS.or_default(at_ms).map_err(|invalid| section.place(invalid))?;
    if at_ms.high() >= phases.safety_ms.low() {
        let (at, end) = (at_ms.high(), phases.safety_ms.low());
        let message = format!("{at} ms is too late: the fault phase ends at {end} ms (`phases.safety_ms`)");
        return Err(section.error("at_ms", message));
    }
    let mut profile = Profile::read(section, kind, &target.0, within_ms, false)?;
    profile.after = vec![after];
    check_after(section, &profile, known.cluster)?;
    if profile.duration_ms.is_none() && kind.has_duration() && !kind.may_last() {
        return Err(section.error("duration_ms", format!("missing: {kind} needs a duration")));
    }
    profile.targets = vec![timed_target(section, &profile, known)?];
    Ok(TimedFault { at_ms, profile })
}

/// Returns the target of an entry of `[[faults]]`, where a list such as `["n1", "n3"]` is a single target.
fn timed_target(section: &Section<'_>, profile: &Profile, known: &Known<'_>) -> Result<Target, Invalid> {
    let kind = profile.kind;
    let target = match profile.targets.as_slice() {
        [] => profile.default_target().ok_or_else(|| {
            section.error("target", format!("missing: {kind} needs a target, such as \"leader\""))
        })?,
        [one] => one.clone(),
        several => {
            let joined = several.iter().map(ToString::to_string).collect::<Vec<_>>().join("+");
            let mixed = |_| section.error("target", format!("`{joined}` mixes roles, nodes or clients"));
            Target::parse(&joined).map_err(mixed)?
        }
    };
    if target == Target::There && profile.after == [None] {
        return Err(section.error("target", "`there` is the node of the trigger, so it requires `after`"));
    }
    let (hit, other) = if target.is_client() { (Hits::Clients, "nodes") } else { (Hits::Nodes, "clients") };
    if kind.hits() != hit && kind.hits() != Hits::Parties {
        let found = if target.is_client() { "clients" } else { "nodes" };
        return Err(section.error("target", format!("{kind} targets {other}, not {found}")));
    }
    let is_one_node = matches!(&target, Target::Nodes(nodes) if nodes.len() < 2)
        || matches!(target, Target::Leader | Target::Follower | Target::Random | Target::There);
    if matches!(kind, ActionKind::NetCutLink | ActionKind::NetBadLink) && is_one_node {
        return Err(section.error("target", format!("{kind} needs both ends of a link, such as \"n1+n2\"")));
    }
    check_target(section, &target, known)?;
    kind.check_cluster(known.cluster).map_err(|why| section.error("action", why))?;
    Ok(target)
}

/// Rejects a target that does not exist. Nodes and groups must exist in every run. Clients must exist in at least one
/// run, or in every run if the scenario has no random faults.
fn check_target(section: &Section<'_>, target: &Target, known: &Known<'_>) -> Result<(), Invalid> {
    let groups = places::of(known.cluster);
    let in_cluster = || format!("in {}", places::described(known.cluster));
    let missing = match target {
        Target::Nodes(nodes) => {
            let is_known = |number: &u64| groups.iter().any(|(_, ids)| ids.contains(&NodeId(*number)));
            let missing = nodes.iter().find(|number| !is_known(number));
            missing.map(|number| (places::name(NodeId(*number)), in_cluster()))
        }
        Target::Of(_, place) => {
            let is_known = groups.iter().any(|(known, _)| known == place);
            (!is_known).then(|| (place.to_string(), in_cluster()))
        }
        Target::Clients(numbers) => {
            let missing = numbers.iter().find(|number| !known.has_client(**number));
            let among = |number: u64| match number > OPERATORS {
                true => format!("among {}", count(known.operators, "operator")),
                false => format!("among {}", count(known.clients, "client")),
            };
            missing.map(|number| (places::client_name(*number), among(*number)))
        }
        _ => None,
    };
    match missing {
        Some((name, where_not)) => Err(section.error("target", format!("there is no {name} {where_not}"))),
        None => Ok(()),
    }
}

/// Rejects `within_ms` without a trigger, and triggers that cannot happen in the cluster.
fn check_after(section: &Section<'_>, profile: &Profile, cluster: &Cluster) -> Result<(), Invalid> {
    if section.has("within_ms") && profile.after.iter().all(Option::is_none) {
        return Err(section.error("within_ms", "is the delay after a trigger, so it requires `after`"));
    }
    let mut triggers = profile.after.iter().flatten();
    match triggers.find(|trigger| trigger.is_of_shards() && cluster.groups == 0) {
        Some(trigger) => {
            Err(section.error("after", format!("`{}` needs groups that serve shards", trigger.word())))
        }
        None => Ok(()),
    }
}

/// Reads `[random_faults]`.
pub(super) fn read_random(root: &Section<'_>, known: &Known<'_>) -> Result<Option<RandomFaults>, Invalid> {
    let Some(section) = root.open("random_faults") else { return Ok(None) };
    let table: RandomTable = section.read(Others::Keys(&ActionKind::ALL.map(ActionKind::id)))?;
    let kinds =
        matching_kinds(&section, &table.kinds.map_or_else(|| vec!["*".to_owned()], |kinds| kinds.0), known)?;
    let interval =
        MEAN_INTERVAL_MS.or_default(table.mean_interval_ms).map_err(|invalid| section.place(invalid))?;
    let duration = DURATION_MS.or_default(table.duration_ms).map_err(|invalid| section.place(invalid))?;
    for kind in ActionKind::ALL {
        if section.has(kind.id()) && !kinds.contains(&kind) {
            return Err(section.error(kind.id(), "is not among `kinds`"));
        }
    }
    let read = |kind: ActionKind| read_one_random(&section, kind, &interval, &duration, known);
    let kinds = kinds.into_iter().map(read).collect::<Result<_, _>>()?;
    Ok(Some(RandomFaults { subset: table.subset, kinds }))
}

fn read_one_random(
    random: &Section<'_>,
    kind: ActionKind,
    interval: &Setting<u64>,
    duration: &Setting<u64>,
    known: &Known<'_>,
) -> Result<RandomFault, Invalid> {
    let section = random.table(kind.id());
    let table: KindTable = section.read(Others::Keys(&ActionKind::all_parameters()))?;
    let mut profile = Profile::read(&section, kind, &table.target.0, table.within_ms, true)?;
    if kind.has_duration() {
        profile.duration_ms.get_or_insert_with(|| duration.clone());
    }
    if profile.targets.is_empty() {
        profile.targets = kind.random_targets().to_vec();
    }
    profile.targets.iter().try_for_each(|target| check_target(&section, target, known))?;
    let with_time: Vec<(&str, Option<Trigger>)> = std::iter::once(("time", None))
        .chain(Trigger::WORDS.map(|(word, trigger)| (word, Some(trigger))))
        .collect();
    if let Some(after) = table.after {
        profile.after = meanings(&section, "after", &after.0, &with_time)?;
    }
    check_after(&section, &profile, known.cluster)?;
    let interval = MEAN_INTERVAL_MS.or_default(table.mean_interval_ms.or_else(|| Some(interval.clone())));
    let twice = super::parameters::TWICE.or_default(table.twice).map_err(|invalid| section.place(invalid))?;
    Ok(RandomFault { mean_interval_ms: interval.map_err(|invalid| section.place(invalid))?, twice, profile })
}

/// Returns the kinds that match `patterns`, such as `net.*`, and are possible in the cluster.
fn matching_kinds(
    section: &Section<'_>,
    patterns: &[String],
    known: &Known<'_>,
) -> Result<Vec<ActionKind>, Invalid> {
    for pattern in patterns {
        if !ActionKind::ALL.iter().any(|kind| matches(pattern, *kind)) {
            let hint = nearest_or_all(pattern, &ActionKind::ALL.map(ActionKind::id));
            return Err(section.error("kinds", format!("unknown fault `{pattern}`{hint}")));
        }
        let named = ActionKind::ALL.into_iter().filter(|kind| matches(pattern, *kind));
        let results: Vec<_> = named.map(|kind| known.check_possible(kind)).collect();
        if results.iter().all(Result::is_err)
            && let Some(Err(why)) = results.into_iter().next()
        {
            return Err(section.error("kinds", why));
        }
    }
    let named = |kind: &ActionKind| patterns.iter().any(|pattern| matches(pattern, *kind));
    let possible = |kind: &ActionKind| known.check_possible(*kind).is_ok();
    Ok(ActionKind::ALL.into_iter().filter(possible).filter(named).collect())
}

fn matches(pattern: &str, kind: ActionKind) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => kind.id().starts_with(prefix) && !kind.is_opt_in(),
        None => kind.id() == pattern,
    }
}
