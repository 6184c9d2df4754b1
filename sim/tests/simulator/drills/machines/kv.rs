//! Compares the key-value machine and the machine for applications with the reference model.

use bytes::Bytes;
use eraft_base::errors::ErrorCode;
use eraft_base::mutants::Mutants;
use eraft_env::random::Draw;
use eraft_machine::StateMachine;
use eraft_machine::application::{ApplicationAnswer, ApplicationMachine, ApplicationQuery};
use eraft_machine::kv::{KvLimits, KvMachine, KvQuery};
use eraft_machine::session::{Reply, count_open, load_table, table_of};
use eraft_machine::view::PageLimit;
use eraft_proto::kv::mutation::Operation;
use eraft_proto::kv::mutation_result::Result as Did;
use eraft_proto::kv::{self as pb, Command, Limits, RefusedReason, command};
use eraft_sim_pure::reference::application::{self, Shelf};
use eraft_sim_pure::reference::{Model, hash};
use prost::Message as _;

use super::{Pairs, Replica, close, entry, execute, first_page, open, page_limit, put, short_bytes};
use crate::drills::{Checked, Choose as _, in_case, same};

/// The retention of a closed session, in milliseconds and in log entries.
const CLOSED_KEPT: (u64, u64) = (120_000, 1_000);

/// Generates the commands of a few clients under tight limits.
struct Commands {
    limits: Limits,
    clients: u64,
    time_ms: u64,
    /// The sequence number around which all clients choose theirs.
    sequence: u64,
    /// An earlier write with an idempotency key.
    keyed: Option<pb::Write>,
}

impl Commands {
    fn new(draw: &mut Draw, clients: u64) -> Self {
        let (session_idle_ms, session_idle_entries) =
            draw.one_of(&[(0, 0), (3, 9), (9, 3), (20, 20), (500_000, 5_000)]);
        let limits = Limits {
            value_bytes_max: draw.between(2, 9),
            key_bytes_max: draw.between(1, 2),
            session_window: draw.between(1, 4),
            sessions_max: if clients > 32 { 40 } else { draw.between(2, 4) },
            session_idle_ms: session_idle_ms * if clients > 32 { 5 } else { 1 },
            session_idle_entries,
        };
        Self {
            limits,
            clients,
            time_ms: 0,
            sequence: draw.one_of(&[0, 0, 126, u64::MAX - 1_000]),
            keyed: None,
        }
    }

    fn next(&mut self, draw: &mut Draw, pairs: &Pairs, is_application: bool) -> Command {
        self.time_ms += if draw.chance(0.03) { CLOSED_KEPT.0 - draw.below(4) } else { draw.below(3) };
        self.sequence += u64::from(draw.chance(0.3));
        let client = draw.below(self.clients);
        let operation = match draw.below(if self.clients > 32 { 5 } else { 16 }) {
            0..3 => open(client),
            3 => close(client),
            _ => {
                let mutation =
                    if is_application { command_of_shelf(draw) } else { self.mutation(draw, pairs) };
                let acknowledged_below = self.sequence.saturating_sub(draw.below(4));
                execute(
                    client,
                    (self.sequence + draw.below(4)).saturating_sub(1),
                    acknowledged_below,
                    mutation,
                )
            }
        };
        // The clock of a new leader may be behind.
        let time_ms = self.time_ms.saturating_sub(draw.one_of(&[0, 0, 0, 5]));
        Command { time_ms, limits: Some(self.limits), operation: Some(operation) }
    }

    fn mutation(&mut self, draw: &mut Draw, pairs: &Pairs) -> Operation {
        let length_max = draw.one_of(&[1, 1, 3]);
        let (key, value) = (Bytes::from(short_bytes(draw, length_max)), Bytes::from(short_bytes(draw, 4)));
        let current = pairs.get(&[b"k/", &key[..]].concat()).cloned().map(Bytes::from);
        let guesses = [current.clone(), current, None, Some(Bytes::new())];
        let tags = |draw: &mut Draw| {
            let hashes =
                (0..draw.below(3)).map(|_| hash(&draw.one_of(&guesses).unwrap_or_default())).collect();
            draw.chance(0.35).then_some(pb::Tags { any: draw.chance(0.3), hashes })
        };
        match draw.below(10) {
            0 => Operation::Put(pb::Put { key, value }),
            9 => {
                let other =
                    pb::Put { key: short_bytes(draw, length_max).into(), value: short_bytes(draw, 4).into() };
                Operation::PutBatch(pb::PutBatch { puts: vec![pb::Put { key, value }, other] })
            }
            1 | 2 => Operation::Append(pb::Append { key, value }),
            3 => Operation::Delete(pb::Delete { key }),
            4 => Operation::Cas(pb::Cas { key, expected: draw.one_of(&guesses), new: value }),
            5 if self.keyed.is_some() => Operation::Write(self.keyed.clone().unwrap_or_default().into()),
            _ => {
                let idempotency = draw.chance(0.8).then(|| pb::Idempotency {
                    key: draw.one_of(&["1", "2"]).into(),
                    caller: draw.one_of(&["", "x"]).to_owned(),
                    keep_ms: draw.one_of(&[0, 3, 40]),
                    keep_entries: draw.one_of(&[0, 3, 40]),
                    holder: String::new(),
                });
                let (kind, if_match, if_none_match) = (draw.below(3) as i32, tags(draw), tags(draw));
                let write = pb::Write { kind, key, value, if_match, if_none_match, idempotency };
                self.keyed = Some(write.clone());
                Operation::Write(write.into())
            }
        }
    }
}

fn command_of_shelf(draw: &mut Draw) -> Operation {
    let [key, other, value] = [1, 1, 4].map(|length_max| short_bytes(draw, length_max));
    let command = application::Command { verb: draw.below(3) as i32, key, other, value };
    Operation::Application(command.encode_to_vec().into())
}

/// Applies `command` to the replica and to the `model`, and compares their replies and records.
fn check_step<M: StateMachine<Reply = Reply>>(
    replica: &mut Replica<M>,
    model: &mut Model,
    command: &Command,
) -> Checked {
    let reply = replica.apply(&command.encode_to_vec())?;
    let checked = model.check_reply(replica.index, command, &reply);
    checked
        .and_then(|()| model.check_stored(&replica.view.pairs))
        .map_err(|(_, difference)| difference.to_string())
}

/// Checks that the machine counts exactly the keys below `prefix` as the users' keys.
fn check_own_keys<M: StateMachine>(model: &Pairs, prefix: &[u8]) -> Checked {
    let is_wrong =
        |key: &&Vec<u8>| M::own_prefixes().iter().any(|own| key.starts_with(own)) == key.starts_with(prefix);
    same("a key that is counted wrongly", model.keys().find(is_wrong), None)
}

pub(super) fn check_keys(mutants: Mutants, draw: &mut Draw) -> Checked {
    for clients in [2, 3, 3, 5, 48] {
        let mut commands = Commands::new(draw, clients);
        let mut model = Model::new(commands.limits);
        let own = KvLimits::try_from(commands.limits).map_err(|error| error.to_string())?;
        let machine = KvMachine::new(own, mutants).map_err(|error| error.to_string())?;
        same("the machine's limits", Limits::from(*machine.limits()), commands.limits)?;
        let mut replica = Replica::new(machine, draw);
        for _ in 0..160 {
            replica.index += if draw.chance(0.03) { CLOSED_KEPT.1 - draw.below(4) } else { 0 };
            // Half of the commands come from a leader with other limits, and the others carry none.
            let value_bytes_max = commands.limits.value_bytes_max - draw.below(2);
            let limits = draw.chance(0.5).then_some(Limits { value_bytes_max, ..commands.limits });
            let command = Command { limits, ..commands.next(draw, &model.pairs, false) };
            in_case((replica.index + 1, &command), check_step(&mut replica, &mut model, &command))?;
            if draw.chance(0.15) {
                check_reads(&replica, &model, draw)?;
            }
        }
        check_own_keys::<KvMachine>(&model.pairs, b"k/")?;
    }
    Ok(())
}

fn check_reads(replica: &Replica<KvMachine>, model: &Model, draw: &mut Draw) -> Checked {
    let (key, after) =
        (Bytes::from(short_bytes(draw, 1)), draw.chance(0.4).then(|| short_bytes(draw, 1).into()));
    let scan = KvQuery::Scan { prefix: key.clone(), after, limit: page_limit(draw) };
    for query in [KvQuery::Get { key }, scan, KvQuery::Status] {
        model
            .check_answer(&query, &replica.read(&query)?)
            .map_err(|(_, difference)| difference.to_string())?;
    }
    let status = model.status();
    same("the open sessions", count_open(&replica.view), Ok(status.sessions))?;
    let rebuilt = load_table(&Pairs::from([table_of(status.sessions)]));
    same("a rebuilt table", rebuilt, Ok(pb::SessionTable { sessions: status.sessions, ..Default::default() }))
}

pub(super) fn check_application(_: Mutants, draw: &mut Draw) -> Checked {
    let mut commands = Commands::new(draw, 2);
    let mut model = Model::new(commands.limits);
    let mut replica = Replica::new(ApplicationMachine(Shelf), draw);
    for _ in 0..150 {
        // Most replies have about this size.
        commands.limits.value_bytes_max = draw.between(4, 10);
        let command = commands.next(draw, &model.pairs, true);
        in_case(&command, check_step(&mut replica, &mut model, &command))?;
    }
    let stored = model
        .pairs
        .iter()
        .filter_map(|(key, value)| Some((key.strip_prefix(b"a/")?.to_vec(), value.clone())));
    let (pairs, _) = first_page(stored, PageLimit { pairs_max: usize::MAX, bytes_max: usize::MAX });
    let pairs =
        pairs.into_iter().map(|(key, value)| pb::Pair { key: key.into(), value: value.into() }).collect();
    let answer = ApplicationAnswer::Read(pb::ScanResult { pairs, more: false }.encode_to_vec());
    same("the application's keys", replica.read(&ApplicationQuery::Read(Bytes::new()))?, answer)?;
    same("the status", replica.read(&ApplicationQuery::Status)?, ApplicationAnswer::Status(model.status()))?;
    check_own_keys::<ApplicationMachine<Shelf>>(&model.pairs, b"a/")
}

/// Returns entries that no machine with sessions accepts.
pub(super) fn malformed_entries() -> Vec<Vec<u8>> {
    let client = super::client(1);
    let mutation = Some(pb::Mutation { operation: Some(put(b"k")) });
    let operations = [
        command::Operation::OpenSession(pb::OpenSession::default()),
        command::Operation::CloseSession(pb::CloseSession::default()),
        command::Operation::Execute(pb::Execute { mutation, ..Default::default() }),
        command::Operation::Execute(pb::Execute { client, ..Default::default() }),
    ];
    operations.map(entry).into_iter().chain([Vec::new(), vec![0xff]]).collect()
}

pub(super) fn is_malformed(reply: &Reply) -> bool {
    matches!(reply, Reply::Refused { reason: RefusedReason::RefusedMalformed, detail } if !detail.is_empty())
}

pub(super) fn is_wrong_service(reply: &Reply) -> bool {
    let Reply::Mutation(pb::MutationResult { result: Some(Did::Refused(detail)), .. }) = reply else {
        return false;
    };
    ErrorCode::from_message(detail) == Some(ErrorCode::WrongService)
}

pub(super) fn check_invalid(_: Mutants, draw: &mut Draw) -> Checked {
    let change = Operation::Change(Default::default());
    check_refusals(
        Replica::new(KvMachine::default(), draw),
        [change.clone(), Operation::Application(Bytes::new())],
    )?;
    check_refusals(Replica::new(ApplicationMachine(Shelf), draw), [change, put(b"k")])?;
    let defaults = Limits {
        value_bytes_max: 1 << 20,
        key_bytes_max: 4 << 10,
        session_window: 64,
        sessions_max: 100_000,
        session_idle_ms: 3_600_000,
        session_idle_entries: 10_000,
    };
    same("the default limits", KvLimits::default().into(), defaults)?;
    let invalid = KvLimits { key_bytes_max: 0, ..KvLimits::default() };
    let error = KvMachine::new(invalid, Default::default()).err().map(|error| error.limit);
    same("a machine with an invalid limit", error, Some("key_bytes_max"))
}

fn check_refusals<M: StateMachine<Reply = Reply>>(
    mut replica: Replica<M>,
    foreign: [Operation; 2],
) -> Checked {
    for entry in
        malformed_entries().into_iter().chain([entry(command::Operation::Report(Default::default()))])
    {
        let reply = replica.apply_without_effect(&entry)?;
        ensure!(is_malformed(&reply), "the malformed entry {entry:?} got the reply {reply:?}");
    }
    type Set = fn(&mut Limits, u64);
    let bounds: [(Set, u64); 4] = [
        (|limits, value| limits.value_bytes_max = value, 8 << 20),
        (|limits, value| limits.key_bytes_max = value, 64 << 10),
        (|limits, value| limits.session_window = value, 1_024),
        (|limits, value| limits.sessions_max = value, u64::MAX),
    ];
    for (set, most) in bounds {
        for value in [0, 1, most, most.saturating_add(1)] {
            let mut limits = KvLimits::default().into();
            set(&mut limits, value);
            let reply = replica.apply(
                &Command { time_ms: 0, limits: Some(limits), operation: Some(open(1)) }.encode_to_vec(),
            )?;
            in_case(
                limits,
                same("whether the limits are refused", is_malformed(&reply), value == 0 || value > most),
            )?;
        }
    }
    for (sequence, operation) in (0..).zip(foreign) {
        let reply = replica.apply(&entry(execute(1, sequence, 0, operation)))?;
        ensure!(is_wrong_service(&reply), "a command of another service got the reply {reply:?}");
    }
    Ok(())
}
