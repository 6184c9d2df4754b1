//! Collects the log of a run: the clients' calls, the simulator's events, and what the nodes have to say.

use crate::words::Occurrence;

/// The log of a run. Each list is in the order of time.
#[derive(Default)]
pub(super) struct Log {
    /// The start and the result of each call, with the name of its client.
    pub calls: Vec<(String, Occurrence)>,
    /// The phases of the run, and the actions of scripts and operators.
    pub actions: Vec<Occurrence>,
    /// The lines that nodes and clients log by default.
    pub lines: Vec<Occurrence>,
    /// Their debug lines.
    pub details: Vec<Occurrence>,
}

/// Returns the result of `run` and its log. Only the simulation build has a log.
#[cfg(not(madsim))]
pub(super) fn of<T>(run: impl FnOnce() -> T) -> (T, Log) {
    (run(), Log::default())
}

#[cfg(madsim)]
pub(super) use capture::of;

#[cfg(madsim)]
mod capture {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use eraft_sim_oracles::observer::logs::TARGET;
    use eraft_sim_plan::scenario::{ActionKind, places};
    use eraft_sim_pure::timeline::{INJECTED_FAULT, OPERATOR_ACTION, REMARK};
    use parking_lot::Mutex;
    use tracing::subscriber::NoSubscriber;
    use tracing::{Dispatch, Level};
    use tracing_subscriber::EnvFilter;
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::{Log, Occurrence};
    use crate::explain::calls::is_client;
    use crate::log_lines::{LogLine, LogLines, WORLD};

    /// The scene has the messages, the entries and the requests in more detail than the components that are left out.
    const FILTER: &str = "madsim=error,eraft=debug,eraft::raft=info,eraft::apply=info,eraft::client=info";
    /// The fields of the lines about starts and roles, which the scene has too, except for the nodes of separate clusters.
    const KNOWN_FROM_SCENE: [&str; 2] = ["last", "role"];

    /// Returns the result of `run`, and the log of the simulation that it starts.
    pub fn of<T>(run: impl FnOnce() -> T) -> (T, Log) {
        let log = Arc::<Mutex<Log>>::default();
        let shared = log.clone();
        let is_over = AtomicBool::new(false);
        // After the run, the simulator tears the nodes down. Their disks would report that as a crash.
        let layer = LogLines(move |line: LogLine| {
            let is_end = line.text.starts_with("violation ") || line.text == "phase over";
            if !is_over.fetch_or(is_end && line.metadata.target() == TARGET, Ordering::Relaxed) {
                shared.lock().add(line);
            }
        });
        // With a single subscriber, tracing lets any thread decide that a line is never wanted, even one that has none.
        let _second = Dispatch::new(NoSubscriber::new());
        let subscriber = tracing_subscriber::registry().with(EnvFilter::new(FILTER)).with(layer);
        let result = tracing::subscriber::with_default(subscriber, run);
        tracing::callsite::rebuild_interest_cache();
        (result, std::mem::take(&mut *log.lock()))
    }

    impl Log {
        fn add(&mut self, LogLine { at, subject, activity, metadata, text }: LogLine) {
            let at_us = u64::try_from(at.as_micros()).unwrap_or(u64::MAX);
            let who = activity.map_or_else(|| subject.clone(), |activity| format!("{subject} ({activity})"));
            if metadata.target() == TARGET {
                let (kind, text) = text.split_once(' ').unwrap_or((&text, ""));
                match call_verb(kind).filter(|_| is_client(&subject)) {
                    Some(verb) => self
                        .calls
                        .push((subject, Occurrence { at_us, text: format!("{who} {verb}: {text}") })),
                    None => {
                        self.actions.extend(action(&who, kind, text).map(|text| Occurrence { at_us, text }))
                    }
                }
            } else if places::node_of(&subject).is_none()
                || KNOWN_FROM_SCENE.iter().all(|field| metadata.fields().field(field).is_none())
            {
                let (list, verb) = match *metadata.level() {
                    Level::ERROR | Level::WARN => (&mut self.lines, "warns"),
                    Level::INFO => (&mut self.lines, "logs"),
                    _ => (&mut self.details, "logs"),
                };
                list.push(Occurrence { at_us, text: format!("{who} {verb}: {text}") });
            }
        }
    }

    fn call_verb(kind: &str) -> Option<&'static str> {
        match kind {
            "client.invoke" | "client.call" => Some("starts"),
            "client.return" | "client.result" => Some("ends"),
            "client.watch" => Some("sees"),
            _ => None,
        }
    }

    /// Describes an event of the simulator, unless the plan or the scene has it. An unknown kind is listed as it is.
    fn action(who: &str, kind: &str, text: &str) -> Option<String> {
        Some(match (kind, text) {
            ("phase", "liveness") => "the fault phase ends, and the remaining faults are undone".to_owned(),
            ("script.step", _) => format!("the script starts the step {text}"),
            ("drill", _) => format!("an operator starts to test {text} on the healed cluster"),
            ("task.parked", _) => format!("the simulator parks a task of {who} at {text}"),
            ("task.resumed", _) => format!("the task of {who} resumes at {text}"),
            ("state.discarded", _) => format!("{who} discards its state {text}"),
            ("node.exit", _) => format!("{who} exits: {text}"),
            ("lost", _) => format!("the recovery loses {text}"),
            ("client.return", _) if !text.starts_with("query") => format!("{who} ends: {text}"),
            (OPERATOR_ACTION | REMARK, _) => format!("{who} {text}"),
            ("phase" | "violation" | "fault.end" | "recovered" | "members.added" | INJECTED_FAULT, _) => {
                return None;
            }
            ("node.start" | "node.end" | "node.stays" | "leader.suspected", _) => return None,
            _ if call_verb(kind).is_some() || ActionKind::by_id(kind).is_some() => return None,
            _ if who == WORLD => format!("{kind}: {text}"),
            _ => format!("{who} has the event {kind}: {text}"),
        })
    }
}
