//! Finds the moment at which progress stopped.
//!
//! A liveness oracle reports its violation only after a long wait, typically 30 s. The timeline then shows nothing but
//! retries, and the cause is at the start of the wait or earlier.

use std::collections::BTreeMap;

use eraft_sim_plan::scenario::{Phases, places};
use eraft_sim_plan::scene::{Sample, Scene};
use eraft_sim_pure::oracles::{AVAILABILITY_CLIENTS, AVAILABILITY_PROGRESS, GATEWAY_WATCH_LIVENESS};
use eraft_sim_pure::outcome::Violation;

use super::evidence::Subjects;
use crate::recorded::Line;
use crate::words::Occurrence;

/// The kind of the event that marks the stall.
pub(super) const KIND: &str = eraft_sim_pure::timeline::STALL;
/// The position of the role in a node's state, and its value for a leader.
pub(super) const ROLE: usize = 2;
pub(super) const LEADER: u64 = 3;
/// Timers are rounded to milliseconds, so an operation can appear to start just after its own wait.
const ROUNDING_US: u64 = 5_000;

/// The moment at which progress stopped.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Stall {
    at: u64,
    lane: String,
    why: String,
}

impl Stall {
    /// Returns `None` unless `violation` is about liveness or a slow call, and was reported after a wait.
    pub(super) fn find(
        scene: &Scene,
        violation: &Violation,
        named: &Subjects<'_>,
        phases: &Phases,
        history: &[u8],
    ) -> Option<Self> {
        let report = scene.happenings.iter().rfind(|event| scene.kinds.word(event.kind) == "violation")?;
        let client = named.diagnosis.clients.first().and_then(|lane| places::client_of(lane));
        let unanswered = || client.and_then(|client| first_unanswered(scene, history, client));
        let wait_start = report.at.saturating_sub(phases.acknowledge_ms * 1_000);
        let (latest, found) = match (violation.oracle.as_str(), violation.fingerprint.as_str()) {
            (_, "sim.liveness: no leader") => (fault_phase_end(scene)?, last_leader(scene, named)),
            (_, "sim.liveness: not every shard is served") => {
                (report.at.saturating_sub(phases.settle_ms * 1_000), last_migration_step(scene, named))
            }
            (AVAILABILITY_CLIENTS, _) => return slow_call(scene, history, client?, report.at),
            (AVAILABILITY_PROGRESS, _) => (fault_phase_end(scene)?, None),
            ("shard.no_leak", _) => (fault_phase_end(scene)?, last_migration_step(scene, named)),
            ("sim.no_lost_wakeup", _) => (report.at, unanswered().or_else(|| last_node_event(scene))),
            (_, "sim.liveness: no bootstrap") => (0, None),
            (_, "sim.liveness: not acknowledged") => (wait_start, unanswered()),
            // The other waits start after the faults. A violation that leaves no time for one was reported immediately.
            ("sim.liveness" | GATEWAY_WATCH_LIVENESS, _)
                if wait_start + ROUNDING_US >= fault_phase_end(scene)? =>
            {
                (wait_start, unanswered())
            }
            _ => return None,
        };
        found.filter(|stall| stall.at <= latest + ROUNDING_US).or_else(|| {
            let lane = scene.lanes.word(report.lane).to_owned();
            Some(Self { at: latest, lane, why: "the wait that timed out starts here".to_owned() })
        })
    }

    /// The stall as a line of an account.
    pub(super) fn occurrence(self) -> Occurrence {
        Occurrence { at_us: self.at, text: format!("progress stops at {}: {}", self.lane, self.why) }
    }

    /// Marks the stall in `scene`, and trims the scene around it. The report of the violation is always kept.
    pub(super) fn focus(self, scene: &mut Scene) {
        let report = scene.happenings.iter().rfind(|event| scene.kinds.word(event.kind) == "violation");
        let report = report.map(|event| {
            (event.at, scene.lanes.word(event.lane).to_owned(), scene.texts.word(event.text).to_owned())
        });
        scene.trim(Some(self.at));
        if let Some((at, lane, text)) =
            report.filter(|(at, ..)| scene.whole_until.is_some_and(|until| until < *at))
        {
            scene.happened(at, &lane, "violation", &text, 0, (0, 0));
        }
        scene.happened(self.at, &self.lane, KIND, &format!("progress stops: {}", self.why), 0, (0, 0));
        scene.happenings.sort_by_key(|event| event.at);
    }
}

fn fault_phase_end(scene: &Scene) -> Option<u64> {
    scene.spans.iter().find(|span| scene.kinds.word(span.kind) == "phase").map(|span| span.begin)
}

/// The lines of `client` in `history`, each with its process and its time in `scene`.
fn lines_of(scene: &Scene, history: &[u8], client: u64) -> Vec<(u64, Option<u64>, Line)> {
    let own = |line: &[u8]| {
        let line: Line = serde_json::from_slice(line).ok()?;
        let process = line.process?;
        let is_own = scene.clients.get(usize::try_from(process).ok()?) == Some(&client);
        is_own.then(|| (process, line.time.map(|time_ns| scene.moment(time_ns)), line))
    };
    history.split(|byte| *byte == b'\n').filter_map(own).collect()
}

/// The longest operation of `client` that ended when its slowness was `reported`.
fn slow_call(scene: &Scene, history: &[u8], client: u64, reported: u64) -> Option<Stall> {
    let mut open = BTreeMap::new();
    let mut ended = Vec::new();
    for (process, at, line) in lines_of(scene, history, client) {
        match at {
            Some(at) if line.kind == "invoke" => {
                _ = open.insert(process, (at, format!("{} {}", line.f, line.key)))
            }
            _ => ended.extend(
                open.remove(&process).filter(|_| at.is_some_and(|at| at.abs_diff(reported) <= ROUNDING_US)),
            ),
        }
    }
    let (at, operation) = ended.into_iter().min()?;
    Some(Stall {
        at,
        why: format!("{operation} starts here and takes too long"),
        lane: places::client_name(client),
    })
}

/// The first operation of `client` that was open during or after its last success, and did not succeed.
fn first_unanswered(scene: &Scene, history: &[u8], client: u64) -> Option<Stall> {
    let mut open: BTreeMap<u64, (u64, String)> = BTreeMap::new();
    let mut failed = Vec::new();
    for (process, at, line) in lines_of(scene, history, client) {
        match (line.kind.as_str(), at) {
            ("invoke", Some(at)) => _ = open.insert(process, (at, format!("{} {}", line.f, line.key))),
            ("ok", _) => {
                open.remove(&process);
                failed.clear();
            }
            _ => failed.extend(open.remove(&process).filter(|(begin, _)| {
                // An operation without an end time was open when its client crashed or when the run ended.
                at.is_some() || !has_crashed(scene, client, *begin)
            })),
        }
    }
    let (at, operation) = failed.into_iter().chain(open.into_values()).min()?;
    let lane = places::client_name(client);
    Some(Stall { at, why: format!("{operation} starts here and is never acknowledged"), lane })
}

fn has_crashed(scene: &Scene, client: u64, after: u64) -> bool {
    let name = places::client_name(client);
    scene.lanes.iter().position(|lane| lane == name).is_some_and(|lane| scene.death(lane, after).is_some())
}

/// The end of the last leadership in the named group, or the start of the run if the group never had a leader.
fn last_leader(scene: &Scene, named: &Subjects<'_>) -> Option<Stall> {
    let group = || scene.states.iter().filter(|(lane, _)| named.includes_group_of(scene.lanes.word(**lane)));
    let end_of_leadership = |lane: usize, samples: &[Sample]| {
        let last = samples.iter().rposition(|(_, state)| state[ROLE] == LEADER)?;
        let stepped_down = samples.get(last + 1).map(|(at, _)| *at);
        let ends = stepped_down.into_iter().chain(scene.death(lane, samples[last].0));
        Some((ends.min().unwrap_or(u64::MAX), lane))
    };
    let (at, lane, why) = match group().filter_map(|(lane, samples)| end_of_leadership(*lane, samples)).max()
    {
        Some((at, lane)) => (at, lane, "the last leader steps down or crashes"),
        None => (0, *group().next()?.0, "no leader is ever elected"),
    };
    Some(Stall { at, lane: scene.lanes.word(lane).to_owned(), why: why.to_owned() })
}

/// The last step in the migration of the named shards, or of any shard if none is named.
fn last_migration_step(scene: &Scene, named: &Subjects<'_>) -> Option<Stall> {
    let mut steps = scene.happenings.iter().filter(|event| match named.diagnosis.shards.as_slice() {
        [] => !event.about.shards.is_empty() || event.about.config.is_some(),
        shards => event.about.shards.iter().any(|shard| shards.contains(shard)),
    });
    // Other replicas apply the same entry later, possibly after a restart.
    let last = steps.clone().next_back()?;
    let first = steps.find(|event| event.text == last.text)?;
    let why = format!("the last migration step is {}", scene.texts.word(first.text));
    Some(Stall { at: first.at, lane: scene.lanes.word(first.lane).to_owned(), why })
}

fn last_node_event(scene: &Scene) -> Option<Stall> {
    let mut events = scene.happenings.iter().filter(|event| scene.kinds.word(event.kind) != "violation");
    let last = events.rfind(|event| places::node_of(scene.lanes.word(event.lane)).is_some())?;
    let why = "this is the last event on any node".to_owned();
    Some(Stall { at: last.at, lane: scene.lanes.word(last.lane).to_owned(), why })
}

#[cfg(test)]
mod tests {
    use eraft_base::types::ShardId;
    use eraft_sim_plan::scene::STATE_NUMBERS;
    use eraft_sim_pure::diagnosis::{Client, Statement};
    use eraft_sim_pure::words::command::About;

    use super::*;

    const SECOND: u64 = 1_000_000;

    /// A run whose faults end after 5 s, and whose violation is reported after 35 s.
    fn scene() -> Scene {
        let mut scene = Scene::new(["n1", "n2", "c1"].map(str::to_owned));
        scene.begin(5 * SECOND, &[], "phase", "", "liveness");
        scene.clients = vec![1, 2];
        scene
    }

    fn find(
        mut scene: Scene,
        fingerprint: &str,
        stated: Statement,
        history: &[&str],
    ) -> Option<(u64, String)> {
        let lane = stated.diagnosis().parties().next().unwrap_or("n1");
        scene.happened(35 * SECOND, lane, "violation", "it", 0, (0, 0));
        let oracle = fingerprint.split(':').next().unwrap();
        let violation = Violation::new(oracle, stated.clone()).with_fingerprint(fingerprint);
        let named = Subjects::of(&scene, &violation, &[]);
        let stall =
            Stall::find(&scene, &violation, &named, &Phases::default(), history.join("\n").as_bytes())?;
        Some((stall.at / SECOND, stall.lane))
    }

    #[test]
    fn stall_of_a_client_is_its_first_failure_after_its_last_success() {
        let history = [
            r#"{"process":0,"type":"invoke","f":"get","key":"a","time":1000000000}"#,
            r#"{"process":0,"type":"fail","f":"get","time":1500000000}"#,
            r#"{"process":0,"type":"invoke","f":"get","key":"a","time":2000000000}"#,
            r#"{"process":0,"type":"ok","f":"get","time":2500000000}"#,
            r#"{"process":0,"type":"invoke","f":"get","key":"a","time":3000000000}"#,
            r#"{"process":0,"type":"fail","f":"get","time":3500000000}"#,
            r#"{"process":1,"type":"invoke","f":"get","key":"a","time":4000000000}"#,
            r#"{"process":1,"type":"ok","f":"get","time":4500000000}"#,
            r#"{"process":0,"type":"invoke","f":"get","key":"a","time":5000000000}"#,
        ];
        let stall = |fingerprint, history: &[&str]| {
            find(scene(), fingerprint, Statement::default().about(Client("c1")), history)
        };
        assert_eq!(stall("sim.liveness: not acknowledged", &history), Some((3, "c1".to_owned())));
        assert_eq!(stall("sim.liveness: not acknowledged", &[]), Some((5, "c1".to_owned())));
        assert_eq!(stall("raft.vote_once", &history), None);
    }

    #[test]
    fn stall_of_a_slow_call_is_its_start() {
        let history = [
            r#"{"process":0,"type":"invoke","f":"get","key":"a","time":1000000000}"#,
            r#"{"process":0,"type":"ok","f":"get","time":20000000000}"#,
            r#"{"process":0,"type":"invoke","f":"put","key":"a","time":28000000000}"#,
            r#"{"process":0,"type":"ok","f":"put","time":35000000000}"#,
        ];
        let stall = |history| {
            find(scene(), "availability.clients", Statement::default().about(Client("c1")), history)
        };
        assert_eq!(stall(&history[..]), Some((28, "c1".to_owned())));
        assert_eq!(stall(&history[..2]), None);
    }

    #[test]
    fn stall_needs_time_for_a_wait_after_the_faults() {
        let stall = |faults_end: Option<u64>| {
            let mut scene = Scene::new(["n1".to_owned()]);
            faults_end.into_iter().for_each(|end| scene.begin(end * SECOND, &[], "phase", "", "liveness"));
            find(scene, "sim.liveness:0123", Statement::default(), &[])
        };
        assert_eq!([Some(5), Some(20), None].map(stall), [Some((5, "n1".to_owned())), None, None]);
    }

    #[test]
    fn stall_of_a_group_is_the_end_of_its_last_leader() {
        let (mut scene, mut leads) = (scene(), [0; STATE_NUMBERS]);
        leads[ROLE] = LEADER;
        scene.state(0, "n1", leads);
        scene.state(SECOND, "n1", [0; STATE_NUMBERS]);
        scene.state(2 * SECOND, "n2", leads);
        let stall = |scene: &Scene| find(scene.clone(), "sim.liveness: no leader", Statement::default(), &[]);
        assert_eq!(stall(&scene), Some((5, "n1".to_owned())), "n2 leads, but others do not follow it");
        scene.begin(3 * SECOND, &["n2"], "down", "n2 down", "loses power");
        assert_eq!(stall(&scene), Some((3, "n2".to_owned())));
    }

    #[test]
    fn stall_of_a_shard_is_its_last_migration_step() {
        let mut scene = scene();
        for (at, lane, text, shard) in
            [(1, "n1", "a", 7), (2, "n2", "b", 7), (3, "n1", "c", 8), (4, "n1", "b", 7)]
        {
            scene.happened(at * SECOND, lane, "applied", text, 1, (1, 1));
            scene.is_about(About { shards: vec![shard], config: None });
        }
        let stall = find(
            scene,
            "sim.liveness: not every shard is served",
            Statement::default().about(ShardId(7)),
            &[],
        );
        assert_eq!(stall, Some((2, "n2".to_owned())));
    }

    #[test]
    fn focus_keeps_the_stall_and_the_report_of_a_long_run() {
        let mut scene = scene();
        (0..100_000).for_each(|at| scene.happened(at, "n1", "timeout", "x", 0, (0, 0)));
        scene.happened(100_000, "n1", "violation", "it", 0, (0, 0));
        Stall { at: 1_000, lane: "c1".to_owned(), why: String::new() }.focus(&mut scene);
        let kinds = scene.happenings.iter().map(|event| (scene.kinds.word(event.kind), event.at));
        let marks: Vec<_> = kinds.filter(|(kind, _)| *kind != "timeout").collect();
        assert_eq!((marks, scene.whole_from), (vec![(KIND, 1_000), ("violation", 100_000)], 0));
    }
}
