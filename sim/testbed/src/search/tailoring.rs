//! Fits plans to the [`Profile`] of a test. A run of several programs takes seconds, so a campaign cannot wait for lucky seeds.

use eraft_testbed_core::Case;

use super::mutation::Parent;
use super::profile::{Profile, RunType};
use crate::description::config::Config;
use crate::description::workload::Generate;
use crate::generation::aim::{self, Aim};
use crate::generation::outage::{self, Outage};
use crate::generation::swarm;
use crate::generation::switches::Delays;
use crate::plan::events::Class;
use crate::plan::{ABRUPT, Fault, Plan};
use crate::recording::coverage::Occurrences;
use crate::rng::Rng;

/// One of this many plain runs may have switches after calls.
const SWITCHING_PERIOD: u64 = 3;
/// The share of the operations and commands that are moved to faults.
const AIMED_PERCENT: u64 = 85;
/// The share of the added faults that outlast one of the programs' timeouts.
const EXPIRING_PERCENT: u64 = 40;
/// The share of a seed's own faults that stay beside the added ones.
const KEPT_PERCENT: u64 = 40;
/// A fault is dropped if this many replacements could not take effect either.
const REPLACEMENTS_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Tailor {
    pub profile: Profile,
    /// The number of plans so far, by [`RunType`].
    plans: [u64; 3],
    /// The number of outages that were added to earlier runs.
    interruptions: u64,
}

impl Tailor {
    /// Returns a variant of the plan of `seed`.
    pub fn plan(&mut self, config: &Config, generate: Generate, run_type: RunType, seed: u64) -> Plan {
        let number = self.plans[run_type as usize];
        self.plans[run_type as usize] += 1;
        let profile = &self.profile;
        let rng = &mut Rng::new(seed, "tailoring");
        let delays = match run_type {
            RunType::Holds => Delays::Holds,
            RunType::Plain if number % SWITCHING_PERIOD == 1 => Delays::NoHolds,
            RunType::Plain | RunType::Outage => Delays::None,
        };
        let mut plan = swarm::basic_plan(config, generate, seed, delays);
        replace_idle_faults(config, &mut plan, profile, 0, rng);
        let command_latencies = profile.command_latencies();
        // A race needs commands that overlap each other, as those of the seed do.
        if !plan.has_switches() {
            add_interruptions(config, &mut plan, profile, rng);
            let abrupt: Vec<Fault> = plan
                .faults
                .iter()
                .chain(&config.scripted_faults)
                .filter(|it| ABRUPT.contains(&it.kind))
                .cloned()
                .collect();
            aim::at_faults(
                config,
                &mut plan,
                &abrupt,
                Aim { percent: AIMED_PERCENT, command_latencies },
                rng,
            );
        }
        if run_type == RunType::Outage {
            let timeout_seconds = profile.outage_timeout(config, rng);
            outage::add(config, &mut plan, Outage { number, timeout_seconds, command_latencies }, rng);
        }
        swarm::add_scripted(config, &mut plan);
        plan
    }

    /// Returns the case of `parent` with an outage that begins at one of its messages or disk operations, if it can have one.
    ///
    /// Commands that merely start close to an outage seldom meet it between two steps of the work that they cause in the background,
    /// such as a worker's. Each kind of event is as likely here, however rare it is.
    pub fn interrupt(&mut self, config: &Config, parent: &Parent, rng: &mut Rng) -> Option<Case<Plan>> {
        let mut case = parent.case.clone();
        // Thread delays and short timer ticks make an outage expensive, and scripted faults must keep their times.
        let is_cheap = !case.plan.has_switches() && case.plan.timer_tick_us == outage::timer_tick_us(config);
        if !is_cheap || !config.scripted_faults.is_empty() {
            return None;
        }
        let is_step =
            |it: &&Occurrences| matches!(it.event.class, Class::Send | Class::Receive | Class::Disk);
        let steps: Vec<_> = parent.events.iter().filter(is_step).collect();
        let step = steps.get(rng.below(steps.len() as u64) as usize)?;
        let (event_ms, _) = rng.pick(&step.samples);
        // The time is rounded down, so the outage begins just before or just after the event.
        let at_ms = (event_ms + rng.below(2)).min(case.plan.fault_phase_ms);
        let outage = Outage {
            number: self.interruptions,
            // A longer outage would often make a workload give up, and the run would be drawn again without its requests in flight.
            timeout_seconds: outage::USUAL_TIMEOUT_SECONDS[0],
            command_latencies: self.profile.command_latencies(),
        };
        self.interruptions += 1;
        outage::add_at(config, &mut case.plan, outage, at_ms, rng);
        Some(case)
    }
}

/// Adds abrupt faults, because a seed's own kinds may all be mild. They follow each other, so that requests are in flight at each.
fn add_interruptions(config: &Config, plan: &mut Plan, profile: &Profile, rng: &mut Rng) {
    let kinds = outage::kinds(config);
    let targets = swarm::targets(config, plan);
    if kinds.is_empty() || targets.is_empty() {
        return;
    }
    plan.faults.retain(|_| rng.percent(KEPT_PERCENT));
    let phase_ms = config.longest_phase_ms();
    plan.fault_phase_ms = phase_ms;
    let timeouts_ms: Vec<u64> = profile
        .timeout_seconds
        .range(..=swarm::scale_ms(config, plan) / 2_000)
        .map(|it| it * 1_000)
        .collect();
    let mut at_ms = 0;
    loop {
        at_ms += rng.spread(phase_ms / 16, phase_ms / 4);
        if at_ms >= phase_ms {
            break;
        }
        let mut fault = Fault { at_ms, ..swarm::fault(config, rng.pick(&kinds), plan, &targets, rng) };
        if !timeouts_ms.is_empty() && rng.percent(EXPIRING_PERCENT) {
            let timeout_ms = rng.pick(&timeouts_ms);
            fault.duration_ms = timeout_ms + rng.below(timeout_ms);
        }
        at_ms += fault.duration_ms;
        plan.faults.push(fault);
    }
    plan.faults.sort_by_key(|fault| fault.at_ms);
}

/// Replaces each random fault from `from_ms` on that cannot take effect with one of another kind, or on other nodes.
pub(super) fn replace_idle_faults(
    config: &Config,
    plan: &mut Plan,
    profile: &Profile,
    from_ms: u64,
    rng: &mut Rng,
) {
    let kinds = swarm::blind_kinds(config);
    let targets = swarm::targets(config, plan);
    if kinds.is_empty() || targets.is_empty() {
        return;
    }
    let node_count = plan.nodes().len();
    let can_take_effect = |fault: &Fault| {
        !fault.kind.lacks_second_side(fault.nodes.len(), node_count)
            && fault.nodes.iter().any(|node| profile.can_affect(fault, *node))
    };
    for fault in std::mem::take(&mut plan.faults) {
        if fault.at_ms < from_ms || can_take_effect(&fault) || config.scripted_faults.contains(&fault) {
            plan.faults.push(fault);
            continue;
        }
        let mut others =
            (0..REPLACEMENTS_MAX).map(|_| swarm::fault(config, rng.pick(&kinds), plan, &targets, rng));
        if let Some(other) = others.find(can_take_effect) {
            plan.faults.push(Fault { at_ms: fault.at_ms, duration_ms: fault.duration_ms, ..other });
        }
    }
}

#[cfg(all(test, feature = "programs"))]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::description::test_file;
    use crate::plan::FaultKind;
    use crate::plan::events::Event;
    use crate::recording::behavior::{Activity, Behavior};
    use crate::recording::outcome::Outcome;

    const GENERATE: Generate = |_, id| Some(id.into());

    fn config(settings: &str) -> Config {
        let text = format!(
            "{settings}\n[[hosts]]\nname = 'db'\ncount = 3\ncommand = 'db'\n[clients]\ncommand = 'client'"
        );
        test_file::parse(&text).ok().and_then(|test| test.config("test", Vec::new()).ok()).unwrap()
    }

    /// The plans of a campaign whose programs make `rate` calls per second and set a timeout of 30 s. Only node 1 syncs.
    fn campaign(config: &Config, rate: u64) -> Vec<Plan> {
        let mut tailor = Tailor::default();
        let run = |seed| {
            let plan = tailor.plan(config, GENERATE, tailor.profile.run_type(config, seed), seed);
            let behavior = Behavior {
                activities: [(1, Activity::Sync)].into(),
                timeout_seconds: [30].into(),
                calls: rate * plan.fault_phase_ms / 1_000,
                calls_per_outage_second: Some(rate),
                ..Behavior::default()
            };
            tailor.profile.learn(&plan, &Outcome { behavior, ..Outcome::default() });
            plan
        };
        (0..300).map(run).collect()
    }

    #[test]
    fn tailored_plans_are_valid_and_have_no_idle_fault() {
        for settings in
            ["", "fault_phase = '1ms'", "fault_phase = '1d'", "max_outage = '1ms'\nlatency = '1d'"]
        {
            for plan in &campaign(&config(settings), 100)[1..] {
                assert_eq!(plan.validate(), Ok(()), "{settings}");
                assert!(plan.faults.iter().all(|it| it.kind != FaultKind::Duplicate));
                assert!(
                    plan.faults.iter().all(|it| it.kind != FaultKind::CrashAtSync || it.nodes.contains(&1))
                );
            }
        }
    }

    #[test]
    fn outages_outlast_the_timeouts_that_are_affordable() {
        let longest =
            |rate| campaign(&config(""), rate).iter().filter_map(Plan::outage).map(|it| it.duration_ms).max();
        assert_eq!([100, 10_000, 25_000, 100_000].map(longest), [661_000, 67_000, 34_000, 12_000].map(Some));
    }

    #[test]
    fn outages_grow_to_a_limit_above_the_default() {
        let plans = campaign(&config("max_outage = '1h'"), 1);
        assert_eq!(plans.iter().filter_map(Plan::outage).map(|it| it.duration_ms).max(), Some(3_600_000));
    }

    #[test]
    fn late_scripted_fault_does_not_lengthen_the_random_ones() {
        let config = config(
            "max_outage = '0s'\n[[inject]]\nfault = 'node.kill'\nhosts = ['db1']\nat = '2m'\nduration = '1s'",
        );
        for plan in (0..50).map(|seed| swarm::plan(&config, GENERATE, seed)).chain(campaign(&config, 1)) {
            assert!((122_250..=126_000).contains(&plan.fault_phase_ms));
            assert!(plan.faults.iter().all(|fault| fault.duration_ms <= 5_000));
        }
    }

    #[test]
    fn run_types_share_the_cost_and_not_the_runs() {
        let plans = campaign(&config(""), 100_000);
        let cost = |wanted| {
            plans.iter().filter(|it| RunType::of(it) == wanted).map(|it| it.fault_phase_ms).sum::<u64>()
        };
        let percent_of_plain = |cost_ms| 100 * cost_ms / cost(RunType::Plain);
        assert!((70..110).contains(&percent_of_plain(cost(RunType::Outage))));
        assert!((20..45).contains(&percent_of_plain(3 * cost(RunType::Holds))));
    }

    #[test]
    fn tailored_operations_start_just_before_faults() {
        let config = config("switches = false");
        let in_flight = |plan: Plan| {
            let meets = |at_us: u64, fault: &Fault| {
                (at_us..=at_us + 6 * plan.latency_us).contains(&(fault.at_ms * 1_000))
            };
            plan.operations.iter().filter(|it| plan.faults.iter().any(|fault| meets(it.at_us, fault))).count()
        };
        let tailored: usize = campaign(&config, 100).into_iter().map(in_flight).sum();
        let random: usize =
            (0..300).map(|seed| in_flight(swarm::basic_plan(&config, GENERATE, seed, Delays::None))).sum();
        assert!(tailored > 4 * random, "{tailored} {random}");
    }

    #[test]
    fn interrupt_begins_an_outage_at_an_event_and_keeps_the_run_before_it() {
        let config = config("switches = false\nprecise_timers = true");
        let case = Case { seed: 7, plan: swarm::basic_plan(&config, GENERATE, 7, Delays::None) };
        let events = vec![
            Occurrences { event: Event::send("GET"), count: 9_000, samples: vec![(100, 1)] },
            Occurrences { event: Event::send("HSET"), count: 1, samples: vec![(900, 2)] },
        ];
        let parent = Parent { case, events };
        let mut tailor = Tailor::default();
        let mut starts_ms = BTreeSet::new();
        for seed in 0..40 {
            let Case { seed, plan } =
                tailor.interrupt(&config, &parent, &mut Rng::new(seed, "test")).unwrap();
            let at_ms = plan.outage().unwrap().at_ms;
            let prefix = |plan: &Plan| {
                let faults = plan.faults.iter().filter(|it| it.at_ms < at_ms).cloned();
                let operations = plan.operations.iter().filter(|it| it.at_us < at_ms * 1_000).cloned();
                (Vec::from_iter(faults), Vec::from_iter(operations))
            };
            assert_eq!((seed, plan.validate()), (7, Ok(())));
            assert_eq!(prefix(&plan), prefix(&parent.case.plan));
            starts_ms.insert(at_ms);
        }
        assert_eq!(starts_ms, [100, 101, 900, 901].into());
    }

    #[test]
    fn outages_continue_to_grow_with_the_costs_of_an_earlier_campaign() {
        let config = config("");
        let mut stored = serde_json::to_string(&Tailor::default().profile.outages).unwrap();
        let resume = |seed| {
            let mut tailor = Tailor::default();
            tailor.profile.outages = serde_json::from_str(&stored).unwrap();
            let plan = tailor.plan(&config, GENERATE, RunType::Outage, seed);
            let behavior = Behavior { calls_per_outage_second: Some(1), ..Behavior::default() };
            tailor.profile.learn(&plan, &Outcome { behavior, ..Outcome::default() });
            stored = serde_json::to_string(&tailor.profile.outages).unwrap();
            plan.outage().map(|it| it.duration_ms)
        };
        assert_eq!((0..8).filter_map(resume).max(), Some(661_000));
    }
}
