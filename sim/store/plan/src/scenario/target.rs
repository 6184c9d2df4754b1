//! The targets of faults. Roles (`leader`, `minority`, …) are resolved when the fault fires, not when it is planned.

use std::fmt;

use eraft_base::types::NodeId;
use eraft_env::link::Party;
use eraft_env::random::Draw;
use serde::{Deserialize, Serialize};

use super::hint::suggestion;
use crate::scenario::places::{self, Place};

/// What a fault hits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum Target {
    /// The leader of the latest term; any node that runs if there is none.
    Leader,
    /// A node that runs and does not lead.
    Follower,
    /// Any one node.
    Random,
    /// Random nodes, as many as a group can lose.
    Minority,
    /// Random nodes, as many as a group needs.
    Majority,
    /// All nodes.
    All,
    /// All nodes of one group, drawn if there are several.
    Group,
    /// A role in one group: `leader of g101`. If there are several groups, a role without a group is one of a drawn
    /// group.
    Of(Box<Target>, Place),
    /// Any one client.
    Client,
    /// The node on which the fault's trigger happened.
    There,
    /// These nodes, by their ids.
    Nodes(Vec<u64>),
    /// These clients, counted from 1.
    Clients(Vec<u64>),
}

/// What there is to hit when a fault fires.
pub struct Present<'a> {
    /// The groups, each with its nodes.
    pub places: Vec<(Place, Vec<NodeId>)>,
    /// The clients and operators.
    pub clients: Vec<Party>,
    /// The leader of the latest term among the nodes of a group.
    pub leader_of: &'a dyn Fn(&[NodeId]) -> Option<NodeId>,
    /// Whether a node runs.
    pub is_up: &'a dyn Fn(NodeId) -> bool,
    /// The node on which the fault's trigger happened.
    pub there: Option<NodeId>,
}

impl Target {
    /// The roles.
    pub const ROLES: [(&'static str, Target); 9] = [
        ("leader", Target::Leader),
        ("follower", Target::Follower),
        ("random", Target::Random),
        ("minority", Target::Minority),
        ("majority", Target::Majority),
        ("all", Target::All),
        ("group", Target::Group),
        ("client", Target::Client),
        ("there", Target::There),
    ];

    /// A role, a role of a group, or parties joined by `+`: `leader`, `leader of g101`, `n1+n3`, `g100n2`, `c2`.
    pub fn parse(text: &str) -> Result<Self, String> {
        if let Some((_, target)) = Self::ROLES.iter().find(|(word, _)| *word == text) {
            return Ok(target.clone());
        }
        if let Some((role, place)) = text.split_once(" of ") {
            let place = Place::parse(place)
                .ok_or_else(|| format!("`{place}` is not a valid group; expected g101 or ctrlers"))?;
            return match Self::parse(role)? {
                Target::Leader
                | Target::Follower
                | Target::Random
                | Target::Minority
                | Target::Majority
                | Target::All => Ok(Target::Of(Box::new(Self::parse(role)?), place)),
                _ => Err(format!("a group has no `{role}`")),
            };
        }
        let mut parties = std::collections::BTreeSet::new();
        if let Some(twice) = text.split('+').find(|party| !party.is_empty() && !parties.insert(*party)) {
            return Err(format!("`{text}` names {twice} twice; name each party once"));
        }
        let nodes = text.split('+').map(|party| places::node_of(party).map(|node| node.0));
        if let Some(nodes) = nodes.collect::<Option<Vec<_>>>() {
            return Ok(Target::Nodes(nodes));
        }
        text.split('+').map(places::client_of).collect::<Option<Vec<_>>>().map(Target::Clients).ok_or_else(
            || {
                let roles = Self::ROLES.map(|(word, _)| word);
                let mut hint = suggestion(text, roles);
                if hint.is_empty() {
                    hint = format!("; known: {}, n1, n1+n3, c1, leader of g100", roles.join(", "));
                }
                format!("`{text}` is not a valid target{hint}")
            },
        )
    }

    /// The parties that it stands for at this moment.
    pub fn resolve(&self, present: &Present<'_>, draw: &mut Draw) -> Vec<Party> {
        let Present { places, clients, leader_of, is_up, there } = present;
        let (role, all) = self.scope(places, draw);
        let majority = all.len() / 2 + 1;
        let mut some = |count: usize| {
            let mut nodes = all.clone();
            draw.shuffle(&mut nodes);
            nodes.truncate(count);
            nodes.sort();
            nodes
        };
        let nodes = match role {
            Target::Leader => match leader_of(&all) {
                Some(leader) => vec![leader],
                None => {
                    let any = some(1);
                    let up = any.iter().chain(&all).find(|node| is_up(**node));
                    up.or(any.first()).copied().into_iter().collect()
                }
            },
            Target::Follower => {
                let leader = leader_of(&all);
                let mut others = some(all.len());
                others.retain(|node| Some(*node) != leader && is_up(*node));
                draw.pick(&others).copied().into_iter().collect()
            }
            Target::Random => some(1),
            Target::Minority => some(all.len() - majority),
            Target::Majority => some(majority),
            Target::All | Target::Group | Target::Of(..) => all,
            Target::There => there.iter().copied().collect(),
            Target::Nodes(numbers) => {
                numbers.iter().map(|number| NodeId(*number)).filter(|node| all.contains(node)).collect()
            }
            Target::Client => return draw.pick(clients).copied().into_iter().collect(),
            Target::Clients(numbers) => {
                let parties = numbers.iter().map(|number| Party::Client(*number));
                return parties.filter(|party| clients.contains(party)).collect();
            }
        };
        nodes.into_iter().map(Party::Node).collect()
    }

    /// The role, and the nodes among which it is looked for: those of one group, or all.
    fn scope(&self, places: &[(Place, Vec<NodeId>)], draw: &mut Draw) -> (&Target, Vec<NodeId>) {
        let of = |wanted: &Place| places.iter().find(|(place, _)| place == wanted);
        let (role, group) = match self {
            Target::Of(role, place) => (&**role, of(place)),
            Target::Leader | Target::Follower | Target::Minority | Target::Majority | Target::Group => {
                (self, if places.len() > 1 { draw.pick(places) } else { places.first() })
            }
            _ => return (self, places.iter().flat_map(|(_, nodes)| nodes).copied().collect()),
        };
        (role, group.map(|(_, nodes)| nodes.clone()).unwrap_or_default())
    }

    /// Whether it takes the leader of a group to resolve it.
    pub fn asks_who_leads(&self) -> bool {
        match self {
            Target::Of(role, _) => role.asks_who_leads(),
            role => matches!(role, Target::Leader | Target::Follower),
        }
    }

    /// Whether it means clients.
    pub fn is_client(&self) -> bool {
        matches!(self, Target::Client | Target::Clients(_))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let joined = |numbers: &[u64], name: &dyn Fn(u64) -> String| {
            numbers.iter().map(|number| name(*number)).collect::<Vec<_>>().join("+")
        };
        match self {
            Target::Nodes(nodes) => f.write_str(&joined(nodes, &|number| places::name(NodeId(number)))),
            Target::Clients(clients) => f.write_str(&joined(clients, &places::client_name)),
            Target::Of(role, place) => write!(f, "{role} of {place}"),
            role => {
                let word = Self::ROLES.iter().find(|(_, target)| target == role).map(|(word, _)| *word);
                f.write_str(word.expect("every role has a word"))
            }
        }
    }
}

impl From<Target> for String {
    fn from(target: Target) -> Self {
        target.to_string()
    }
}

impl TryFrom<String> for Target {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Target::parse(&text)
    }
}
