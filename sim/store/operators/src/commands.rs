//! Simulated operators: controller clients that change and query the shard placement.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use eraft_base::types::{ConfigNum, GroupId, NodeId};
use eraft_client::{Client, ClientOptions, ErrorCode, Found, Outcome, Which};
use eraft_proto::ctrler::change::Change as Of;
use eraft_proto::ctrler::{Change, Create, Group, GroupIds, Groups, Move};
use eraft_sim_cluster::world::{AGAIN, Phase};
use eraft_sim_oracles::observer::wording;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::scenario::{Command, CommandKind};
use eraft_sim_pure::oracles::Violation;
use eraft_sim_pure::oracles::configs::{Asked, Told};
use eraft_sim_pure::statement;
use madsim::runtime::NodeHandle;
use madsim::task::JoinHandle;

use super::Operators;

/// One attempt at one controller takes at most this, and at most a third of the command's deadline.
const ATTEMPT_MS_MAX: u64 = 1_000;
/// The number of nodes in a group that exists in commands only.
const IMAGINED_NODES: u64 = 3;

/// How a command ended.
#[derive(Clone, Debug)]
pub enum Answer {
    /// It made this config.
    Made(ConfigNum),
    /// The command was definitively rejected, with this reason.
    Refused(String),
    /// The answer to a query.
    Found(Box<Found>),
    /// The outcome is unknown, or no controller could be asked.
    Unknown(String),
}

impl Operators {
    /// Starts all operators. Each task ends when its operator has given all its commands.
    pub fn start_operators(self: &Arc<Self>) -> Vec<JoinHandle<()>> {
        (1..=self.world.plan.configuration.operators.operators)
            .map(|number| self.start_operator(number))
            .collect()
    }

    fn start_operator(self: &Arc<Self>, number: u64) -> JoinHandle<()> {
        let node = self.world.client_machine(places::OPERATORS + number);
        let operators = self.clone();
        node.spawn(async move { operators.operate(number).await })
    }

    async fn operate(self: Arc<Self>, number: u64) {
        let configuration = &self.world.plan.configuration;
        let of = |lists: &[Vec<Command>]| {
            usize::try_from(number - 1).ok().and_then(|place| lists.get(place)).cloned().unwrap_or_default()
        };
        let party = places::OPERATORS + number;
        let operator = self.operator("operator", party, configuration.operators.deadline_ms);
        if number == 1
            && configuration.cluster.groups == 0
            && configuration.cluster.shards != eraft_machine::ctrler::SHARDS_DEFAULT as u64
        {
            self.create(&operator).await;
        }
        for command in of(&self.world.plan.commands) {
            madsim::time::sleep(Duration::from_millis(command.think_ms)).await;
            if self.world.phases.now() != Phase::Safety {
                break;
            }
            self.command(&operator, &command.kind).await;
        }
        self.world.phases.reached(Phase::Liveness).await;
        let operator = self.operator("patient operator", party, configuration.phases.acknowledge_ms);
        for command in of(&self.world.plan.liveness_commands) {
            madsim::time::sleep(Duration::from_millis(command.think_ms)).await;
            self.until_answered(&operator, &command.kind).await;
        }
        self.world.phases.reached(Phase::Final).await;
        self.until_answered(&operator, &CommandKind::Query(None)).await;
    }

    /// An operator beside those of the scenario, and its machine.
    pub async fn script_operator(
        self: &Arc<Self>,
        party: u64,
        deadline_ms: u64,
    ) -> (NodeHandle, Arc<Operator>) {
        let node = self.world.client_machine(party);
        let operators = self.clone();
        let making =
            node.spawn(async move { Arc::new(operators.operator("script operator", party, deadline_ms)) });
        (node, making.await.expect("nothing ends the machine of an operator"))
    }

    /// A client of the controllers. It is called in a task of the operator's machine.
    fn operator(&self, domain: &str, party: u64, deadline_ms: u64) -> Operator {
        let attempt_ms = (deadline_ms / 3).clamp(1, ATTEMPT_MS_MAX);
        let options =
            ClientOptions { attempt_ms, ..self.world.options_towards(Place::Ctrlers, party, deadline_ms) };
        let client = Client::new(options, self.world.client_surroundings(domain, party), None);
        Operator { party, client, deadline: Duration::from_millis(deadline_ms) }
    }

    /// Sets the number of shards, before any other command.
    pub async fn create(&self, operator: &Operator) {
        let shards = self.world.plan.configuration.cluster.shards;
        let create = Change { change: Some(Of::Create(Create { shards })) };
        let mut faults_ended = None;
        while let Answer::Unknown(why) = self.change(operator, create.clone(), "create").await {
            if self.world.phases.now() != Phase::Safety {
                let since = *faults_ended.get_or_insert(self.world.time.elapsed());
                if self.is_overdue(operator, "create", since, why) {
                    return;
                }
            }
            madsim::time::sleep(AGAIN).await;
        }
    }

    /// Repeats a command after the faults until it is answered; too long a wait is a violation.
    async fn until_answered(&self, operator: &Operator, command: &CommandKind) {
        let begun = self.world.time.elapsed();
        while let Answer::Unknown(why) = self.command(operator, command).await {
            if self.is_overdue(operator, &command.to_string(), begun, why) {
                return;
            }
            madsim::time::sleep(AGAIN).await;
        }
    }

    /// Whether `command` has been unanswered for too long `since` a moment after the faults. That is a violation.
    fn is_overdue(&self, operator: &Operator, command: &str, since: Duration, why: String) -> bool {
        let waited = self.world.time.elapsed() - since;
        let is_overdue = waited >= Duration::from_millis(self.world.plan.configuration.phases.acknowledge_ms);
        if is_overdue && self.world.watcher.checks("sim.liveness") {
            let message = statement!(
                "{operator} got no answer to `{command}` from the controllers within {time} after the \
                 faults had stopped: {why}",
                operator = wording::client(operator.party),
                time = wording::ms(waited)
            );
            self.world.watcher.report(Violation::of_kind("sim.liveness", "not answered", message));
        }
        is_overdue
    }

    /// Runs one command to its end.
    pub async fn command(&self, operator: &Operator, command: &CommandKind) -> Answer {
        match command {
            CommandKind::Query(number) => self.query(operator, *number, &command.to_string()).await,
            _ => self.change(operator, self.change_of(command), &command.to_string()).await,
        }
    }

    async fn change(&self, operator: &Operator, change: Change, words: &str) -> Answer {
        let of = change.change.clone().expect("an operator's change is one");
        let open = self.world.watcher.asked(Asked::Change(change));
        let entry = self.invoked(operator, words);
        let changed = operator.client.change(of).await;
        drop(entry);
        let answer = match changed {
            Outcome::Ok(num) => Answer::Made(num),
            // Only a refusal by the machine is a judgement of the command. An error of the session or the address has other reasons.
            Outcome::Refused(refused)
                if !refused.unavailable
                    && !matches!(refused.code(), ErrorCode::SessionExpired | ErrorCode::WrongCluster) =>
            {
                Answer::Refused(refused.detail)
            }
            Outcome::Refused(refused) => Answer::Unknown(refused.detail),
            Outcome::Unknown(detail) => Answer::Unknown(detail),
        };
        match &answer {
            Answer::Made(num) => self.world.watcher.told(&open, &Told::Made(*num)),
            Answer::Refused(_) => self.world.watcher.told(&open, &Told::Refused),
            _ => {}
        }
        self.returned(operator, words, &answer);
        answer
    }

    /// Tells the controllers where the members of `group` are.
    pub async fn update(&self, operator: &Operator, group: GroupId) -> Answer {
        let groups = vec![Group { group: group.0, addresses: self.addresses_of(group) }];
        let change = Change { change: Some(Of::Update(Groups { groups })) };
        self.change(operator, change, &format!("update g{group}")).await
    }

    async fn query(&self, operator: &Operator, number: Option<u64>, words: &str) -> Answer {
        let number = number.map(ConfigNum);
        let open = self.world.watcher.asked(Asked::Query(number));
        let entry = self.invoked(operator, words);
        let queried = operator.client.query(number.map_or(Which::Latest, Which::Num)).await;
        drop(entry);
        let answer = match queried {
            Outcome::Ok(found) => {
                self.world
                    .watcher
                    .told(&open, &Told::Config(found.config.clone(), found.oldest, found.latest));
                Answer::Found(Box::new(found))
            }
            Outcome::Refused(refused) => Answer::Unknown(refused.detail),
            Outcome::Unknown(detail) => Answer::Unknown(detail),
        };
        self.returned(operator, words, &answer);
        answer
    }

    /// Records the start of a command. It is outstanding until the result is dropped.
    fn invoked(&self, operator: &Operator, words: &str) -> impl Drop {
        self.world.begun.fetch_add(1, Ordering::Relaxed);
        self.world.watcher.note(&places::client_name(operator.party), "client.invoke", words);
        let due = self.world.time.elapsed() + operator.deadline;
        self.world.outstanding.begin(operator.party, words.to_owned(), due)
    }

    fn returned(&self, operator: &Operator, words: &str, answer: &Answer) {
        let word = match answer {
            Answer::Made(num) => format!("config-{num}"),
            Answer::Refused(_) => "refused".to_owned(),
            Answer::Found(found) => format!("latest-{}", found.latest),
            Answer::Unknown(_) => "unknown".to_owned(),
        };
        self.world.watcher.note(
            &places::client_name(operator.party),
            "client.return",
            &format!("{words} {word}"),
        );
    }

    /// The change that a command asks of the controllers. Queries have none.
    fn change_of(&self, command: &CommandKind) -> Change {
        let named = |groups: &BTreeSet<GroupId>| {
            let group = |group: &GroupId| Group { group: group.0, addresses: self.addresses_of(*group) };
            Groups { groups: groups.iter().map(group).collect() }
        };
        let change = match command {
            CommandKind::Join(groups) => Some(Of::Join(named(groups))),
            CommandKind::Leave(groups) => {
                Some(Of::Leave(GroupIds { groups: groups.iter().map(|group| group.0).collect() }))
            }
            CommandKind::Move(shard, group) => Some(Of::Move(Move { shard: *shard, group: group.0 })),
            CommandKind::Unpin(shard) => Some(Of::Unpin(*shard)),
            CommandKind::Rollback(number) => Some(Of::Rollback(*number)),
            CommandKind::Query(_) => None,
        };
        Change { change }
    }

    /// The addresses of a group's voters, also for a group that does not exist.
    pub fn addresses_of(&self, group: GroupId) -> Vec<String> {
        let place = Place::Group(group);
        let voters = self.world.voters(place);
        let nodes: Vec<NodeId> = match voters {
            nodes if nodes.is_empty() => (1..=IMAGINED_NODES).map(|number| place.node(number)).collect(),
            nodes => nodes,
        };
        nodes.into_iter().map(|node| places::address(node).to_string()).collect()
    }
}

/// A client of the controllers.
pub struct Operator {
    party: u64,
    client: Client,
    /// The deadline of its commands.
    deadline: Duration,
}
