//! One run, which picks actions at random and holds the in-flight messages so that it can lose, duplicate,
//! delay and reorder them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use eraft_base::mutants::Mutants;
use eraft_base::types::{ConfigNum, GroupId, ShardId};
use eraft_machine::ctrler::{Config, CtrlerQuery};
use eraft_machine::shardkv::{Answered, Question, ShardReply, Task, TaskId, adopt, due};
use eraft_messages::ctrler::{self as pb, change::Change as Of};
use eraft_messages::shardkv::command::Operation;

use super::Broken;
use super::clients::{Request, Wants};
use super::cluster::{Cluster, Served, place_of};
use super::group::{Map, is_served};
use super::judge;
use super::stats::Stats;
use super::steps::{self, Recording};
use super::story;
use super::swarm::{Action, Swarm};
use super::words::{self, CONTROLLER};
use crate::core::dice::Dice;
use crate::core::seeds::note_step;
use crate::scope::Scope;
use crate::statement;

/// The maximum number of messages in flight. Further messages are dropped.
const MAIL_MAX: usize = 64;

/// A group's worker.
#[derive(Clone, Debug)]
pub(super) struct Worker {
    pub under_way: BTreeSet<TaskId>,
    /// The older state of a replica that lags, if there is one; other groups may ask it.
    behind: Option<Map>,
    is_up: bool,
}

/// An in-flight message.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Mail {
    /// A question of the worker at `from` to another group.
    Ask { from: usize, shard: ShardId, task: Task },
    /// A command for the log of a group, from its own worker.
    Enter { to: usize, operation: Operation, ends: Option<TaskId> },
    /// From a client.
    Request { to: usize, request: Request },
}

impl Mail {
    /// The index of the group that receives the message.
    pub fn receiver(&self) -> usize {
        match self {
            Mail::Ask { from, shard, task } => {
                task.question(*shard).map_or(*from, |(group, _)| place_of(group))
            }
            Mail::Enter { to, .. } | Mail::Request { to, .. } => *to,
        }
    }
}

pub(super) struct ShardWorld {
    pub swarm: Swarm,
    pub stats: Stats,
    pub dice: Dice,
    pub cluster: Cluster,
    pub workers: Vec<Worker>,
    pub mail: VecDeque<Mail>,
    /// The config that each client knows.
    known: BTreeMap<u64, usize>,
    pub recording: Option<Box<Recording>>,
}

impl ShardWorld {
    pub fn new(seed: u64, mutants: Mutants) -> Self {
        let mut dice = Dice::new(seed);
        let swarm = Swarm::draw(&mut dice);
        Self::with(swarm, dice, mutants)
    }

    pub fn with(swarm: Swarm, dice: Dice, mutants: Mutants) -> Self {
        let worker = Worker { under_way: BTreeSet::new(), behind: None, is_up: true };
        let mut cluster = Cluster::new(swarm.groups, swarm.shards, swarm.history_configs, mutants);
        for (place, seen) in cluster.seen.iter_mut().enumerate() {
            seen.group.is_live = swarm.live_groups >> place & 1 == 1;
        }
        Self {
            stats: Stats::default(),
            cluster,
            workers: vec![worker; swarm.groups as usize],
            mail: VecDeque::new(),
            known: BTreeMap::new(),
            recording: None,
            swarm,
            dice,
        }
    }

    /// Checks the oracles in `scope`, including the premises of each step. The world must be new.
    pub fn within(self, scope: Scope) -> Self {
        Self { cluster: self.cluster.within(scope), ..self }
    }

    /// Executes the run's random actions.
    pub fn run(&mut self) -> Result<(), Broken> {
        for _ in 0..self.swarm.actions {
            let place = self.dice.below(self.cluster.seen.len());
            match self.swarm.action(&mut self.dice) {
                Action::Deliver => self.deliver()?,
                Action::Work => self.work(place),
                Action::Follow => self.follow(place)?,
                Action::Report => self.report(place),
                Action::Change => self.change()?,
                Action::Client => self.ask(),
                Action::Lead => self.workers[place].under_way.clear(),
                Action::Stop => self.workers[place].is_up ^= true,
                Action::Lag if self.workers[place].behind.is_some() => self.workers[place].behind = None,
                Action::Lag => self.lag(place),
                Action::Stray => self.stray(place),
            }
        }
        Ok(())
    }

    /// Keeps the current state of the group at `place` as the state of its lagging replica.
    pub fn lag(&mut self, place: usize) {
        self.note(|| steps::Action::Lag { group: place as u64 + 1 }, None);
        self.workers[place].behind = Some(self.cluster.seen[place].group.map.clone());
    }

    pub fn send(&mut self, mail: Mail) {
        self.narrate(|story, _| story.send(story::label(&mail)));
        if self.mail.len() >= MAIL_MAX {
            self.mail.pop_front();
        }
        self.mail.push_back(mail);
    }

    fn deliver(&mut self) -> Result<(), Broken> {
        if self.mail.is_empty() {
            return Ok(());
        }
        let is_reordered = self.dice.percent(self.swarm.reorder_percent);
        let at = if is_reordered { self.dice.below(self.mail.len()) } else { 0 };
        let mail = if self.dice.percent(self.swarm.duplicate_percent) {
            self.mail[at].clone()
        } else {
            self.mail.remove(at).expect("it is there")
        };
        if self.dice.percent(self.swarm.drop_percent) {
            return Ok(());
        }
        if let Some(answer) = self.arrive(mail)? {
            self.send(answer);
        }
        Ok(())
    }

    /// Handles a message that arrives. Returns the answer that is to be sent.
    pub fn arrive(&mut self, mail: Mail) -> Result<Option<Mail>, Broken> {
        if self.recording.is_some() && self.workers[mail.receiver()].is_up {
            self.note(|| steps::Action::Deliver { fault: false }, Some(&mail));
        }
        match mail {
            Mail::Ask { from, shard, task } => {
                let Some((group, question)) = task.question(shard) else { return Ok(None) };
                let source = place_of(group);
                if !self.workers[source].is_up {
                    return Ok(None);
                }
                let answered = self.answer(source, question)?;
                let command = answered.and_then(|answered| task.command(shard, Some(answered)));
                let ends = Some(task.id(shard));
                Ok(command.map(|operation| Mail::Enter { to: from, operation, ends }))
            }
            Mail::Enter { to, operation, ends } => {
                if let Some(id) = ends {
                    self.workers[to].under_way.remove(&id);
                }
                if self.workers[to].is_up {
                    self.enter(to, operation)?;
                }
                Ok(None)
            }
            Mail::Request { to, request } => {
                if self.workers[to].is_up {
                    self.serve(to, &request)?;
                }
                Ok(None)
            }
        }
    }

    fn answer(&mut self, source: usize, question: Question) -> Result<Option<Answered>, Broken> {
        let confirms = matches!(question, Question::Confirm(_));
        self.stats.steps += u64::from(confirms);
        note_step(self.stats.steps);
        let is_stale = self.workers[source].behind.is_some() && self.has_fault(50);
        self.narrate(|story, cluster| story::answer(story, cluster, source, &question, is_stale));
        let behind = self.workers[source].behind.as_ref().filter(|_| is_stale);
        let (answer, wrote) = self.cluster.answer(source, question, self.swarm.pairs_max, behind)?;
        self.stats.confirmed_again += u64::from(confirms && answer.is_some() && !wrote);
        self.stats.frozen += u64::from(!confirms && wrote);
        Ok(answer)
    }

    /// Applies an entry of the group at `place`. Returns whether anything was written.
    fn enter(&mut self, place: usize, operation: Operation) -> Result<bool, Broken> {
        self.stats.steps += 1;
        note_step(self.stats.steps);
        self.narrate(|story, cluster| story::enter(story, cluster, place, &operation));
        let deletes = matches!(operation, Operation::Delete(_));
        let entered = self.cluster.enter(place, operation)?;
        self.stats.duplicate_chunks += u64::from(entered.reply == ShardReply::Inserted(false));
        self.stats.adopted += u64::from(entered.wrote && matches!(entered.reply, ShardReply::Adopted(_)));
        self.stats.left_out += u64::from(entered.left_out);
        self.stats.arrived += entered.arrived;
        self.stats.returned += entered.returned;
        self.stats.deletes += u64::from(deletes && entered.wrote);
        Ok(entered.wrote)
    }

    /// Executes a client's request at the group at `place`. Returns whether it was executed.
    fn serve(&mut self, place: usize, request: &Request) -> Result<bool, Broken> {
        self.stats.steps += 1;
        note_step(self.stats.steps);
        self.narrate(|story, cluster| story::serve(story, cluster, place, request));
        let served = self.cluster.serve(place, request)?;
        let is_done = matches!(served, Served::Done | Served::Again);
        match request.wants {
            Wants::Read => self.stats.reads += u64::from(is_done),
            Wants::Append { .. } => {
                self.stats.appends += u64::from(is_done);
                self.stats.retries += u64::from(served == Served::Again);
            }
            Wants::Open => {}
        }
        if served == Served::Redirected {
            self.stats.redirected += 1;
            self.known.insert(request.client, self.cluster.controllers.configs.len() - 1);
        }
        let is_reply_lost = is_done && self.has_fault(self.swarm.drop_percent);
        self.narrate(|story, _| story::served(story, served, is_reply_lost));
        if is_done && !is_reply_lost {
            self.cluster.clients.acknowledge(request);
        }
        Ok(is_done)
    }

    fn ask(&mut self) {
        let client = 1 + self.dice.below(self.swarm.clients as usize) as u64;
        let shard = ShardId(self.dice.below(self.swarm.shards as usize) as u64);
        let (retries, reads) = (self.dice.percent(50), self.dice.percent(30));
        let known = self.known.entry(client).or_insert(0);
        let owner =
            self.cluster.controllers.configs[*known].placement(shard).and_then(|placement| placement.owner);
        let to = match owner {
            Some(owner) if !self.dice.percent(self.swarm.astray_percent) => place_of(owner),
            _ => {
                *known = self.cluster.controllers.configs.len() - 1;
                self.dice.below(self.cluster.seen.len())
            }
        };
        self.submit(client, shard, to, retries, reads);
    }

    /// Sends the next request of `client` to the group at index `to`.
    pub fn submit(&mut self, client: u64, shard: ShardId, to: usize, retries: bool, reads: bool) {
        self.note(|| steps::Action::Request { client, shard, group: to as u64 + 1, retries, reads }, None);
        let request = self.cluster.clients.next(client, shard, retries, reads);
        self.send(Mail::Request { to, request });
    }

    /// The worker at `place` starts what is due.
    pub fn work(&mut self, place: usize) {
        if self.workers[place].is_up {
            self.note(|| steps::Action::Work { group: place as u64 + 1 }, None);
        }
        for (shard, task) in self.due(place, &BTreeSet::new()) {
            match task.question(shard) {
                None => {
                    let Some(operation) = task.command(shard, None) else { continue };
                    self.send(Mail::Enter { to: place, operation, ends: Some(task.id(shard)) });
                }
                Some(_) => self.send(Mail::Ask { from: place, shard, task }),
            }
        }
        // Sometimes the worker gives up a task that was not answered in time, and begins it again.
        if self.dice.percent(20) {
            self.workers[place].under_way.pop_first();
        }
    }

    /// The tasks that the worker at `place` starts, except those in `tried`. A task is left out if the address of the
    /// group to ask is not known.
    fn due(&mut self, place: usize, tried: &BTreeSet<TaskId>) -> Vec<(ShardId, Task)> {
        if !self.workers[place].is_up {
            return Vec::new();
        }
        let mut tasks = self.cluster.seen[place].group.tasks();
        tasks.todo.retain(|(shard, task)| !tried.contains(&task.id(*shard)));
        let under_way = &mut self.workers[place].under_way;
        let mut due = due(&tasks.todo, under_way, self.swarm.per_source_max);
        due.retain(|(shard, task)| {
            task.question(*shard).is_none_or(|(group, _)| tasks.addresses.contains_key(&group))
        });
        under_way.extend(due.iter().map(|(shard, task)| task.id(*shard)));
        due
    }

    /// The group at `place` asks for its next config.
    fn follow(&mut self, place: usize) -> Result<(), Broken> {
        if !self.workers[place].is_up {
            return Ok(());
        }
        let entries = self.dice.below(4);
        self.catch_up(entries);
        let behind = self.dice.percent(30);
        let until_pulled = self.dice.percent(self.swarm.until_pulled_percent);
        self.fetch_config(place, behind, until_pulled)
    }

    /// Lets the lagging controller replica apply up to this many entries.
    pub fn catch_up(&mut self, entries: usize) {
        if entries > 0 {
            self.note(|| steps::Action::CatchUp { entries: entries as u32 }, None);
            self.cluster.controllers.catch_up(entries);
        }
    }

    /// Proposes the next config of the group at `place`, according to the controller leader or the lagging replica.
    pub fn fetch_config(&mut self, place: usize, behind: bool, until_pulled: bool) -> Result<(), Broken> {
        self.note(|| steps::Action::Follow { group: place as u64 + 1, stale: behind, until_pulled }, None);
        self.cluster.seen[place].group.until_pulled = until_pulled;
        if let Some(operation) = self.cluster.next_config(place, behind)? {
            self.send(Mail::Enter { to: place, operation, ends: None });
        }
        Ok(())
    }

    pub fn report(&mut self, place: usize) {
        if self.workers[place].is_up {
            self.note(|| steps::Action::Report { group: place as u64 + 1 }, None);
            self.cluster.report(place);
        }
    }

    /// Proposes a config that may not be due: the machine must refuse it whatever a worker proposes.
    fn stray(&mut self, place: usize) {
        let num = ConfigNum(self.dice.below(self.cluster.controllers.configs.len()) as u64);
        let names_oldest = self.dice.percent(50);
        self.propose_config(place, num, names_oldest);
    }

    pub fn propose_config(&mut self, place: usize, num: ConfigNum, names_oldest: bool) {
        self.note(|| steps::Action::Stray { group: place as u64 + 1, config: num, names_oldest }, None);
        let config = &self.cluster.controllers.configs[num.0 as usize];
        let oldest = if names_oldest { self.cluster.controllers.oldest() } else { ConfigNum(0) };
        let operation = Operation::Adopt(adopt(config, oldest));
        self.send(Mail::Enter { to: place, operation, ends: None });
    }

    fn change(&mut self) -> Result<(), Broken> {
        let change = self.draw_change();
        self.execute(&change)?;
        let num = ConfigNum(self.dice.below(self.cluster.controllers.configs.len()) as u64);
        self.catch_up(2);
        for (query, behind) in
            [(CtrlerQuery::Num(num), false), (CtrlerQuery::Latest, false), (CtrlerQuery::Latest, true)]
        {
            self.query(&query, behind)?;
        }
        Ok(())
    }

    /// Executes an operator's command.
    pub fn execute(&mut self, change: &Of) -> Result<(), Broken> {
        self.note(|| steps::Action::Change(change.into()), None);
        match self.cluster.change(change)? {
            Some(_) => self.stats.configs += 1,
            None => self.stats.refused += 1,
        }
        Ok(())
    }

    /// Reads one config, or the latest one, from the controller leader or the lagging replica.
    pub fn query(&mut self, query: &CtrlerQuery, behind: bool) -> Result<(), Broken> {
        let config = if let CtrlerQuery::Num(num) = query { Some(*num) } else { None };
        self.note(|| steps::Action::Query { config, stale: behind }, None);
        self.cluster.controllers.ask(query, behind).map(drop)
    }

    fn draw_change(&mut self) -> Of {
        let dice = &mut self.dice;
        let config = self.cluster.controllers.latest();
        let is_error = dice.percent(self.swarm.error_percent);
        let some = |dice: &mut Dice, joined: bool| {
            let fits = |id: &u64| is_error || config.groups.contains_key(&GroupId(*id)) == joined;
            let chosen: Vec<u64> =
                (1..=self.swarm.groups).filter(fits).filter(|_| dice.percent(50)).collect();
            chosen
        };
        let at = |dice: &mut Dice, ids: Vec<u64>| {
            let version = dice.below(3);
            let group = |group: u64| pb::Group {
                group,
                addresses: match is_error && dice.percent(20) {
                    true => Vec::new(),
                    false => vec![format!("10.{version}.0.{group}:1")],
                },
            };
            pb::Groups { groups: ids.into_iter().map(group).collect() }
        };
        let extra = u64::from(is_error);
        let shard = dice.below((self.swarm.shards + extra) as usize) as u64;
        let group = (1 - extra.min(1)) + dice.below((self.swarm.groups + extra) as usize) as u64;
        match dice.below(12) {
            0..=3 => {
                let ids = some(dice, false);
                Of::Join(at(dice, ids))
            }
            4..=6 => Of::Leave(pb::GroupIds { groups: some(dice, true) }),
            7..=8 => Of::Move(pb::Move { shard, group }),
            9 => Of::Unpin(shard),
            10 => {
                let ids = some(dice, true);
                Of::Update(at(dice, ids))
            }
            _ => Of::Rollback(dice.below(self.cluster.controllers.configs.len()) as u64),
        }
    }
}

/// The end of a run: everything heals, and then every shard has to be at its owner.
impl ShardWorld {
    pub fn prove_liveness(&mut self) -> Result<(), Broken> {
        let down = self.draw_down();
        self.prove_liveness_without(down)
    }

    /// Chooses the group that stays down during the first part of the liveness check, if any.
    pub fn draw_down(&mut self) -> Option<usize> {
        self.dice.percent(50).then(|| self.dice.below(self.cluster.seen.len()))
    }

    pub fn prove_liveness_without(&mut self, down: Option<usize>) -> Result<(), Broken> {
        let late: Vec<Mail> = self.mail.drain(..).collect();
        for worker in &mut self.workers {
            worker.under_way.clear();
            worker.behind = None;
            worker.is_up = true;
        }
        if let Some(dead) = down {
            self.workers[dead].is_up = false;
            self.settle()?;
            self.judge_without(dead)?;
            self.workers[dead].is_up = true;
        }
        self.settle()?;
        judge::check_settled(&self.cluster.seen, self.cluster.controllers.latest())?;
        for mail in late {
            let mut mail = Some(mail);
            while let Some(next) = mail {
                mail = self.arrive(next)?;
            }
        }
        self.settle()?;
        let config = self.cluster.controllers.latest().clone();
        judge::check_settled(&self.cluster.seen, &config)?;
        self.judge_compaction()?;
        for (shard, owner) in config.placements().filter_map(|(shard, is)| Some((shard, is.owner?))) {
            let client = self.swarm.clients + 1;
            let place = place_of(owner);
            self.swarm.drop_percent = 0;
            for wants in [Wants::Open, Wants::Append { sequence: 0, acknowledged_below: 0 }, Wants::Read] {
                let request = Request { client, shard, wants };
                if !self.serve(place, &request)? {
                    let rejected = statement!(
                        "after all faults have ended, {owner} rejects {request}, although it owns the shard",
                        owner,
                        request = words::request(&request)
                    );
                    return Err(words::blame_group(("sim.liveness", rejected)));
                }
            }
        }
        Ok(())
    }

    /// Lets all running groups do their tasks until nothing changes.
    fn settle(&mut self) -> Result<(), Broken> {
        self.cluster.controllers.catch_up(usize::MAX);
        // The indexes of the groups that have written something in the current round.
        let mut busy = BTreeSet::new();
        for _ in 0..SETTLE_ROUNDS_MAX {
            busy.clear();
            for place in 0..self.cluster.seen.len() {
                if !self.workers[place].is_up {
                    continue;
                }
                while let Some(operation) = self.cluster.next_config(place, false)? {
                    if !self.enter(place, operation)? {
                        break;
                    }
                    busy.insert(place);
                }
                // Each task is tried once, so that one without an effect does not block the others.
                let mut tried = BTreeSet::new();
                loop {
                    self.workers[place].under_way.clear();
                    let due = self.due(place, &tried);
                    if due.is_empty() {
                        break;
                    }
                    for (shard, task) in due {
                        tried.insert(task.id(shard));
                        if self.finish(place, shard, &task)? {
                            busy.insert(place);
                        }
                    }
                }
                self.report(place);
            }
            if busy.is_empty() {
                return Ok(());
            }
        }
        let endless = statement!(
            "after all faults have ended, the migrations of {groups} do not finish within {SETTLE_ROUNDS_MAX} rounds",
            groups = Vec::from_iter(busy.iter().map(|place| self.cluster.seen[*place].group.id))
        );
        Err(("sim.liveness", endless))
    }

    /// Does one task from question to command. Returns whether anything was written.
    fn finish(&mut self, place: usize, shard: ShardId, task: &Task) -> Result<bool, Broken> {
        let answer = match task.question(shard) {
            None => None,
            Some((group, question)) => {
                let source = place_of(group);
                if !self.workers[source].is_up {
                    return Ok(false);
                }
                self.answer(source, question)?
            }
        };
        match task.command(shard, answer) {
            Some(operation) => self.enter(place, operation),
            None => Ok(false),
        }
    }

    /// Checks the cluster while one group is down. The other groups must have adopted the latest
    /// configuration, and must hold every shard that the dead group never owned.
    fn judge_without(&mut self, dead: usize) -> Result<(), Broken> {
        let config = self.cluster.controllers.latest();
        let gone = GroupId(dead as u64 + 1);
        for seen in self.cluster.seen.iter().filter(|seen| seen.group.id != gone) {
            require!(
                seen.adopted == config.num,
                "sim.liveness",
                "{group} stays at config {actual} instead of adopting config {expected} while {gone} is \
                 down; an unavailable group must not block the others",
                group = seen.group.id,
                actual = seen.adopted,
                expected = config.num,
                gone
            );
        }
        for (shard, placement) in config.placements() {
            let was_there = |config: &Config| {
                config.placement(shard).is_some_and(|placement| placement.owner == Some(gone))
            };
            let Some(owner) = placement.owner else { continue };
            if self.cluster.controllers.configs.iter().any(was_there) {
                continue;
            }
            self.stats.unaffected += 1;
            let seen = &self.cluster.seen[place_of(owner)];
            require!(
                seen.of(shard).any(|held| is_served(held.state)),
                "sim.liveness",
                "{owner} does not serve its shard {shard} while {gone} is down, although {gone} has never owned that shard",
                owner,
                shard,
                gone
            );
        }
        Ok(())
    }

    /// Checks that no more configs are kept than operators want, once every group has reported the latest one.
    fn judge_compaction(&mut self) -> Result<(), Broken> {
        let latest = self.cluster.controllers.latest().num;
        let (oldest, history) = (self.cluster.controllers.oldest(), self.swarm.history_configs);
        let expected = ConfigNum(latest.0.saturating_sub(history));
        require!(
            oldest == expected,
            "ctrler.compaction",
            "the {controller}'s oldest config is {actual} instead of {expected}, although every group has reported config \
             {latest} and the history limit is {history}",
            controller = CONTROLLER,
            actual = oldest,
            expected,
            latest
        );
        Ok(())
    }
}

/// Rounds of settling at most: far more than a run has chunks and configs.
const SETTLE_ROUNDS_MAX: usize = 20_000;
