//! The fault `net.calls`, which fails every call of one kind. A random fault seldom falls on a call that is rare and short.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use eraft_base::types::NodeId;
use eraft_env::link::{CallFault, Channel, Party, Route};
use eraft_env::random::{Draw, Draws};
use eraft_proto::kv::{self, request::Operation};
use eraft_sim_oracles::observer::logs;
use eraft_sim_plan::scenario::fault::{CallFailure, CallKind};
use eraft_sim_plan::scenario::places;
use eraft_sim_pure::timeline::REMARK;
use tokio::sync::oneshot;

use super::SimNet;
use super::decisions::{decode, decode_request};

/// The streams whose messages the network carries, and fails one by one.
const CARRIED: [&str; 2] = ["Kv/", "Raft/"];

struct Failing {
    receivers: Vec<Party>,
    kind: CallKind,
    failure: CallFailure,
    /// Selects the methods of [`CallKind::Methods`].
    methods: Draws,
    /// The calls that hang until the fault ends, and drops these.
    hanging: Vec<oneshot::Sender<()>>,
}

/// The calls of a network. Messages are decoded only in a run that plans this fault.
#[derive(Default)]
pub(super) struct Calls {
    is_watching: bool,
    seen: BTreeSet<CallKind>,
    /// The active faults, by their IDs.
    faults: BTreeMap<String, Failing>,
    /// The replies that will fail, by their route and the ID of their request.
    doomed: BTreeMap<(Route, u64), CallFailure>,
}

fn kind_of(operation: &Operation) -> CallKind {
    match operation {
        Operation::OpenSession(_) => CallKind::OpenSession,
        Operation::CloseSession(_) => CallKind::CloseSession,
        Operation::Execute(_) => CallKind::Execute,
        Operation::Get(_) => CallKind::Get,
        Operation::Scan(_) => CallKind::Scan,
        Operation::Read(_) => CallKind::Read,
        Operation::Changes(_) => CallKind::Changes,
        Operation::Members(_) => CallKind::Members,
        Operation::Step(_) => CallKind::Step,
        Operation::Lookup(_) => CallKind::Lookup,
        Operation::Poll(_) => CallKind::Poll,
        Operation::Query(_) => CallKind::Query,
        Operation::Report(_) => CallKind::Report,
        Operation::Advertise(_) => CallKind::Advertise,
        Operation::Pull(_) => CallKind::Pull,
        Operation::Arrived(_) => CallKind::Arrived,
    }
}

impl Calls {
    /// Returns the failure that `frame` suffers, if it is the request or the reply of a failing call.
    pub(super) fn failure_of(&mut self, route: Route, frame: &Bytes) -> Option<CallFailure> {
        if !self.is_watching || route.channel != Channel::Client {
            return None;
        }
        let Some(request) = decode_request(frame) else {
            let doomed = self.doomed.remove(&(route, decode::<kv::Reply>(frame)?.id));
            return doomed.filter(|_| !self.faults.is_empty());
        };
        let kind = kind_of(&request.operation?);
        self.seen.insert(kind);
        let fault =
            self.faults.values().find(|fault| fault.kind == kind && fault.receivers.contains(&route.to))?;
        if fault.failure == CallFailure::LostRequest {
            return Some(fault.failure);
        }
        self.doomed.insert((route.back(), request.id), fault.failure);
        None
    }
}

impl SimNet {
    /// Returns the failure of a gRPC call to `node`, if a fault selects its `path`.
    pub(super) fn fault_of_method(&self, node: NodeId, path: &str) -> Option<CallFault> {
        let state = &mut *self.shared.lock();
        let method = path.rsplit_once('.')?.1;
        if !state.calls.is_watching || CARRIED.iter().any(|service| method.starts_with(service)) {
            return None;
        }
        state.calls.seen.insert(CallKind::Methods);
        let fault = state.calls.faults.values_mut().find(|fault| {
            fault.kind == CallKind::Methods
                && fault.receivers.contains(&Party::Node(node))
                && fault.methods.draw(method, 0, 0).chance(0.5)
        })?;
        state.ledger.counters.failed_calls += 1;
        logs::note(
            &places::name(node),
            REMARK,
            &format!("gets a call of {method}; such calls {}", fault.failure.describe()),
        );
        let (hanging, ended) = oneshot::channel();
        fault.hanging.extend((fault.failure != CallFailure::Reset).then_some(hanging));
        Some(CallFault {
            is_executed: fault.failure != CallFailure::LostRequest,
            reset: Box::pin(async { _ = ended.await }),
        })
    }

    /// Makes the network notice the kinds of calls, which [`Self::fail_calls`] needs.
    pub fn watch_calls(&self) {
        self.shared.lock().calls.is_watching = true;
    }

    /// Fails the calls of one `kind` to `receivers` until `fault` ends. Returns the kind, unless the run has made no call to choose from.
    pub fn fail_calls(
        &self,
        fault: &str,
        receivers: Vec<Party>,
        (kind, failure): (CallKind, CallFailure),
        draw: &mut Draw,
    ) -> Option<CallKind> {
        let calls = &mut self.shared.lock().calls;
        let kind = if kind == CallKind::Seen { **draw.pick(&Vec::from_iter(&calls.seen))? } else { kind };
        let methods = Draws::new(draw.bits(), "methods");
        calls
            .faults
            .insert(fault.to_owned(), Failing { receivers, kind, failure, methods, hanging: Vec::new() });
        Some(kind)
    }

    /// Ends `fault`.
    pub fn stop_failing_calls(&self, fault: &str) {
        self.shared.lock().calls.faults.remove(fault);
    }
}
