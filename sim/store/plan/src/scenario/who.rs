//! The nodes that a step names.

use std::fmt;

use eraft_base::types::NodeId;
use serde::{Deserialize, Serialize};

use crate::scenario::places::{self, Place};

/// One or several nodes of a step: `n2`, `g101n2`, `all`, `random`, a group (`g101`, `ctrlers`), or a name that an
/// earlier step gave. `leader+2` is the node two places after `leader` in the ring of its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum Who {
    /// Every node.
    All,
    /// Any one node, drawn each time.
    Random,
    /// This one, by its id.
    Node(u64),
    /// Every node of this group.
    Place(Place),
    /// The node with this name, or the one this many places after it.
    Named(String, u64),
}

impl Who {
    /// Reads `n2`, `g101n2`, `all`, `random`, `g101`, `ctrlers`, `name` or `name+2`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let is_name = |name: &str| {
            name.starts_with(|c: char| c.is_ascii_lowercase())
                && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
        };
        let malformed =
            || format!("`{text}` is not a valid node; expected n2, all, random, leader or leader+2");
        if let Some(node) = places::node_of(text) {
            return Ok(Who::Node(node.0));
        }
        if let Some(place) = Place::parse(text) {
            return Ok(Who::Place(place));
        }
        match text {
            "all" => Ok(Who::All),
            "random" => Ok(Who::Random),
            _ => {
                let (name, further) = text.split_once('+').unwrap_or((text, "0"));
                let further = further.parse().map_err(|_| malformed())?;
                is_name(name).then(|| Who::Named(name.to_owned(), further)).ok_or_else(malformed)
            }
        }
    }
}

impl fmt::Display for Who {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Who::All => f.write_str("all"),
            Who::Random => f.write_str("random"),
            Who::Node(number) => f.write_str(&places::name(NodeId(*number))),
            Who::Place(place) => write!(f, "{place}"),
            Who::Named(name, 0) => f.write_str(name),
            Who::Named(name, further) => write!(f, "{name}+{further}"),
        }
    }
}

impl From<Who> for String {
    fn from(who: Who) -> Self {
        who.to_string()
    }
}

impl TryFrom<String> for Who {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Who::parse(&text)
    }
}
