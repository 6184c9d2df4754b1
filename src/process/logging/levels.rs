//! Which lines are logged: a filter that may change while the process runs, for good or for a while.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tracing_subscriber::{EnvFilter, Registry, reload};

/// The parts of a node that a filter may name by one word: `raft=debug` means `eraft::raft=debug`.
pub const PARTS: [&str; 10] =
    ["apply", "client", "node", "process", "raft", "replica", "request", "service", "settings", "storage"];

/// The levels of a filter, the quietest one first.
pub const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// The filter of this process's log lines.
#[derive(Clone)]
pub struct Levels {
    filter: reload::Handle<EnvFilter, Registry>,
    state: Arc<Mutex<State>>,
}

struct State {
    /// What counts unless something else is set for a while.
    standing: String,
    passing: Option<Passing>,
    /// The number of times that something was set for a while.
    passed: u64,
}

/// A filter that is added for a while.
struct Passing {
    filter: String,
    until: Instant,
}

/// The filter that counts at a moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Level {
    /// The filter.
    pub filter: String,
    /// The time after which the standing filter counts again; `None` if it does.
    pub left: Option<Duration>,
}

/// Reads a filter as the command line has it.
pub(super) fn parse(filter: &str) -> Result<EnvFilter, String> {
    EnvFilter::try_new(in_full(filter)).map_err(|error| error.to_string())
}

/// Writes the names of parts in full.
fn in_full(filter: &str) -> String {
    let in_full = |directive: &str| {
        let directive = directive.trim();
        let part = directive.split('=').next().unwrap_or_default();
        if PARTS.contains(&part) { format!("eraft::{directive}") } else { directive.to_owned() }
    };
    filter.split(',').map(in_full).collect::<Vec<_>>().join(",")
}

/// Reads a filter that is to count for a running node. Refuses a misspelt level, which would otherwise be taken for the
/// name of a module.
pub(super) fn parse_strictly(filter: &str) -> Result<EnvFilter, String> {
    for directive in filter.split(',').map(str::trim) {
        let is_level = LEVELS.contains(&directive.to_lowercase().as_str());
        let is_named = directive.contains(['=', ':', '[']) || PARTS.contains(&directive);
        if !is_level && !is_named {
            let (levels, parts) = (LEVELS.join(", "), PARTS.join(", "));
            return Err(format!(
                "{directive:?} is no level ({levels}); for a part of the node write it like raft=debug ({parts})"
            ));
        }
    }
    parse(filter).map_err(|error| format!("{filter:?}: {error}"))
}

impl Levels {
    pub(super) fn new(filter: reload::Handle<EnvFilter, Registry>, standing: &str) -> Self {
        let state = State { standing: standing.to_owned(), passing: None, passed: 0 };
        Self { filter, state: Arc::new(Mutex::new(state)) }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The filter that counts now.
    pub fn now(&self) -> Level {
        let state = self.lock();
        let left = state.passing.as_ref().map(|passing| passing.until.duration_since(Instant::now()));
        Level { filter: state.filter(), left }
    }

    /// Sets the standing filter. What is set for a while stays on top of it.
    pub fn stay_at(&self, filter: &str) -> Result<(), String> {
        parse_strictly(filter)?;
        let mut state = self.lock();
        let before = std::mem::replace(&mut state.standing, filter.to_owned());
        self.count(&state).inspect_err(|_| state.standing = before)
    }

    /// Adds `filter` to the standing one for a while, in place of what was added before. Needs a runtime.
    pub fn add_for(&self, filter: &str, time: Duration) -> Result<Level, String> {
        parse_strictly(filter)?;
        let until = Instant::now().checked_add(time).ok_or("the duration is too long")?;
        let mut state = self.lock();
        let before = state.passing.replace(Passing { filter: filter.to_owned(), until });
        self.count(&state).inspect_err(|_| state.passing = before)?;
        state.passed += 1;
        let (levels, passed) = (self.clone(), state.passed);
        drop(state);
        tokio::spawn(async move {
            tokio::time::sleep_until(until.into()).await;
            levels.end(Some(passed));
        });
        Ok(self.now())
    }

    /// Lets the standing filter count again.
    pub fn revert(&self) -> Level {
        self.end(None);
        self.now()
    }

    /// Ends what was set for a while; if `passed` is given, only if nothing else was set since.
    fn end(&self, passed: Option<u64>) {
        let mut state = self.lock();
        if passed.is_some_and(|passed| passed != state.passed) || state.passing.take().is_none() {
            return;
        }
        let counted = self.count(&state);
        let filter = state.standing.clone();
        drop(state);
        match counted {
            Ok(()) => {
                tracing::info!(target: "eraft::settings", filter, "the log has its standing levels again")
            }
            Err(error) => tracing::warn!(target: "eraft::settings", error, "the log keeps its levels"),
        }
    }

    /// Makes the filter of `state` count.
    fn count(&self, state: &State) -> Result<(), String> {
        self.filter.reload(parse(&state.filter())?).map_err(|error| error.to_string())
    }
}

impl State {
    fn filter(&self) -> String {
        match &self.passing {
            // Of two directives for the same target, the later one counts.
            Some(passing) => format!("{},{}", self.standing, passing.filter),
            None => self.standing.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_named_by_one_word_and_misspelt_levels_are_refused() {
        assert_eq!(in_full("info, raft=debug,hyper=warn"), "info,eraft::raft=debug,hyper=warn");
        for good in ["debug", "OFF", "raft=debug", "storage", "info,eraft::replica::transport=trace"] {
            assert!(parse_strictly(good).is_ok(), "{good}");
        }
        for bad in ["", "inof", "info,debgu", "raft=loud"] {
            assert!(parse_strictly(bad).is_err(), "{bad}");
        }
        assert!(parse_strictly("debgu").unwrap_err().contains("write it like raft=debug"));
    }

    #[tokio::test]
    async fn what_is_set_for_a_while_ends_by_itself() {
        let (_layer, handle) = reload::Layer::<_, Registry>::new(parse("info").unwrap());
        let levels = Levels::new(handle, "info");
        levels.add_for("raft=debug", Duration::from_millis(10)).unwrap();
        levels.add_for("raft=trace", Duration::from_secs(1)).unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(levels.now().filter, "info,raft=trace", "the first one ended when the second one came");
        levels.stay_at("warn").unwrap();
        assert_eq!(levels.now().filter, "warn,raft=trace");
        while levels.now().left.is_some() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(levels.now(), Level { filter: "warn".to_owned(), left: None });
    }
}
