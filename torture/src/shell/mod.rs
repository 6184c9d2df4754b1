//! Interactive fault injection for demonstrations and drills. Each input line is one command, and prints a
//! short description of its effect.

mod foreign;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use eraft_base::types::NodeId;
use eraft_env::link::Party;
use eraft_proto::admin::Status;
use eraft_sim_plan::partition::Partition;
use eraft_sim_plan::scenario::places::{self, Place};
use futures_util::future::join_all;
use rustix::process::Signal;

use crate::arena::Arena;
use crate::cluster::status;
use crate::net::Effect;

pub use foreign::{Foreign, Wanted, find};

/// The time to wait for a new leader before the group is reported to have none.
const ELECTION_MAX: Duration = Duration::from_secs(5);
/// A cluster that was just started has to have one after this time.
const READY_MAX: Duration = Duration::from_secs(30);
/// The time between two looks for it.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The help text that lists the commands.
pub const HELP: &str = "\
cut 1 2      partition n1 from n2
cut 1        isolate n1 from all nodes and clients
heal         heal all partitions and resume paused nodes
kill 3       kill -9
restart 3    start n3; if it is running, shut it down gracefully first
pause 2      pause n2 until `resume 2` or `heal`
status       show each node's role and state
wait 5       wait 5 seconds
quit         exit, and stop every process that this shell started";

/// A parsed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Line {
    /// Partitions a node from another node, or from everything.
    Cut(NodeId, Option<NodeId>),
    /// Heals all partitions and resumes all paused nodes.
    Heal,
    /// Kills a node.
    Kill(NodeId),
    /// Starts or restarts a node.
    Restart(NodeId),
    /// Pauses a node.
    Pause(NodeId),
    /// Resumes a paused node.
    Resume(NodeId),
    /// Prints the status of each node.
    Status,
    /// Sleeps.
    Wait(Duration),
    /// Prints the help text.
    Help,
    /// Exits the shell.
    Quit,
    /// An empty line.
    Empty,
}

impl Line {
    /// Parses a line. Nodes are written as `2`, `n2`, `s1` or `g100n2`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let words: Vec<&str> = text.split_whitespace().take_while(|word| !word.starts_with('#')).collect();
        let node = |word: &str| {
            let named = if word.parse::<u64>().is_ok() { format!("n{word}") } else { word.to_owned() };
            places::node_of(&named)
                .ok_or_else(|| format!("`{word}` is not a valid node; expected 2, n2, s1 or g100n2"))
        };
        Ok(match words[..] {
            [] => Line::Empty,
            ["cut", one] => Line::Cut(node(one)?, None),
            ["cut", one, other] => Line::Cut(node(one)?, Some(node(other)?)),
            ["heal"] => Line::Heal,
            ["kill", one] => Line::Kill(node(one)?),
            ["restart" | "start", one] => Line::Restart(node(one)?),
            ["pause", one] => Line::Pause(node(one)?),
            ["resume", one] => Line::Resume(node(one)?),
            ["status"] => Line::Status,
            ["help" | "?"] => Line::Help,
            ["quit" | "exit"] => Line::Quit,
            ["wait", seconds] => {
                let seconds =
                    seconds.parse().map_err(|_| format!("`{seconds}` is not a valid number of seconds"))?;
                Line::Wait(Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string())?)
            }
            _ => return Err(format!("invalid command `{}`; type `help` for the list", words.join(" "))),
        })
    }
}

/// The cluster that the shell controls.
pub enum Shell {
    /// A cluster started by this tool, which supports all commands.
    Own(Box<Arena>),
    /// A cluster started by the user. It has no proxies, so it cannot be partitioned.
    Foreign(Vec<Foreign>),
}

impl Shell {
    /// Executes a command and returns a description of its effect, or an error message.
    pub async fn obey(&self, line: &Line) -> Result<String, String> {
        let id = match line {
            Line::Empty | Line::Quit => return Ok(String::new()),
            Line::Help => return Ok(HELP.to_owned()),
            Line::Status => return Ok(self.status().await),
            Line::Wait(time) => {
                tokio::time::sleep(*time).await;
                return Ok(String::new());
            }
            Line::Heal => return self.heal().await,
            Line::Cut(id, _) | Line::Kill(id) | Line::Restart(id) | Line::Pause(id) | Line::Resume(id) => *id,
        };
        let names = self.names();
        let name = places::name(id);
        if !names.contains(&name) {
            return Err(format!("unknown node {name}; available nodes: {}", names.join(", ")));
        }
        let before = self.leader(Place::of(id)).await;
        let done = match self {
            Shell::Own(arena) => own(arena, line, id).await?,
            Shell::Foreign(nodes) => foreign(nodes, line, &name)?,
        };
        Ok(format!("{done} {}", self.leadership(Place::of(id), before, line, id).await))
    }

    /// The names of the nodes.
    pub fn names(&self) -> Vec<String> {
        match self {
            Shell::Own(arena) => arena.cluster.layout().nodes().values().map(|node| node.name()).collect(),
            Shell::Foreign(nodes) => nodes.iter().map(|node| node.name.clone()).collect(),
        }
    }

    async fn said(&self) -> BTreeMap<NodeId, Status> {
        match self {
            Shell::Own(arena) => {
                let layout = arena.cluster.layout();
                let all: Vec<NodeId> = layout.nodes().keys().copied().collect();
                status::of_all(layout, &all).await
            }
            Shell::Foreign(nodes) => {
                let asked = nodes.iter().map(|node| async {
                    Some((places::node_of(&node.name)?, status::at(node.address).await?))
                });
                join_all(asked).await.into_iter().flatten().collect()
            }
        }
    }

    /// The leader of a group, and its term. `None` unless a majority of the group answers, whatever a node believes.
    async fn leader(&self, place: Place) -> Option<(NodeId, u64)> {
        let mut said = self.said().await;
        said.retain(|id, _| Place::of(*id) == place);
        let names = self.names().into_iter().filter_map(|name| places::node_of(&name));
        let members = names.filter(|id| Place::of(*id) == place).count();
        let leader = status::leader(&said).filter(|_| said.len() * 2 > members);
        leader.map(|leader| (leader, said[&leader].term))
    }

    /// Waits until every group has a leader. Returns false if that takes too long.
    pub async fn is_ready(&self) -> bool {
        let begun = Instant::now();
        for name in self.names() {
            let place = places::node_of(&name).map(Place::of);
            while let Some(place) = place
                && self.leader(place).await.is_none()
            {
                if begun.elapsed() > READY_MAX {
                    return false;
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
        true
    }

    /// Describes which node is the leader after a command that affected `id`.
    async fn leadership(
        &self,
        place: Place,
        before: Option<(NodeId, u64)>,
        line: &Line,
        id: NodeId,
    ) -> String {
        let loses = matches!(line, Line::Cut(..) | Line::Kill(_) | Line::Pause(_) | Line::Restart(_));
        let begun = Instant::now();
        loop {
            let now = self.leader(place).await;
            match (before, now) {
                (Some(before), Some(now)) if now.1 > before.1 => {
                    let after = begun.elapsed().as_secs_f64();
                    return format!(
                        "{} became leader in term {} after {after:.1} s.",
                        places::name(now.0),
                        now.1
                    );
                }
                // A leader that was not touched leads on.
                (Some(before), Some(now)) if !(loses && before.0 == id) => {
                    return format!("{} is still the leader.", places::name(now.0));
                }
                (None, Some(now)) => {
                    return format!("{} is the leader in term {}.", places::name(now.0), now.1);
                }
                (Some(before), Some(_)) if begun.elapsed() > ELECTION_MAX => {
                    return format!("{} is still the leader.", places::name(before.0));
                }
                _ if begun.elapsed() > ELECTION_MAX => {
                    return "No leader: a majority is not available.".to_owned();
                }
                _ => tokio::time::sleep(LOOK_EVERY).await,
            }
        }
    }

    async fn status(&self) -> String {
        let said = self.said().await;
        let lines = self.names().into_iter().map(|name| {
            let status = places::node_of(&name).and_then(|id| said.get(&id));
            match status {
                Some(status) => format!(
                    "{name}: {} in term {}, {} entries applied, {} keys",
                    status.role, status.term, status.applied, status.keys
                ),
                None => format!("{name}: not responding"),
            }
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    async fn heal(&self) -> Result<String, String> {
        match self {
            Shell::Own(arena) => {
                let cuts = arena.net.links.names().len();
                arena.net.links.end_all();
                arena.cluster.layout().nodes().keys().for_each(|id| arena.cluster.resume(*id));
                Ok(format!("Healed {cuts} partitions and resumed any paused nodes."))
            }
            Shell::Foreign(nodes) => {
                nodes.iter().for_each(|node| _ = node.signal(Signal::CONT));
                Ok("Resumed any paused nodes.".to_owned())
            }
        }
    }
}

async fn own(arena: &Arena, line: &Line, id: NodeId) -> Result<String, String> {
    let (cluster, name) = (&arena.cluster, places::name(id));
    let failed = |error: std::io::Error| format!("{name}: {error}");
    let is_down = || format!("{name} is not running");
    Ok(match line {
        Line::Cut(_, Some(other)) => {
            if *other == id || !cluster.layout().nodes().contains_key(other) {
                return Err(format!("there is no other node {}", places::name(*other)));
            }
            let (left, right) = ([Party::Node(id)].into(), [Party::Node(*other)].into());
            let other = places::name(*other);
            let cut = Effect::Cut(Partition::Symmetric { left, right });
            arena.net.links.begin(&format!("{name}-{other}"), cut);
            format!("{name} is partitioned from {other}.")
        }
        Line::Cut(_, None) => {
            arena.net.links.begin(&name, Effect::Cut(Partition::Isolate(Party::Node(id))));
            format!("{name} is isolated from all nodes and clients.")
        }
        Line::Kill(_) if cluster.kill(id, None) => format!("{name} is killed."),
        Line::Pause(_) if cluster.pause(id) => format!("{name} is paused."),
        Line::Resume(_) => {
            cluster.resume(id);
            format!("{name} is resumed.")
        }
        Line::Restart(_) => {
            let was_up = cluster.stop(id).await;
            cluster.start(id).map_err(failed)?;
            format!("{name} is started{}.", if was_up { " again, after a graceful shutdown" } else { "" })
        }
        _ => return Err(is_down()),
    })
}

/// Explains that the named nodes cannot be partitioned, and gives the command that starts an equivalent
/// cluster that can.
pub fn with_links(names: &[String]) -> String {
    let mut sizes: BTreeMap<Place, usize> = BTreeMap::new();
    for node in names.iter().filter_map(|name| places::node_of(name)) {
        *sizes.entry(Place::of(node)).or_default() += 1;
    }
    sizes.retain(|place, _| *place != Place::Ctrlers);
    let nodes = sizes.values().max().copied().unwrap_or(3);
    let groups = match sizes.contains_key(&Place::Alone) {
        true => String::new(),
        false => format!(" --groups {}", sizes.len().max(1)),
    };
    format!(
        "they cannot be partitioned, because they do not connect through this tool's proxies; to test partitions, \
         start a similar cluster with: eraft-torture shell --nodes {nodes}{groups}"
    )
}

fn foreign(nodes: &[Foreign], line: &Line, name: &str) -> Result<String, String> {
    let node = nodes.iter().find(|node| node.name == name).ok_or_else(|| format!("unknown node {name}"))?;
    let (signal, done) = match line {
        Line::Kill(_) => (Signal::KILL, format!("is killed. To start it again: {}\n ", node.command)),
        Line::Pause(_) => (Signal::STOP, "stands still.".to_owned()),
        Line::Resume(_) => (Signal::CONT, "goes on.".to_owned()),
        Line::Restart(_) => {
            return Err(format!("{name} was not started by this shell; start it with: {}", node.command));
        }
        _ => {
            return Err(with_links(&nodes.iter().map(|node| node.name.clone()).collect::<Vec<_>>()));
        }
    };
    match node.signal(signal) {
        true => Ok(format!("{name} {done}")),
        false => Err(format!("{name} is not running")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_cannot_cut_is_told_what_to_start() {
        let command = |names: &[&str]| {
            let told = with_links(&names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>());
            told.rsplit(": ").next().map(str::to_owned)
        };
        let sharded = command(&["g100n1", "g100n2", "g101n1", "g101n2", "s1", "s2", "s3"]);
        assert_eq!(sharded.as_deref(), Some("eraft-torture shell --nodes 2 --groups 2"));
        assert_eq!(command(&["n1"]).as_deref(), Some("eraft-torture shell --nodes 1"));
    }

    #[test]
    fn lines_are_read_as_people_type_them() {
        assert_eq!(Line::parse("cut 1 g100n2 # and so on"), Ok(Line::Cut(NodeId(1), Some(NodeId(1_002)))));
        assert_eq!(Line::parse("  wait 0.5"), Ok(Line::Wait(Duration::from_millis(500))));
        assert_eq!(Line::parse("# nothing"), Ok(Line::Empty));
        for mistake in ["cut", "kill x", "wait long", "wait -1", "explode 3", "kill 1 2"] {
            assert!(Line::parse(mistake).is_err(), "{mistake}");
        }
    }
}
