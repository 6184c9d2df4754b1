//! Describes a plan in plain sentences, for the output of `shrink` and the timeline page.

use eraft_base::limits::Limit;
use eraft_sim_plan::scenario::fault::{Decision, seconds};
use eraft_sim_plan::scenario::places::{self, OPERATORS, SURVIVORS};
use eraft_sim_plan::scenario::{
    ActionKind, Command, Network, OF_PARKING, Target, Trigger, buggify_catalogue,
};
use eraft_sim_plan::schedule::{FaultEvent, LASTING_LOSS_MAX, Operation, Plan};
use eraft_sim_pure::outcome::{Hit, Violation};
use eraft_testbed_core::plural::{count, count_of};

/// The maximum number of operations listed per client. Longer lists are shown as a count.
const OPERATIONS_LISTED_MAX: usize = 12;

/// Describes the cluster, the clients, the faults in chronological order, the operations after the faults and the
/// violation, with one sentence for each.
pub fn of_plan(plan: &Plan, hits: &[Hit], violation: Option<(&Violation, f64)>) -> Vec<String> {
    of_run(plan, hits, None, violation)
}

/// Something that a client or a node did.
#[derive(Clone, Debug)]
pub(crate) struct Occurrence {
    /// Microseconds after the start.
    pub at_us: u64,
    /// A clause, such as `n1 becomes the leader of term 2`.
    pub text: String,
}

/// Like [`of_plan`], but if the run's `events` are known, they appear among the faults and replace the planned operations.
/// Many of those never start, and for some workloads they only seed the choice of other calls.
pub(crate) fn of_run(
    plan: &Plan,
    hits: &[Hit],
    events: Option<Vec<Occurrence>>,
    violation: Option<(&Violation, f64)>,
) -> Vec<String> {
    let lists_plan = events.is_none();
    let planned = |operations| if lists_plan { operations } else { &[][..] };
    let cluster = &plan.configuration.cluster;
    let mut sentences = vec![match cluster.ctrlers {
        0 => format!("A group of {}.", count(cluster.nodes, "node")),
        _ => format!("{}.", places::described(cluster).replacen('a', "A", 1)),
    }];
    sentences.extend(of_all("", planned(&plan.operations), &plan.commands));
    let nodes = plan.configuration.names().0.len();
    let mut faults: Vec<(u64, String)> = plan
        .faults
        .iter()
        .map(|fault| {
            let hit = hits.iter().find(|hit| hit.fault == fault.id);
            let mut sentence = of_fault(fault, hit);
            if nodes == 1 && fault.kind() == ActionKind::NetPartition {
                sentence = sentence.replace("the other nodes and the clients", "the clients");
            }
            (hit.map_or(fault.at_ms, |hit| hit.at_ms), sentence)
        })
        .collect();
    faults.sort();
    if let Some(hit) = hits.iter().find(|hit| hit.fault == SURVIVORS) {
        let place = faults.partition_point(|(at_ms, _)| *at_ms <= hit.at_ms);
        faults.insert(place, (hit.at_ms, of_survivors(hit)));
    }
    if !plan.steps.is_empty() {
        sentences.push(format!("A script of {}.", count(plan.steps.len() as u64, "step")));
    }
    let before_faults = sentences.len();
    sentences.extend(of_network(
        &plan.configuration.network,
        nodes,
        !plan.configuration.clients().is_empty(),
    ));
    for (point, chance) in &plan.configuration.buggify {
        sentences.push(match *chance < 1.0 {
            _ if Limit::named(point).is_some() => format!("The limit {point} is lowered to {chance}."),
            _ if point.starts_with(OF_PARKING) => {
                format!("Tasks are parked at {point} with probability {}%.", chance * 100.0)
            }
            true => format!("Buggify point {point} fires with probability {}%.", chance * 100.0),
            false => format!("Buggify point {point} always fires."),
        });
        if let Some((_, about)) = buggify_catalogue().find(|(id, _)| id == point).filter(|_| !lists_plan) {
            sentences
                .last_mut()
                .into_iter()
                .for_each(|sentence| *sentence += &format!(" {}.", about.trim_end_matches('.')));
        }
    }
    let events = events.unwrap_or_default();
    let without_faults = before_faults + events.len();
    for Occurrence { at_us, text } in events {
        let at_ms = at_us / 1_000;
        faults.push((at_ms, format!("At {}, {text}.", seconds(at_ms))));
    }
    faults.extend(hits.iter().filter_map(|hit| Some((hit.at_ms, of_rest(hit)?))));
    faults.sort_by_key(|(at_ms, _)| *at_ms);
    sentences.extend(faults.into_iter().map(|(_, sentence)| sentence));
    if plan.steps.is_empty() && sentences.len() == without_faults {
        sentences.push("No faults.".to_owned());
    }
    sentences.extend(of_all(
        "After the faults ",
        planned(&plan.liveness_operations),
        &plan.liveness_commands,
    ));
    let workload = &plan.configuration.workload;
    if lists_plan && workload.clients > 0 && workload.keys > 0 {
        sentences.push(format!("At the end {} read.", count_of(workload.keys, "key is", "keys are")));
    }
    if let Some((violation, sim_seconds)) = violation {
        sentences
            .push(format!("At {sim_seconds:.3} s {} is violated: {}.", violation.oracle, violation.message));
    }
    sentences
}

/// Describes the background rates of message loss, duplication and reordering.
fn of_network(network: &Network, nodes: usize, has_clients: bool) -> Option<String> {
    let (messages, duplicate) = match (nodes > 1, has_clients) {
        (true, true) => ("Messages on all links", network.duplicate),
        (true, false) => ("Messages between nodes", network.duplicate),
        // The messages of clients are never duplicated.
        (false, true) => ("Messages between the clients and the node", 0.0),
        (false, false) => return None,
    };
    let fates = [(network.loss, "lost"), (duplicate, "duplicated"), (network.reorder, "reordered")];
    let fates = fates.into_iter().filter(|(rate, _)| *rate > 0.0);
    let fates: Vec<String> = fates.map(|(rate, fate)| format!("{:.1}% {fate}", rate * 100.0)).collect();
    let later = match network.loss > LASTING_LOSS_MAX {
        true => format!(" After the faults, {:.1}% are lost.", LASTING_LOSS_MAX * 100.0),
        false => String::new(),
    };
    (!fates.is_empty()).then(|| format!("{messages}, throughout the run: {}.{later}", fates.join(", ")))
}

/// Names the members that a forced recovery has kept.
fn of_survivors(hit: &Hit) -> String {
    let what = match &hit.parties[..] {
        [survivor, rival] => format!(
            "{survivor} is recovered as the only member of its group. By mistake {rival} is recovered too, and later leads a rival group"
        ),
        survivor => format!("{} is recovered as the only member of its group", survivor.concat()),
    };
    format!("At {}, {what}.", seconds(hit.at_ms))
}

/// Describes a node that is not healed after the fault phase.
fn of_rest(hit: &Hit) -> Option<String> {
    let how = match hit.stays()? {
        "cut" => "partitioned",
        how => how,
    };
    Some(format!("From {} onward, {} stays {how}.", seconds(hit.at_ms), hit.parties.join(" and ")))
}

/// Describes the operations of all clients and operators in one phase.
fn of_all(when: &str, operations: &[Vec<Operation>], commands: &[Vec<Command>]) -> Vec<String> {
    let clients = (1..).zip(operations).map(|(number, list)| of_one(when, number, "operation", list));
    let operators = (OPERATORS + 1..).zip(commands);
    let operators = operators.map(|(number, list)| of_one(when, number, "command", list));
    clients.chain(operators).flatten().collect()
}

fn of_one<T: Clone + Into<String>>(when: &str, number: u64, noun: &str, list: &[T]) -> Option<String> {
    if list.is_empty() {
        return None;
    }
    let name = places::client_name(number);
    let who = match (number > OPERATORS, when.is_empty()) {
        (false, true) => format!("Client {name}"),
        (false, false) => format!("client {name}"),
        (true, true) => format!("Operator {name}"),
        (true, false) => format!("operator {name}"),
    };
    if list.len() > OPERATIONS_LISTED_MAX {
        // The count is an upper bound, because a run can end before all operations have run.
        return Some(format!("{when}{who} runs up to {}.", count(list.len() as u64, noun)));
    }
    let words: Vec<String> = list.iter().cloned().map(Into::into).collect();
    Some(format!("{when}{who} runs: {}.", words.join(", ")))
}

/// Describes a fault's time, target, effect and duration.
pub fn of_fault(fault: &FaultEvent, hit: Option<&Hit>) -> String {
    let when = match (hit, fault.after) {
        (None, None) => format!("At {} (not reached)", seconds(fault.at_ms)),
        (None, Some(trigger)) => {
            format!("After the first {} from {} on (not reached)", trigger.word(), seconds(fault.at_ms))
        }
        (Some(hit), None) => format!("At {}", seconds(hit.at_ms)),
        (Some(hit), Some(trigger)) => {
            format!("At {}, {} ms after {}", seconds(hit.at_ms), fault.delay_after_ms, trigger_words(trigger))
        }
    };
    let whom = match hit {
        Some(hit) if fault.kind().is_placement_change() => hit.parties.join(" and "),
        None if fault.kind().is_placement_change() => fault.kind().id().to_owned(),
        _ => whom(&fault.target, hit),
    };
    let mut sentence = format!("{when}, {}", fault.action.describe(&whom, fault.direction));
    if let Some(duration_ms) = fault.duration_ms {
        sentence += &format!(", for {}", seconds(duration_ms));
    } else if fault.kind().may_last() {
        sentence += ", with no scheduled recovery";
    } else if Decision::of(&fault.action).is_some() && fault.after.is_none() && fault.at_ms > 0 {
        sentence += &format!(", counting from {}", seconds(fault.at_ms));
    }
    sentence + "."
}

fn whom(target: &Target, hit: Option<&Hit>) -> String {
    let parties = hit.map(|hit| hit.parties.join(" and ")).filter(|parties| !parties.is_empty());
    match (target, parties) {
        (Target::Nodes(_) | Target::Clients(_) | Target::Random | Target::Client, Some(parties)) => parties,
        // Without a leader, such a fault hits another node.
        (Target::Leader, Some(parties)) => format!("{parties} (the leader, if there is one)"),
        (Target::There, Some(parties)) => format!("that node ({parties})"),
        (Target::All, _) => "every node".to_owned(),
        (role, Some(parties)) => format!("{parties} (a {role})"),
        (Target::Leader, None) => "the leader".to_owned(),
        (Target::Random, None) => "a node".to_owned(),
        (Target::There, None) => "that node".to_owned(),
        (Target::Of(role, place), None) => format!("{} of {place}", whom(role, None)),
        (Target::Nodes(_) | Target::Clients(_), None) => target.to_string(),
        (role, None) => format!("a {role}"),
    }
}

fn trigger_words(trigger: Trigger) -> &'static str {
    match trigger {
        Trigger::Vote => "a vote",
        Trigger::Election => "an election",
        Trigger::Sync => "a write to the log",
        Trigger::Snapshot => "a snapshot",
        Trigger::Install => "a snapshot was received",
        Trigger::Flush => "applied state became durable",
        Trigger::Config => "a group adopted a config",
        Trigger::Arrival => "a shard arrived",
        Trigger::Release => "a copy of a shard was released",
        Trigger::Deletion => "a copy of a shard was deleted",
    }
}

#[cfg(test)]
mod tests {
    use eraft_sim_plan::scenario::{Action, Direction, Scenario, Shape, Stores};

    use super::*;

    /// Regression: `shrink` reported no faults for plans with permanently partitioned nodes or constant
    /// message loss.
    #[test]
    fn there_are_no_faults_only_if_a_picture_shows_none() {
        let mut plan = Plan::new(&Scenario::parse("s.toml", "workload.clients = 0").unwrap(), 1);
        plan.liveness_operations.clear();
        let faults = |plan: &Plan, hits: &[Hit]| of_plan(plan, hits, None)[1..].to_vec();
        assert_eq!(faults(&plan, &[]), ["No faults."]);
        let rest = [Hit::staying("n3", "cut", 2_000), Hit::staying("n1", "dead", 2_000)];
        assert_eq!(
            faults(&plan, &rest),
            ["From 2.000 s onward, n3 stays partitioned.", "From 2.000 s onward, n1 stays dead."]
        );
        plan.configuration.network.loss = 0.005;
        assert_eq!(faults(&plan, &[]), ["Messages between nodes, throughout the run: 0.5% lost."]);
        plan.configuration.network.loss = 0.3;
        assert!(faults(&plan, &[])[0].ends_with("30.0% lost. After the faults, 2.0% are lost."));
        plan.configuration.network.loss = 0.0;
        plan.configuration.buggify = [("log.short_write".to_owned(), 0.25)].into();
        assert_eq!(faults(&plan, &[]), ["Buggify point log.short_write fires with probability 25%."]);
    }

    #[test]
    fn summary_of_a_single_node_mentions_no_other_nodes() {
        let text = "cluster.nodes = 1\n[network]\nloss = 0.01\nduplicate = 0.02\n[[faults]]\nat_ms = 5\n\
                    action = \"net.partition\"\ntarget = \"n1\"\nclients = true\nduration_ms = 40\n";
        let plan = Plan::new(&Scenario::parse("s.toml", text).unwrap(), 1);
        let summary = of_plan(&plan, &[], None).join("\n");
        let loss = "Messages between the clients and the node, throughout the run: 1.0% lost.";
        assert!(
            summary.contains(loss) && summary.contains("n1 is partitioned from the clients"),
            "{summary}"
        );
        assert!(!summary.contains("nodes"), "{summary}");
    }

    #[test]
    fn decision_names_its_message_and_the_start_of_the_count() {
        let text = "[[faults]]\nat_ms = 150\naction = \"net.lose_one\"\ntarget = \"n2\"\ndirection = \"to\"\n\
                    message = \"append\"\nnumber = 2\n";
        let fault = Plan::new(&Scenario::parse("s.toml", text).unwrap(), 1).faults.remove(0);
        let hit = Hit { fault: fault.id.clone(), at_ms: 201, parties: vec!["n2".to_owned()] };
        let sentence = "At 0.201 s, replication message 2 to n2 is lost, counting from 0.150 s.";
        assert_eq!(of_fault(&fault, Some(&hit)), sentence);
    }

    #[test]
    fn a_plan_reads_like_sentences_in_the_order_of_time() {
        let text = "[cluster]\nnodes = 3\n[workload]\nclients = 1\noperations = 0\n[[faults]]\nat_ms = 2500\n\
                    action = \"net.partition\"\ntarget = \"leader\"\nshape = \"inbound\"\nduration_ms = 40\n\
                    [[faults]]\nafter = \"vote\"\nwithin_ms = 7\naction = \"node.crash\"\ntarget = \"there\"\n";
        let mut plan = Plan::new(&Scenario::parse("s.toml", text).unwrap(), 1);
        let operation = |text: &str| Operation::try_from(text.to_owned()).unwrap();
        plan.liveness_operations = vec![vec![operation("put k0 after 0ms"), operation("get k1 after 3ms")]];
        plan.configuration.workload.keys = 2;
        let hit = |number: u64, at_ms, party: &str| Hit {
            fault: format!("scripted#{number}"),
            at_ms,
            parties: vec![party.to_owned()],
        };
        let violation = Violation::new("raft.vote_once", "n2 voted twice");
        let words = of_plan(&plan, &[hit(1, 2_500, "n3"), hit(2, 310, "n2")], Some((&violation, 2.6)));
        assert_eq!(
            words,
            [
                "A group of 3 nodes.",
                "At 0.310 s, 7 ms after a vote, that node (n2) loses power, with no scheduled recovery.",
                "At 2.500 s, n3 (the leader, if there is one) can send to the other nodes but not receive from them, for 0.040 s.",
                "After the faults client c1 runs: put k0 after 0ms, get k1 after 3ms.",
                "At the end 2 keys are read.",
                "At 2.600 s raft.vote_once is violated: n2 voted twice.",
            ]
        );
        plan.liveness_operations[0].resize(OPERATIONS_LISTED_MAX + 1, operation("get k1 after 0ms"));
        let many = of_plan(&plan, &[], None);
        assert!(
            many.contains(&"After the faults client c1 runs up to 13 operations.".to_owned()),
            "{many:?}"
        );
        let one_way = FaultEvent {
            action: Action::NetLoss { rate: 0.25 },
            direction: Direction::To,
            target: Target::Random,
            ..plan.faults[0].clone()
        };
        assert!(of_fault(&one_way, None).contains("25% of the messages to a node are lost"));
        let cut = Action::NetPartition { shape: Shape::Symmetric, clients: false, backlog_ms: 0 };
        let cut = FaultEvent { action: cut, target: Target::Client, ..one_way.clone() };
        assert!(of_fault(&cut, None).contains("a client is partitioned from the nodes"));
        let full = FaultEvent { action: Action::DiskFull { stores: Stores::State }, ..one_way };
        assert!(of_fault(&full, None).contains("no space left for the state of a node"));
        let silent = of_plan(&plan, &[], None);
        assert_eq!(
            silent[1],
            "After the first vote from 0.000 s on (not reached), that node loses power, with no scheduled recovery."
        );
    }
}
