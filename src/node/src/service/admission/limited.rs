//! The accesses that each request makes, for the check of a limited certificate.
//!
//! No match here has a wildcard arm, so a new kind of request, mutation, step or action does not compile until it has a rule.

use eraft_env::caller::Caller;
use eraft_env::permissions::Access;
use eraft_machine::kv::ETag;
use eraft_proto::kv::{self, lookup, mutation, request};
use eraft_proto::txn::{self, Action, step::Kind};

/// Lists the accesses of a request on a client stream. A missing part has none, because it is rejected as malformed.
pub(crate) fn of_request(operation: &request::Operation) -> Vec<Access<'_>> {
    use request::Operation as Request;
    match operation {
        Request::Get(get) => vec![Access::Read(&get.key)],
        Request::Scan(scan) => vec![Access::ReadPrefix(&scan.prefix)],
        Request::Lookup(lookup) => match &lookup.read {
            Some(lookup::Read::Get(get)) => vec![Access::Read(&get.key)],
            // The node audits this scan as a deletion, which must not start unless it can finish.
            Some(lookup::Read::Scan(scan)) if lookup.is_for_deletion => {
                vec![Access::WritePrefix(&scan.prefix)]
            }
            Some(lookup::Read::Scan(scan)) => vec![Access::ReadPrefix(&scan.prefix)],
            None => Vec::new(),
        },
        // The reply has only the events under this prefix, whichever history the cursor belongs to.
        Request::Poll(poll) => vec![Access::ReadPrefix(&poll.prefix)],
        // The query of a custom state machine may read anything.
        Request::Read(_) => vec![Access::ReadPrefix(b"")],
        Request::Execute(execute) => {
            execute.mutation.iter().flat_map(|it| &it.operation).flat_map(of_mutation).collect()
        }
        Request::Step(step) => of_step(step),
        // `scope_session` keeps a limited caller out of the sessions of others.
        Request::OpenSession(_) | Request::CloseSession(_) => Vec::new(),
        // The reply comes from a change log that has only the keys that the caller may read.
        Request::Changes(_) => Vec::new(),
        // Every client needs the addresses of the nodes and the placement of the shards.
        Request::Members(_) | Request::Query(_) => Vec::new(),
        Request::Report(_) | Request::Advertise(_) | Request::Pull(_) | Request::Arrived(_) => {
            vec![Access::Unlimited("a request between nodes")]
        }
    }
}

fn of_mutation(mutation: &mutation::Operation) -> Vec<Access<'_>> {
    use mutation::Operation as Mutation;
    match mutation {
        Mutation::Put(kv::Put { key, .. })
        | Mutation::Append(kv::Append { key, .. })
        | Mutation::Delete(kv::Delete { key })
        | Mutation::Cas(kv::Cas { key, .. }) => vec![Access::Write(key)],
        Mutation::Write(write) => vec![Access::Write(&write.key)],
        Mutation::PutBatch(batch) => batch.puts.iter().map(|put| Access::Write(&put.key)).collect(),
        Mutation::Step(step) => of_step(step),
        Mutation::Application(_) => vec![Access::WritePrefix(b"")],
        Mutation::Change(_) => vec![Access::Unlimited("changing the placement of shards")],
    }
}

fn of_step(step: &txn::Step) -> Vec<Access<'_>> {
    let Some(kind) = &step.kind else { return Vec::new() };
    let commit = |id: Option<txn::TransactionId>| Access::Transaction(id.unwrap_or_default().high);
    match kind {
        Kind::Execute(transaction) => of_transaction(transaction).collect(),
        Kind::Prepare(prepare) => {
            let commits = prepare.forget.iter().copied().map(Some).chain([prepare.id]).map(commit);
            prepare.part.iter().flat_map(of_transaction).chain(commits).collect()
        }
        Kind::Decide(decide) | Kind::Resolve(decide) => vec![commit(decide.id)],
        Kind::Forget(id) | Kind::Heartbeat(id) => vec![commit(Some(*id))],
        Kind::Grant(txn::Grant { lease, .. }) | Kind::Revoke(lease) => vec![Access::Lease(*lease)],
        Kind::Renew(list) | Kind::Release(list) | Kind::Remove(list) => {
            list.leases.iter().copied().map(Access::Lease).collect()
        }
        Kind::Acquire(acquire) => vec![Access::Write(&acquire.key), Access::Lease(acquire.lease)],
        Kind::Track(_) => vec![Access::Unlimited("raising the versions of a shard, as a restore does,")],
        Kind::Hold(_) | Kind::Tick(_) | Kind::Untrack(_) => vec![Access::Unlimited("maintaining a shard")],
    }
}

/// Lists the accesses of both branches, so that the result of the check reveals nothing about the stored keys.
pub(crate) fn of_transaction(transaction: &txn::Transaction) -> impl Iterator<Item = Access<'_>> {
    let txn::Transaction { compares, then, otherwise } = transaction;
    let compared = compares.iter().map(|compare| Access::Read(&compare.key));
    compared.chain(then.iter().chain(otherwise).flat_map(of_operation))
}

fn of_operation(operation: &txn::Operation) -> impl Iterator<Item = Access<'_>> {
    let key = match Action::try_from(operation.action) {
        Ok(Action::Get) => Some(Access::Read(&operation.key)),
        Ok(Action::Put | Action::PutKeepTtl | Action::Append | Action::Delete) => {
            Some(Access::Write(&operation.key))
        }
        Ok(Action::Attach) => None,
        Err(_) => Some(Access::Unlimited("an action that this node does not know")),
    };
    // A prepared operation of any kind keeps its lease from ending.
    let lease = (operation.lease != 0).then_some(Access::Lease(operation.lease));
    key.into_iter().chain(lease)
}

/// Replaces the session ID in the request of a limited `caller` by a hash of that ID and the caller. A session stores the values
/// that its transactions have read, and logs show its ID, so the ID alone must not give access to it.
///
/// If a retry arrives with another certificate, it finds no session. Clients already handle that as an expired session.
pub(crate) fn scope_session(operation: &mut request::Operation, caller: &Caller) {
    let Some(permissions) = caller.permissions() else { return };
    if let request::Operation::OpenSession(kv::OpenSession { client: Some(client) })
    | request::Operation::CloseSession(kv::CloseSession { client: Some(client) })
    | request::Operation::Execute(kv::Execute { client: Some(client), .. }) = operation
    {
        let numbers = [client.high, client.low, permissions.tagged(0)].map(u64::to_be_bytes);
        let hash = ETag::of(&[numbers.as_flattened(), caller.id().as_bytes()].concat());
        let word = |start: usize| u64::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[start + at]));
        *client = kv::ClientId { high: word(0), low: word(8) };
    }
}
