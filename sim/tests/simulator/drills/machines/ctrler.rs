//! Compares the controllers' state machine with its reference model.

use eraft_base::errors::ErrorCode;
use eraft_base::mutants::Mutants;
use eraft_base::types::{GroupId, Index, ShardId};
use eraft_env::random::Draw;
use eraft_machine::ctrler::{
    self, Config, CtrlerAnswer, CtrlerLimits, CtrlerMachine, CtrlerQuery, CtrlerReply, config_of_pair,
    decode_groups,
};
use eraft_machine::session::Reply;
use eraft_node::service::{Action, Served};
use eraft_proto::ctrler::change::Change;
use eraft_proto::ctrler::query::Which;
use eraft_proto::ctrler::{self as pb, Group, Groups};
use eraft_proto::kv::mutation::Operation;
use eraft_proto::kv::mutation_result::Result as Did;
use eraft_proto::kv::{MutationResult, command, done, request};

use super::ctrler_model::Ctrlers;
use super::kv::{is_malformed, is_wrong_service, malformed_entries};
use super::{Replica, entry, execute, open, put};
use crate::drills::{Checked, Choose as _, in_case, same};

/// The highest group ID in the drills.
pub(super) const GROUPS: u64 = 3;

/// The controllers' machine next to its model.
pub(super) struct Compared {
    pub replica: Replica<CtrlerMachine>,
    pub model: Ctrlers,
}

impl Compared {
    pub fn new(mutants: Mutants, draw: &mut Draw, history_configs: u64) -> Checked<Self> {
        let limits = CtrlerLimits { history_configs, ..CtrlerLimits::default() };
        let mut replica = Replica::new(CtrlerMachine::new(limits, mutants), draw);
        replica.apply(&entry(open(1)))?;
        Ok(Self { replica, model: Ctrlers::new(history_configs) })
    }

    pub fn change(&mut self, change: Option<Change>) -> Checked {
        let (before, index) = (self.model.latest().clone(), self.replica.index + 1);
        let expected = self.model.change(change.as_ref());
        let operation = Operation::Change(pb::Change { change: change.clone() });
        let reply = self.replica.apply(&entry(execute(1, index, index, operation)))?;
        let result = Some(expected.clone().map_or_else(Did::Refused, Did::Config));
        let case = (&before, &change);
        in_case(
            case,
            same("the reply", reply, CtrlerReply::Session(Reply::Mutation(MutationResult { result, index }))),
        )?;
        in_case(case, self.check_query(Which::Latest(true), 0))?;
        let Some(dry_run) = change.as_ref().and_then(|change| dry_run(&before, change)) else {
            return Ok(());
        };
        let expected =
            expected.map(|_| self.model.latest().clone()).map_err(|text| ErrorCode::from_message(&text));
        in_case(
            case,
            same("a dry run", dry_run.map(|config| (&config).into()).map_err(|it| Some(it.code())), expected),
        )
    }

    pub fn report(&mut self, report: pb::Report) -> Checked {
        let is_accepted = self.model.report(&report);
        let is_expected = match self.replica.apply(&entry(command::Operation::Report(report)))? {
            CtrlerReply::Reported => is_accepted,
            CtrlerReply::Session(reply) => !is_accepted && is_malformed(&reply),
        };
        ensure!(is_expected, "{report:?} must be {}", if is_accepted { "accepted" } else { "refused" });
        in_case(report, self.check_query(Which::Latest(true), 0))
    }

    /// Checks a query as a node serves it, including whether a long poll would wait.
    fn check_query(&self, which: Which, group: u64) -> Checked {
        let latest = self.model.latest().num;
        let expected = match which {
            Which::Latest(_) => self.model.query(latest),
            Which::Num(num) => self.model.query(num),
            Which::After(num) if group == 0 => self.model.query(num.saturating_add(1)),
            Which::After(num) => self.model.query_next(group, num),
        };
        let request =
            request::Operation::Query(pb::Query { which: Some(which), group, ..Default::default() });
        let Action::Query { query, .. } = self.replica.machine.take(request, None) else {
            return Err(format!("{which:?} is not served"));
        };
        let answer = self.replica.read(&query)?;
        let waits =
            matches!(which, Which::After(num) if num >= latest) && expected.lost == 0 && expected.left == 0;
        in_case(query, same("whether a long poll waits", CtrlerMachine::is_awaited(&answer, &query), waits))?;
        let answered = CtrlerMachine::answered(answer, Index(1)).map(|(result, _)| result);
        in_case(query, same("the answer", answered, Ok(done::Result::Query(expected))))
    }

    /// Makes a random change or report.
    pub fn step(&mut self, draw: &mut Draw) -> Checked {
        let (latest, shards) = (self.model.latest().num, self.model.latest().owners.len() as u64);
        let group = |draw: &mut Draw| if draw.chance(0.04) { 0 } else { draw.between(1, GROUPS) };
        let ids = |draw: &mut Draw| {
            (0..draw.one_of(&[0, 1, 1, 1, 1, 1, 2, 2])).map(|_| group(draw)).collect::<Vec<_>>()
        };
        let groups = |draw: &mut Draw| Groups {
            groups: ids(draw).into_iter().map(|id| with_addresses(id, draw)).collect(),
        };
        let recent = |draw: &mut Draw| (latest + 1).saturating_sub(draw.one_of(&[0, 1, 1, 1, 2, 3, 5]));
        self.change(match draw.below(27) {
            0..6 => Some(Change::Join(groups(draw))),
            6..9 => Some(Change::Leave(pb::GroupIds { groups: ids(draw) })),
            9..12 => Some(Change::Move(pb::Move { shard: draw.below(shards + 1), group: group(draw) })),
            12 => Some(Change::Unpin(draw.below(shards + 1))),
            13 | 14 => Some(Change::Update(groups(draw))),
            15 | 16 => Some(Change::Rollback(recent(draw))),
            17 => draw.chance(0.5).then_some(Change::Create(pb::Create { shards: 2 })),
            24.. => {
                let to = |draw: &mut Draw| pb::Move { shard: draw.below(shards + 1), group: group(draw) };
                let moves = (0..draw.below(3)).map(|_| to(draw)).collect();
                Some(Change::Reassign(pb::Reassign { config: recent(draw), moves }))
            }
            _ => {
                let (group, reached, holds) = (group(draw), recent(draw), draw.chance(0.3));
                return self.report(pb::Report { group, reached, holds, ..Default::default() });
            }
        })
    }

    /// Creates a cluster of a few shards, and makes `steps` random changes and reports.
    pub fn evolve(mutants: Mutants, draw: &mut Draw, history: u64, steps: usize) -> Checked<Self> {
        let mut compared = Self::new(mutants, draw, history)?;
        compared.change(create(draw.between(1, 5)))?;
        (0..steps).try_for_each(|_| compared.step(draw))?;
        Ok(compared)
    }

    /// Returns all configs so far.
    pub fn configs(&self) -> Checked<Vec<Config>> {
        self.model.configs.iter().cloned().map(Config::try_from).collect()
    }
}

pub(super) fn create(shards: u64) -> Option<Change> {
    Some(Change::Create(pb::Create { shards }))
}

pub(super) fn join(group: u64) -> Option<Change> {
    Some(Change::Join(Groups { groups: vec![Group { group, addresses: vec![format!("g{group}:1")] }] }))
}

fn with_addresses(group: u64, draw: &mut Draw) -> Group {
    let own = |ports: u64| (1..=ports).map(|port| format!("g{group}:{port}")).collect::<Vec<_>>();
    let addresses = match draw.below(30) {
        0 => Vec::new(),
        1 => own(draw.between(15, 16)),
        2 => [own(1), own(2)].concat(),
        3 => [own(1), vec!["no-port".to_owned()]].concat(),
        4..9 => [own(1), vec!["[::1]:1".to_owned()]].concat(),
        _ => own(draw.between(1, 2)),
    };
    Group { group, addresses }
}

/// Applies `change` without a state machine, as `--dry-run` does. Returns `None` for changes that need its state.
fn dry_run(before: &pb::Config, change: &Change) -> Option<Result<Config, ctrler::Refusal>> {
    let change = match change {
        Change::Join(new) => decode_groups(&new.groups).map(ctrler::Change::Join),
        Change::Update(new) => decode_groups(&new.groups).map(ctrler::Change::Update),
        Change::Leave(leave) => {
            Ok(ctrler::Change::Leave(leave.groups.iter().copied().map(GroupId).collect()))
        }
        Change::Move(to) => Ok(ctrler::Change::Move { shard: ShardId(to.shard), group: GroupId(to.group) }),
        Change::Unpin(shard) => Ok(ctrler::Change::Unpin { shard: ShardId(*shard) }),
        Change::Create(_)
        | Change::Rollback(_)
        | Change::Reassign(_)
        | Change::Resize(_)
        | Change::Stop(_) => return None,
    };
    let before = Config::try_from(before.clone()).ok()?;
    Some(change.and_then(|change| change.apply(&before)))
}

pub(super) fn check(mutants: Mutants, draw: &mut Draw) -> Checked {
    for history in [0, 1, 4] {
        let mut compared = Compared::evolve(mutants, draw, history, 0)?;
        for _ in 0..70 {
            compared.step(draw)?;
            let Ctrlers { oldest, .. } = compared.model;
            let num = draw.between(oldest.saturating_sub(2), compared.model.latest().num + 1);
            compared
                .check_query(draw.one_of(&[Which::Num(num), Which::After(num), Which::After(u64::MAX)]), 0)?;
            compared.check_query(Which::After(draw.one_of(&[num, num, 0])), draw.between(1, GROUPS))?;
        }
        check_stored(&compared)?;
    }
    check_backlog(mutants, draw)?;
    check_creation(mutants, draw)
}

/// Checks that exactly the retained configs are in the store.
fn check_stored(compared: &Compared) -> Checked {
    let stored = compared.replica.view.pairs.iter().filter_map(|(key, value)| config_of_pair(key, value));
    let retained = compared.configs()?.split_off(compared.model.oldest as usize);
    same("the stored configs", stored.collect(), Ok(retained))
}

/// A lagging group holds back more configs than one entry may discard.
fn check_backlog(mutants: Mutants, draw: &mut Draw) -> Checked {
    let mut compared = Compared::new(mutants, draw, 1)?;
    [create(1), join(1)].into_iter().try_for_each(|change| compared.change(change))?;
    for _ in 0..35 {
        compared.change(Some(Change::Move(pb::Move { shard: 0, group: 1 })))?;
        compared.change(Some(Change::Unpin(0)))?;
    }
    for _ in 0..2 {
        compared.report(pb::Report { group: 1, reached: 71, holds: true, ..Default::default() })?;
    }
    check_stored(&compared)
}

fn check_creation(mutants: Mutants, draw: &mut Draw) -> Checked {
    let mut compared = Compared::new(mutants, draw, 2)?;
    [create(0), create(4_097), join(0), join(1), create(3)]
        .into_iter()
        .try_for_each(|it| compared.change(it))?;
    check_stored(&compared)?;
    let replica = &mut compared.replica;
    same("the status", replica.read(&CtrlerQuery::Status)?, CtrlerAnswer::Status { sessions: 1 })?;
    for entry in malformed_entries() {
        let reply = replica.apply_without_effect(&entry)?;
        ensure!(
            matches!(&reply, CtrlerReply::Session(it) if is_malformed(it)),
            "{entry:?} got the reply {reply:?}"
        );
    }
    let reply = replica.apply(&entry(execute(1, 100, 100, put(b"k"))))?;
    ensure!(
        matches!(&reply, CtrlerReply::Session(it) if is_wrong_service(it)),
        "a put got the reply {reply:?}"
    );
    Compared::new(mutants, draw, 2)?.change(create(4_096))?;
    if draw.chance(0.25) {
        let host = "h".repeat(240);
        let group = |group| Group {
            group,
            addresses: (1..=15).map(|port| format!("{host}{group}:{port}")).collect(),
        };
        let change =
            pb::Change { change: Some(Change::Join(Groups { groups: (2..300).map(group).collect() })) };
        let code = match replica.apply(&entry(execute(1, 101, 101, Operation::Change(change))))? {
            CtrlerReply::Session(Reply::Mutation(MutationResult {
                result: Some(Did::Refused(text)),
                ..
            })) => ErrorCode::from_message(&text),
            _ => None,
        };
        same("a config above 1 MiB", code, Some(ErrorCode::ConfigTooLarge))?;
    }
    Ok(())
}
