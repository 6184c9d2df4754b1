//! Composes a scenario for each seed: a few entries of the catalogues, and the smallest cluster that they need.
//!
//! The result is the text of an ordinary scenario, so an artifact of its run is complete.

mod needs;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use eraft_env::random::{Draw, Draws};
use eraft_sim_pure::oracles::{
    ADMIN_COPIES, BOUNDARY_PREMISES, DRIVER_PREMISES, FENCING_GUARDS, KV_MODEL, RAFT_PREMISES,
    RESOURCE_RETRIES, SHARD_PREMISES, TXN_FAIRNESS, WATCH_LAST_WRITE,
};
use toml::{Table, Value};

use super::fault::{Need, Requirement};
use super::{ActionKind, Catalogue, Override, Scenario, ScenarioError, Trigger, Variable};

/// The key with which a scenario asks to be composed.
const KEY: &str = "compose";
/// A run draws one of these numbers of entries from each catalogue.
const COUNTS: [(Catalogue, &[u64]); 3] = [
    (Catalogue::Workload, &[0, 0, 1, 1, 1, 2]),
    (Catalogue::Operation, &[0, 1, 2, 2, 3]),
    (Catalogue::Fault, &[2, 3, 4]),
];
/// The share of the entries that may wait for an event, such as an election.
const TRIGGERED_SHARE: f64 = 0.5;
/// The share of the workloads and operators' actions that often run twice concurrently.
const TWICE_SHARE: f64 = 0.3;
/// The share of the runs after whose faults all nodes work again, and not only a majority.
const HEALED_SHARE: f64 = 0.4;
/// The oracles that every run checks besides the usual ones.
const PREMISES: [&str; 6] =
    [KV_MODEL, RAFT_PREMISES, DRIVER_PREMISES, BOUNDARY_PREMISES, SHARD_PREMISES, RESOURCE_RETRIES];
/// The oracles that add a workload of their own, and the share of the runs that have each.
const WITH_WORKLOAD: [&str; 4] = [TXN_FAIRNESS, WATCH_LAST_WRITE, FENCING_GUARDS, ADMIN_COPIES];
const WITH_WORKLOAD_SHARE: f64 = 0.3;
/// The file's own settings may contradict a draw, which is then repeated this often.
const ATTEMPTS: u64 = 100;

/// The scenario of one seed.
#[derive(Clone, Debug, PartialEq)]
pub struct Composed {
    pub text: String,
    pub scenario: Scenario,
}

impl Composed {
    /// Composes the run of `seed` for the scenario `written`, whose `text` is in `file`. Its own settings take precedence.
    /// If they contradict all draws of this seed, it gets those of seed 0.
    pub fn new(written: &Scenario, file: &str, text: &str, seed: u64) -> Self {
        let compose = |seed| Self::attempt(written, file, text, seed);
        compose(seed).or_else(|_| compose(0)).expect("the parser has composed seed 0")
    }

    /// Fails if the scenario's own settings contradict every draw of `seed`.
    pub(super) fn attempt(
        written: &Scenario,
        file: &str,
        text: &str,
        seed: u64,
    ) -> Result<Self, ScenarioError> {
        let mut own: Table = text.parse().unwrap_or_default();
        own.remove(KEY);
        // The command that repeats the run needs these lines.
        let records = Override::records_of(text);
        let attempt = |number| {
            let draws = Draws::new(seed, "compose");
            let mut table = drawn(
                written,
                &entries(&mut draws.draw("entries", number, 0)),
                draws.draw("settings", number, 0),
            );
            merge(&mut table, &own);
            let plain = Scenario::parse(file, &table.to_string())?;
            for variation in Variable::of(plain, table.clone()).overrides(seed) {
                merge(&mut table, &variation.as_table());
            }
            merge(&mut table, &own);
            let text = format!("{records}{table}");
            Scenario::parse(file, &text).map(|scenario| Self { text, scenario })
        };
        (1..ATTEMPTS).fold(attempt(0), |earlier, number| earlier.or_else(|_| attempt(number)))
    }
}

/// Draws entries that can all meet each other, with those that they need.
fn entries(draw: &mut Draw) -> BTreeSet<ActionKind> {
    let mut counts = COUNTS.map(|(catalogue, counts)| (catalogue, draw.pick(counts).copied().unwrap_or(0)));
    // An entry that excludes many others would be rare if it always came last.
    draw.shuffle(&mut counts);
    let mut entries = BTreeSet::new();
    for catalogue in counts.into_iter().flat_map(|(catalogue, count)| (0..count).map(move |_| catalogue)) {
        let fits = |kind: &ActionKind| {
            let meets_all = |new: ActionKind| entries.iter().all(|known| new.can_meet(*known));
            kind.catalogue() == catalogue && !entries.contains(kind) && with_companions(*kind).all(meets_all)
        };
        let candidates = Vec::from_iter(ActionKind::ALL.into_iter().filter(fits));
        entries.extend(draw.pick(&candidates).into_iter().flat_map(|kind| with_companions(*kind)));
    }
    entries
}

fn with_companions(kind: ActionKind) -> impl Iterator<Item = ActionKind> {
    let companion = |need: &Need| if let Need::With(other) = need { Some(*other) } else { None };
    kind.needs().iter().filter_map(companion).chain([kind])
}

/// The scenario of `entries`, with the oracles that hold under the settings of `written`.
fn drawn(written: &Scenario, entries: &BTreeSet<ActionKind>, mut draw: Draw) -> Table {
    let requirements = BTreeSet::from_iter(entries.iter().flat_map(|kind| kind.requirements()).copied());
    let needs = BTreeSet::from_iter(entries.iter().flat_map(|kind| kind.needs()).copied());
    let has_shards = requirements.contains(&Requirement::ShardGroups);
    let mut table = fragment(include_str!("settings.toml"));
    let settings =
        requirements.iter().map(|it| it.settings()).chain(needs.iter().map(|it| it.settings(has_shards)));
    settings.for_each(|settings| merge(&mut table, &fragment(settings)));

    let has_followers = needs.contains(&Need::Followers) || needs.contains(&Need::Peers) && !has_shards;
    let migrates = entries.iter().any(|kind| kind.is_placement_change());
    let can_happen = |trigger: &Trigger| match trigger {
        Trigger::Sync | Trigger::Flush | Trigger::Election => true,
        Trigger::Vote | Trigger::Snapshot | Trigger::Install => has_followers,
        Trigger::Config | Trigger::Arrival | Trigger::Release | Trigger::Deletion => migrates,
    };
    let mut triggers = Vec::from_iter(Trigger::WORDS.into_iter().map(|(_, it)| it).filter(can_happen));
    let mut random =
        Table::from_iter([("kinds".to_owned(), Vec::from_iter(entries.iter().map(|it| it.id())).into())]);
    for kind in entries {
        let mut own = Table::new();
        if kind.catalogue() != Catalogue::Workload && draw.chance(TRIGGERED_SHARE) {
            draw.shuffle(&mut triggers);
            let after =
                Vec::from_iter(["time"].into_iter().chain(triggers.iter().take(2).map(|it| it.word())));
            own = toml::toml! { after = after within_ms = [0, 20] };
        }
        if kind.catalogue() != Catalogue::Fault && draw.chance(TWICE_SHARE) {
            own.insert("twice".to_owned(), 0.5.into());
        }
        merge(&mut own, &fragment(kind.drawn()));
        random.extend((!own.is_empty()).then(|| (kind.id().to_owned(), own.into())));
    }

    let with_workload = WITH_WORKLOAD.into_iter().filter(|_| draw.chance(WITH_WORKLOAD_SHARE));
    let also =
        Vec::from_iter(PREMISES.into_iter().chain(with_workload).filter(|id| written.model.permits(id)));
    let heal = if draw.chance(HEALED_SHARE) { "all" } else { "majority" };
    merge(&mut table, &toml::toml! { random_faults = random checks.also = also phases.heal = heal });
    table
}

fn fragment(settings: &'static str) -> Table {
    settings.parse().expect("a test composes every entry")
}

/// Replaces the values of `table` with those of `other`. `{ choices = […] }` counts as a value.
fn merge(table: &mut Table, other: &Table) {
    for (key, value) in other {
        match (table.get_mut(key), value) {
            (Some(Value::Table(below)), Value::Table(values)) if !values.contains_key("choices") => {
                merge(below, values)
            }
            _ => _ = table.insert(key.clone(), value.clone()),
        }
    }
}
