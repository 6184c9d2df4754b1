//! Tests of nondeterministic models.

use eraft_checker::models::nondeterministic::{Choices, Nondeterministic};
use eraft_checker::models::stateright::FromStateright;
use eraft_checker::{History, HistoryBuilder, Options, Verdict, check};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

use crate::common::oracle::has_order;
use crate::common::{Rng, assert_engines_agree};

/// A die. A roll may produce any face, and a look must return the last rolled face.
#[derive(Clone)]
struct Die;

impl Choices for Die {
    type State = u8;
    type Op = bool;
    type Ret = u8;
    type Key = ();

    fn init(&self) -> Vec<u8> {
        (1..=6).collect()
    }

    fn step(&self, state: &u8, roll: &bool, ret: Option<&u8>) -> Vec<u8> {
        match (roll, ret) {
            (true, _) => (1..=6).collect(),
            (false, None) => vec![*state],
            (false, Some(face)) => Vec::from_iter((face == state).then_some(*face)),
        }
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn nondeterministic_die_keeps_its_face_until_next_roll() {
    let verdict = |events: &[(bool, u8)]| {
        let mut builder = HistoryBuilder::new();
        for (roll, face) in events {
            builder.invoke(1, *roll, 0, None).unwrap();
            builder.ok(1, *face, None, 0, None).unwrap();
        }
        check(&Nondeterministic(Die), &builder.finish(), &Options::default()).verdict
    };
    assert_eq!(verdict(&[(false, 3), (false, 3), (true, 0), (false, 5)]), Verdict::Linearizable);
    assert_eq!(verdict(&[(false, 3), (false, 4)]), Verdict::Violation);
    assert_eq!(verdict(&[(true, 0), (false, 7)]), Verdict::Violation);
}

/// A register that may silently lose a write, or reset to its unwritten state.
#[derive(Clone)]
struct Forgetful;

/// A write of a number, or a read.
type ForgetfulOp = Option<u8>;

impl Choices for Forgetful {
    type State = u8;
    type Op = ForgetfulOp;
    type Ret = u8;
    type Key = ();

    fn init(&self) -> Vec<u8> {
        vec![0]
    }

    fn step(&self, state: &u8, write: &ForgetfulOp, ret: Option<&u8>) -> Vec<u8> {
        match write {
            Some(written) => vec![*written, *state, 0],
            None => Vec::from_iter(ret.is_none_or(|read| read == state).then_some(*state)),
        }
    }
}

/// Generates randomly overlapping operations with plausible results, some with unknown outcome.
fn random_history(rng: &mut Rng) -> History<ForgetfulOp, u8> {
    let mut builder = HistoryBuilder::new();
    let mut open: [Option<ForgetfulOp>; 3] = [None; 3];
    for _ in 0..4 + rng.below(14) {
        let process = rng.below(open.len());
        match open[process].take() {
            None => {
                let op = rng.percent(50).then(|| 1 + rng.below(3) as u8);
                builder.invoke(process as u64, op, 0, None).unwrap();
                open[process] = Some(op);
            }
            Some(_) if rng.percent(10) => builder.info(process as u64).unwrap(),
            Some(op) => {
                let ret = if op.is_some() { 0 } else { rng.below(4) as u8 };
                builder.ok(process as u64, ret, None, 0, None).unwrap();
            }
        }
    }
    builder.finish()
}

#[test]
#[ignore = "nightly, optimized"]
fn nondeterministic_model_matches_brute_force() {
    let mut seen = [0; 2];
    for seed in 0..4_000 {
        let history = random_history(&mut Rng(seed));
        let initial = Forgetful.init();
        let possible = initial
            .iter()
            .any(|state| has_order(&history, state, |state, op, ret| Forgetful.step(state, op, ret)));
        let verdict = if possible { Verdict::Linearizable } else { Verdict::Violation };
        let model = Nondeterministic(Forgetful);
        let told = check(&model, &history, &Options { confirm: false, ..Options::default() }).verdict;
        assert_eq!(told, verdict, "seed {seed}: {history:#?}");
        assert_engines_agree("a forgetful register", &model, &history, verdict);
        seen[usize::from(possible)] += 1;
    }
    println!("illegal, legal: {seen:?}");
    assert!(seen.iter().all(|count| *count > 500), "{seen:?}");
}

/// A thermometer that may be read one degree too high or too low.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Thermometer(i32);

/// A temperature to set, or a read.
type ThermometerOp = Option<i32>;

impl SequentialSpec for Thermometer {
    type Op = ThermometerOp;
    type Ret = i32;

    fn invoke(&mut self, set: &ThermometerOp) -> i32 {
        self.0 = set.unwrap_or(self.0);
        self.0
    }

    fn is_valid_step(&mut self, set: &ThermometerOp, read: &i32) -> bool {
        self.invoke(set).abs_diff(*read) <= 1
    }
}

#[test]
#[ignore = "nightly, optimized"]
fn stateright_adapter_matches_stateright_tester() {
    let mut seen = [0; 2];
    for seed in 0..2_000 {
        let mut rng = Rng(seed);
        let mut builder = HistoryBuilder::new();
        let mut tester = LinearizabilityTester::new(Thermometer(0));
        let mut open: [Option<ThermometerOp>; 3] = [None; 3];
        for _ in 0..4 + rng.below(10) {
            let process = rng.below(open.len());
            match open[process].take() {
                None => {
                    let op = rng.percent(40).then(|| rng.below(6) as i32);
                    builder.invoke(process as u64, op, 0, None).unwrap();
                    tester.on_invoke(process, op).unwrap();
                    open[process] = Some(op);
                }
                Some(op) => {
                    let ret = op.unwrap_or_else(|| rng.below(6) as i32);
                    builder.ok(process as u64, ret, None, 0, None).unwrap();
                    tester.on_return(process, ret).unwrap();
                }
            }
        }
        let verdict = if tester.is_consistent() { Verdict::Linearizable } else { Verdict::Violation };
        let model = FromStateright(Thermometer(0));
        let history = builder.finish();
        assert_eq!(
            check(&model, &history, &Options::default()).verdict,
            verdict,
            "seed {seed}: {history:#?}"
        );
        seen[usize::from(verdict == Verdict::Linearizable)] += 1;
    }
    println!("illegal, legal: {seen:?}");
    assert!(seen.iter().all(|count| *count > 300), "{seen:?}");
}
