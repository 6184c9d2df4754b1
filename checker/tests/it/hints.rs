//! Tests of incorrect model hints. With [`Options::confirm`], they can cause an undecided verdict but never a wrong
//! one.

use eraft_checker::models::kv::{Kv, KvOp, KvRet, KvState};
use eraft_checker::{
    Class, Content, HistoryBuilder, Model, Online, OnlineOptions, Options, Reveal, Value, Verdict, check,
};

use crate::common::generate::{Shape, corrupt, legal};
use crate::common::oracle::brute_force;
use crate::common::{KvHistory, Rng};

const HISTORIES: u64 = 2_000;

/// The kind of incorrect hint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lie {
    /// Every operation is of this class.
    Class(Class),
    /// Every operation claims to write the same value.
    Writes,
    /// Every operation claims to read the same value.
    Reads,
    /// A get claims that a present key was missing, and the reverse.
    Opposite,
    /// A put claims to be an append.
    Appends,
    /// An append claims to be a write.
    Overwrites,
    /// Every key claims to have this initial value.
    Initial,
    /// An in-place append has no effect.
    Apply,
}

/// The store's model with an incorrect hint.
#[derive(Clone)]
struct Lying {
    kv: Kv,
    lie: Option<Lie>,
}

const LIED: Content<'static> = Content::Bytes(b"0;");

impl Model for Lying {
    type State = KvState;
    type Op = KvOp;
    type Ret = KvRet;
    type Key = Value;

    fn init(&self) -> KvState {
        self.kv.init()
    }

    fn step(&self, state: &KvState, op: &KvOp, ret: Option<&KvRet>) -> Option<KvState> {
        self.kv.step(state, op, ret)
    }

    fn apply(&self, state: &mut KvState, op: &KvOp, ret: Option<&KvRet>) -> bool {
        let idle = self.lie == Some(Lie::Apply) && matches!(op, KvOp::Append { .. });
        idle || self.kv.apply(state, op, ret)
    }

    fn key(&self, op: &KvOp) -> Option<Value> {
        self.kv.key(op)
    }

    fn class(&self, op: &KvOp, ret: Option<&KvRet>) -> Class {
        match self.lie {
            Some(Lie::Class(class)) => class,
            _ => self.kv.class(op, ret),
        }
    }

    fn reveal<'a>(&self, op: &'a KvOp, ret: Option<&'a KvRet>) -> Reveal<'a> {
        match (self.lie, self.kv.reveal(op, ret)) {
            (Some(Lie::Writes), _) => Reveal::Writes(LIED),
            (Some(Lie::Reads), _) => Reveal::Reads(LIED),
            (Some(Lie::Opposite), Reveal::Reads(Content::Absent)) => Reveal::Reads(LIED),
            (Some(Lie::Opposite), Reveal::Reads(_)) => Reveal::Reads(Content::Absent),
            (Some(Lie::Appends), Reveal::Writes(Content::Bytes(bytes))) => Reveal::Appends(bytes),
            (Some(Lie::Overwrites), Reveal::Appends(bytes)) => Reveal::Writes(Content::Bytes(bytes)),
            (_, reveal) => reveal,
        }
    }

    fn initial(&self) -> Option<Content<'_>> {
        if self.lie == Some(Lie::Initial) { Some(LIED) } else { self.kv.initial() }
    }
}

fn sample(seed: u64) -> KvHistory {
    let mut rng = Rng(seed);
    let shape = Shape { cas: 0, ..Shape::small(&mut rng) };
    let mut history = legal(&mut rng, &shape);
    for _ in 0..rng.below(3) {
        corrupt(&mut rng, &mut history);
    }
    history
}

/// Counts the wrong verdicts without confirmation, and asserts that there are none with it.
fn wrong_verdicts(lie: Option<Lie>) -> usize {
    let model = Lying { kv: Kv::new(), lie };
    let mut wrong = 0;
    for seed in 0..HISTORIES {
        let history = sample(seed);
        let verdict = if brute_force(&history) { Verdict::Linearizable } else { Verdict::Violation };
        for verdict_only in [true, false] {
            let options = Options { confirm: true, verdict_only, ..Options::default() };
            let confirmed = check(&model, &history, &options);
            assert_eq!(confirmed.verdict, verdict, "{lie:?}, seed {seed}: {confirmed:#?} {history:#?}");
        }
        let trusting = check(&model, &history, &Options { confirm: false, ..Options::default() });
        wrong += usize::from(trusting.verdict != verdict);
    }
    wrong
}

#[test]
#[ignore = "nightly, optimized"]
fn confirmed_verdict_is_correct_despite_wrong_hints() {
    assert_eq!(wrong_verdicts(None), 0);
    for class in [Class::ReadOnly, Class::BlindWrite, Class::General] {
        println!("{class:?}: {} wrong", wrong_verdicts(Some(Lie::Class(class))));
    }
    // These hints cause wrong verdicts without confirmation, so they do exercise it.
    for lie in [Lie::Reads, Lie::Opposite, Lie::Appends, Lie::Initial] {
        let wrong = wrong_verdicts(Some(lie));
        println!("{lie:?}: {wrong} wrong");
        assert!(wrong > 0, "{lie:?} harms nobody");
    }
    println!("{:?}: {} wrong", Lie::Writes, wrong_verdicts(Some(Lie::Writes)));
}

/// Debug builds compare `apply` with `step`.
#[cfg(debug_assertions)]
#[test]
#[ignore = "nightly, optimized"]
#[should_panic(expected = "apply and step differ")]
fn debug_build_panics_if_apply_and_step_differ() {
    let mut history = HistoryBuilder::new();
    let key = Value::from("a");
    history.invoke(1, KvOp::Append { key, value: "1".into() }, 0, None).unwrap();
    history.ok(1, KvRet::Done, None, 0, None).unwrap();
    check(&Lying { kv: Kv::new(), lie: Some(Lie::Apply) }, &history.finish(), &Options::default());
}

/// The online checker prunes by the value hints only if that leads to the same state.
#[test]
#[ignore = "nightly, optimized"]
fn online_verdict_is_correct_despite_wrong_value_hints() {
    let verdict = |read: &str| {
        let options = OnlineOptions { probe_every: 1, confirm: true, ..OnlineOptions::default() };
        let mut online = Online::new(Lying { kv: Kv::new(), lie: Some(Lie::Overwrites) }, options);
        let key = Value::from("a");
        for value in ["1", "2"] {
            online.invoke(1, KvOp::Append { key: key.clone(), value: value.into() }, 0, None).unwrap();
            online.ok(1, KvRet::Done, 0, None).unwrap();
        }
        online.invoke(1, KvOp::Get { key }, 0, None).unwrap();
        online.ok(1, KvRet::Value(Some(read.into())), 0, None).unwrap();
        online.report().verdict
    };
    assert_eq!((verdict("12"), verdict("2")), (Verdict::Linearizable, Verdict::Violation));
}

/// A violation that is obvious with hints, but exceeds the confirmation's step limit without them.
#[test]
#[ignore = "nightly, optimized"]
fn unconfirmed_violation_is_undecided() {
    let mut history = HistoryBuilder::new();
    let key = Value::from("a");
    for process in 0..12 {
        let value = Value::from(format!("{process};").as_str());
        history.invoke(process, KvOp::Append { key: key.clone(), value }, 0, None).unwrap();
    }
    history.invoke(99, KvOp::Get { key }, 0, None).unwrap();
    history.ok(99, KvRet::Value(Some("never written".into())), None, 0, None).unwrap();
    let history = history.finish();
    let verdict = |confirm: bool| check(&Kv::new(), &history, &Options { confirm, ..Options::default() });
    assert_eq!(verdict(false).verdict, Verdict::Violation);
    let undecided = verdict(true);
    assert_eq!(undecided.verdict, Verdict::Undecided);
    let reason = undecided.reason.unwrap();
    assert!(reason.contains("using the model's hints") && reason.contains("steps"), "{reason}");
}
