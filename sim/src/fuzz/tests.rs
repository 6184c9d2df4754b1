use std::sync::atomic::AtomicU64;

use eraft_sim_pure::outcome::{Hit, Violation};

use super::*;
use crate::artifact::Artifact;

pub(crate) const TEXT: &str =
    "[workload]\nclients = 0\n[random_faults]\nkinds = [\"net.loss\"]\n[checks]\noracles = [\"sim.panic\"]\n";

/// Seeds of which 13 is special divide the runs into good and bad ones; everything else is a function of the seed.
pub(crate) fn fake(request: &RunRequest, _: &RunOptions) -> Result<Outcome, RunError> {
    let is_bad = request.seed % 20 == 13 && request.mutant.is_none();
    let delivers = request.mutant.as_deref() != Some("delivers nothing");
    // Later seeds end sooner: the order of completion is not that of the seeds.
    std::thread::sleep(Duration::from_micros(900u64.saturating_sub(request.seed * 50)));
    Ok(Outcome {
        migrations: 0,
        measurements: None,
        verdict: if is_bad { Verdict::Fail } else { Verdict::Pass },
        violation: is_bad.then(|| Violation::new("sim.panic", "it panicked")),
        digest: request.seed * 3,
        records: 1,
        checkpoints: Vec::new(),
        trail: Default::default(),
        trace_tail: Vec::new(),
        history: b"{}\n{}\n".to_vec(),
        sim_seconds: 2.0,
        wall_seconds: 0.1,
        core_seconds: 0.1,
        operations: 10,
        faults: [("net.loss".to_owned(), u64::from(delivers))].into(),
        buggify: Default::default(),
        judged: [("sim.panic".to_owned(), 1)].into(),
        leader_after_ms: Some(request.seed),
        coverage: eraft_sim_pure::coverage::Coverage::default(),
        is_complete: true,
        hits: Vec::new(),
    })
}

pub(crate) fn campaign(end: u64, jobs: usize, out: &std::path::Path) -> Campaign {
    let scenario = Scenario::parse("fake.toml", TEXT).unwrap();
    Campaign {
        sources: vec![Source { file: "fake.toml".to_owned(), text: TEXT.to_owned(), scenario }],
        first_seed: 0,
        end_seed: Some(end),
        time: None,
        jobs,
        shard: (0, 1),
        mutant: None,
        check_determinism_percent: 0,
        keep_going: false,
        out: out.to_owned(),
        done: Vec::new(),
        stop: Arc::default(),
    }
}

fn seeds_of(campaign: &Campaign) -> (Vec<u64>, Summary) {
    let mut seeds = Vec::new();
    let summary = fuzz(fake, campaign, |run, _| seeds.push(run.line.seed)).unwrap();
    (seeds, summary)
}

#[test]
fn results_come_in_the_order_of_seeds_and_end_at_the_first_failure_whatever_the_jobs() {
    let out = tempfile::tempdir().unwrap();
    for jobs in [1, 2, 7] {
        let (seeds, summary) = seeds_of(&campaign(50, jobs, out.path()));
        assert_eq!(seeds, (0..=13).collect::<Vec<_>>());
        assert_eq!((summary.runs, summary.verdicts["fail"]), (14, 1));
    }
    let artifact = Artifact::read(&out.path().join("fake-13-sim-panic.json")).unwrap();
    assert_eq!((artifact.seed, artifact.digest, artifact.history_tail.len()), (13, 39, 2));
}

#[test]
fn keep_going_sees_every_failure() {
    let out = tempfile::tempdir().unwrap();
    let (seeds, summary) = seeds_of(&Campaign { keep_going: true, ..campaign(50, 3, out.path()) });
    assert_eq!((seeds.len(), summary.verdicts["fail"]), (50, 2));
}

#[test]
fn campaign_groups_its_failures_and_limits_their_artifacts_across_a_resume() {
    fn with_rare_bug(request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
        let violation = match request.seed {
            15 => Violation::new("raft.quorum", "n1 leads with 1 vote"),
            seed => Violation::new("raft.vote_once", format!("n1 has voted twice in term {seed}")),
        };
        Ok(Outcome { verdict: Verdict::Fail, violation: Some(violation), ..fake(request, options)? })
    }
    let out = tempfile::tempdir().unwrap();
    let mut done = Vec::new();
    let first = Campaign { keep_going: true, ..campaign(2, 2, out.path()) };
    fuzz(with_rare_bug, &first, |run, _| done.push(run.clone())).unwrap();
    let rest = Campaign { end_seed: Some(20), done, ..first };
    let summary = fuzz(with_rare_bug, &rest, |run, _| assert!(run.line.again.is_some())).unwrap();
    assert_eq!(
        Vec::from_iter(summary.findings.findings.iter().map(Finding::summary)),
        [
            "raft.vote_once in 19 runs, first in fake with seed 0: n1 has voted twice in term 0",
            "raft.quorum in 1 run, first in fake with seed 15: n1 leads with 1 vote"
        ]
    );
    assert_eq!(out.path().read_dir().unwrap().count(), 3 + 1);
}

#[test]
fn shards_are_disjoint_and_together_everything() {
    let out = tempfile::tempdir().unwrap();
    let mut all = Vec::new();
    for part in 0..3 {
        let campaign = Campaign { shard: (part, 3), keep_going: true, ..campaign(20, 2, out.path()) };
        all.extend(seeds_of(&campaign).0);
    }
    all.sort_unstable();
    assert_eq!(all, (0..20).collect::<Vec<_>>());
}

#[test]
fn a_seed_with_two_digests_is_a_failure() {
    static CALLS: AtomicU64 = AtomicU64::new(0);
    fn unstable(request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
        let digest = CALLS.fetch_add(1, Ordering::SeqCst);
        Ok(Outcome { digest, ..fake(request, options)? })
    }
    let out = tempfile::tempdir().unwrap();
    let campaign = Campaign { check_determinism_percent: 100, ..campaign(1, 1, out.path()) };
    let summary = fuzz(unstable, &campaign, |_, _| ()).unwrap();
    assert_eq!(
        (summary.determinism_checked, summary.nondeterministic, summary.verdicts["fail"]),
        (1, vec![0], 1)
    );
    let stable = fuzz(fake, &campaign, |_, _| ()).unwrap();
    assert_eq!((stable.determinism_checked, stable.nondeterministic.len()), (1, 0));
}

#[test]
fn a_long_campaign_that_never_delivers_a_fault_is_vacuous() {
    fn toothless(request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
        let mut outcome = fake(request, options)?;
        outcome.verdict = Verdict::Pass;
        outcome.faults.clear();
        outcome.judged.clear();
        Ok(outcome)
    }
    let out = tempfile::tempdir().unwrap();
    let vacuous = |end, mutant: Option<&str>| {
        let campaign = Campaign { mutant: mutant.map(str::to_owned), ..campaign(end, 2, out.path()) };
        fuzz(toothless, &campaign, |_, _| ()).unwrap().vacuous
    };
    assert_eq!(vacuous(9, None), Vec::<String>::new());
    assert!(
        matches!(&vacuous(10, None)[..], [only] if only.starts_with("fake: no fault had an effect in 10 runs"))
    );
    assert_eq!(vacuous(100, None), ["fake: net.loss", "fake: sim.panic"]);
    assert_eq!(vacuous(100, Some("survivor")), vacuous(100, None));
    assert_eq!(seeds_of(&campaign(13, 2, out.path())).1.vacuous, Vec::<String>::new());
    let (_, sound) = seeds_of(&Campaign { keep_going: true, ..campaign(100, 2, out.path()) });
    assert_eq!(sound.vacuous, Vec::<String>::new());
    assert_eq!(sound.leader_after_ms, Some((49, 98, 99)));
}

#[test]
fn an_internal_error_ends_a_campaign_and_is_no_finding() {
    fn broken(request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
        if request.seed == 5 { panic!("the simulator itself is wrong") } else { fake(request, options) }
    }
    let out = tempfile::tempdir().unwrap();
    let error = fuzz(broken, &campaign(10, 2, out.path()), |_, _| ()).unwrap_err();
    assert!(error.to_string().contains("the simulator itself is wrong at sim/src/fuzz/tests.rs"), "{error}");
    assert_eq!(std::fs::read_dir(out.path()).unwrap().count(), 0);
}

#[test]
fn a_campaign_goes_on_where_it_was_ended_and_its_shards_make_a_whole() {
    let out = tempfile::tempdir().unwrap();
    let whole = Campaign { keep_going: true, check_determinism_percent: 30, ..campaign(60, 2, out.path()) };
    let mut runs = Vec::new();
    let at_once = fuzz(fake, &whole, |run, _| runs.push(run.clone())).unwrap();

    // Stop the campaign midway, save it, read it back and resume. Use one thread, since a second could finish
    // the campaign in the meantime.
    let first = Campaign { stop: Arc::default(), jobs: 1, ..whole.clone() };
    let head = Head::of(&first);
    let mut writer = Writer::create(out.path(), &head, &[]).unwrap();
    let mut count = 0;
    let ended = fuzz(fake, &first, |run, _| {
        count += 1;
        if count <= 25 {
            writer.line(run).unwrap();
        }
        if count == 25 {
            first.stop.store(true, Ordering::SeqCst);
        }
    });
    assert!(ended.unwrap().is_interrupted);
    let (read_head, done, is_over) = results::read(&out.path().join("results.jsonl")).unwrap();
    assert_eq!((read_head, done.len(), is_over), (head, 25, false));
    let mut all = done.clone();
    let second = fuzz(fake, &Campaign { done, ..whole.clone() }, |run, _| all.push(run.clone())).unwrap();
    let strip = |summary: &Summary| Summary { wall_seconds: 0.0, ..summary.clone() };
    assert_eq!(strip(&second), strip(&at_once));
    assert_eq!(all, runs);

    let shards = tempfile::tempdir().unwrap();
    for part in [0, 2] {
        let shard = Campaign { shard: (part, 3), ..whole.clone() };
        let mut writer = Writer::create(shards.path(), &Head::of(&shard), &[]).unwrap();
        fuzz(fake, &shard, |run, _| writer.line(run).unwrap()).unwrap();
    }
    let (_, _, lacking) = merge(&[shards.path().to_owned()]).unwrap();
    assert_eq!(lacking, ["these shards are missing: 2"]);
    let shard = Campaign { shard: (1, 3), ..whole.clone() };
    let mut writer = Writer::create(shards.path(), &Head::of(&shard), &[]).unwrap();
    fuzz(fake, &shard, |run, _| writer.line(run).unwrap()).unwrap();
    let (head, merged, lacking) = merge(&[shards.path().to_owned()]).unwrap();
    assert_eq!((lacking, merged.len()), (Vec::new(), 60));
    assert_eq!(strip(&summarise(&head, &merged)), strip(&at_once));

    let other = Campaign { mutant: Some("kv.no_dedup".to_owned()), ..campaign(5, 1, shards.path()) };
    Writer::create(shards.path(), &Head::of(&other), &[]).unwrap();
    assert!(merge(&[shards.path().to_owned()]).unwrap_err().0.contains("another campaign"));
}

#[test]
fn an_artifact_says_what_of_its_plan_no_longer_comes_about() {
    let scenario = Scenario::parse("fake.toml", TEXT).unwrap();
    let source = Source { file: "fake.toml".to_owned(), text: TEXT.to_owned(), scenario };
    let mut request = source.request(13, None);
    let points = [("gone.away".to_owned(), 0.1), ("driver.full_inbox".to_owned(), 0.1)];
    request.plan.configuration.buggify = points.into();
    request.plan.configuration.checks.push("raft.gone".to_owned());
    let hit =
        |fault: &str, party: &str| Hit { fault: fault.to_owned(), at_ms: 7, parties: vec![party.to_owned()] };
    let fired = |hits: Vec<Hit>| Outcome { hits, ..fake(&request, &RunOptions::default()).unwrap() };
    let then = fired(vec![hit("net.loss#1", "n1"), hit("net.loss#2", "n1"), hit("net.loss#3", "n3")]);
    let artifact = Artifact::new(&request, &then);
    let unknown = ["this build has no buggify point gone.away", "this build has no oracle raft.gone"];
    assert_eq!(artifact.unmatched(&then), unknown);
    let now = fired(vec![hit("net.loss#1", "n1"), hit("net.loss#3", "n2")]);
    assert_eq!(
        artifact.unmatched(&now)[2..],
        [
            "net.loss#2 fired in the recorded run (n1 at 7 ms), but not in this one",
            "net.loss#3 hit n3 at 7 ms, now n2 \
          at 7 ms"
        ]
    );
}

#[test]
fn results_of_an_interrupted_campaign_are_kept_and_those_of_a_finished_one_are_not() {
    let out = tempfile::tempdir().unwrap();
    let campaign = campaign(3, 1, out.path());
    let write = |is_over: bool| {
        let kept = results::keep_interrupted(out.path(), campaign.shard).unwrap();
        let mut writer = Writer::create(out.path(), &Head::of(&campaign), &[]).unwrap();
        fuzz(fake, &campaign, |run, _| writer.line(run).unwrap()).unwrap();
        if is_over {
            writer.end().unwrap();
        }
        kept.map(|path| path.file_name().unwrap().to_string_lossy().into_owned())
    };
    // At first there are no results. The next two times the results are of interrupted campaigns, and are kept. The
    // last time they are of a finished one.
    let kept = [false, false, true, true].map(write);
    let names = [None, Some("results.jsonl.1"), Some("results.jsonl.2"), None];
    assert_eq!(kept, names.map(|name| name.map(str::to_owned)));
    // Neither the last line nor what was kept is a run of the campaign.
    assert_eq!(merge(&[out.path().to_owned()]).unwrap().1.len(), 3);
}

/// Regression: `merge` passed a campaign with an aborted shard, and `fuzz` passed a campaign and stopped
/// recording runs when its output pipe was closed.
#[test]
fn a_merge_says_what_a_part_that_ended_suddenly_left_out() {
    let out = tempfile::tempdir().unwrap();
    // The same scenario twice. The second half of the seeds 100 to 110 is 101, 103, 105, 107 and 109.
    let mut campaign = Campaign { first_seed: 100, shard: (1, 2), ..campaign(110, 1, out.path()) };
    campaign.sources.push(campaign.sources[0].clone());
    let lacking = |campaign: &Campaign, runs: usize, is_over: bool| {
        let mut writer = Writer::create(out.path(), &Head::of(campaign), &[]).unwrap();
        let timed = Campaign { end_seed: Some(110), ..campaign.clone() };
        let mut left = runs;
        fuzz(fake, &timed, |run, _| {
            if left > 0 {
                writer.line(run).unwrap();
                left -= 1;
            }
        })
        .unwrap();
        if is_over {
            writer.end().unwrap();
        }
        let (head, runs, lacking) = merge(&[out.path().to_owned()]).unwrap();
        (summarise(&head, &runs).runs_of_planned(), lacking[..lacking.len() - 1].to_vec())
    };
    let said = |words: &str| vec![format!("shard 2/2 is incomplete{words}")];
    let left = said(": 7 of its 10 runs never ran, starting at seed 103");
    assert_eq!(lacking(&campaign, 3, false), ("3 of 20".to_owned(), left));
    // The campaign was ended by its time or a failure, or was complete except for the last line.
    assert_eq!(lacking(&campaign, 3, true), ("3 of 20".to_owned(), Vec::new()));
    assert_eq!(lacking(&campaign, 10, false), ("10 of 20".to_owned(), Vec::new()));
    // Without a last seed, only the last line tells that the campaign was finished.
    campaign.end_seed = None;
    assert_eq!(lacking(&campaign, 3, false), ("3".to_owned(), said(": it ended after 3 runs")));
    assert_eq!(lacking(&campaign, 3, true), ("3".to_owned(), Vec::new()));
}

#[test]
fn a_campaign_whose_time_ended_says_how_much_of_it_was_run() {
    let out = tempfile::tempdir().unwrap();
    let time = Some(Duration::from_millis(2));
    let (seeds, summary) = seeds_of(&Campaign { time, ..campaign(5000, 1, out.path()) });
    assert_eq!(summary.runs_of_planned(), format!("{} of 5000", seeds.len()));
    assert!(!summary.is_interrupted);
}

#[test]
fn a_command_to_paste_quotes_its_path() {
    assert_eq!(replay_command(Path::new("a b/it's.json")), "cargo sim replay \"a b/it's.json\"");
    assert_eq!(replay_command(Path::new("artifacts/kv-1.json")), "cargo sim replay artifacts/kv-1.json");
}

#[test]
fn shards_that_were_moved_name_their_artifacts_where_they_are() {
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let campaign = campaign(14, 1, here.path());
    let mut writer = Writer::create(here.path(), &Head::of(&campaign), &[]).unwrap();
    fuzz(fake, &campaign, |run, _| writer.line(run).unwrap()).unwrap();
    for entry in std::fs::read_dir(here.path()).unwrap() {
        let path = entry.unwrap().path();
        std::fs::rename(&path, there.path().join(path.file_name().unwrap())).unwrap();
    }
    let line = || merge(&[there.path().to_owned()]).unwrap().1.pop().unwrap().line;
    let commands = || line().commands();
    assert_eq!(line().scenario_file, "fake.toml");
    let moved = there.path().join("fake-13-sim-panic.json");
    let run = "cargo sim run fake.toml --seed 13";
    assert_eq!(commands(), [format!("cargo sim replay {}", moved.display()), run.to_owned()]);
    std::fs::remove_file(moved).unwrap();
    assert_eq!(commands(), [run]);
}

#[test]
fn of_two_campaigns_in_one_folder_none_loses_its_results() {
    let out = tempfile::tempdir().unwrap();
    let campaign = campaign(3, 1, out.path());
    let head = Head::of(&campaign);
    let mut first = Writer::create(out.path(), &head, &[]).unwrap();
    let results = out.path().join("results.jsonl");
    assert!(is_written(&results));
    let moved = results::keep_interrupted(out.path(), campaign.shard).unwrap().expect("it is running");
    let mut second = Writer::create(out.path(), &head, &[]).unwrap();
    first.end().unwrap();
    fuzz(fake, &campaign, |run, _| second.line(run).unwrap()).unwrap();
    second.end().unwrap();
    let runs = |path: &Path| results::read(path).map(|(_, runs, is_over)| (runs.len(), is_over)).unwrap();
    assert_eq!((runs(&moved), runs(&results)), ((0, true), (3, true)));
    drop((first, second));
    assert!(!is_written(&results));
}

#[test]
fn what_another_campaign_was_asked_for_is_said() {
    let out = Path::new("out");
    let asked = Head::of(&campaign(3, 1, out));
    let said = |other: &Campaign| asked.difference(&Head::of(other)).unwrap_or_default();
    assert_eq!(said(&campaign(3, 2, out)), "");
    assert_eq!(said(&campaign(9, 1, out)), "it was run with --seeds 0..9");
    let mutant = Some("kv.no_dedup".to_owned());
    assert_eq!(said(&Campaign { mutant, ..campaign(3, 1, out) }), "it was run with --mutant kv.no_dedup");
    let mut changed = campaign(3, 1, out);
    changed.sources[0].text += "\n";
    assert_eq!(said(&changed), "fake.toml has changed since, or was run with another --set");
    let mut skipping = campaign(3, 1, out);
    skipping.sources[0].scenario.scope = eraft_sim_pure::scope::Scope::ALL.skipping("kv.model").unwrap();
    assert_eq!(said(&skipping), "it was run with another --skip");
}

#[test]
fn resume_writes_a_deleted_artifact_again_and_repeats_no_other_run() {
    let out = tempfile::tempdir().unwrap();
    let mut campaign = Campaign { keep_going: true, ..campaign(40, 1, out.path()) };
    let mut done = Vec::new();
    fuzz(fake, &campaign, |run, _| done.push(run.clone())).unwrap();
    let artifact = done[13].line.artifact.clone().unwrap();
    std::fs::remove_file(&artifact).unwrap();
    campaign.done = done;
    let work = |position| {
        assert_eq!(position, 13);
        run_at(fake, &campaign, position)
    };
    assert!(with_artifacts(&campaign, work).unwrap().len() == 40 && artifact.exists());
}

#[test]
fn loops_in_different_functions_are_different_findings() {
    let request = campaign(1, 1, Path::new("")).sources[0].request(13, None);
    let mut findings = Findings::default();
    let is_new = ["in f, it loops", "in g, it loops", "in f, it loops"].map(|message| {
        let violation = Some(Violation::of_kind(watchdog::STUCK, "loop", message));
        findings.add(&Line::new(
            &request,
            &Outcome { violation, ..fake(&request, &RunOptions::default()).unwrap() },
        ))
    });
    assert_eq!(is_new, [true, true, false]);
}
