use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use eraft_sim_pure::outcome::{Outcome, Verdict, Violation};
use eraft_sim_pure::scope::Scope;

use super::*;
use crate::fuzz::tests::{self, campaign};
use crate::fuzz::{FINDINGS_MAX, Head};
use crate::runner::RunOptions;

/// Lets so many runs begin.
struct Patience(AtomicU64);

impl Onlooker for Patience {
    fn is_over(&self) -> bool {
        self.0.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_err()
    }

    fn ran(&self) {}
}

fn patience(runs: u64) -> Patience {
    Patience(AtomicU64::new(runs))
}

fn endless(out: &Path, jobs: usize) -> Campaign {
    Campaign { end_seed: None, ..campaign(1, jobs, out) }
}

/// Makes `runs` runs and returns what is new in them.
fn after(simulate: Simulate, campaign: &Campaign, state: &mut State, runs: u64) -> Vec<News> {
    let (onlooker, mut news) = (patience(runs), Vec::new());
    while onlooker.0.load(Ordering::SeqCst) > 0 {
        news.extend(round(simulate, campaign, state, &onlooker).unwrap());
    }
    news
}

/// Each of the first seeds reaches a state of its own.
fn wandering(request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
    let mut outcome = tests::fake(request, options)?;
    outcome.coverage.states.extend(u8::try_from(request.seed).ok().filter(|state| *state < 20));
    Ok(outcome)
}

#[test]
fn a_kind_of_failure_is_new_once_and_a_campaign_goes_on_where_it_was_stopped() {
    let out = tempfile::tempdir().unwrap();
    let campaign = endless(out.path(), 1);
    let head = Head::of(&campaign);
    let mut state = State::default();
    // Seeds 13, 33, 53 … fail alike. The last round is stopped in the middle.
    let news = after(tests::fake, &campaign, &mut state, 50);
    assert_eq!((news.len(), news[0].place, state.next, state.summary().runs), (1, 0, 50, 50));
    assert_eq!((state.findings().findings[0].runs, state.findings().findings[0].first.seed), (2, 13));
    news[0].keep(tests::fake, &mut state, out.path()).unwrap();
    let (finding, sighting) = state.sighted().next().unwrap();
    assert_eq!(finding.first.faults["net.loss"], 1);
    let artifact = Artifact::read(finding.first.artifact.as_ref().unwrap()).unwrap();
    assert_eq!((artifact.seed, finding.first.commands().len()), (13, 2));
    assert!(out.path().join(sighting.picture.as_ref().unwrap()).exists());

    state.write(out.path(), &head).unwrap();
    let mut resumed = State::read(out.path(), &head, &[]).unwrap().expect("it is there");
    assert!(after(tests::fake, &campaign, &mut resumed, 20).is_empty(), "it is no news any more");
    assert_eq!((resumed.findings().findings[0].runs, resumed.summary().runs), (3, 70));
    let other = Head::of(&Campaign { first_seed: 7, ..campaign });
    assert!(State::read(out.path(), &other, &[]).unwrap_err().0.contains("of another campaign"));
}

#[test]
fn state_of_an_earlier_release_is_read_and_continued_as_a_results_log() {
    let out = tempfile::tempdir().unwrap();
    let old = include_str!("../../tests/data/old-forever.json");
    std::fs::write(out.path().join("forever.json"), old).unwrap();
    let head: Head =
        serde_json::from_value(serde_json::from_str::<serde_json::Value>(old).unwrap()["head"].take())
            .unwrap();
    let mut state = State::read(out.path(), &head, &[]).unwrap().unwrap();
    assert_eq!((state.next, state.kept.len(), state.findings().findings[0].runs), (97, 8, 97));

    state.next += 1;
    state.write(out.path(), &head).unwrap();
    let again = State::read(out.path(), &head, &[]).unwrap().unwrap();
    assert_eq!((again.next, &again.kept, again.findings()), (98, &state.kept, state.findings()));

    let log = std::fs::read_to_string(out.path().join("results.jsonl")).unwrap();
    std::fs::write(out.path().join("results.jsonl"), &log[..log.len() - 20]).unwrap();
    assert!(State::read(out.path(), &head, &[]).unwrap_err().0.contains("truncated"));
}

#[test]
fn state_whose_hashes_record_the_scope_is_resumed_only_with_that_scope() {
    let out = tempfile::tempdir().unwrap();
    let mut campaign = endless(out.path(), 1);
    let source = campaign.sources[0].clone();
    let hash =
        xxhash_rust::xxh3::xxh3_64(format!("{}\n# --skip kv.model\n", source.text).as_bytes()) ^ 0x5AFE;
    let head = Head { scenarios: vec![(source.file.clone(), hash)], ..Head::of(&campaign) };
    let header = serde_json::json!({"forever_format": 2, "head": head, "next": 7, "further": 0});
    let kept = serde_json::json!({"kept": {"scenario": 0, "plan": 1, "seed": 1}});
    std::fs::write(out.path().join("forever.jsonl"), format!("{header}\n{kept}\n\"end\"\n")).unwrap();
    for (scope, is_same) in [(Scope::ALL, false), (Scope::NO_PREMISES, true)] {
        campaign.sources = vec![source.clone().within(scope.skipping("kv.model").unwrap())];
        let state = State::read(out.path(), &Head::of(&campaign), &campaign.sources).ok().flatten();
        assert_eq!(state.map(|it| (it.next, it.kept.len())), is_same.then_some((7, 1)));
    }
}

#[test]
fn what_is_found_does_not_depend_on_the_number_of_threads() {
    let out = tempfile::tempdir().unwrap();
    let of = |jobs| {
        let campaign = endless(out.path(), jobs);
        let mut state = State::default();
        after(wandering, &campaign, &mut state, 6 * ROUND_RUNS);
        serde_json::to_string(&state).unwrap()
    };
    assert_eq!(of(1), of(4));
}

#[test]
fn seeds_that_were_where_none_had_been_are_kept_and_their_plans_run_with_other_draws() {
    let out = tempfile::tempdir().unwrap();
    let campaign = endless(out.path(), 1);
    let mut state = State::default();
    after(wandering, &campaign, &mut state, 100);
    assert_eq!(state.kept.iter().map(|kept| kept.seed).collect::<Vec<_>>(), (0..20).collect::<Vec<_>>());
    let choices: Vec<Choice> = (100..500).filter_map(|place| choose(&campaign, &state, place)).collect();
    let near: Vec<Kept> =
        choices.iter().map(|choice| choice.kept).filter(|kept| kept.plan != kept.seed).collect();
    assert!((70..130).contains(&near.len()) && near.iter().all(|kept| kept.plan < 20), "{}", near.len());
    // Such a run has another plan than its seed, so only its artifact makes it again.
    let failing = near.iter().find(|kept| kept.seed % 20 == 13).expect("one of them fails");
    let ran = run(tests::fake, &campaign, *failing).unwrap();
    let artifact = ran.artifact.expect("it fails");
    assert_eq!((artifact.seed, artifact.original_seed), (failing.seed, Some(failing.plan)));
    assert_eq!(ran.run.line.again, None);
    let before = state.summary().runs;
    again(wandering, &campaign, &mut state, &patience(1_000)).unwrap();
    assert_eq!((state.summary().runs, state.kept.len(), state.next), (before + 20, 20, 100));
}

#[test]
fn what_is_kept_is_bounded() {
    /// No two runs fail alike.
    fn inventive(request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
        let name: String = request.seed.to_string().chars().map(|digit| (digit as u8 + 49) as char).collect();
        let violation = Some(Violation::new("sim.panic", name));
        Ok(Outcome { verdict: Verdict::Fail, violation, ..tests::fake(request, options)? })
    }
    let out = tempfile::tempdir().unwrap();
    let campaign = endless(out.path(), 1);
    let mut state = State::default();
    let news = after(inventive, &campaign, &mut state, FINDINGS_MAX as u64 + 50);
    assert_eq!(
        (news.len(), state.sightings.len(), state.findings().unlisted_runs),
        (FINDINGS_MAX, FINDINGS_MAX, 50)
    );
    assert!(page(&Head::of(&campaign), &state, "", false).contains("50 runs failed in further ways"));
}

#[test]
fn the_page_links_seeds_to_their_pictures_and_takes_no_text_for_markup() {
    fn rude(request: &RunRequest, options: &RunOptions) -> Result<Outcome, RunError> {
        let violation = Some(Violation::new("sim.panic", "<script>alert('n1')</script> & \"more\""));
        Ok(Outcome { verdict: Verdict::Fail, violation, ..tests::fake(request, options)? })
    }
    let out = tempfile::tempdir().unwrap();
    let mut campaign = endless(out.path(), 1);
    campaign.sources[0].file = "a<b>.toml".to_owned();
    let mut state = State::default();
    assert!(page(&Head::of(&campaign), &state, "", true).contains("No findings"));
    for found in after(rude, &campaign, &mut state, 3) {
        found.keep(rude, &mut state, out.path()).unwrap();
    }
    let page = page(&Head::of(&campaign), &state, "cargo sim fuzz 'a<b>.toml'", true);
    assert!(page.contains("&lt;script&gt;alert(&#x27;n1&#x27;)") && !page.contains("<script"), "{page}");
    assert!(page.contains("a&lt;b&gt;.toml") && !page.contains("a<b>"), "{page}");
    let links: BTreeSet<&str> =
        page.split("href=\"").skip(1).filter_map(|rest| rest.split('"').next()).collect();
    assert_eq!(links.len(), 1);
    assert!(links.iter().all(|link| out.path().join(link).exists()), "{links:?}");
    assert!(page.contains("3 times") && !page.contains("://") && !page.contains("@@"), "{page}");
    assert!(!page.contains("build"), "{page}");
    (state.build_seconds, state.seconds) = (5.0, 6.0);
    let resumed = super::page(&Head::of(&campaign), &state, "", true);
    assert!(
        resumed.contains("seen only with an earlier build") && resumed.contains("<dd>3.0</dd>"),
        "{resumed}"
    );
}

#[test]
fn time_is_said_in_words() {
    assert_eq!([7.9, 242.0, 11_520.0].map(duration), ["7s", "4m 2s", "3h 12m"]);
}
