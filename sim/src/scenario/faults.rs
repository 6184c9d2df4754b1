//! The faults of a scenario: `[[faults]]` at fixed times or triggers, and `[random_faults]` at random times.

use eraft::types::NodeId;

use super::fault::{Action, Direction, FaultKind, Hits, RotStore, Shape, Stores, Trigger};
use super::hint::nearest_or_all;
use super::parameters::{
    AT_MS, BYTES_PER_SECOND, DELAY_MS, DURATION_MS, FACTOR, JUMP_MS, MEAN_INTERVAL_MS, RATE, SET_BACK_MS,
    SPEED, WITHIN_MS,
};
use super::reader::{ScenarioError, Section};
use super::setting::Setting;
use super::target::Target;
use super::{Cluster, PhasesSettings};
use crate::plural::count;
use crate::scenario::places::{self, OPERATORS};

/// The possible forms of a fault of one kind. In `[[faults]]` most parameters have a single value, in `[random_faults]`
/// a set.
#[derive(Clone, Debug, PartialEq)]
pub struct Profile {
    /// The kind.
    pub kind: FaultKind,
    /// The possible targets.
    pub targets: Vec<Target>,
    /// The triggers that it may wait for; `None` is no trigger, only its time.
    pub after: Vec<Option<Trigger>>,
    /// The time from the trigger to the fault.
    pub within_ms: Setting<u64>,
    /// How long it lasts; `None`: until another event ends it.
    pub duration_ms: Option<Setting<u64>>,
    /// For net.loss, net.duplicate and net.reorder.
    pub rate: Setting<f64>,
    /// For net.delay and net.reorder.
    pub delay_ms: Setting<u64>,
    /// For net.slow.
    pub bytes_per_second: Setting<u64>,
    /// For disk.slow: every operation takes this many times as long.
    pub factor: Setting<u64>,
    /// For clock.skew: the speed of the clock, 1 being normal.
    pub speed: Setting<f64>,
    /// For clock.jump and clock.set_back.
    pub jump_ms: Setting<u64>,
    /// For disk.bitrot.
    pub rots: Vec<RotStore>,
    /// For disk.full and disk.io_error.
    pub stores: Vec<Stores>,
    /// For faults that affect links.
    pub directions: Vec<Direction>,
    /// For net.partition.
    pub shapes: Vec<Shape>,
    /// For net.partition: whether clients are cut off from the target too. Both values if the scenario leaves it open.
    pub clients: Vec<bool>,
}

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
    /// The mean time between two faults; drawn once per run.
    pub mean_interval_ms: Setting<u64>,
    /// The fault; drawn for each one.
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

pub(super) const PARAMETER_KEYS: &[&str] = &[
    "duration_ms",
    "rate",
    "delay_ms",
    "bytes_per_second",
    "factor",
    "speed",
    "jump_ms",
    "store",
    "direction",
    "shape",
    "clients",
];

impl Profile {
    fn read(
        section: &Section<'_>,
        kind: FaultKind,
        duration: Option<Setting<u64>>,
    ) -> Result<Self, ScenarioError> {
        for key in PARAMETER_KEYS {
            if section.has(key) && !kind.parameters().contains(key) {
                let known = [&["target"], kind.parameters()].concat().join(", ");
                return Err(section.error(key, format!("says nothing about {kind}; it has: {known}")));
            }
        }
        let default_duration = duration.filter(|_| kind.parameters().contains(&"duration_ms"));
        Ok(Self {
            kind,
            targets: read_targets(section)?,
            after: vec![None],
            within_ms: WITHIN_MS.read(section)?,
            duration_ms: DURATION_MS.said(section)?.or(default_duration),
            rate: RATE.read(section)?,
            delay_ms: DELAY_MS.read(section)?,
            bytes_per_second: BYTES_PER_SECOND.read(section)?,
            factor: FACTOR.read(section)?,
            speed: SPEED.read(section)?,
            jump_ms: if kind == FaultKind::ClockSetBack { SET_BACK_MS } else { JUMP_MS }.read(section)?,
            shapes: read_words(section, "shape", &Shape::WORDS)?.unwrap_or(vec![Shape::Symmetric]),
            rots: match kind {
                FaultKind::DiskBitrot => read_words(section, "store", &RotStore::WORDS)?,
                _ => None,
            }
            .unwrap_or(RotStore::WORDS.map(|(_, store)| store).to_vec()),
            stores: match kind {
                FaultKind::DiskBitrot => None,
                _ => read_words(section, "store", &Stores::WORDS)?,
            }
            .unwrap_or(vec![Stores::Both]),
            directions: read_words(section, "direction", &Direction::WORDS)?.unwrap_or(vec![Direction::Both]),
            clients: section.flag("clients")?.map_or_else(|| vec![false], |clients| vec![clients]),
        })
    }

    /// Builds the action from one set of sampled parameters.
    pub fn action(&self, numbers: Numbers) -> Action {
        let Numbers { rate, delay_ms, bytes_per_second, factor, speed, jump_ms, rot, stores, shape, clients } =
            numbers;
        match self.kind {
            FaultKind::NetLoss => Action::NetLoss { rate },
            FaultKind::NetDelay => Action::NetDelay { delay_ms },
            FaultKind::NetReorder => Action::NetReorder { rate, delay_ms },
            FaultKind::NetDuplicate => Action::NetDuplicate { rate },
            FaultKind::NetPartition => Action::NetPartition { shape, clients },
            FaultKind::NetSlow => Action::NetSlow { bytes_per_second },
            FaultKind::NetReset => Action::NetReset,
            FaultKind::NetForgotten => Action::NetForgotten,
            FaultKind::NodeKill => Action::NodeKill,
            FaultKind::NodeRestart => Action::NodeRestart,
            FaultKind::NodeCrash => Action::NodeCrash,
            FaultKind::NodeCrashAll => Action::NodeCrashAll,
            FaultKind::NodePause => Action::NodePause,
            FaultKind::DiskTorn => Action::DiskTorn,
            FaultKind::DiskSlow => Action::DiskSlow { factor },
            FaultKind::DiskStall => Action::DiskStall,
            FaultKind::DiskFull => Action::DiskFull { stores },
            FaultKind::DiskIoError => Action::DiskIoError { stores },
            FaultKind::ClockSkew => Action::ClockSkew { speed },
            FaultKind::ClockJump => Action::ClockJump { jump_ms },
            FaultKind::ClockSetBack => Action::ClockSetBack { jump_ms },
            FaultKind::ClientCrash => Action::ClientCrash,
            FaultKind::ClientPause => Action::ClientPause,
            FaultKind::DiskBitrot => Action::DiskBitrot { store: rot },
            FaultKind::DiskReplaced => Action::DiskReplaced,
            FaultKind::OpsTransfer => Action::OpsTransfer,
            FaultKind::OpsMembers => Action::OpsMembers,
            FaultKind::OpsJoin => Action::OpsJoin,
            FaultKind::OpsLeave => Action::OpsLeave,
            FaultKind::OpsMove => Action::OpsMove,
            FaultKind::OpsUnpin => Action::OpsUnpin,
            FaultKind::OpsRollback => Action::OpsRollback,
            FaultKind::OpsOtherList => Action::OpsOtherList,
            FaultKind::OpsNoMount => Action::OpsNoMount,
            FaultKind::OpsOtherGroup => Action::OpsOtherGroup,
            FaultKind::OpsRecover => Action::OpsRecover,
            FaultKind::OpsOtherCluster => Action::OpsOtherCluster,
        }
    }
}

/// One value of each parameter; an action takes those that it needs.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub struct Numbers {
    pub rate: f64,
    pub delay_ms: u64,
    pub bytes_per_second: u64,
    pub factor: u64,
    pub speed: f64,
    pub jump_ms: u64,
    pub rot: RotStore,
    pub stores: Stores,
    pub shape: Shape,
    pub clients: bool,
}

/// The values for the words of `key`; `None` if the key is missing.
fn read_words<T: Copy>(
    section: &Section<'_>,
    key: &str,
    known: &[(&'static str, T)],
) -> Result<Option<Vec<T>>, ScenarioError> {
    let Some(words) = section.texts(key)? else { return Ok(None) };
    if words.is_empty() {
        return Err(section.error(key, "the list is empty"));
    }
    let value = |word: &str| {
        let found = known.iter().find(|(known, _)| *known == word).map(|(_, value)| *value);
        found.ok_or_else(|| {
            let names: Vec<&str> = known.iter().map(|(word, _)| *word).collect();
            section.error(key, format!("unknown value `{word}`{}", nearest_or_all(word, &names)))
        })
    };
    words.into_iter().map(value).collect::<Result<_, _>>().map(Some)
}

/// Reads `target`. In `[[faults]]` a list is one target (`["n1", "n3"]`); in `[random_faults]` it is a choice of targets.
fn read_targets(section: &Section<'_>) -> Result<Vec<Target>, ScenarioError> {
    let words = section.texts("target")?.unwrap_or_default();
    words.into_iter().map(|word| Target::parse(word).map_err(|why| section.error("target", why))).collect()
}

/// The parties that the faults of a scenario can name.
pub(super) struct Known<'a> {
    /// The smallest of the clusters that may be drawn.
    pub(super) cluster: &'a Cluster,
    /// The number of clients that may be hit.
    pub(super) clients: u64,
    /// The number of operators that may be hit.
    pub(super) operators: u64,
}

impl Known<'_> {
    /// Whether there is a client or operator with this number.
    fn has_client(&self, number: u64) -> bool {
        number <= self.clients || (OPERATORS + 1..=OPERATORS + self.operators).contains(&number)
    }
}

pub(super) const TIMED_KEYS: &[&str] = &["at_ms", "after", "within_ms", "action", "target"];

/// Reads `[[faults]]`.
pub(super) fn read_timed(
    root: &Section<'_>,
    known: &Known<'_>,
    phases: &PhasesSettings,
) -> Result<Vec<TimedFault>, ScenarioError> {
    let keys = [TIMED_KEYS, PARAMETER_KEYS].concat();
    root.sections("faults", &keys)?.iter().map(|section| read_one_timed(section, known, phases)).collect()
}

fn read_one_timed(
    section: &Section<'_>,
    known: &Known<'_>,
    phases: &PhasesSettings,
) -> Result<TimedFault, ScenarioError> {
    let kinds = FaultKind::ALL.map(|kind| (kind.id(), kind));
    let Some(kind) = section.word("action", &kinds)? else {
        return Err(
            section.error("action", "missing: expected a fault id; `cargo sim list` shows all faults")
        );
    };
    let at_ms = AT_MS.said(section)?;
    let after = section.word("after", &Trigger::WORDS)?;
    if at_ms.is_none() && after.is_none() {
        return Err(section.error("at_ms", "missing: a fault needs a time (`at_ms`) or a trigger (`after`)"));
    }
    let at_ms = at_ms.unwrap_or(AT_MS.default);
    if at_ms.high() >= phases.safety_ms.low() {
        let (at, end) = (at_ms.high(), phases.safety_ms.low());
        let message = format!("{at} ms is too late: the fault phase ends at {end} ms (`phases.safety_ms`)");
        return Err(section.error("at_ms", message));
    }
    let mut profile = Profile::read(section, kind, None)?;
    profile.after = vec![after];
    check_after(section, &profile, known.cluster)?;
    if profile.duration_ms.is_none() && kind.parameters().contains(&"duration_ms") && !kind.may_last() {
        return Err(section.error("duration_ms", format!("missing: {kind} needs a duration")));
    }
    profile.targets = vec![timed_target(section, &profile, known)?];
    Ok(TimedFault { at_ms, profile })
}

/// The one target of a fault at a named moment.
fn timed_target(
    section: &Section<'_>,
    profile: &Profile,
    known: &Known<'_>,
) -> Result<Target, ScenarioError> {
    let kind = profile.kind;
    let target = match profile.targets.as_slice() {
        [] if matches!(kind, FaultKind::NodeCrashAll | FaultKind::NodeRestart) => Target::All,
        [] if profile.shapes == [Shape::Ring] => Target::All,
        [] if kind.is_operation() => Target::Random,
        [] => {
            return Err(
                section.error("target", format!("missing: {kind} needs a target, such as \"leader\""))
            );
        }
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
    check_target(section, &target, known)?;
    if let Err(why) = possible(kind, known.cluster) {
        return Err(section.error("action", why));
    }
    Ok(target)
}

/// Refuses a target that does not exist. Nodes and groups must exist in every run; clients in some run, or in every run
/// of a script.
fn check_target(section: &Section<'_>, target: &Target, known: &Known<'_>) -> Result<(), ScenarioError> {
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

/// Refuses `within_ms` without a trigger, and triggers that cannot happen in the cluster.
fn check_after(section: &Section<'_>, profile: &Profile, cluster: &Cluster) -> Result<(), ScenarioError> {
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

pub(super) const RANDOM_KEYS: &[&str] = &["kinds", "subset", "mean_interval_ms", "duration_ms"];
pub(super) const KIND_KEYS: &[&str] = &["mean_interval_ms", "target", "after", "within_ms"];

/// Reads `[random_faults]`.
pub(super) fn read_random(
    root: &Section<'_>,
    known: &Known<'_>,
) -> Result<Option<RandomFaults>, ScenarioError> {
    if !root.has("random_faults") {
        return Ok(None);
    }
    let ids = FaultKind::ALL.map(FaultKind::id);
    let section = root.section("random_faults", &[RANDOM_KEYS, &ids].concat())?;
    let patterns = section.texts("kinds")?.unwrap_or(vec!["*"]);
    let kinds = matching_kinds(&section, &patterns, known.cluster)?;
    let interval = MEAN_INTERVAL_MS.read(&section)?;
    let duration = DURATION_MS.read(&section)?;
    for kind in FaultKind::ALL {
        if section.has(kind.id()) && !kinds.contains(&kind) {
            return Err(section.error(kind.id(), "is not among `kinds`"));
        }
    }
    let read = |kind: FaultKind| read_one_random(&section, kind, &interval, &duration, known);
    let kinds = kinds.into_iter().map(read).collect::<Result<_, _>>()?;
    Ok(Some(RandomFaults { subset: section.flag("subset")?.unwrap_or(false), kinds }))
}

fn read_one_random(
    random: &Section<'_>,
    kind: FaultKind,
    interval: &Setting<u64>,
    duration: &Setting<u64>,
    known: &Known<'_>,
) -> Result<RandomFault, ScenarioError> {
    let section = random.section(kind.id(), &[KIND_KEYS, PARAMETER_KEYS].concat())?;
    let mut profile = Profile::read(&section, kind, Some(duration.clone()))?;
    if profile.targets.is_empty() {
        profile.targets = default_targets(kind);
    }
    profile.targets.iter().try_for_each(|target| check_target(&section, target, known))?;
    if kind == FaultKind::NetPartition && !section.has("shape") {
        profile.shapes = Shape::WORDS.map(|(_, shape)| shape).to_vec();
    }
    if kind.parameters().contains(&"direction") && !section.has("direction") {
        profile.directions = Direction::WORDS.map(|(_, direction)| direction).to_vec();
    }
    if matches!(kind, FaultKind::DiskFull | FaultKind::DiskIoError) && !section.has("store") {
        profile.stores = Stores::WORDS.map(|(_, stores)| stores).to_vec();
    }
    if kind == FaultKind::NetPartition && !section.has("clients") {
        profile.clients = vec![false, true];
    }
    let with_time: Vec<(&str, Option<Trigger>)> = std::iter::once(("time", None))
        .chain(Trigger::WORDS.map(|(word, trigger)| (word, Some(trigger))))
        .collect();
    if let Some(after) = read_words(&section, "after", &with_time)? {
        profile.after = after;
    }
    check_after(&section, &profile, known.cluster)?;
    Ok(RandomFault {
        mean_interval_ms: MEAN_INTERVAL_MS.said(&section)?.unwrap_or_else(|| interval.clone()),
        profile,
    })
}

fn default_targets(kind: FaultKind) -> Vec<Target> {
    match kind {
        kind if kind.is_operation() => vec![Target::Random],
        FaultKind::NodeCrashAll => vec![Target::All],
        FaultKind::NodeRestart => vec![Target::Random, Target::All],
        FaultKind::NetLoss | FaultKind::NetDelay | FaultKind::NetReorder => {
            vec![Target::All, Target::Leader, Target::Random, Target::Client]
        }
        // Clients' requests are never duplicated.
        FaultKind::NetDuplicate => vec![Target::All, Target::Leader, Target::Random],
        FaultKind::NetPartition => vec![Target::Leader, Target::Minority, Target::Random, Target::Client],
        FaultKind::NetSlow | FaultKind::NetReset | FaultKind::NetForgotten => {
            vec![Target::Leader, Target::Random, Target::Client]
        }
        FaultKind::OpsTransfer => vec![Target::Follower, Target::Random],
        FaultKind::DiskFull | FaultKind::DiskIoError => vec![Target::Leader, Target::Follower],
        FaultKind::ClockSkew => vec![Target::Leader, Target::Follower, Target::Minority, Target::All],
        FaultKind::ClientCrash | FaultKind::ClientPause => vec![Target::Client],
        _ => vec![Target::Leader, Target::Follower, Target::Random, Target::Minority],
    }
}

/// The kinds that `patterns` name, as far as the cluster can have them; `net.*` names a group.
fn matching_kinds(
    section: &Section<'_>,
    patterns: &[&str],
    cluster: &Cluster,
) -> Result<Vec<FaultKind>, ScenarioError> {
    for pattern in patterns {
        if !FaultKind::ALL.iter().any(|kind| matches(pattern, *kind)) {
            let hint = nearest_or_all(pattern, &FaultKind::ALL.map(FaultKind::id));
            return Err(section.error("kinds", format!("unknown fault `{pattern}`{hint}")));
        }
        let named = FaultKind::ALL.into_iter().filter(|kind| matches(pattern, *kind));
        let results: Vec<_> = named.map(|kind| possible(kind, cluster)).collect();
        if results.iter().all(Result::is_err)
            && let Some(Err(why)) = results.into_iter().next()
        {
            return Err(section.error("kinds", why));
        }
    }
    let named = |kind: &FaultKind| patterns.iter().any(|pattern| matches(pattern, *kind));
    let possible = |kind: &FaultKind| possible(*kind, cluster).is_ok();
    Ok(FaultKind::ALL.into_iter().filter(possible).filter(named).collect())
}

/// Whether `kind` can happen in the cluster, or what it needs.
fn possible(kind: FaultKind, cluster: &Cluster) -> Result<(), String> {
    if kind.is_operation() && cluster.groups == 0 {
        return Err(format!("{kind} needs groups that serve shards"));
    }
    if kind == FaultKind::OpsMembers && cluster.spares == 0 {
        return Err(format!("{kind} needs `spares` in [cluster]: machines that may become members"));
    }
    if (kind == FaultKind::OpsNoMount || kind.is_opt_in()) && cluster.spares > 0 {
        return Err(format!("{kind} needs a fixed membership: `spares` must be 0"));
    }
    if kind == FaultKind::OpsOtherGroup && cluster.ctrlers > 0 {
        return Err(format!("{kind} needs a standalone group: `ctrlers` must be 0"));
    }
    Ok(())
}

fn matches(pattern: &str, kind: FaultKind) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => kind.id().starts_with(prefix) && !kind.is_opt_in(),
        None => kind.id() == pattern,
    }
}
