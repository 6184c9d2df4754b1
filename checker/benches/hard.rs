//! How many hard histories are undecided within a fixed number of steps: many clients, many timeouts, few values, of
//! each model; every other one has a stale read.
//!
//! It prints a row for each model, and stops if a history that is linearizable for certain is a violation. With the
//! name of a model it prints a row for each of its histories. With the name of a folder it writes the histories there
//! instead, so that the command of any version can be measured on the same:
//! `eraft-check --steps 200000 -o json FOLDER/*`.

use std::fs::File;
use std::io::BufWriter;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use eraft_checker::internal::generate::{Shape, generate_model};
use eraft_checker::{AnyHistory, ModelKind, Options, Verdict};

/// About a tenth of a second, for most models.
const STEPS_MAX: u64 = 200_000;

const HISTORIES_PER_MODEL: usize = 60;

/// Each shape has one of each of these, in mixed combinations.
const OPERATIONS: [usize; 5] = [100, 300, 1_000, 3_000, 10_000];
const CLIENTS: [u64; 4] = [5, 10, 20, 50];
const UNKNOWN_PERMILLE: [u64; 6] = [50, 100, 200, 300, 450, 600];

/// Every configuration of a controller stays in its state, so each step of a long history is slow.
const CONTROLLER_OPERATIONS_MAX: usize = 40;

fn hard(model: ModelKind, seed: usize) -> (Shape, AnyHistory) {
    let operations = OPERATIONS[seed % OPERATIONS.len()];
    let group = seed / OPERATIONS.len();
    // Some are also taken from: elements, keys, amounts.
    let (takes, swaps) = if seed % 7 < 3 { (25, 20) } else { (0, 0) };
    let shape = Shape {
        operations: if model == ModelKind::Ctrler {
            operations.min(CONTROLLER_OPERATIONS_MAX)
        } else {
            operations
        },
        clients: CLIENTS[group % CLIENTS.len()],
        keys: if model == ModelKind::Bank { 4 } else { 2 },
        // What waits in a queue can mostly be told apart.
        values: if model == ModelKind::Queue { 0 } else { 5 },
        appends: if model == ModelKind::Kv { 15 } else { 0 },
        deletes: takes,
        cas: if model == ModelKind::CasRegister { 20 } else { swaps },
        unknown_permille: UNKNOWN_PERMILLE[seed % UNKNOWN_PERMILLE.len()],
        stale: (group + group / CLIENTS.len()) % 2 == 1,
        ..Shape::default()
    };
    (shape, generate_model(model, &shape, seed as u64))
}

fn write(folder: &Path, model: ModelKind, seed: usize) {
    let path = folder.join(format!("{}-{seed:02}.jsonl", model.name()));
    let file = File::create(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    hard(model, seed).1.write(&mut BufWriter::new(file)).expect("the history can be written");
}

fn print_each(model: ModelKind, options: &Options) {
    println!(
        "{:>4}{:>11}{:>8}{:>8}{:>7}  {:<13}{:>9}{:>9}",
        "seed", "operations", "clients", "unknown", "stale", "verdict", "steps", "seconds"
    );
    for seed in 0..HISTORIES_PER_MODEL {
        let (shape, history) = hard(model, seed);
        let start = Instant::now();
        let report = history.check(options);
        let taken = start.elapsed().as_secs_f64();
        let Shape { operations, clients, unknown_permille, stale, .. } = shape;
        let unknown = unknown_permille as f64 / 10.0;
        println!(
            "{seed:>4}{operations:>11}{clients:>8}{unknown:>7}%{stale:>7}  {:<13}{:>9}{taken:>9.3}",
            report.verdict.to_string(),
            report.steps
        );
    }
}

fn main() {
    // Cargo adds `--bench`.
    let name = std::env::args().skip(1).find(|argument| !argument.starts_with('-'));
    let model = name.as_deref().and_then(|name| ModelKind::from_str(name, false).ok());
    let folder = name.filter(|_| model.is_none());
    let options = Options { steps_max: STEPS_MAX, confirm: false, verdict_only: true, ..Options::default() };
    if let Some(model) = model {
        return print_each(model, &options);
    }
    println!(
        "{:<13}{:>13}{:>11}{:>11}{:>9}{:>11}",
        "model", "linearizable", "violation", "undecided", "seconds", "longest"
    );
    for model in ModelKind::value_variants() {
        if let Some(folder) = &folder {
            (0..HISTORIES_PER_MODEL).for_each(|seed| write(Path::new(folder), *model, seed));
            continue;
        }
        let (mut counts, mut total, mut longest) = ([0; 3], Duration::ZERO, Duration::ZERO);
        for seed in 0..HISTORIES_PER_MODEL {
            let (shape, history) = hard(*model, seed);
            let start = Instant::now();
            let verdict = history.check(&options).verdict;
            let taken = start.elapsed();
            (total, longest) = (total + taken, longest.max(taken));
            assert!(shape.stale || verdict != Verdict::Violation, "{model:?}, seed {seed}: {shape:?}");
            counts[match verdict {
                Verdict::Linearizable => 0,
                Verdict::Violation => 1,
                Verdict::Undecided => 2,
            }] += 1;
        }
        let [linearizable, violation, undecided] = counts;
        let (total, longest) = (total.as_secs_f64(), longest.as_secs_f64());
        println!(
            "{:<13}{linearizable:>13}{violation:>11}{undecided:>11}{total:>9.1}{longest:>11.3}",
            model.name()
        );
    }
}
