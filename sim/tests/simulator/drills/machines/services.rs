//! Checks which requests each kind of node passes on to its state machine.

use bytes::Bytes;
use eraft_base::errors::ErrorCode;
use eraft_base::mutants::Mutants;
use eraft_base::types::Index;
use eraft_env::random::Draw;
use eraft_machine::application::{ApplicationAnswer, ApplicationMachine};
use eraft_machine::ctrler::CtrlerMachine;
use eraft_machine::kv::KvMachine;
use eraft_node::service::{Action, Served};
use eraft_proto::ctrler::{Query, query};
use eraft_proto::kv::request::Operation;
use eraft_proto::kv::{self as pb, RefusedReason, mutation};
use eraft_sim_pure::reference::application::Shelf;

use super::put;
use crate::drills::{Checked, in_case, same};

/// The size limit for the commands and answers of an application.
const APPLICATION_BYTES_MAX: usize = 8 << 20;

fn execute(operation: mutation::Operation) -> Operation {
    Operation::Execute(pb::Execute {
        mutation: Some(pb::Mutation { operation: Some(operation) }),
        ..Default::default()
    })
}

fn refusal(machine: &impl Served, operation: &Operation) -> Option<RefusedReason> {
    if let Action::Refused(refusal) = machine.take(operation.clone(), None) {
        Some(refusal.reason)
    } else {
        None
    }
}

pub(super) fn check(_: Mutants, _: &mut Draw) -> Checked {
    let (kv, ctrler, application) =
        (KvMachine::default(), CtrlerMachine::default(), ApplicationMachine(Shelf));
    let latest = Query { which: Some(query::Which::Latest(true)), ..Query::default() };
    // Whether a key-value node, a controller and a node with an application serve the request.
    let requests = [
        (Operation::OpenSession(Default::default()), [true, true, true]),
        (Operation::CloseSession(Default::default()), [true, true, true]),
        (Operation::Get(Default::default()), [true, false, false]),
        (Operation::Scan(Default::default()), [true, false, false]),
        (execute(put(b"k")), [true, false, false]),
        (Operation::Query(latest), [false, true, false]),
        (Operation::Report(Default::default()), [false, true, false]),
        (execute(mutation::Operation::Change(Default::default())), [false, true, false]),
        (Operation::Read(Default::default()), [false, false, true]),
        (execute(mutation::Operation::Application(Bytes::new())), [false, false, true]),
        // Nodes answer polls for changes without their state machine.
        (Operation::Changes(Default::default()), [false; 3]),
        (Operation::Pull(Default::default()), [false; 3]),
        (Operation::Arrived(Default::default()), [false; 3]),
    ];
    for (request, served) in requests {
        let refusals = [refusal(&kv, &request), refusal(&ctrler, &request), refusal(&application, &request)];
        let expected = served.map(|is_served| (!is_served).then_some(RefusedReason::RefusedNotServed));
        in_case(&request, same("the refusals", refusals, expected))?;
    }
    let empty = refusal(&ctrler, &Operation::Query(Query::default()));
    same("a query for no config", empty, Some(RefusedReason::RefusedMalformed))?;
    // The memory of these buffers is never touched.
    for bytes in [APPLICATION_BYTES_MAX, APPLICATION_BYTES_MAX + 1] {
        let is_too_large = bytes > APPLICATION_BYTES_MAX;
        let command =
            refusal(&application, &execute(mutation::Operation::Application(vec![0; bytes].into())));
        in_case(
            bytes,
            same("a large command", command, is_too_large.then_some(RefusedReason::RefusedTooLarge)),
        )?;
        let answer = ApplicationMachine::<Shelf>::answered(ApplicationAnswer::Read(vec![0; bytes]), Index(1));
        let code = answer.err().map(|refusal| refusal.code);
        in_case(bytes, same("a large answer", code, is_too_large.then_some(ErrorCode::ReplyTooLarge)))?;
    }
    Ok(())
}
