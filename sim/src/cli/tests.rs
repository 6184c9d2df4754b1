//! Checks that the commands in `deploy/fuzz/`, the Makefile and the documentation exist: they are parsed by the same
//! definitions as the command line.

#[path = "../../tests/common/executable.rs"]
mod executable;

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::Command as Process;

use eraft_sim_pure::outcome::{Hit, Outcome, Verdict};
use eraft_testbed_core::trace::TRACE_VERSION;

use super::*;
use crate::fuzz::results;
use crate::fuzz::tests::{TEXT, fake};
use crate::runner::RunError;
use crate::runner::RunOptions;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_owned()
}

fn read(file: &str) -> String {
    std::fs::read_to_string(root().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// The blocks of shell after `key: |` or `- |` in a YAML file, and the one-line values of `key`.
fn scripts(text: &str, key: &str) -> Vec<String> {
    let lines: Vec<&str> = text.lines().collect();
    let indent = |line: &str| line.len() - line.trim_start().len();
    let mut found = Vec::new();
    for (place, line) in lines.iter().enumerate() {
        let trimmed = line.trim_start().trim_start_matches("- ");
        let of_key = trimmed.strip_prefix(key).and_then(|rest| rest.strip_prefix(':')).map(str::trim);
        if of_key == Some("|") || line.trim() == "- |" {
            let inside = |next: &&&str| next.trim().is_empty() || indent(next) > indent(line);
            let block: Vec<&str> = lines[place + 1..].iter().take_while(inside).copied().collect();
            found.push(block.join("\n"));
        } else if let Some(value) = of_key.filter(|value| !value.is_empty()) {
            found.push(value.to_owned());
        }
    }
    found
}

/// Runs `script` in a shell and returns the arguments of each call of `eraft-sim` or `cargo`; both are replaced by an
/// echo.
fn called(script: &str, variables: &[(&str, &str)]) -> Vec<Vec<String>> {
    let tools = tempfile::tempdir().unwrap();
    let said = tools.path().join("said");
    for tool in ["eraft-sim", "cargo"] {
        let path = tools.path().join(tool);
        let text = format!("#!/bin/sh\nprintf '%s\\n' {tool} \"$@\" '' >> '{}'\n", said.display());
        executable::write_script(&path, &text);
    }
    let path = format!("{}:{}", tools.path().display(), std::env::var("PATH").unwrap_or_default());
    let mut shell = Process::new("/bin/sh");
    shell.args(["-eu", "-c", script]).current_dir(root()).env("PATH", path);
    let output = shell.envs(variables.iter().copied()).output().unwrap();
    assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
    let said = std::fs::read_to_string(said).unwrap_or_default();
    let calls = said.split("\n\n").filter(|call| !call.is_empty());
    calls.map(|call| call.lines().map(str::to_owned).collect()).collect()
}

/// Parses a command line that starts with `eraft-sim`, `cargo sim` or `cargo sim-release`.
fn parse(words: &[String]) -> Cli {
    let rest = match words {
        [tool, rest @ ..] if tool == "eraft-sim" => rest,
        [tool, sim, rest @ ..] if tool == "cargo" && (sim == "sim" || sim == "sim-release") => rest,
        other => panic!("{other:?} is no command of ours"),
    };
    let all = std::iter::once("eraft-sim".to_owned()).chain(rest.iter().cloned());
    Cli::try_parse_from(all).unwrap_or_else(|error| panic!("{words:?}: {error}"))
}

/// The campaign that `words` begin.
fn campaign(words: &[String]) -> fuzz::Arguments {
    match parse(words).command {
        Command::Fuzz(arguments) => arguments,
        other => panic!("{other:?} is no campaign"),
    }
}

#[test]
fn definitions_are_sound() {
    Cli::command().debug_assert();
}

#[test]
fn the_pods_of_a_night_share_its_seeds_and_no_two_nights_share_any() {
    let text = read("deploy/fuzz/kubernetes-job.yaml");
    let found = scripts(&text, "args");
    assert_eq!(found.len(), 2, "one campaign and one merge");
    let mut parts = BTreeSet::new();
    let mut nights = Vec::new();
    // The second name is of the next night, the third of the same night as the second, but later.
    for (job, index) in [("fuzz-29401517", "0"), ("fuzz-29402957", "0"), ("fuzz-29402990", "15")] {
        let calls =
            called(&found[0], &[("JOB_NAME", job), ("JOB_COMPLETION_INDEX", index), ("SEEDS", "20000")]);
        let (seeds, part, scenarios) = campaign(&calls[0]).range();
        assert!(scenarios.is_empty(), "the pods run the default campaign");
        nights.push(seeds);
        parts.insert(part);
    }
    assert_eq!(nights[0].1 - nights[0].0, 20_000);
    assert!(nights[0].1 <= nights[1].0 && nights[1] == nights[2], "{nights:?}");
    assert_eq!(parts, [(1, 16), (16, 16)].into());
    let out = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(out.path().join("fuzz-29401517/0")).unwrap();
    let merge = found[1].replace("/out", &out.path().display().to_string());
    assert!(matches!(parse(&called(&merge, &[])[0]).command, Command::Merge(_)));
}

#[test]
fn the_workflow_of_github_calls_what_there_is() {
    let text = read("deploy/fuzz/github-actions.yml").replace("${{ matrix.part }}", "3");
    let mut found = scripts(&text, "run");
    // The other steps build and install the simulator.
    found.retain(|script| script.lines().any(|line| line.trim_start().starts_with("eraft-sim ")));
    let calls: Vec<Vec<String>> =
        found.iter().flat_map(|script| called(script, &[("FIRST", "7000000"), ("SEEDS", "20000")])).collect();
    assert_eq!(calls.len(), 2, "{calls:?}");
    let (seeds, part, scenarios) = campaign(&calls[0]).range();
    assert_eq!((seeds, part, scenarios.is_empty()), ((7_000_000, 7_020_000), (3, 8), true));
    assert!(matches!(parse(&calls[1]).command, Command::Merge(_)));
}

#[test]
fn the_image_lists_what_there_is_and_the_makefile_and_the_documentation_name_commands_that_exist() {
    let mut count = 0;
    let mut lines: Vec<String> = Vec::new();
    for file in [
        "Makefile",
        "deploy/fuzz/Dockerfile",
        "docs/internals/EXTENDING_TESTS.md",
        "docs/test/TESTING.md",
        "docs/reference/SCENARIOS.md",
        "docs/operate/ERAFT.md",
        "docs/test/FAILING_SEED.md",
        "docs/test/FUZZING.md",
        "docs/test/INSIDE_A_RUN.md",
        "docs/test/SIMULATOR.md",
        "README.md",
    ] {
        let text = read(file);
        let mut is_fenced = false;
        for line in text.replace("$(SIM)", "cargo sim").lines() {
            is_fenced ^= line.starts_with("```");
            let is_document = file.ends_with(".md");
            if !is_document || is_fenced {
                let command = line.trim_start_matches(['\t', ' ', '@', '$']);
                lines.extend(command.find("cargo sim ").map(|at| command[at..].to_owned()));
            } else {
                // Between back quotes.
                let quoted = line.split('`').skip(1).step_by(2);
                let has_arguments = |code: &&str| code.split_whitespace().count() > 3;
                let commands = quoted.filter(|code| code.starts_with("cargo sim ")).filter(has_arguments);
                lines.extend(commands.map(str::to_owned));
            }
        }
    }
    for line in lines.iter().filter(|line| !line.contains('…') && !line.contains("--help")) {
        let command = line.split(['#', '|', '>']).next().unwrap_or_default().replace("$(FUZZ_SEEDS)", "0..9");
        for command in command.split("&&").filter(|command| command.contains("cargo sim ")) {
            let words: Vec<String> =
                command.split_whitespace().map(|word| word.trim_matches('"').to_owned()).collect();
            parse(&words);
            count += 1;
        }
    }
    assert!(count > 15, "{count} commands were found");
}

/// A stream that fails every write with this kind of error.
struct Refusing(ErrorKind);

impl Write for Refusing {
    fn write(&mut self, _: &[u8]) -> io::Result<usize> {
        Err(self.0.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Err(self.0.into())
    }
}

/// A directory with a scenario that fails at seeds 13, 33, …
struct Place(tempfile::TempDir);

impl Place {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("fake.toml"), TEXT).unwrap();
        Self(directory)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs `eraft-sim` with these words; those that begin with `@` are paths in here.
    fn run(&self, words: &str, simulate: Simulate, out: &mut impl Write) -> Result<u8, Failure> {
        let word = |word: &str| match word.strip_prefix('@') {
            Some(name) => self.path(name).display().to_string(),
            None => word.to_owned(),
        };
        let words: Vec<String> = ["eraft-sim"].into_iter().chain(words.split(' ')).map(word).collect();
        execute(parse(&words).command, simulate, out)
    }
}

#[test]
fn whoever_stops_reading_changes_neither_the_exit_code_nor_what_is_recorded() {
    let place = Place::new();
    let code = |words: &str| {
        let mut closed = output::Stream(Refusing(ErrorKind::BrokenPipe));
        place.run(words, fake, &mut closed).unwrap()
    };
    for output in ["json", "plain"] {
        let fuzz = format!("fuzz @fake.toml --seeds 0..40 --keep-going --out @out -o {output}");
        assert_eq!(code(&fuzz), 1);
        let (_, runs, is_over) = results::read(&place.path("out/results.jsonl")).unwrap();
        assert_eq!((runs.len(), is_over), (40, true));
        assert_eq!(code(&format!("merge @out -o {output}")), 1);
    }
    assert_eq!(code("run @fake.toml --seed 13 --out @out"), 1);
    assert_eq!(code("run @fake.toml --seed 12"), 0);
}

#[test]
fn a_campaign_that_cannot_say_its_results_ends_at_once() {
    let place = Place::new();
    let fuzz = "fuzz @fake.toml --seeds 0..40 --keep-going --jobs 1 --out @out -o json";
    let failure = place.run(fuzz, fake, &mut Refusing(ErrorKind::StorageFull)).unwrap_err();
    assert_eq!(failure.code, 70, "{failure:?}");
    assert!(!place.path("out/fake-13-sim-panic.json").exists(), "it went on");
}

#[test]
fn a_merge_of_a_campaign_that_was_not_through_is_no_pass() {
    let place = Place::new();
    let merge = "merge @one @two --junit @junit.xml";
    for (shard, out) in [("1/2", "one"), ("2/2", "two")] {
        let fuzz = format!("fuzz @fake.toml --seeds 0..12 --shard {shard} --out @{out}");
        assert_eq!(place.run(&fuzz, fake, &mut Vec::new()).unwrap(), 0);
    }
    assert_eq!(place.run(merge, fake, &mut Vec::new()).unwrap(), 0);
    let junit = || std::fs::read_to_string(place.path("junit.xml")).unwrap();
    assert!(!junit().contains("<error"), "{}", junit());

    // Killed while it wrote its third run.
    let results = place.path("two/results-2-of-2.jsonl");
    let text = std::fs::read_to_string(&results).unwrap();
    let third = text.match_indices('\n').nth(2).unwrap().0 + 20;
    std::fs::write(&results, &text[..third]).unwrap();
    let mut out = Vec::new();
    let failure = place.run(merge, fake, &mut out).unwrap_err();
    let said = "shard 2/2 is incomplete: 4 of its 6 runs never ran, starting at seed 5";
    assert_eq!((failure.code, failure.message.as_str()), (5, said));
    assert!(String::from_utf8(out).unwrap().contains("8 of 12 (8 pass)"));
    assert!(junit().contains("errors=\"1\"") && junit().contains("8 of 12 runs were made"), "{}", junit());
}

#[test]
fn a_merge_takes_no_shard_twice() {
    let place = Place::new();
    for (shard, out) in [("1/2", "first"), ("1/2", "second"), ("2/2", "other")] {
        let fuzz = format!("fuzz @fake.toml --seeds 1..15 --shard {shard} --out @{out}");
        place.run(&fuzz, fake, &mut Vec::new()).unwrap();
    }
    // The second attempt ended before seed 13, which fails.
    let [first, second] = ["first", "second"].map(|out| place.path(out).join("results-1-of-2.jsonl"));
    let text = std::fs::read_to_string(&second).unwrap();
    let head_and_three = text.match_indices('\n').nth(3).unwrap().0 + 1;
    std::fs::write(&second, &text[..head_and_three]).unwrap();
    let refused = place.run("merge @first @other @second", fake, &mut Vec::new()).unwrap_err();
    let said = format!("{} (7 runs) and {} (3 runs) are both shard 1/2: ", first.display(), second.display());
    assert!(refused.code == 2 && refused.message.starts_with(&said), "{refused:?}");
    assert_eq!(place.run("merge @first @other", fake, &mut Vec::new()).unwrap(), 1);
}

/// Regression: two scenarios with the same name in one campaign overwrote each other's artifacts and shared
/// their counts of delivered faults.
#[test]
fn a_campaign_takes_no_two_scenarios_of_one_name() {
    let place = Place::new();
    std::fs::write(place.path("copy.toml"), format!("name = \"fake\"\n{TEXT}")).unwrap();
    let fuzz =
        |files: &str| place.run(&format!("fuzz {files} --seeds 0..2 --out @out"), fake, &mut Vec::new());
    let refused = fuzz("@fake.toml @copy.toml").unwrap_err();
    let [one, other] = ["fake.toml", "copy.toml"].map(|name| place.path(name).display().to_string());
    let said = format!("{one} and {other} are both named `fake`; omit one, or change its `name`");
    assert_eq!((refused.code, refused.message), (2, said));
    std::fs::write(place.path("copy.toml"), TEXT).unwrap();
    assert_eq!(fuzz("@fake.toml @copy.toml").unwrap(), 0);
    // Both scenarios would give their artifacts the same names.
    std::fs::write(place.path("small.toml"), format!("name = \"fake\"\n{TEXT}")).unwrap();
    std::fs::write(place.path("fake-small.toml"), TEXT).unwrap();
    let refused = fuzz("@fake-small.toml @small.toml").unwrap_err().message;
    assert!(refused.contains("would both write artifacts named `fake-small-…`"), "{refused}");
    std::fs::write(place.path("other.toml"), format!("name = \"fake-small\"\n{TEXT}")).unwrap();
    assert_eq!(fuzz("@small.toml @other.toml").unwrap(), 0);
}

#[test]
fn what_was_found_is_told_even_if_its_artifact_cannot_be_written() {
    let place = Place::new();
    std::fs::write(place.path("long.toml"), format!("name = \"{}\"\n{TEXT}", "x".repeat(300))).unwrap();
    for command in ["run @long.toml --seed 13 --out @out", "fuzz @long.toml --seeds 10..20 --out @out"] {
        let mut out = Vec::new();
        assert_eq!(place.run(command, fake, &mut out).unwrap(), 1);
        let out = String::from_utf8(out).unwrap();
        assert!(out.contains("it panicked") && out.contains("no artifact"), "{out}");
        assert!(out.contains("cargo sim run") && !out.contains("cargo sim replay"), "{out}");
    }
}

#[test]
fn a_trace_that_cannot_be_written_is_the_callers_mistake_and_other_trouble_is_not() {
    fn broken(_: &RunRequest, _: &RunOptions) -> Result<Outcome, RunError> {
        Err(RunError::Internal("broken".to_owned()))
    }
    fn full(_: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
        Err(RunError::trace(options.trace.as_deref().unwrap(), "no space"))
    }
    let place = Place::new();
    place.run("run @fake.toml --seed 13 --out @out", fake, &mut Vec::new()).unwrap();
    for command in ["run @fake.toml", "replay @out/fake-13-sim-panic.json"] {
        let failure = |file: &str, simulate: Simulate| {
            let traced = format!("{command} --trace @{file}");
            place.run(&traced, simulate, &mut Vec::new()).unwrap_err()
        };
        // The trace's file can be written, so it is not named as the reason.
        assert_eq!(failure("out/run.trace", broken).code, 70);
        let refused = failure("out/run.trace", full);
        let said = format!("{}: cannot be written: no space", place.path("out/run.trace").display());
        assert_eq!((refused.code, refused.message), (2, said));
        // If the folder of the trace or of the history does not exist, the command says so before it runs anything.
        let refused = failure("nowhere/run.trace", broken);
        assert!(refused.code == 2 && refused.message.contains("nowhere/run.trace: cannot be written"));
        let told = format!("{command} --history @nowhere/run.jsonl");
        let refused = place.run(&told, broken, &mut Vec::new()).unwrap_err();
        assert!(refused.code == 2 && refused.message.contains("nowhere/run.jsonl: cannot be written"));
    }
}

#[test]
fn an_artifact_of_a_planted_bug_that_is_gone_is_refused_by_its_name() {
    let place = Place::new();
    place.run("run @fake.toml --seed 13 --out @out", fake, &mut Vec::new()).unwrap();
    let path = place.path("out/fake-13-sim-panic.json");
    let mut artifact: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    artifact["mutant"] = "kv.gone".into();
    std::fs::write(&path, artifact.to_string()).unwrap();
    for command in ["replay", "shrink", "corpus --dir @out run"] {
        let file = if command.starts_with("corpus") { "" } else { " @out/fake-13-sim-panic.json" };
        let refused = place.run(&format!("{command}{file}"), fake, &mut Vec::new()).unwrap_err();
        let said = format!("{}: this build has no mutant `kv.gone`", path.display());
        assert!(refused.code == 2 && refused.message.starts_with(&said), "{refused:?}");
    }
}

#[test]
fn digests_that_were_made_otherwise_do_not_tell_where_two_runs_part() {
    let place = Place::new();
    place.run("run @fake.toml --seed 13 --out @out", fake, &mut Vec::new()).unwrap();
    let path = place.path("out/fake-13-sim-panic.json");
    let mut artifact: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    let mut replay = |trace: u32| {
        artifact["digest"] = "0000000000000001".into();
        artifact["versions"]["trace"] = trace.into();
        std::fs::write(&path, artifact.to_string()).unwrap();
        let mut out = Vec::new();
        assert_eq!(place.run("replay @out/fake-13-sim-panic.json -o json", fake, &mut out).unwrap(), 1);
        let report: serde_json::Value = serde_json::from_slice(&out).unwrap();
        assert_eq!(report["digest_same"], false);
        report["differs_by_event"].clone()
    };
    assert!(replay(TRACE_VERSION).is_u64());
    assert!(replay(TRACE_VERSION - 1).is_null());
}

/// Like [`fake`], but only the seeds from 5 on deliver their fault.
fn toothless(request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
    let outcome = fake(request, options)?;
    if request.seed >= 5 {
        return Ok(outcome);
    }
    let violation =
        eraft_sim_pure::outcome::Violation::new("vacuous", "never delivered: node.crash (0 of 1)");
    Ok(Outcome { verdict: Verdict::Vacuous, violation: Some(violation), ..outcome })
}

fn vacuous(request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
    toothless(&RunRequest { seed: 0, ..request.clone() }, options)
}

/// Runs a command of [`toothless`] on a scenario with one fault, and returns its exit code and its output.
fn run_toothless(place: &Place, command: &str, options: &str) -> (u8, String) {
    let fault = "[[faults]]\nafter = \"snapshot\"\naction = \"node.crash\"\ntarget = \"there\"\n";
    std::fs::write(place.path("first.toml"), fault).unwrap();
    let mut out = Vec::new();
    let code = place.run(&format!("{command} @first.toml {options} --out @out"), toothless, &mut out);
    (code.unwrap(), String::from_utf8(out).unwrap())
}

#[test]
fn run_is_undecided_if_its_fault_is_not_delivered() {
    let place = Place::new();
    let (code, said) = run_toothless(&place, "run", "--seed 0");
    assert!(code == 5 && said.contains("vacuous") && !said.contains("violation"), "{said}");
    assert!(said.contains("node.crash (0 of 1)"), "{said}");
    assert!(said.contains("After the first snapshot from 0.000 s on (not reached)"), "{said}");
    assert!(!place.path("out").exists(), "a vacuous run leaves no artifact");
    assert_eq!(run_toothless(&place, "run", "--seed 5").0, 0);
}

#[test]
fn fuzz_is_undecided_only_if_every_run_of_a_scenario_is_vacuous() {
    let place = Place::new();
    let junit = || std::fs::read_to_string(place.path("junit.xml")).unwrap();
    let (code, said) = run_toothless(&place, "fuzz", "--seeds 0..5 --junit @junit.xml");
    assert!(code == 5 && said.matches("node.crash (0 of 1)").count() == 1, "{said}");
    assert!(junit().contains("<error") && !junit().contains("<failure"), "{}", junit());
    assert_eq!(place.run("merge @out", toothless, &mut Vec::new()).unwrap(), 5);

    let (code, said) = run_toothless(&place, "fuzz", "--seeds 0..6 --junit @junit.xml");
    assert!(code == 0 && said.contains("6 (1 pass, 5 vacuous)"), "{said}");
    assert!(!junit().contains("<error") && junit().contains("5 vacuous runs"), "{}", junit());
    assert_eq!(run_toothless(&place, "fuzz", "--seeds 0..20").0, 1, "vacuous runs hide no later violation");
}

#[test]
fn fuzz_is_undecided_if_a_scripted_fault_never_fires_beside_random_ones() {
    fn fires_from_seed_10(request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
        let hit = |fault: &eraft_sim_plan::schedule::FaultEvent| Hit {
            fault: fault.id.clone(),
            at_ms: 0,
            parties: Vec::new(),
        };
        let fired = request.plan.faults.iter().filter(|fault| fault.is_random() || request.seed >= 10);
        let hits = fired.map(hit).collect();
        Ok(Outcome { hits, ..fake(&RunRequest { seed: 0, ..request.clone() }, options)? })
    }
    let place = Place::new();
    let scenario = "[random_faults]\nkinds = ['net.loss']\n[[faults]]\nafter = 'snapshot'\naction = 'node.crash'\ntarget = 'there'";
    std::fs::write(place.path("both.toml"), scenario).unwrap();
    for (seeds, code) in [(9, 0), (10, 5), (11, 0)] {
        let mut out = Vec::new();
        let found = place.run(
            &format!("fuzz @both.toml --seeds 0..{seeds} --out @out"),
            fires_from_seed_10,
            &mut out,
        );
        let said = String::from_utf8(out).unwrap();
        assert!(
            found.unwrap() == code && said.contains("faults.0 (node.crash) never fired") == (code == 5),
            "{said}"
        );
    }
}

#[test]
fn forever_is_undecided_if_every_run_is_vacuous() {
    let (place, mut out) = (Place::new(), Vec::new());
    let code = place.run("fuzz @fake.toml --forever --seconds 1 --out @out", vacuous, &mut out).unwrap();
    let said = String::from_utf8(out).unwrap();
    assert!(code == 5 && said.contains("node.crash (0 of 1)") && !said.contains("timeline"), "{said}");
}

#[test]
fn default_campaign_is_undecided_if_every_run_of_a_layer_is_vacuous() {
    let is_scenario = |seed: &u64| {
        let mut out = Vec::new();
        Place::new().run(&format!("fuzz --seeds {seed} --out @out -o json"), fake, &mut out).unwrap();
        String::from_utf8(out).unwrap().contains("scenarios/")
    };
    let command = format!("fuzz --seeds {} --out @out", (0..13).find(is_scenario).unwrap());
    assert_eq!(Place::new().run(&command, fake, &mut Vec::new()).unwrap(), 0);
    assert_eq!(Place::new().run(&command, vacuous, &mut Vec::new()).unwrap(), 5);
}

#[test]
fn commands_that_run_no_seed_are_undecided() {
    for command in ["fuzz", "sweep"] {
        let (code, said) = run_toothless(&Place::new(), command, "--seeds 5..6 --shard 2/2");
        assert!(code == 5 && said.contains("no seed was run"), "{said}");
    }
}

#[test]
fn run_reports_a_violation_beside_an_undelivered_fault() {
    fn failing(request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
        let violation = Some(eraft_sim_pure::outcome::Violation::new("raft.vote_once", "n1 voted twice"));
        Ok(Outcome { verdict: Verdict::Fail, violation, hits: Vec::new(), ..fake(request, options)? })
    }
    let place = Place::new();
    let fault = "[[faults]]\nafter = \"snapshot\"\naction = \"node.crash\"\ntarget = \"there\"\n";
    std::fs::write(place.path("first.toml"), fault).unwrap();
    assert_eq!(place.run("run @first.toml --out @out", failing, &mut Vec::new()).unwrap(), 1);
}

#[test]
fn what_there_is_is_listed_before_a_scenario_is_refused() {
    let place = Place::new();
    std::fs::write(place.path("typo.toml"), "[clutser]\n").unwrap();
    for (folder, why) in [("@.", "did you mean `cluster`?"), ("@nowhere", "No such file")] {
        let mut out = Vec::new();
        let list = format!("list --scenarios {folder} -o plain");
        let refused = place.run(&list, fake, &mut out).unwrap_err();
        assert!(refused.code == 2 && refused.message.contains(why), "{refused:?}");
        let said = String::from_utf8(out).unwrap();
        assert_eq!(said.contains("fake.toml"), folder == "@.", "{said}");
        assert!(said.contains("net.partition") && !said.contains("typo.toml"), "{said}");
    }
}

#[test]
fn annotations_are_not_among_the_lines_of_json() {
    let place = Place::new();
    let mut out = Vec::new();
    let fuzz = "fuzz @fake.toml --seeds 10..20 --github --out @out -o json";
    assert_eq!(place.run(fuzz, fake, &mut out).unwrap(), 1);
    let lines = String::from_utf8(out).unwrap();
    assert_eq!(lines.lines().count(), 4);
    for line in lines.lines() {
        serde_json::from_str::<serde_json::Value>(line).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}

#[test]
fn a_campaign_without_an_end_keeps_its_page_and_begins_nowhere_twice() {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::{Arc, LazyLock};

    // Each campaign stops after 20 seeds, one of which fails.
    static STOP: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);
    let simulate: crate::runner::Simulate = |request, options| {
        STOP.fetch_or(request.seed % 20 == 19, Ordering::SeqCst);
        fake(request, options)
    };
    let place = Place::new();
    let campaign = crate::fuzz::Campaign {
        sources: vec![read_scenario(&place.path("fake.toml")).unwrap()],
        end_seed: None,
        jobs: 1,
        stop: STOP.clone(),
        ..crate::fuzz::tests::campaign(1, 2, &place.path("out"))
    };
    let run = |is_resumed: bool| {
        STOP.store(false, Ordering::SeqCst);
        let mut out = Vec::new();
        let ci = fuzz::Ci::default();
        let code = forever::execute(
            &campaign,
            forever::Selection::default(),
            is_resumed,
            &ci,
            simulate,
            output::Output::Plain,
            &mut out,
        );
        code.map(|code| (code, String::from_utf8(out).unwrap()))
    };
    let (code, said) = run(false).unwrap();
    assert!(code == 1 && said.matches("violation    it panicked").count() == 1, "{said}");
    assert!(said.contains("--forever --resume --out") && place.path("out/index.html").exists(), "{said}");
    assert!(run(false).unwrap_err().message.contains("continue it with --resume"));
    let claim = crate::fuzz::claim(&place.path("out")).unwrap();
    assert!(run(true).unwrap_err().message.contains("another campaign is writing here"));
    drop(claim);
    assert!(!run(true).unwrap().1.contains("violation    it panicked"), "it is no news any more");
    attribute_to_another_build(&place.path("out/results.jsonl"));
    let head = crate::fuzz::Head::of(&campaign);
    let state = crate::forever::State::read(&campaign.out, &head, &campaign.sources).unwrap().unwrap();
    assert_eq!((state.summary().runs, state.findings().findings.len(), state.is_rerun_due), (0, 1, true));
    let words = "fuzz @fake.toml --forever --seeds 0..9 --out @out";
    assert_eq!(place.run(words, fake, &mut Vec::new()).unwrap_err().code, 2);
}

#[test]
fn a_campaign_without_time_is_refused() {
    let words = ["eraft-sim", "fuzz", "a.toml", "--seconds"];
    assert!(Cli::try_parse_from(words.into_iter().chain(["0"])).is_err());
    assert!(Cli::try_parse_from(words.into_iter().chain(["1"])).is_ok());
}

/// Makes a file look as if other sources of the same commit had written it.
fn attribute_to_another_build(path: &Path) {
    let text = std::fs::read_to_string(path).unwrap();
    std::fs::write(path, text.replace(eraft_sim_schedulers::versions::SOURCES, "edited")).unwrap();
}

#[test]
fn resume_and_merge_refuse_the_results_of_another_build() {
    let place = Place::new();
    let run = |words: &str| place.run(words, fake, &mut Vec::new());
    let fuzz =
        |part: u8| run(&format!("fuzz @fake.toml --seeds 0..4 --shard {part}/2 --resume --out @{part}"));
    assert_eq!([fuzz(1), fuzz(2), fuzz(2), run("merge @1 @2")].map(Result::unwrap), [0; 4]);
    attribute_to_another_build(&place.path("2/results-2-of-2.jsonl"));
    for refused in [fuzz(2), run("merge @1 @2")].map(Result::unwrap_err) {
        assert!(refused.code == 2 && refused.message.contains("sources edited"), "{refused:?}");
    }
    // Earlier releases recorded no build.
    for path in ["1/results-1-of-2.jsonl", "2/results-2-of-2.jsonl"].map(|name| place.path(name)) {
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(path, text.replace("\"build\"", "\"ignored\"")).unwrap();
    }
    assert_eq!((fuzz(1).unwrap_err().code, run("merge @1 @2").unwrap()), (2, 0));
}

#[test]
fn report_directories_are_created_or_refused_before_the_first_run() {
    let place = Place::new();
    let run = |words: &str| place.run(words, fake, &mut Vec::new());
    let fuzz = "fuzz @fake.toml --seeds 0..2 --out @out";
    assert_eq!(run(&format!("{fuzz} --junit @fake.toml/fuzz.xml")).unwrap_err().code, 2);
    assert!(!place.path("out").exists());
    run(&format!("{fuzz} --junit @a/fuzz.xml --summary @b/fuzz.json")).unwrap();
    run("merge @out --summary @c/fuzz.json").unwrap();
    assert!(["a/fuzz.xml", "b/fuzz.json", "c/fuzz.json"].iter().all(|name| place.path(name).exists()));
}

#[test]
fn check_fix_tells_a_fixed_bug_from_one_that_moved_to_another_seed() {
    let fixed: Simulate = |request, options| fake(&RunRequest { seed: 19, ..request.clone() }, options);
    let moved: Simulate =
        |request, options| fake(&RunRequest { seed: request.seed + 5, ..request.clone() }, options);
    let hidden: Simulate = |request, options| {
        let mut outcome = fake(request, options)?;
        outcome.violation.iter_mut().for_each(|violation| violation.oracle = "sim.exit".to_owned());
        Ok(outcome)
    };
    let place = Place::new();
    place.run("run @fake.toml --seed 13 --out @out", fake, &mut Vec::new()).unwrap();
    let replay = |flags: &str, simulate: Simulate| {
        let mut out = Vec::new();
        let code =
            place.run(&format!("replay @out/fake-13-sim-panic.json -o plain {flags}"), simulate, &mut out);
        (code.unwrap_or_else(|failure| failure.code), String::from_utf8(out).unwrap())
    };
    let broken: Simulate = |_, _| Err(RunError::Internal("broken".to_owned()));
    let codes = [fake, moved, fixed, hidden, broken].map(|simulate| replay("--check-fix", simulate).0);
    assert_eq!(codes, [1, 1, 0, 125, 125]);
    assert_eq!(replay("--check-fix --jobs 1", moved), replay("--check-fix --jobs 8", moved));
    let (_, said) = replay("--seeds 0..40", moved);
    assert!(said.contains("2 of 40 runs") && said.contains("--seeds 8\n"), "{said}");
    assert_eq!(replay("--seeds 0..2 --trace @run.trace", fake).0, 2);
    assert_eq!(replay("--seeds 0..2 --from 0s,1000s", fake).0, 2);
    assert_eq!(replay("--trace @out/fake-13-sim-panic.json", fake).0, 2);
    assert!(!replay("--seeds 0..2 --from 0s", fixed).1.contains("absent"));
    let (_, absent) = replay("--check-fix --seeds 0..100", fixed);
    assert!(absent.contains("fewer than 3.0% of seeds"), "{absent}");
    let path = place.path("out/fake-13-sim-panic.json");
    let mut artifact = Artifact::read(&path).unwrap();
    artifact.plan.configuration.checks.push("sim.unknown".to_owned());
    artifact.write(&path).unwrap();
    assert_eq!(replay("--check-fix", fixed).0, 125);
}

#[test]
fn corpus_artifact_with_a_mutant_fails_only_under_it_and_can_be_renewed() {
    /// The mutant fails `SHIFT` seeds before those at which the bug did.
    fn fixed<const SHIFT: u64>(request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
        let seed = if request.mutant.is_some() { request.seed + SHIFT } else { 19 };
        fake(&RunRequest { seed, mutant: None, ..request.clone() }, options)
    }
    let regressed: Simulate =
        |request, options| fake(&RunRequest { mutant: None, ..request.clone() }, options);
    let place = Place::new();
    let code = |words: &str, simulate: Simulate| {
        place.run(words, simulate, &mut Vec::new()).unwrap_or_else(|failure| failure.code)
    };
    std::fs::create_dir(place.path("out")).unwrap();
    assert_eq!(code("corpus run --dir @out", fake), 2, "an empty corpus checks nothing");
    code("run @fake.toml --seed 13 --out @out", fake);
    let (run, renew) = ("corpus run --dir @out", "corpus renew @out/fake-13-sim-panic.json");
    assert_eq!(code(renew, regressed), 1);
    assert_eq!(code(&format!("{renew} --mutant kv.no_dedup"), fixed::<0>), 0);
    assert_eq!([fixed::<0>, fixed::<5>, regressed].map(|simulate| code(run, simulate)), [0, 1, 1]);
    assert_eq!(code(renew, regressed), 1);
    assert_eq!(code(&format!("{renew} --seeds 0..8"), fixed::<5>), 1);
    assert_eq!([code(renew, fixed::<5>), code(run, fixed::<5>)], [0, 0]);
    let renewed = Artifact::read(&place.path("out/fake-13-sim-panic.json")).unwrap();
    assert_eq!((renewed.seed, renewed.found_by()), (8, 13));
}

#[test]
fn corpus_does_not_pass_an_artifact_whose_fault_has_missed() {
    /// The fault fires under the seeds below `END`, and the bug shows at the seed `BAD`.
    fn build<const END: u64, const BAD: u64>(
        request: &RunRequest,
        options: &RunOptions,
    ) -> Result<Outcome, RunError> {
        let hit = Hit { fault: request.plan.faults[0].id.clone(), at_ms: 0, parties: Vec::new() };
        let hits = Vec::from_iter((request.seed < END).then_some(hit));
        let seed = if request.seed == BAD { 13 } else { 19 };
        Ok(Outcome { hits, ..fake(&RunRequest { seed, ..request.clone() }, options)? })
    }
    let place = Place::new();
    let run = |words: &str, simulate: Simulate| {
        let mut out = Vec::new();
        let code = place.run(words, simulate, &mut out).unwrap_or_else(|failure| failure.code);
        (code, String::from_utf8(out).unwrap())
    };
    assert_eq!(run("run @fake.toml --seed 33 --out @out", build::<99, 33>).0, 1);
    let corpus = |simulate| run("corpus run --dir @out", simulate);
    let (fixed, drifted, moved, missing) = (build::<99, 99>, build::<30, 99>, build::<30, 7>, build::<5, 99>);
    assert_eq!([fixed, drifted, moved, missing].map(|simulate: Simulate| corpus(simulate).0), [0, 0, 1, 5]);
    assert!(corpus(drifted).1.contains("should be renewed"));
    assert_eq!(run("corpus renew @out/fake-33-sim-panic.json", drifted).0, 0);
    assert!(!corpus(drifted).1.contains("renew"));
}
