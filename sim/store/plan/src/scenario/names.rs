//! Resolves the node names used in a script.

use std::collections::BTreeMap;

use eraft_base::types::NodeId;
use eraft_env::random::{Draw, Site};

use super::Who;
use crate::scenario::places::Place;

/// The nodes of a run, and the names that steps have given to some of them.
#[derive(Debug)]
pub struct Names {
    /// The groups, each with its nodes.
    places: Vec<(Place, Vec<NodeId>)>,
    draws: Site,
    names: BTreeMap<String, NodeId>,
    /// For each `pick` in turn, how often it was reached.
    turns: BTreeMap<String, usize>,
}

impl Names {
    /// The groups of a run, each with its nodes, none of which has a name; `draws` are those of the script.
    pub fn new(places: Vec<(Place, Vec<NodeId>)>, draws: Site) -> Self {
        Self { places, draws, names: BTreeMap::new(), turns: BTreeMap::new() }
    }

    /// The script's next draw.
    pub fn draw(&mut self) -> Draw {
        self.draws.next()
    }

    /// Lets `node` be called `name` from here on.
    pub fn give(&mut self, name: &str, node: NodeId) {
        self.names.insert(name.to_owned(), node);
    }

    fn of(&self, place: Place) -> &[NodeId] {
        let known = self.places.iter().find(|(known, _)| *known == place);
        known.map(|(_, nodes)| &nodes[..]).unwrap_or_default()
    }

    /// The nodes that `whom` stands for at this moment, each once.
    pub fn resolve(&mut self, whom: &[Who]) -> Result<Vec<NodeId>, String> {
        let all: Vec<NodeId> = self.places.iter().flat_map(|(_, nodes)| nodes).copied().collect();
        let mut nodes = Vec::new();
        for who in whom {
            match who {
                Who::All => nodes.extend(&all),
                Who::Random => nodes.extend(self.draw().pick(&all)),
                Who::Node(number) => nodes.push(NodeId(*number)),
                Who::Place(place) => nodes.extend(self.of(*place)),
                Who::Named(name, further) => {
                    let named =
                        self.names.get(name).ok_or_else(|| format!("no node is called `{name}` yet"))?;
                    let ring = self.of(Place::of(*named));
                    let place = ring.iter().position(|node| node == named).unwrap_or_default();
                    nodes.push(ring[(place + *further as usize) % ring.len()]);
                }
            }
        }
        nodes.sort();
        nodes.dedup();
        Ok(nodes)
    }

    /// The one node that `who` stands for at this moment.
    pub fn node(&mut self, who: &Who) -> Result<NodeId, String> {
        let nodes = self.resolve(std::slice::from_ref(who))?;
        nodes.first().copied().ok_or_else(|| format!("`{who}` is no node"))
    }

    /// Gives `name` to the first node of `of` that is not `not`; with `in_turn`, each time to the next one.
    pub fn pick(&mut self, name: &str, of: &[Who], not: Option<&Who>, in_turn: bool) -> Result<(), String> {
        let not = not.map(|not| self.node(not)).transpose()?;
        let mut place = 0;
        if in_turn {
            let turns = self.turns.entry(name.to_owned()).or_default();
            place = *turns % of.len();
            *turns += 1;
        }
        for who in &of[place..] {
            let node = self.node(who)?;
            if Some(node) != not {
                self.give(name, node);
                return Ok(());
            }
        }
        Err("none is left to pick".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Cluster;
    use crate::scenario::places;
    use eraft_env::random::Draws;

    fn whom(names: &mut Names, text: &str) -> Result<Vec<String>, String> {
        let whom: Vec<Who> = text.split(' ').map(|who| Who::parse(who).unwrap()).collect();
        Ok(names.resolve(&whom)?.into_iter().map(places::name).collect())
    }

    #[test]
    fn a_name_stands_for_its_node_and_those_after_it_in_the_ring_of_its_group() {
        let cluster = Cluster { ctrlers: 3, groups: 2, nodes: 3, ..Cluster::default() };
        let mut names = Names::new(places::of(&cluster), Draws::new(1, "script").site("script", 0));
        assert_eq!(whom(&mut names, "first").unwrap_err(), "no node is called `first` yet");
        names.give("first", places::node_of("g101n2").unwrap());
        assert_eq!(whom(&mut names, "first+1 first first+3").unwrap(), ["g101n2", "g101n3"]);
        assert_eq!(whom(&mut names, "first+2 ctrlers").unwrap(), ["s1", "s2", "s3", "g101n1"]);
        assert_eq!(
            (whom(&mut names, "all").unwrap().len(), whom(&mut names, "random").unwrap().len()),
            (9, 1)
        );
    }

    #[test]
    fn a_pick_in_turn_takes_the_next_one_each_time() {
        let mut names =
            Names::new(places::of(&Cluster::default()), Draws::new(1, "script").site("script", 0));
        let of = ["n1", "n2", "n3"].map(|who| Who::parse(who).unwrap());
        let mut picked =
            |not: Option<&Who>, in_turn| names.pick("it", &of, not, in_turn).map(|()| names.names["it"].0);
        assert_eq!([(); 4].map(|()| picked(None, true).unwrap()), [1, 2, 3, 1]);
        assert_eq!((picked(Some(&of[0]), false), picked(None, false)), (Ok(2), Ok(1)));
    }
}
