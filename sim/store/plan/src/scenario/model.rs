//! The settings of a scenario that are the same in all of its runs: protocol switches, the upper election timeout, regions, the
//! settings of single nodes, an arrival rate, and fractions of a millisecond.

use std::collections::BTreeMap;
use std::time::Duration;

use eraft_base::mutants::Extension;
use eraft_base::types::NodeId;
use eraft_env::link::Party;
use eraft_sim_pure::oracles::{Assumption, Oracle};

use super::error::{Invalid, ScenarioError};
use super::file::{File, NetworkSettings};
use super::hint::nearest_or_all;
use super::nodes::{self, NodeSettings};
use super::reader::{self, Others};
use super::values::Latency;
use super::{Cluster, Setting, places};
use crate::schedule::DEATH_NOTICE_MS_MAX;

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

impl Fractions {
    fn of(latency: &Setting<u64>, jitter: &Setting<u64>) -> Self {
        let exact = |setting: &Setting<u64>| match setting {
            Setting::Fraction(ms) => Some(Latency(*ms).duration()),
            _ => None,
        };
        Self { latency: exact(latency), jitter: exact(jitter) }
    }
}

impl Model {
    /// Reads only the model of the scenario in `text`. It may have unknown keys, faults and steps, as in the artifact of another build.
    pub fn of(file: &str, text: &str) -> Result<Self, ScenarioError> {
        reader::with_root(file, text, |root| {
            let file: File = root.read(Others::Anything)?;
            file.network.check()?;
            file.disk.check()?;
            Self::new(&file, None)
        })
    }

    /// `largest` is the largest cluster and number of clients of any run. With them, the names of parties are checked.
    pub(super) fn new(file: &File, largest: Option<(&Cluster, u64)>) -> Result<Self, Invalid> {
        let File { protocol, network, disk, .. } = file;
        let switches = [
            (protocol.pre_vote, Extension::PreVote),
            (protocol.check_quorum, Extension::CheckQuorum),
            (protocol.leader_stickiness, Extension::LeaderStickiness),
        ];
        Ok(Self {
            disabled: switches
                .into_iter()
                .filter(|(is_on, _)| *is_on == Some(false))
                .map(|(_, it)| it)
                .collect(),
            has_blocking_migration: protocol.live_migration == Some(false),
            knob: protocol.knob.map_or(0, |knob| knob.0 as u32),
            election_timeout_max_ms: file.cluster.election_timeout_max_ms.map(|max| max.0),
            links: links(network, largest).map_err(|invalid| invalid.within("network"))?,
            reset: network.reset_ms.map(Latency::duration),
            network: Fractions::of(&network.latency_ms, &network.jitter_ms),
            disk: Fractions::of(&disk.latency_ms, &disk.jitter_ms),
            measure_from: Duration::from_millis(file.phases.measure_from_ms.map_or(0, |from| from.0)),
            arrivals_per_second: file.workload.arrivals_per_second.map(|rate| rate.0),
            nodes: nodes::settings(&file.node, largest.map(|(cluster, _)| cluster))?,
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

/// The parties of each region in `[network.regions]`.
fn regions<'t>(
    network: &'t NetworkSettings,
    largest: Option<(&Cluster, u64)>,
) -> Result<BTreeMap<&'t str, Vec<Party>>, Invalid> {
    let error = |region: &str, message: &str| Invalid::at(&["regions", region], message);
    let mut regions: BTreeMap<&str, Vec<Party>> = BTreeMap::new();
    for (region, names) in &network.regions {
        if party(region, None).is_some() {
            return Err(error(region, "is the name of a node or client; give the region another name"));
        }
        for name in &names.0 {
            let missing = || error(region, &format!("the scenario has no node or client `{name}`"));
            let member = party(name, largest).ok_or_else(missing)?;
            if let Some((other, _)) = regions.iter().find(|(_, members)| members.contains(&member)) {
                return Err(error(region, &format!("{name} is already in the region `{other}`")));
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
            return Err(error(region, &format!("{name} is in no region; add it to one")));
        }
    }
    Ok(regions)
}

/// The latencies of `[network.links]`. An entry for two parties overrides one for their regions, and the way back has the same latency unless it
/// has an entry too.
fn links(
    network: &NetworkSettings,
    largest: Option<(&Cluster, u64)>,
) -> Result<BTreeMap<(Party, Party), Duration>, Invalid> {
    let regions = regions(network, largest)?;
    let members = |path: &[&str]| {
        let name = path[path.len() - 1];
        regions.get(name).cloned().or_else(|| party(name, largest).map(|party| vec![party])).ok_or_else(
            || {
                let known: Vec<&str> = regions.keys().copied().collect();
                let hint = if known.is_empty() { String::new() } else { nearest_or_all(name, &known) };
                Invalid::at(
                    path,
                    format!("`{name}` is neither a region nor a node or client of the scenario{hint}"),
                )
            },
        )
    };
    let mut entries = Vec::new();
    for (from, row) in network.links.iter().map(|(from, row)| (from.as_str(), row)) {
        let senders = members(&["links", from])?;
        for (to, latency) in row.iter().map(|(to, latency)| (to.as_str(), latency.duration())) {
            let receivers = members(&["links", from, to])?;
            let named_parties = [from, to].iter().filter(|name| !regions.contains_key(*name)).count();
            if from == to && named_parties > 0 {
                return Err(Invalid::at(&["links", from, to], "a link needs two different ends"));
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
            return Err(Invalid::at(&["regions"], message));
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
