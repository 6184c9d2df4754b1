//! The settings of a scenario that are the same in all of its runs: protocol switches, the upper election timeout, regions, the
//! settings of single nodes, an arrival rate, and fractions of a millisecond.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use eraft_base::mutants::Extension;
use eraft_base::types::NodeId;
use eraft_env::link::Party;
use eraft_sim_pure::oracles::{Assumption, Oracle};

use super::hint::nearest_or_all;
use super::nodes::{self, NodeSettings};
use super::reader::{Document, ScenarioError, Section};
use super::{Cluster, places};
use crate::schedule::DEATH_NOTICE_MS_MAX;

/// The keys of `[protocol]`.
pub(super) const PROTOCOL_KEYS: &[&str] =
    &["pre_vote", "check_quorum", "leader_stickiness", "live_migration", "knob"];
/// The keys that this module reads in `[cluster]`, `[workload]`, `[network]` and `[phases]`.
pub(super) const CLUSTER_KEYS: &[&str] = &["election_timeout_max_ms"];
pub(super) const WORKLOAD_KEYS: &[&str] = &["arrivals_per_second"];
pub(super) const NETWORK_KEYS: &[&str] = &["regions", "links", "reset_ms"];
pub(super) const PHASES_KEYS: &[&str] = &["measure_from_ms"];

pub(super) const LATENCY_MS: RangeInclusive<f64> = 0.0..=10_000.0;

/// The `latency_ms` and `jitter_ms` of a table, where they are not whole numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Fractions {
    /// The minimum latency.
    pub latency: Option<Duration>,
    /// Twice the mean of the random time that is added to it.
    pub jitter: Option<Duration>,
}

/// What a scenario says about the protocol and the machines, besides the numbers that each run samples.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Model {
    /// The extensions of Raft that are switched off.
    pub disabled: Vec<Extension>,
    /// Whether a shard is frozen for its whole migration.
    pub has_blocking_migration: bool,
    /// The number that an experimental change to the protocol may read.
    pub knob: u32,
    /// The longest election timeout, if it is not twice the shortest.
    pub election_timeout_max_ms: Option<u64>,
    /// The minimum one-way latency from one party to another, where it is not that of `[network]`.
    pub links: BTreeMap<(Party, Party), Duration>,
    /// The time until the peers of a killed process see their connections reset, if it is not random.
    pub reset: Option<Duration>,
    /// The fractional times of `[network]`.
    pub network: Fractions,
    /// The fractional times of `[disk]`.
    pub disk: Fractions,
    /// The earliest start of a sweep's measurements.
    pub measure_from: Duration,
    /// The mean number of operations that all clients together start in a second, if they are open-loop clients.
    pub arrivals_per_second: Option<f64>,
    /// The nodes that have settings of their own.
    pub nodes: BTreeMap<NodeId, NodeSettings>,
}

pub(super) fn from_ms(ms: f64) -> Duration {
    Duration::from_nanos((ms * 1e6).round() as u64)
}

impl Fractions {
    fn read(section: &Section<'_>) -> Result<Self, ScenarioError> {
        let read = |key| Ok(section.fraction(key, LATENCY_MS)?.map(from_ms));
        Ok(Self { latency: read("latency_ms")?, jitter: read("jitter_ms")? })
    }
}

impl Model {
    /// Reads only the model of the scenario in `text`. Its other keys need not be valid, as in the artifact of another build.
    pub fn of(file: &str, text: &str) -> Result<Self, ScenarioError> {
        let source = Document { file, text };
        let table = source.parse()?;
        Self::read(&Section::unchecked_root(source, &table), None)
    }

    /// `largest` is the largest cluster and number of clients of any run. With them, the names of parties are checked.
    pub(super) fn read(root: &Section<'_>, largest: Option<(&Cluster, u64)>) -> Result<Self, ScenarioError> {
        let protocol = root.section("protocol", PROTOCOL_KEYS)?;
        let is_off = |key| Ok::<_, ScenarioError>(protocol.flag(key)? == Some(false));
        let mut disabled = Vec::new();
        let extensions = [Extension::PreVote, Extension::CheckQuorum, Extension::LeaderStickiness];
        for (key, extension) in PROTOCOL_KEYS.iter().zip(extensions) {
            disabled.extend(is_off(key)?.then_some(extension));
        }
        let network = root.open("network")?;
        let measure_from_ms = root.open("phases")?.single("measure_from_ms", 0..=36_000_000)?;
        Ok(Self {
            disabled,
            has_blocking_migration: is_off("live_migration")?,
            knob: protocol.single("knob", 0..=u64::from(u32::MAX))?.map_or(0, |knob| knob as u32),
            election_timeout_max_ms: root.open("cluster")?.single("election_timeout_max_ms", 10..=120_000)?,
            links: read_links(&network, largest)?,
            reset: network.single("reset_ms", LATENCY_MS)?.map(from_ms),
            network: Fractions::read(&network)?,
            disk: Fractions::read(&root.open("disk")?)?,
            measure_from: Duration::from_millis(measure_from_ms.unwrap_or_default()),
            arrivals_per_second: root.open("workload")?.single("arrivals_per_second", 0.01..=1e6)?,
            nodes: nodes::read(root, largest.map(|(cluster, _)| cluster))?,
        })
    }

    /// The shortest and the longest election timeout in `cluster`.
    pub fn election_timeout_ms(&self, cluster: &Cluster) -> (u64, u64) {
        let min = cluster.election_timeout_ms;
        (min, self.election_timeout_max_ms.map_or(2 * min, |max| max.max(min)))
    }

    /// The shortest and the longest election timeout of `node`.
    pub fn election_timeout_ms_of(&self, node: NodeId, cluster: &Cluster) -> (u64, u64) {
        let own = self.nodes.get(&node).copied().unwrap_or_default();
        let (min, max) =
            own.election_timeout_ms.map_or(self.election_timeout_ms(cluster), |min| (min, 2 * min));
        (min, own.election_timeout_max_ms.unwrap_or(max).max(min))
    }

    /// Whether the assumptions of `oracle` hold under this model.
    pub(super) fn permits(&self, oracle: &str) -> bool {
        let has = |extension| !self.disabled.contains(&extension);
        let holds = |assumption: &Assumption| match assumption {
            Assumption::PreVote => has(Extension::PreVote),
            Assumption::CheckQuorum => has(Extension::CheckQuorum),
            Assumption::LeaderStickiness => has(Extension::LeaderStickiness),
            Assumption::LiveMigration => !self.has_blocking_migration,
            Assumption::UsualElections => {
                self.disabled.is_empty() && self.election_timeout_max_ms.is_none() && self.nodes.is_empty()
            }
            Assumption::PromptResets => self.reset <= Some(Duration::from_millis(DEATH_NOTICE_MS_MAX)),
            Assumption::ClosedLoop => self.arrivals_per_second.is_none(),
        };
        Oracle::named(oracle).is_none_or(|oracle| oracle.assumes.iter().all(holds))
    }
}

/// Returns the node or client called `name`.
fn party(name: &str, largest: Option<(&Cluster, u64)>) -> Option<Party> {
    let exists = |party: &Party| match (party, largest) {
        (_, None) => true,
        (Party::Node(node), Some((cluster, _))) => {
            places::of(cluster).iter().any(|(_, nodes)| nodes.contains(node))
        }
        (Party::Client(number), Some((_, clients))) => *number <= clients || *number > places::OPERATORS,
    };
    places::node_of(name)
        .map(Party::Node)
        .or_else(|| places::client_of(name).map(Party::Client))
        .filter(exists)
}

/// Reads `[network.regions]`.
fn read_regions<'t>(
    section: &Section<'t>,
    largest: Option<(&Cluster, u64)>,
) -> Result<BTreeMap<&'t str, Vec<Party>>, ScenarioError> {
    let mut regions: BTreeMap<&str, Vec<Party>> = BTreeMap::new();
    for region in section.keys() {
        if party(region, None).is_some() {
            return Err(
                section.error(region, "is the name of a node or client; give the region another name")
            );
        }
        for name in section.texts(region)?.unwrap_or_default() {
            let missing = || section.error(region, format!("the scenario has no node or client `{name}`"));
            let member = party(name, largest).ok_or_else(missing)?;
            if let Some((other, _)) = regions.iter().find(|(_, members)| members.contains(&member)) {
                return Err(section.error(region, format!("{name} is already in the region `{other}`")));
            }
            regions.entry(region).or_default().push(member);
        }
        regions.entry(region).or_default();
    }
    // A party without a region would be next to all of them.
    if let Some((cluster, clients)) = largest.filter(|_| !regions.is_empty()) {
        let nodes = places::of(cluster).into_iter().flat_map(|(_, nodes)| nodes).map(places::name);
        let is_placed = |name: &String| regions.values().flatten().any(|it| Some(*it) == party(name, None));
        let mut names = nodes.chain((1..=clients).map(|number| format!("c{number}")));
        if let Some((name, region)) = names.find(|name| !is_placed(name)).zip(regions.keys().next()) {
            return Err(section.error(region, format!("{name} is in no region; add it to one")));
        }
    }
    Ok(regions)
}

/// Reads `[network.links]`. An entry for two parties overrides one for their regions, and the way back has the same latency unless it
/// has an entry too.
fn read_links(
    network: &Section<'_>,
    largest: Option<(&Cluster, u64)>,
) -> Result<BTreeMap<(Party, Party), Duration>, ScenarioError> {
    let (regions, table) = (read_regions(&network.open("regions")?, largest)?, network.open("links")?);
    let members = |section: &Section<'_>, name: &str| {
        regions.get(name).cloned().or_else(|| party(name, largest).map(|party| vec![party])).ok_or_else(
            || {
                let known: Vec<&str> = regions.keys().copied().collect();
                let hint = if known.is_empty() { String::new() } else { nearest_or_all(name, &known) };
                section.error(
                    name,
                    format!("`{name}` is neither a region nor a node or client of the scenario{hint}"),
                )
            },
        )
    };
    let mut entries = Vec::new();
    for from in table.keys() {
        let (senders, row) = (members(&table, from)?, table.open(from)?);
        for to in row.keys() {
            let (receivers, latency) =
                (members(&row, to)?, from_ms(row.single(to, LATENCY_MS)?.unwrap_or_default()));
            let named_parties = [from, to].iter().filter(|name| !regions.contains_key(*name)).count();
            if from == to && named_parties > 0 {
                return Err(row.error(to, "a link needs two different ends"));
            }
            entries.push(((named_parties, false), (to, receivers.clone()), (from, senders.clone()), latency));
            entries.push(((named_parties, true), (from, senders.clone()), (to, receivers), latency));
        }
    }
    for (one, other) in regions.keys().flat_map(|one| regions.keys().map(move |other| (*one, *other))) {
        if one < other && !entries.iter().any(|(_, from, to, _)| (from.0, to.0) == (one, other)) {
            let message = format!(
                "the latency between two regions is missing; add `{one}.{other} = MS` to [network.links]"
            );
            return Err(network.error("regions", message));
        }
    }
    entries.sort_by_key(|(precedence, ..)| *precedence);
    let mut links = BTreeMap::new();
    for (_, (_, senders), (_, receivers), latency) in entries {
        let pairs = senders.iter().flat_map(|from| receivers.iter().map(move |to| (*from, *to)));
        links.extend(pairs.filter(|(from, to)| from != to).map(|pair| (pair, latency)));
    }
    Ok(links)
}

#[cfg(test)]
mod tests {
    use super::super::Scenario;
    use super::*;

    const REGIONS: &str =
        "[network.regions]\neast = ['n1', 'c1', 'c2', 'c3']\nwest = ['n2', 'n3']\n[network.links]\n";

    #[test]
    fn links_of_parties_override_those_of_regions_and_default_to_symmetric() {
        let text = format!("{REGIONS}east.west = 30\nwest.east = 40\nn1.n3 = 0.25");
        let links = Model::of("s.toml", &text).unwrap().links;
        let us = |(from, to)| links.get(&(party(from, None)?, party(to, None)?)).map(Duration::as_micros);
        let pairs = [("c1", "n2"), ("n2", "n1"), ("n1", "n3"), ("n3", "n1"), ("n2", "n3")];
        assert_eq!(pairs.map(us), [Some(30_000), Some(40_000), Some(250), Some(250), None]);
    }

    #[test]
    fn wrong_models_are_rejected_with_their_key() {
        for (text, expected) in [
            (
                REGIONS.to_owned(),
                "network.regions: the latency between two regions is missing; add `east.west = MS`",
            ),
            (format!("{REGIONS}east.wset = 1"), "did you mean `west`"),
            (format!("{REGIONS}east.west = -1"), "network.links.east.west: -1 is not within"),
            ("network.links.n1.n4 = 1".to_owned(), "`n4` is neither a region nor a node"),
            ("network.regions = { a = 'n1', b = 'n1' }".to_owned(), "n1 is already in the region `a`"),
            ("cluster.election_timeout_max_ms = 299".to_owned(), "is below election_timeout_ms"),
            ("network.regions.a = ['n1', 'n2', 'n3', 'c1']".to_owned(), "c2 is in no region"),
            ("network.links.n1.n1 = 1".to_owned(), "two different ends"),
            (
                "protocol.pre_vote = false\nchecks.also = 'raft.pre_vote'".to_owned(),
                "`raft.pre_vote` does not hold",
            ),
            ("protocol.prevote = false".to_owned(), "did you mean `pre_vote`"),
        ] {
            let error = Scenario::parse("s.toml", &text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn switches_remove_only_the_oracles_that_depend_on_them() {
        let checks = |text| Scenario::parse("s.toml", text).unwrap().checks;
        let (usual, without) = (checks(""), checks("protocol.check_quorum = false"));
        let removed: Vec<_> =
            usual.iter().filter(|id| !without.contains(id) && id.starts_with("raft.")).collect();
        assert_eq!(removed, ["raft.check_quorum"]);
        assert!(
            without.iter().any(|id| id == "sim.liveness") && without.iter().any(|id| id == "kv.linearizable")
        );
    }
}
