//! Describes the command in a log entry. The same bytes decode differently for controllers, sharded groups and
//! standalone groups.

use bytes::Bytes;
use eraft_base::types::NodeId;
use eraft_messages::{ctrler, kv, shardkv, txn};
use eraft_raft::Payload;
pub use eraft_testbed_core::timeline::About;
use prost::Message as _;

use crate::places::{self, Place};

/// Groups or shards that are named; if there are more, only their number is given.
const NAMED_MAX: usize = 4;

/// What `command` does in the log of a group at `place`.
pub fn words(place: Place, command: &Bytes) -> String {
    let said = match place {
        Place::Group(_) => of_shards(command),
        Place::Alone | Place::Ctrlers => of_kv(command),
    };
    let recovery = || eraft_machine::txn::Recovery::decode(command).map(|_| "forced recovery".to_owned());
    let said = said.or_else(recovery).or_else(|| of_replica(command));
    said.unwrap_or_else(|| format!("a command of {} bytes", command.len()))
}

/// Describes an entry's payload. `words` describes a command.
pub fn of_payload(payload: &Payload, words: impl Fn(&Bytes) -> String) -> String {
    match payload {
        Payload::Command(bytes) => words(bytes),
        Payload::Noop => "no-op".to_owned(),
        Payload::Membership(membership) => {
            let [voters, outgoing, learners] =
                [&membership.voters, &membership.outgoing, &membership.learners]
                    .map(|nodes| nodes.iter().map(|NodeId(id)| *id).collect::<Vec<_>>());
            members(&voters, &outgoing, &learners)
        }
    }
}

/// A command that is meant for the replica instead of its state machine. Its name follows a common prefix.
fn of_replica(command: &[u8]) -> Option<String> {
    let rest = command.strip_prefix(b"\0eraft: ")?;
    let name = rest.split(|byte| !byte.is_ascii_lowercase() && *byte != b' ').next()?;
    Some(format!("internal: {}", name.trim_ascii_end().escape_ascii()))
}

/// The shards that `command` moves, and the config by which it does.
pub fn about(place: Place, command: &Bytes) -> About {
    use shardkv::command::Operation;
    let Place::Group(group) = place else { return About::default() };
    let Some(operation) = shardkv::Command::decode(command.clone()).ok().and_then(|it| it.operation) else {
        return About::default();
    };
    let shard = |shard| About { shards: vec![shard], config: None };
    match operation {
        Operation::Client(_) | Operation::VersionFloor(_) => About::default(),
        Operation::Freeze(freeze) => shard(freeze.shard),
        Operation::Track(track) => shard(track.shard),
        Operation::Insert(insert) => shard(insert.shard),
        Operation::Confirm(confirm) => shard(confirm.shard),
        Operation::Told(confirmed) => shard(confirmed.shard),
        Operation::Delete(delete) => shard(delete.shard),
        Operation::Adopt(adopt) => config_of(&adopt).map_or_else(About::default, |config| About {
            shards: handed_over(&config, group.0),
            config: Some(config.num),
        }),
    }
}

/// The shards that `config` gives to `group` or takes from it.
fn handed_over(config: &ctrler::Config, group: u64) -> Vec<u64> {
    let sides = config.owners.iter().zip(&config.source_groups).zip(&config.epochs);
    let moves = (0..).zip(sides).filter(|(_, ((owner, source), epoch))| {
        **epoch == config.num && (**owner == group || **source == group)
    });
    moves.map(|(shard, _)| shard).collect()
}

fn config_of(adopt: &shardkv::Adopt) -> Option<ctrler::Config> {
    ctrler::Config::decode(adopt.config.clone()).ok()
}

fn of_kv(command: &Bytes) -> Option<String> {
    use kv::command::Operation;
    let words = match kv::Command::decode(command.clone()).ok()?.operation? {
        Operation::OpenSession(_) => "open session".to_owned(),
        Operation::CloseSession(_) => "close session".to_owned(),
        Operation::Expire(_) => "expire idempotency records".to_owned(),
        Operation::Step(step) => of_step(&step),
        Operation::Execute(execute) => {
            format!("{} (number {})", mutation(execute.mutation.as_ref()), execute.sequence)
        }
        Operation::Report(report) => of_report(&report),
        Operation::Advertise(advertise) => of_advertise(&advertise),
    };
    Some(words)
}

/// Describes a group's report to the controllers.
pub fn of_report(report: &ctrler::Report) -> String {
    let what = match report.claim() {
        ctrler::Claim::DataLost => "registers after a loss of data".to_owned(),
        ctrler::Claim::Register => {
            format!("registers epoch {}", report.sender.unwrap_or_default().of_group().epoch)
        }
        ctrler::Claim::None if report.version != 0 => format!("reports version {}", report.version),
        ctrler::Claim::None => {
            format!(
                "reports config {}, {}",
                report.reached,
                if report.holds { "holds shards" } else { "holds none" }
            )
        }
    };
    format!("g{} {what}", report.group)
}

fn of_shards(command: &Bytes) -> Option<String> {
    use shardkv::command::Operation;
    let words = match shardkv::Command::decode(command.clone()).ok()?.operation? {
        Operation::Client(client) => {
            let inner = of_kv(&client.command).unwrap_or_else(|| "a command".to_owned());
            format!("shard {}: {inner}", client.shard)
        }
        Operation::Adopt(adopt) => match config_of(&adopt) {
            Some(config) => format!("adopt config {}", config.num),
            None => "adopt a config that cannot be read".to_owned(),
        },
        Operation::Freeze(freeze) => {
            let by = freeze.by.unwrap_or_default();
            format!("freeze shard {} of epoch {}, which g{} pulls", freeze.shard, freeze.epoch, by.group)
        }
        Operation::Track(track) => {
            let by = track.by.unwrap_or_default();
            format!("track the changes of shard {} of epoch {} for g{}", track.shard, track.epoch, by.group)
        }
        Operation::Insert(insert) => {
            let chunk = insert.chunk.unwrap_or_default();
            let last = if chunk.whole.is_some() { ", the last ones" } else { "" };
            format!(
                "insert {} pairs of shard {} (config {}){last}",
                chunk.pairs.len(),
                insert.shard,
                insert.born
            )
        }
        Operation::Confirm(confirm) => {
            let by = confirm.by.unwrap_or_default();
            format!("confirm that g{} has shard {} of epoch {}", by.group, confirm.shard, confirm.epoch)
        }
        Operation::Told(confirmed) => {
            format!("the source of shard {} (config {}) has confirmed", confirmed.shard, confirmed.born)
        }
        Operation::Delete(delete) => {
            format!("delete a part of shard {} (config {})", delete.shard, delete.born)
        }
        Operation::VersionFloor(floor) => format!("raise the version floor to {floor}"),
    };
    Some(words)
}

fn key(bytes: &[u8]) -> String {
    if bytes.is_empty() { "the empty key".to_owned() } else { String::from_utf8_lossy(bytes).into_owned() }
}

/// What a mutation does.
pub fn mutation(mutation: Option<&kv::Mutation>) -> String {
    use kv::mutation::Operation;
    match mutation.and_then(|mutation| mutation.operation.as_ref()) {
        Some(Operation::Put(put)) => format!("put {}", key(&put.key)),
        Some(Operation::PutBatch(batch)) => format!("put {} keys", batch.puts.len()),
        Some(Operation::Step(step)) => of_step(step),
        Some(Operation::Append(append)) => format!("append {}", key(&append.key)),
        Some(Operation::Delete(delete)) => format!("delete {}", key(&delete.key)),
        Some(Operation::Cas(cas)) => format!("cas {}", key(&cas.key)),
        Some(Operation::Write(write)) => {
            let kind = match write.kind() {
                kv::WriteKind::WritePut => "put",
                kv::WriteKind::WriteAppend => "append",
                kv::WriteKind::WriteDelete => "delete",
            };
            let is_conditional = write.if_match.is_some() || write.if_none_match.is_some();
            let condition = if is_conditional { "conditional " } else { "" };
            let id = write.idempotency.as_ref().map(|id| format!(" with idempotency key {}", key(&id.key)));
            format!("{condition}{kind} {}{}", key(&write.key), id.unwrap_or_default())
        }
        Some(Operation::Change(change)) => of_change(change),
        Some(Operation::Application(command)) => format!("a command of {} bytes", command.len()),
        None => "nothing".to_owned(),
    }
}

/// What a step of a transaction, a lease or a watch does.
pub fn of_step(step: &txn::Step) -> String {
    use txn::step::Kind;
    let name =
        |id: Option<txn::TransactionId>| format!("transaction {:04x}", id.unwrap_or_default().high >> 48);
    let decision = |decide: &txn::Decide| match decide.decision() {
        txn::Decision::Then => "commit",
        txn::Decision::Otherwise => "commit its else branch",
        txn::Decision::Abort | txn::Decision::None => "abort",
    };
    match &step.kind {
        Some(Kind::Execute(transaction)) => transaction_words(transaction),
        Some(Kind::Prepare(prepare)) => {
            format!(
                "prepare {}: {}",
                name(prepare.id),
                prepare.part.as_ref().map(transaction_words).unwrap_or_default()
            )
        }
        Some(Kind::Decide(decide)) => format!("decide {}: {}", name(decide.id), decision(decide)),
        Some(Kind::Resolve(decide)) => format!("resolve {}: {}", name(decide.id), decision(decide)),
        Some(Kind::Forget(id)) => format!("forget {}", name(Some(*id))),
        Some(Kind::Grant(grant)) => format!("grant lease {:016x} for {} ms", grant.lease, grant.ttl_ms),
        Some(Kind::Renew(list)) => format!("renew {}", leases(list)),
        Some(Kind::Revoke(lease)) => format!("revoke lease {lease:016x}"),
        Some(Kind::Release(ended)) => format!("delete the keys of the ended {}", leases(ended)),
        Some(Kind::Remove(ended)) => format!("remove the ended {}", leases(ended)),
        Some(Kind::Track(txn::Track { prefix: Some(prefix), .. })) => {
            format!("keep the events of {}", prefix.escape_ascii())
        }
        Some(Kind::Track(_)) => "keep versions".to_owned(),
        Some(Kind::Hold(hold)) => {
            format!("{} new transactions for a backup", if hold.ends { "stop holding" } else { "hold" })
        }
        Some(Kind::Tick(_)) => "advance the lease clock".to_owned(),
        Some(Kind::Acquire(it)) => format!("lock {} for lease {:016x}", it.key.escape_ascii(), it.lease),
        Some(Kind::Untrack(slot)) => format!("delete history {slot}"),
        Some(Kind::Heartbeat(_)) => "keep a transaction alive".to_owned(),
        None => "nothing".to_owned(),
    }
}

fn leases(list: &txn::Leases) -> String {
    list.leases.iter().map(|lease| format!("lease {lease:016x}")).collect::<Vec<_>>().join(", ")
}

/// Describes a transaction, such as `if a matches then put b else get b`.
pub fn transaction_words(txn::Transaction { compares, then, otherwise }: &txn::Transaction) -> String {
    let operation = |it: &txn::Operation| {
        let key = key(&it.key);
        match it.action() {
            txn::Action::Get => format!("get {key}"),
            txn::Action::Put if it.lease != 0 => format!("put {key} with lease {:016x}", it.lease),
            txn::Action::Put if it.ttl_ms != 0 => format!("put {key} for {} ms", it.ttl_ms),
            txn::Action::Put => format!("put {key}"),
            txn::Action::PutKeepTtl => format!("put {key} and keep its deadline"),
            txn::Action::Append => format!("append {key}"),
            txn::Action::Delete => format!("delete {key}"),
            txn::Action::Attach => format!("attach shard {} to lease {:016x}", it.shard, it.lease),
        }
    };
    let compared: Vec<String> = compares.iter().map(|it| format!("{} matches", key(&it.key))).collect();
    let [then, otherwise] =
        [then, otherwise].map(|branch| branch.iter().map(operation).collect::<Vec<_>>().join(", "));
    let then = if then.is_empty() && !compared.is_empty() { "nothing" } else { &then };
    let condition = (!compared.is_empty()).then(|| format!("if {} then ", compared.join(" and ")));
    let otherwise = (!otherwise.is_empty()).then(|| format!(" else {otherwise}"));
    format!("{}{then}{}", condition.unwrap_or_default(), otherwise.unwrap_or_default())
}

fn of_change(change: &ctrler::Change) -> String {
    use ctrler::change::Change;
    let groups = |list: &[ctrler::Group]| named(list.iter().map(|group| group.group));
    match &change.change {
        Some(Change::Create(create)) => format!("create {} shards", create.shards),
        Some(Change::Join(join)) => format!("join {}", groups(&join.groups)),
        Some(Change::Leave(leave)) => format!("leave {}", named(leave.groups.iter().copied())),
        Some(Change::Move(moved)) => format!("move shard {} to g{}", moved.shard, moved.group),
        Some(Change::Unpin(shard)) => format!("unpin shard {shard}"),
        Some(Change::Update(update)) => format!("new addresses of {}", groups(&update.groups)),
        Some(Change::Rollback(num)) => format!("roll back to config {num}"),
        Some(Change::Reassign(plan)) => format!("reassign {} shards", plan.moves.len()),
        Some(Change::Resize(plan)) => {
            format!("{} after config {}", of_change(&plan.unconditional()), plan.config)
        }
        Some(Change::Stop(stop)) => format!("stop of g{}: {:?}", stop.group, stop.phase()).to_lowercase(),
        None => "change nothing".to_owned(),
    }
}

fn named(groups: impl ExactSizeIterator<Item = u64>) -> String {
    let count = groups.len();
    if count == 0 || count > NAMED_MAX {
        return format!("{count} groups");
    }
    groups.map(|group| format!("g{group}")).collect::<Vec<_>>().join(", ")
}

/// The members of a group.
pub fn members(voters: &[u64], outgoing: &[u64], learners: &[u64]) -> String {
    let sets = [("voters", voters), ("learners", learners), ("outgoing voters", outgoing)];
    let sets = sets.into_iter().filter(|(role, ids)| *role == "voters" || !ids.is_empty());
    let names = |ids: &[u64]| Vec::from_iter(ids.iter().map(|id| places::name(NodeId(*id)))).join(", ");
    Vec::from_iter(sets.map(|(role, ids)| format!("{role} {}", names(ids)))).join("; ")
}

/// Describes a change of a group's addresses.
pub fn of_advertise(advertise: &ctrler::Advertise) -> String {
    let group = advertise.group.clone().unwrap_or_default();
    format!("g{} is at {}", group.group, group.addresses.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::GroupId;
    use shardkv::command::Operation;

    const GROUP: Place = Place::Group(GroupId(100));

    fn of_group(operation: Operation) -> Bytes {
        shardkv::Command { operation: Some(operation) }.encode_to_vec().into()
    }

    fn execute(operation: kv::mutation::Operation) -> Bytes {
        let mutation = Some(kv::Mutation { operation: Some(operation) });
        let execute = kv::Execute { sequence: 9, mutation, ..Default::default() };
        let operation = Some(kv::command::Operation::Execute(execute));
        kv::Command { time_ms: 1, operation, ..Default::default() }.encode_to_vec().into()
    }

    #[test]
    fn empty_key_is_named() {
        let operation = Some(kv::mutation::Operation::Delete(Default::default()));
        assert_eq!(mutation(Some(&kv::Mutation { operation })), "delete the empty key");
    }

    #[test]
    fn commands_of_a_group_name_their_shard_and_what_happens_to_it() {
        let put = execute(kv::mutation::Operation::Put(kv::Put { key: "k7".into(), value: "v".into() }));
        let (owners, source_groups) = (vec![100, 101, 101, 100], vec![101, 100, 102, 101]);
        let epochs = vec![5, 5, 5, 4];
        let config = ctrler::Config { num: 5, owners, source_groups, epochs, ..Default::default() };
        let config = config.encode_to_vec().into();
        let whole = shardkv::Chunk { whole: Some(shardkv::Whole::default()), ..Default::default() };
        let by = Some(shardkv::TenureId { group: 101, epoch: 5 });
        for (operation, said, shards, config) in [
            (
                Operation::Client(shardkv::Client { shard: 3, command: put }),
                "shard 3: put k7 (number 9)",
                vec![],
                None,
            ),
            (
                Operation::Adopt(shardkv::Adopt { config, oldest: 1, until_pulled: true, live: true }),
                "adopt config 5",
                vec![0, 1],
                Some(5),
            ),
            (
                Operation::Freeze(shardkv::Freeze { shard: 3, epoch: 2, by }),
                "freeze shard 3 of epoch 2, which g101 pulls",
                vec![3],
                None,
            ),
            (
                Operation::Insert(shardkv::Insert { shard: 3, born: 5, chunk: Some(whole) }),
                "insert 0 pairs of shard 3 (config 5), the last ones",
                vec![3],
                None,
            ),
            (
                Operation::Confirm(shardkv::Confirm { shard: 3, epoch: 2, by }),
                "confirm that g101 has shard 3 of epoch 2",
                vec![3],
                None,
            ),
            (
                Operation::Told(shardkv::Confirmed { shard: 3, born: 5 }),
                "the source of shard 3 (config 5) has confirmed",
                vec![3],
                None,
            ),
            (
                Operation::Delete(shardkv::Delete { shard: 3, born: 2 }),
                "delete a part of shard 3 (config 2)",
                vec![3],
                None,
            ),
        ] {
            let command = of_group(operation);
            assert_eq!(words(GROUP, &command), said);
            assert_eq!(about(GROUP, &command), About { shards, config }, "{said}");
        }
    }

    #[test]
    fn words_name_the_condition_and_the_idempotency_key_of_a_write() {
        let write = kv::Write {
            kind: kv::WriteKind::WriteDelete.into(),
            key: "k7".into(),
            if_match: Some(kv::Tags::default()),
            idempotency: Some(kv::Idempotency { key: "c1-4".into(), ..Default::default() }),
            ..Default::default()
        };
        let command = execute(kv::mutation::Operation::Write(Box::new(write)));
        assert_eq!(
            words(Place::Alone, &command),
            "conditional delete k7 with idempotency key c1-4 (number 9)"
        );
    }

    #[test]
    fn commands_of_controllers_name_groups_and_shards() {
        use ctrler::change::Change;
        let group = |group| ctrler::Group { group, addresses: Vec::new() };
        for (change, said) in [
            (Change::Join(ctrler::Groups { groups: vec![group(100), group(101)] }), "join g100, g101"),
            (Change::Leave(ctrler::GroupIds { groups: (100..106).collect() }), "leave 6 groups"),
            (Change::Move(ctrler::Move { shard: 4, group: 101 }), "move shard 4 to g101"),
            (Change::Unpin(4), "unpin shard 4"),
            (Change::Rollback(2), "roll back to config 2"),
        ] {
            let change = ctrler::Change { change: Some(change) };
            let command = execute(kv::mutation::Operation::Change(change));
            assert_eq!(words(Place::Ctrlers, &command), format!("{said} (number 9)"));
        }
        let report = ctrler::Report { group: 100, reached: 7, holds: true, ..Default::default() };
        let operation = Some(kv::command::Operation::Report(report));
        let command = kv::Command { operation, ..Default::default() }.encode_to_vec().into();
        assert_eq!(words(Place::Ctrlers, &command), "g100 reports config 7, holds shards");
        assert_eq!(about(Place::Ctrlers, &command), About::default());
        assert_eq!(words(GROUP, &Bytes::from_static(&[0xff; 3])), "a command of 3 bytes");
        assert_eq!(words(GROUP, &Bytes::from_static(b"\0eraft: identities \x12a")), "internal: identities");
    }
}
