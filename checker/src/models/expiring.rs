//! A key-value store in which a value may expire, as with a time to live or a lease.
//!
//! An expiring value may vanish at any time, until a write replaces it. An append keeps the expiry, but creates a permanent value
//! if the key has already expired. No operation records an expiry, so a state is the set of values that the key may have, as in
//! [`nondeterministic`](super::nondeterministic). [`Kv`] decides what an operation does to each of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::history::History;
use crate::model::{Class, Content, Model, Reveal, Touch};
use crate::models::event::{Event, FieldError, Wire};
use crate::models::kv::{Kv, KvOp, KvRet, KvState};
use crate::value::Value;

/// The name of a put whose value may expire.
const PUT_EXPIRING: &str = "put-expiring";
const CAS_EXPIRING: &str = "cas-expiring";
const REQUESTS: &str = "get, put, put-expiring, append, delete, cas, cas-expiring";

/// A request to the store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct ExpiringOp {
    /// The request, apart from the expiry.
    pub op: KvOp,
    /// Whether the value that a put or a compare-and-set writes may expire.
    pub expires: bool,
}

/// The values that one key may have.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ExpiringState {
    expiring: Option<KvState>,
    /// Has no duplicates, and includes [`KvState::Missing`] if there is an expiring value.
    permanent: Vec<KvState>,
}

impl ExpiringState {
    fn of(state: KvState, expires: bool) -> ExpiringState {
        match expires {
            true => ExpiringState { expiring: Some(state), permanent: vec![KvState::Missing] },
            false => ExpiringState { expiring: None, permanent: vec![state] },
        }
    }

    fn candidates(&self) -> impl Iterator<Item = &KvState> {
        self.expiring.iter().chain(&self.permanent)
    }
}

/// What a history does with a key. This decides which hints of [`Kv`] hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Usage {
    Permanent,
    /// The key has at most one possible value, so a read of a value rules nothing out.
    Expiring,
    ExpiringWithAppends,
}

/// The model of the store, for a `kv` history whose header has `expiry`.
#[derive(Clone, Debug)]
pub struct ExpiringKv {
    kv: Kv,
    /// The keys that are not [`Usage::Permanent`], or `None` if the history is not known in advance.
    usages: Option<Arc<BTreeMap<Value, Usage>>>,
}

impl ExpiringKv {
    pub(crate) fn new(kv: Kv) -> ExpiringKv {
        ExpiringKv { kv, usages: None }
    }

    /// Returns a faster model, whose hints hold only for `history` and its parts.
    pub(crate) fn for_history(self, history: &History<ExpiringOp, KvRet>) -> ExpiringKv {
        let requests = || history.operations.iter().map(|operation| &operation.op);
        let expiring = requests().filter(|it| it.expires);
        let mut usages: BTreeMap<_, _> = expiring.map(|it| (it.op.key().clone(), Usage::Expiring)).collect();
        for append in requests().filter(|it| matches!(it.op, KvOp::Append { .. })) {
            if let Some(usage) = usages.get_mut(append.op.key()) {
                *usage = Usage::ExpiringWithAppends;
            }
        }
        ExpiringKv { usages: Some(Arc::new(usages)), ..self }
    }

    pub(crate) fn initial_value(&self) -> Option<&Value> {
        self.kv.initial_value()
    }

    fn usage(&self, op: &KvOp) -> Usage {
        match &self.usages {
            Some(usages) => usages.get(op.key()).copied().unwrap_or(Usage::Permanent),
            None => Usage::ExpiringWithAppends,
        }
    }
}

impl Model for ExpiringKv {
    type State = ExpiringState;
    type Op = ExpiringOp;
    type Ret = KvRet;
    type Key = Value;

    fn init(&self) -> ExpiringState {
        ExpiringState::of(self.kv.init(), false)
    }

    fn step(
        &self,
        state: &ExpiringState,
        request: &ExpiringOp,
        ret: Option<&KvRet>,
    ) -> Option<ExpiringState> {
        let op = &request.op;
        // A replacement has the same outcome from every value that permits it.
        let replaced = |ret| {
            let next = state.candidates().find_map(|candidate| self.kv.step(candidate, op, ret))?;
            Some(ExpiringState::of(next, request.expires))
        };
        match (op, ret) {
            (KvOp::Put { .. } | KvOp::Delete { .. }, _) | (_, Some(KvRet::Swapped(true))) => replaced(ret),
            // The checker may omit an operation with unknown outcome, which covers a comparison that could also have failed.
            (KvOp::Cas { .. }, None) => replaced(Some(&KvRet::Swapped(true))).or_else(|| Some(state.clone())),
            _ => {
                let after = |candidate| self.kv.step(candidate, op, ret);
                let expiring = state.expiring.as_ref().and_then(after);
                let expired = expiring.is_some().then_some(KvState::Missing);
                let mut permanent = Vec::new();
                for next in state.permanent.iter().filter_map(after).chain(expired) {
                    if !permanent.contains(&next) {
                        permanent.push(next);
                    }
                }
                (!permanent.is_empty()).then_some(ExpiringState { expiring, permanent })
            }
        }
    }

    fn apply(&self, state: &mut ExpiringState, request: &ExpiringOp, ret: Option<&KvRet>) -> bool {
        match (&state.expiring, &mut state.permanent[..]) {
            (None, [only]) if !request.expires => self.kv.apply(only, &request.op, ret),
            _ => self.step(state, request, ret).map(|next| *state = next).is_some(),
        }
    }

    fn key(&self, request: &ExpiringOp) -> Option<Value> {
        self.kv.key(&request.op)
    }

    fn class(&self, ExpiringOp { op, .. }: &ExpiringOp, ret: Option<&KvRet>) -> Class {
        match (self.usage(op), op, ret) {
            (Usage::Permanent, ..)
            | (_, KvOp::Put { .. } | KvOp::Delete { .. }, None | Some(KvRet::Done))
            | (_, KvOp::Get { .. }, None)
            | (Usage::Expiring, _, Some(KvRet::Value(Some(_))))
            | (Usage::Expiring, KvOp::Cas { expected: None, .. }, _) => self.kv.class(op, ret),
            // Any other result can rule out a possible value, which changes the state.
            _ => Class::General,
        }
    }

    fn reveal<'a>(&self, ExpiringOp { op, .. }: &'a ExpiringOp, ret: Option<&'a KvRet>) -> Reveal<'a> {
        if self.usage(op) == Usage::Permanent { self.kv.reveal(op, ret) } else { Reveal::Nothing }
    }

    fn initial(&self) -> Option<Content<'_>> {
        self.kv.initial()
    }

    fn touches<'a>(&self, request: &'a ExpiringOp, ret: Option<&KvRet>) -> Vec<(&'a Value, Touch)> {
        let touch = match request.op {
            _ if self.kv.class(&request.op, ret) == Class::ReadOnly => Touch::Reads,
            KvOp::Append { .. } => Touch::Extends,
            _ => Touch::Replaces,
        };
        vec![(request.op.key(), touch)]
    }

    fn starting_at(&self, state: &ExpiringState) -> Option<ExpiringKv> {
        let (None, [only]) = (&state.expiring, &state.permanent[..]) else { return None };
        Some(ExpiringKv { kv: self.kv.starting_at(only)?, usages: self.usages.clone() })
    }

    fn focus<'a>(&self, operations: impl Iterator<Item = (&'a ExpiringOp, Option<&'a KvRet>)>) -> ExpiringKv {
        let kv = self.kv.focus(operations.map(|(request, ret)| (&request.op, ret)));
        ExpiringKv { kv, usages: self.usages.clone() }
    }

    fn describe(&self, request: &ExpiringOp, ret: Option<&KvRet>) -> String {
        let text = self.kv.describe(&request.op, ret);
        // The first word is the operation's name.
        if request.expires { text.replacen(' ', "-expiring ", 1) } else { text }
    }

    fn describe_state(&self, state: &ExpiringState) -> String {
        let values: Vec<_> = state.candidates().map(|candidate| self.kv.describe_state(candidate)).collect();
        values.join(" or ")
    }

    fn describe_key(&self, key: &Value) -> String {
        self.kv.describe_key(key)
    }

    fn state_bytes(&self, state: &ExpiringState) -> usize {
        size_of::<ExpiringState>() + state.candidates().map(|it| self.kv.state_bytes(it)).sum::<usize>()
    }
}

impl Wire for ExpiringKv {
    fn decode_op(&self, event: &Event) -> Result<ExpiringOp, FieldError> {
        let plain = match event.request()? {
            PUT_EXPIRING => "put",
            CAS_EXPIRING => "cas",
            "get" | "put" | "append" | "delete" | "cas" => {
                return Ok(ExpiringOp { op: self.kv.decode_op(event)?, expires: false });
            }
            _ => return Err(event.unknown_request(REQUESTS)),
        };
        let op = self.kv.decode_op(&Event { f: Some(plain.into()), ..event.clone() })?;
        Ok(ExpiringOp { op, expires: true })
    }

    fn decode_ret(&self, request: &ExpiringOp, event: &Event) -> Result<KvRet, FieldError> {
        self.kv.decode_ret(&request.op, event)
    }

    fn encode_op(&self, request: &ExpiringOp, event: &mut Event) {
        self.kv.encode_op(&request.op, event);
        if request.expires {
            let is_put = matches!(request.op, KvOp::Put { .. });
            event.f = Some(if is_put { PUT_EXPIRING } else { CAS_EXPIRING }.into());
        }
    }

    fn encode_ret(&self, ret: &KvRet, event: &mut Event) {
        self.kv.encode_ret(ret, event);
    }
}
