//! The probe, which proposes a script's commands directly at a replica, bypassing the network and the clients.
//!
//! Each command appends its own number to one key, in the probe's session. The log therefore shows each command's
//! position, and the state shows in which order and how often commands were applied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::{Index, NodeId};
use eraft_env::timers::Moment;
use eraft_machine::kv::{KvAnswer, KvQuery, KvReply};
use eraft_node::replica::Decision;
use eraft_proto::kv::{
    Append, ClientId, Command, Execute, Mutation, OpenSession, command, mutation, mutation_result,
};
use eraft_sim_cluster::world::World;
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::Step;
use eraft_sim_pure::diagnosis::{Statement, Value};
use eraft_sim_pure::statement;
use futures_util::future::join_all;
use madsim::time::{sleep, timeout};
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;

use super::{Checked, POLL_INTERVAL, Script, until};

/// The probe's session.
const PROBE: ClientId = ClientId { high: 0x70_726f_6265, low: 0 };
/// The key that its commands append to.
const KEY: &[u8] = b"script";
/// How many numbers may be in use at the same time; well within a session's window.
const NUMBERS_OPEN_MAX: u64 = 32;
/// The time after which a command that was not applied is proposed again.
const ATTEMPT: Duration = Duration::from_secs(2);
/// The time in which a leader puts a proposal into its log.
const PLACED_WITHIN: Duration = Duration::from_secs(1);
/// The time for opening the session, and for the script's last agreement.
const OPEN_WITHIN: Duration = Duration::from_secs(10);

/// A command and its number.
#[derive(Clone, Debug)]
pub(super) struct Asked {
    number: u64,
    command: Bytes,
}

/// The script's commands so far. Tasks beside the script use it too.
pub(super) struct Probe {
    world: Arc<World>,
    /// The last number used.
    number: AtomicU64,
    /// Numbers of commands that were acknowledged to their proposer.
    acknowledged: Mutex<BTreeSet<u64>>,
}

/// What the script's own steps remember of commands.
#[derive(Default)]
pub(super) struct Proposed {
    is_open: bool,
    /// The commands of the last `propose`.
    commands: Vec<Asked>,
    /// The index of the last of them.
    last: Option<Index>,
}

fn encode(operation: command::Operation) -> Bytes {
    Command { time_ms: 0, limits: None, operation: Some(operation) }.encode_to_vec().into()
}

fn never() -> Moment {
    Moment(Duration::MAX)
}

/// The conditions of an agreement.
#[derive(Clone, Copy)]
pub(super) struct Terms {
    pub(super) on: u64,
    pub(super) bytes: u64,
    pub(super) at_first: bool,
    pub(super) within: Duration,
}

impl Probe {
    pub(super) fn new(world: Arc<World>) -> Arc<Self> {
        Arc::new(Self { world, number: AtomicU64::new(0), acknowledged: Mutex::default() })
    }

    /// The next command, with a value of at least so many bytes.
    pub(super) fn command(&self, bytes: u64) -> Asked {
        let number = self.number.fetch_add(1, Ordering::Relaxed) + 1;
        let mut value = number.to_string();
        while (value.len() as u64) + 1 < bytes {
            value.push('.');
        }
        value.push(',');
        let append = Append { key: Bytes::from_static(KEY), value: value.into() };
        let execute = Execute {
            client: Some(PROBE),
            sequence: number,
            acknowledged_below: number.saturating_sub(NUMBERS_OPEN_MAX),
            mutation: Some(Mutation { operation: Some(mutation::Operation::Append(append)) }),
        };
        let command = encode(command::Operation::Execute(execute));
        self.world.watcher.expect(command.clone());
        Asked { number, command }
    }

    /// Proposes a command at a node without waiting. Returns false if the node does not run.
    pub(super) fn submit(self: &Arc<Self>, node: NodeId, asked: &Asked) -> bool {
        let Some(replica) = self.world.replica(node) else { return false };
        let (probe, asked) = (self.clone(), asked.clone());
        self.world.spawn(async move {
            if let Decision::Done(KvReply::Mutation(result), _) =
                replica.propose(asked.command, never()).await
                && matches!(result.result, Some(mutation_result::Result::Done(_)))
            {
                probe.acknowledged().insert(asked.number);
            }
        });
        true
    }

    /// Whether some node has applied the command.
    pub(super) fn is_applied(&self, asked: &Asked) -> bool {
        self.world.watcher.fate(&asked.command).applied.is_some()
    }

    fn acknowledged(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.acknowledged.lock()
    }
}

impl Script {
    /// Opens the probe's session, before its first command.
    pub(super) async fn open_session(&mut self) -> Checked {
        let started = self.backend.world.time.elapsed();
        while !self.backend.proposed.is_open {
            if self.backend.world.time.elapsed() - started >= OPEN_WITHIN {
                return Err(statement!(
                    "no leader has opened a session within {time}",
                    time = wording::ms(OPEN_WITHIN)
                ));
            }
            let replica = self.leader().and_then(|leader| self.backend.world.replica(leader));
            let Some(replica) = replica else {
                sleep(POLL_INTERVAL).await;
                continue;
            };
            let open = encode(command::Operation::OpenSession(OpenSession { client: Some(PROBE) }));
            match timeout(ATTEMPT, replica.propose(open, never())).await {
                Ok(Decision::Done(KvReply::SessionOpened, _)) => self.backend.proposed.is_open = true,
                _ => sleep(POLL_INTERVAL).await,
            }
        }
        Ok(())
    }

    pub(super) async fn log_step(&mut self, step: &Step) -> Checked {
        self.open_session().await?;
        match step {
            Step::Agree { commands, on, bytes, at_once, at_first, in_order, within_ms } => {
                let within = Duration::from_millis(*within_ms);
                let terms = Terms { on: *on, bytes: *bytes, at_first: *at_first, within };
                if *at_once {
                    return self.agree_at_once(*commands, terms).await;
                }
                for _ in 0..*commands {
                    if *in_order { self.agree_in_order(terms).await? } else { self.agree(terms).await? }
                }
                Ok(())
            }
            Step::Propose { at, commands, ahead } => {
                let at = self.names.node(at)?;
                self.propose(at, *commands, *ahead).await
            }
            Step::Committed { on, within_ms } => {
                let commands = &self.backend.proposed.commands;
                let is_committed =
                    || commands.iter().all(|asked| is_applied(&self.backend.world, asked, *on));
                match until(Duration::from_millis(*within_ms), is_committed).await {
                    true => Ok(()),
                    false => {
                        Err(statement!("not all commands were applied by {on} nodes within {within_ms} ms"))
                    }
                }
            }
            Step::NotCommitted { for_ms } => {
                sleep(Duration::from_millis(*for_ms)).await;
                let fates = self
                    .backend
                    .proposed
                    .commands
                    .iter()
                    .map(|asked| self.backend.world.watcher.fate(&asked.command));
                match fates.filter_map(|fate| fate.applied).next() {
                    Some(index) => Err(statement!("index {index} was applied without a majority", index)),
                    None => Ok(()),
                }
            }
            _ => Err("this is not a step about the log".into()),
        }
    }

    /// Has one command applied by a number of nodes.
    pub(super) async fn agree(&mut self, terms: Terms) -> Checked {
        let asked = self.backend.probe.command(terms.bytes);
        self.pursue(&asked, terms).await
    }

    async fn agree_at_once(&mut self, commands: u64, terms: Terms) -> Checked {
        let commands: Vec<Asked> = (0..commands).map(|_| self.backend.probe.command(terms.bytes)).collect();
        let all = join_all(commands.iter().map(|asked| self.pursue(asked, terms))).await;
        all.into_iter().collect()
    }

    async fn agree_in_order(&mut self, terms: Terms) -> Checked {
        let leader = self.leader().ok_or("no connected node leads")?;
        let views = self.backend.world.watcher.views();
        let next = views.get(&leader).map(|view| view.last).unwrap_or_default().next();
        if let Some((node, _)) = views.iter().find(|(_, view)| view.applied >= next) {
            return Err(statement!(
                "{node} has applied index {next} before anything was proposed there",
                node,
                next
            ));
        }
        let asked = self.backend.probe.command(terms.bytes);
        self.pursue(&asked, terms).await?;
        match self.backend.world.watcher.fate(&asked.command).applied {
            Some(index) if index == next => Ok(()),
            index => Err(statement!(
                "{leader} committed a command at index {actual} instead of {expected}",
                leader,
                actual = index,
                expected = next
            )),
        }
    }

    /// Proposes a command repeatedly until enough nodes have applied it.
    async fn pursue(&self, asked: &Asked, terms: Terms) -> Checked {
        let started = self.backend.world.time.elapsed();
        let left = || terms.within.saturating_sub(self.backend.world.time.elapsed() - started);
        let enough = || is_applied(&self.backend.world, asked, terms.on);
        while left() > Duration::ZERO {
            let Some(leader) = self.leader().filter(|leader| self.backend.probe.submit(*leader, asked))
            else {
                if until(POLL_INTERVAL, enough).await {
                    return Ok(());
                }
                continue;
            };
            let attempt = ATTEMPT.min(left());
            if until(attempt, enough).await {
                return Ok(());
            }
            if terms.at_first {
                return Err(statement!(
                    "{leader} accepted a command, but {on} nodes did not apply it within {time}",
                    leader,
                    on = terms.on,
                    time = wording::ms(attempt)
                ));
            }
        }
        let (on, within) = (terms.on, terms.within.as_millis());
        Err(statement!(
            "{on} nodes did not agree on a command within {within} ms; the leader is {leader}",
            leader = self.leader()
        ))
    }

    async fn propose(&mut self, at: NodeId, commands: u64, ahead: Option<(u64, u64)>) -> Checked {
        if !self.backend.world.watcher.views().get(&at).is_some_and(|view| view.is_leader) {
            return Err(statement!("{at} does not lead", at));
        }
        let commands: Vec<Asked> = (0..commands).map(|_| self.backend.probe.command(0)).collect();
        if !commands.iter().all(|asked| self.backend.probe.submit(at, asked)) {
            return Err(statement!("{at} does not run", at));
        }
        let watcher = self.backend.world.watcher.clone();
        let placed = || -> Option<Vec<Index>> {
            commands.iter().map(|asked| watcher.fate(&asked.command).placed).collect()
        };
        until(PLACED_WITHIN, || placed().is_some()).await;
        let Some(places) = placed() else {
            return Err(statement!("{at} did not append all commands to its log", at));
        };
        let first = places.iter().min().copied().unwrap_or_default();
        if let (Some((least, most)), Some(before)) = (ahead, self.backend.proposed.last)
            && !(before.0 + least..=before.0 + most).contains(&first.0)
        {
            return Err(statement!(
                "{at} appended a command at index {actual}, not {least} to {most} after index {before}",
                at,
                actual = first,
                before
            ));
        }
        self.backend.proposed.last = places.iter().max().copied();
        self.backend.proposed.commands = commands;
        Ok(())
    }

    /// Checks at the end that every acknowledged command is in every replica's state exactly once.
    pub(super) async fn kept(&mut self) -> Checked {
        if !self.backend.proposed.is_open {
            return Ok(());
        }
        self.backend.run.end_all();
        self.isolated.clear();
        self.backend.world.node_ids().into_iter().for_each(|node| _ = self.backend.world.start(node));
        let on = self.backend.world.node_ids().len() as u64;
        self.agree(Terms { on, bytes: 0, at_first: false, within: OPEN_WITHIN }).await?;
        let acknowledged = self.backend.probe.acknowledged().clone();
        let mut first: Option<(NodeId, Vec<u64>)> = None;
        for node in self.backend.world.node_ids() {
            let numbers = self.numbers(node).await?;
            let mut counts: BTreeMap<u64, u64> = BTreeMap::new();
            numbers.iter().for_each(|number| *counts.entry(*number).or_default() += 1);
            if let Some((number, _)) = counts.iter().find(|(_, count)| **count > 1) {
                return Err(statement!("command {number} took effect more than once on {node}", node));
            }
            if let Some(lost) = acknowledged.iter().find(|number| !counts.contains_key(number)) {
                return Err(statement!(
                    "command {lost} was acknowledged and is not in the state of {node}",
                    node
                ));
            }
            let (one, before) = first.get_or_insert_with(|| (node, numbers.clone()));
            if *before != numbers {
                return Err(statement!(
                    "{one} and {node} hold the commands in different orders",
                    node,
                    one = *one
                ));
            }
        }
        self.backend.world.watcher.claim();
        Ok(())
    }

    /// The commands in the state of `node`, in order.
    async fn numbers(&self, node: NodeId) -> Result<Vec<u64>, Statement> {
        let replica =
            self.backend.world.replica(node).ok_or_else(|| statement!("{node} does not run", node))?;
        let query = KvQuery::Get { key: Bytes::from_static(KEY) };
        match replica.query(query, true, never()).await {
            Decision::Done(KvAnswer::Value { value }, _) => {
                let text = String::from_utf8_lossy(&value.unwrap_or_default()).into_owned();
                let pieces = text.split(',').filter(|piece| !piece.is_empty());
                let number = |piece: &str| {
                    piece.trim_end_matches('.').parse::<u64>().map_err(|_| {
                        statement!(
                            "the state of {node} has {piece} instead of the number of a command",
                            node,
                            piece = Value(Some(piece))
                        )
                    })
                };
                pieces.map(number).collect()
            }
            _ => Err(statement!("{node} does not answer a stale read of its own state", node)),
        }
    }
}

/// Whether `on` running nodes have applied the command, or a snapshot that includes it.
fn is_applied(world: &World, asked: &Asked, on: u64) -> bool {
    let Some(index) = world.watcher.fate(&asked.command).applied else { return false };
    let views = world.watcher.views();
    views.values().filter(|view| view.is_up && view.applied >= index).count() as u64 >= on
}
