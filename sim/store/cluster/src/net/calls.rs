//! The fault `net.calls`, which fails every call of one kind. A random fault seldom falls on a call that is rare and short.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use eraft_env::link::{Channel, Party, Route};
use eraft_env::random::Draw;
use eraft_proto::kv::{self, request::Operation};
use eraft_sim_plan::scenario::fault::{CallFailure, CallKind};

use super::SimNet;
use super::decisions::{decode, decode_request};

struct Failing {
    receivers: Vec<Party>,
    kind: CallKind,
    failure: CallFailure,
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
        calls.faults.insert(fault.to_owned(), Failing { receivers, kind, failure });
        Some(kind)
    }

    /// Ends `fault`.
    pub fn stop_failing_calls(&self, fault: &str) {
        self.shared.lock().calls.faults.remove(fault);
    }
}
