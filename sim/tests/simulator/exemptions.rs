//! Every exemption has a test in which a bug just outside of it is still reported. `sim/exemptions.toml` lists those tests.
#![cfg(madsim)]

use std::collections::BTreeSet;
use std::path::Path;

use eraft_sim::fuzz::Source;
use eraft_sim::runner::{RunOptions, run};
use eraft_sim_plan::scenario::{Override, Scenario};
use eraft_sim_pure::exemptions::Exemption;
use eraft_sim_pure::outcome::{Outcome, Verdict};
use eraft_testbed_core::parallel;
use serde::Deserialize;

/// A change of the product or of a scenario changes its runs, so a row that has lost its seed searches this many.
const SEEDS_MAX: u64 = 1_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    runs: Vec<RunRow>,
    tests: Vec<TestRow>,
}

/// A simulated run that uses the exemption, and that fails only with the mutant.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RunRow {
    exemption: String,
    scenario: String,
    /// Settings as for `--set`, which make a rare combination of faults common.
    #[serde(default)]
    set: Vec<String>,
    seed: u64,
    mutant: String,
    oracle: String,
    /// A seed with which the correct code uses the exemption, if it does not with `seed`.
    correct_seed: Option<u64>,
}

impl RunRow {
    fn source(&self) -> Source {
        let file = format!("scenarios/{}.toml", self.scenario);
        let overrides: Vec<_> =
            self.set.iter().map(|it| Override::parse(it).expect("it is a setting")).collect();
        let text = Override::apply_all(&overrides, &read(&file)).expect("the settings exist");
        let scenario = Scenario::parse(&file, &text).expect("the scenario is valid");
        Source { file, text, scenario }
    }
}

/// A test that gives the oracle the events of a correct run and of a bug.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TestRow {
    exemption: String,
    file: String,
    test: String,
}

fn read(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file);
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{file}: {error}"))
}

fn table() -> Table {
    toml::from_str(&read("sim/exemptions.toml")).expect("the table is valid")
}

fn by_id(id: &str) -> Option<Exemption> {
    Exemption::ALL.iter().copied().find(|exemption| exemption.id() == id)
}

#[test]
fn exemptions_agree_in_the_catalogue_the_table_and_the_manual() {
    let Table { runs, tests } = table();
    let tested: BTreeSet<&str> =
        runs.iter().map(|row| &row.exemption[..]).chain(tests.iter().map(|row| &row.exemption[..])).collect();
    for id in Exemption::ALL.iter().map(|exemption| exemption.id()) {
        assert!(tested.contains(id), "sim/exemptions.toml has no test for {id}");
    }
    let page = read("docs/test/BLIND_SPOTS.md");
    let section =
        page.split("\n## ").find(|section| section.starts_with("Exemptions")).expect("the page has it");
    let rows = section.lines().filter(|line| line.starts_with("| ") && !line.starts_with("| ID "));
    let documented: BTreeSet<&str> =
        rows.filter_map(|row| Some(row.split('|').nth(1)?.trim_matches([' ', '`']))).collect();
    let differing: Vec<_> = documented.symmetric_difference(&tested).collect();
    assert!(differing.is_empty(), "only one of BLIND_SPOTS.md and sim/exemptions.toml has {differing:?}");
}

#[test]
fn exemption_tests_exist_and_name_their_exemptions() {
    for TestRow { exemption, file, test } in table().tests {
        let text = read(&file);
        let body = text.split("#[test]").skip(1).find(|part| part.contains(&format!("fn {test}(")));
        let body = body.unwrap_or_else(|| panic!("{file} has no test {test}"));
        // The models, the production build and real processes have exemptions that no simulated run can name.
        if let Some(exemption) = by_id(&exemption) {
            assert!(
                body.contains(&format!("Exemption::{exemption:?}")),
                "{test} does not name {exemption:?}"
            );
        }
    }
}

#[test]
#[ignore = "slow"]
fn exemptions_hide_no_mutant_that_acts_just_outside_of_them() {
    let rows = table().runs;
    parallel::map(rows.len(), parallel::processors(), |position| {
        let row = &rows[position];
        let key = by_id(&row.exemption).unwrap_or_else(|| panic!("the catalogue lacks {row:?}")).key();
        let source = row.source();
        let outcome = |seed, mutant| -> Outcome {
            run(eraft_sim::world::run, &source.request(seed, mutant), &RunOptions::default())
                .expect("no internal error")
        };
        let search = |first: u64, what: &str, shows: &dyn Fn(u64) -> bool| {
            let found = (first..first + SEEDS_MAX).find(|seed| shows(*seed));
            let seed = found.unwrap_or_else(|| panic!("no seed {what} while the exemption applies: {row:?}"));
            if seed != first {
                eprintln!("to save time, replace seed {first} with {seed} in sim/exemptions.toml: {row:?}");
            }
            seed
        };
        let is_reported = |seed| {
            let Outcome { violation, judged, .. } = outcome(seed, Some(&row.mutant[..]));
            judged.contains_key(&key) && violation.is_some_and(|violation| violation.oracle == row.oracle)
        };
        let is_excused = |seed| {
            let Outcome { verdict, violation, judged, .. } = outcome(seed, None);
            assert_eq!(
                verdict,
                Verdict::Pass,
                "seed {seed} fails without the mutant: {violation:?}: {row:?}"
            );
            judged.contains_key(&key)
        };
        let seed = search(row.seed, "reports the mutant", &is_reported);
        search(row.correct_seed.unwrap_or(seed), "passes", &is_excused);
    });
}
