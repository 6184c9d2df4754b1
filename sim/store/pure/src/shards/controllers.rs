//! The controller group, abstracted as an atomic log with a leader and one lagging replica. Either can answer
//! queries.

use std::collections::VecDeque;

use eraft_base::mutants::Mutants;
use eraft_base::types::{ConfigNum, Index, Term};
use eraft_machine::StateMachine as _;
use eraft_machine::ctrler::registry::look_up;
use eraft_machine::ctrler::{
    Config, CtrlerAnswer, CtrlerLimits, CtrlerMachine, CtrlerQuery, CtrlerReply, config_of_pair,
};
use eraft_machine::session::Reply;
use eraft_machine::view::Batch;
use eraft_messages::ctrler as pb;
use eraft_messages::ctrler::change::Change as Of;
use eraft_messages::kv::mutation_result::Result as Did;
use eraft_messages::kv::{self, command, mutation};
use eraft_raft::Position;
use prost::Message as _;

use super::Broken;
use super::group::{Map, write};
use super::words::{CONTROLLER, configs};
use crate::diagnosis::Statement;
use crate::statement;

const OPERATOR: kv::ClientId = kv::ClientId { high: 1, low: 1 };

fn encode(operation: command::Operation) -> Vec<u8> {
    kv::Command { time_ms: 0, limits: None, operation: Some(operation) }.encode_to_vec()
}

/// The operator's command with this sequence number.
fn execute(sequence: u64, change: Of) -> command::Operation {
    let operation = mutation::Operation::Change(pb::Change { change: Some(change) });
    let mutation = Some(kv::Mutation { operation: Some(operation) });
    command::Operation::Execute(kv::Execute {
        client: Some(OPERATOR),
        sequence,
        acknowledged_below: sequence,
        mutation,
    })
}

/// One replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Replica {
    machine: CtrlerMachine,
    map: Map,
    applied: u64,
}

impl Replica {
    fn new(limits: CtrlerLimits, mutants: Mutants) -> Self {
        Self { machine: CtrlerMachine::new(limits, mutants), map: Map::new(), applied: 0 }
    }

    /// Returns the writes and the reply that `command` would have as the next entry.
    fn dry_run(&self, command: &[u8]) -> (Batch, CtrlerReply) {
        let at = Position { index: Index(self.applied + 1), term: Term(1) };
        self.machine.apply(&self.map, at, command).expect("what the machine wrote can be read")
    }

    fn apply(&mut self, command: &[u8]) -> CtrlerReply {
        let (batch, reply) = self.dry_run(command);
        // A command that changes nothing is not counted, so that a model's state stays the same.
        self.applied += u64::from(!batch.is_empty());
        write(&mut self.map, batch);
        reply
    }

    fn read(&self, query: &CtrlerQuery) -> Result<CtrlerAnswer, String> {
        self.machine.read(&self.map, query).map_err(|error| error.to_string())
    }
}

/// The controllers, with a record of every configuration they have created.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Controllers {
    leader: Replica,
    behind: Replica,
    /// Commands that the lagging replica has yet to apply.
    waiting: VecDeque<Vec<u8>>,
    sequence: u64,
    /// The number of past configs that are retained for operators.
    pub(super) history_configs: u64,
    /// All configs by number, including those that are dropped.
    pub configs: Vec<Config>,
}

impl Controllers {
    /// Controllers of a cluster of `shards` shards.
    pub fn new(shards: u64, history_configs: u64, mutants: Mutants) -> Self {
        let limits = CtrlerLimits { history_configs, ..CtrlerLimits::default() };
        let mut controllers = Self {
            leader: Replica::new(limits, mutants.in_process(1)),
            behind: Replica::new(limits, mutants.in_process(2)),
            waiting: VecDeque::new(),
            sequence: 0,
            history_configs,
            configs: Vec::new(),
        };
        controllers.enter(command::Operation::OpenSession(kv::OpenSession { client: Some(OPERATOR) }));
        let _ = controllers.change(Of::Create(pb::Create { shards }));
        controllers.note_latest().expect("config 0 is well-formed");
        controllers
    }

    /// Remembers the latest config if it is new. Returns an error if there is no valid one.
    pub fn note_latest(&mut self) -> Result<Option<Config>, String> {
        let CtrlerAnswer::Config { config: Some(latest), .. } = self.leader.read(&CtrlerQuery::Latest)?
        else {
            unreachable!("there is always a latest config")
        };
        if latest.num.0 as usize != self.configs.len() {
            return Ok(None);
        }
        self.configs.push(latest.clone());
        Ok(Some(latest))
    }

    /// Why a config in the leader's store is invalid, if one is.
    pub(super) fn invalid_config(&self) -> Option<String> {
        self.leader.map.iter().find_map(|(key, value)| config_of_pair(key, value)?.err())
    }

    fn enter(&mut self, operation: command::Operation) -> CtrlerReply {
        let command = encode(operation);
        let reply = self.leader.apply(&command);
        self.waiting.push_back(command);
        reply
    }

    /// Executes an operator command. Returns the number of the resulting configuration, or the reason it was
    /// rejected.
    pub fn change(&mut self, change: Of) -> Result<ConfigNum, String> {
        self.sequence += 1;
        match self.enter(execute(self.sequence, change)) {
            CtrlerReply::Session(Reply::Mutation(result)) => match result.result {
                Some(Did::Config(num)) => Ok(ConfigNum(num)),
                Some(Did::Refused(why)) => Err(why),
                other => unreachable!("{other:?} is no answer to a change"),
            },
            other => unreachable!("{other:?} is no answer to a change"),
        }
    }

    /// Commits a group's progress report.
    pub fn report(&mut self, report: pb::Report) {
        self.enter(command::Operation::Report(report));
    }

    /// Whether the leader would accept `change` now.
    pub(super) fn accepts(&self, change: Of) -> bool {
        let (_, reply) = self.leader.dry_run(&encode(execute(self.sequence + 1, change)));
        matches!(reply, CtrlerReply::Session(Reply::Mutation(result)) if matches!(result.result, Some(Did::Config(_))))
    }

    /// Whether `report` would change the leader's record of a group's progress now.
    pub(super) fn records(&self, report: pb::Report) -> bool {
        let (batch, _) = self.leader.dry_run(&encode(command::Operation::Report(report)));
        batch.writes.iter().any(|(key, _)| key.starts_with(b"g/"))
    }

    /// The leader's record of `group`, and the version floor.
    pub(super) fn registry(&self, group: u64) -> pb::Registry {
        let answer = look_up(&self.leader.map, &[group], Default::default())
            .expect("what the machine wrote can be read");
        answer.registry.unwrap_or_default()
    }

    /// The leader's store.
    pub(super) fn stored(&self) -> &Map {
        &self.leader.map
    }

    /// The number of configs in the leader's store.
    pub(super) fn stored_configs(&self) -> u64 {
        self.leader.map.keys().filter(|key| key.starts_with(b"c/")).count() as u64
    }

    /// Lets the lagging replica apply up to this many more entries.
    pub fn catch_up(&mut self, entries: usize) {
        for _ in 0..entries {
            let Some(command) = self.waiting.pop_front() else { break };
            self.behind.apply(&command);
        }
    }

    /// Asks the lagging replica if `behind`, or the leader. Returns an error if the answer is wrong.
    pub(crate) fn ask(&self, query: &CtrlerQuery, behind: bool) -> Result<CtrlerAnswer, Broken> {
        let (replica, role) =
            if behind { (&self.behind, "lagging replica") } else { (&self.leader, "leader") };
        let broken = |predicate: Statement| {
            let stated =
                statement!("the {controller}'s {role} {predicate}", controller = CONTROLLER, predicate);
            ("ctrler.deterministic", stated)
        };
        let answer =
            replica.read(query).map_err(|error| broken(format!("cannot answer a query: {error}").into()))?;
        // Until it has applied the first two commands, a replica reports the default number of shards. Only shrinking asks
        // that early, after it has removed a catch-up step.
        if !behind || self.behind.applied >= 2 {
            self.check(query, &answer).map_err(broken)?;
        }
        Ok(answer)
    }

    /// The latest config.
    pub fn latest(&self) -> &Config {
        self.configs.last().expect("config 0 is there from the start")
    }

    /// The oldest config that is kept.
    pub fn oldest(&self) -> ConfigNum {
        match self.leader.read(&CtrlerQuery::Latest) {
            Ok(CtrlerAnswer::Config { oldest, .. }) => oldest,
            other => unreachable!("{other:?} is no config"),
        }
    }

    /// Checks that the config in an answer is the one that was made under its number. The error is a predicate of the
    /// replica that has answered.
    fn check(&self, query: &CtrlerQuery, answer: &CtrlerAnswer) -> Result<(), Statement> {
        let (CtrlerAnswer::Config { config: Some(config), .. }
        | CtrlerAnswer::Next { config: Some(config), .. }) = answer
        else {
            return Ok(());
        };
        let asked = match query {
            CtrlerQuery::Num(num) => *num,
            CtrlerQuery::After(num) | CtrlerQuery::Next { after: num, .. } => num.next(),
            CtrlerQuery::Latest | CtrlerQuery::Status => config.num,
        };
        let made = usize::try_from(asked.0).ok().and_then(|num| self.configs.get(num));
        match made {
            Some(made) if made == config => Ok(()),
            _ if config.num != asked => Err(statement!(
                "answers a query for config {expected} with config {actual}",
                expected = asked,
                actual = config.num
            )),
            Some(made) => Err(statement!(
                "returns a config {asked} that differs from the one that the leader created with the same command: it \
                 {difference}",
                asked,
                difference = configs::difference(config, made)
            )),
            None => Err(statement!("returns config {asked}, which the leader has not created", asked)),
        }
    }
}
