//! The log filter, which can be changed at run time, either permanently or temporarily.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tracing_subscriber::{EnvFilter, Registry, reload};

/// The components that a filter can name without a prefix: `raft=debug` means `eraft::raft=debug`.
pub const PARTS: [&str; 10] =
    ["apply", "client", "node", "process", "raft", "replica", "request", "service", "settings", "storage"];

/// The log levels, from least to most verbose.
pub const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// A handle on this process's log filter.
#[derive(Clone)]
pub struct Levels {
    filter: reload::Handle<EnvFilter, Registry>,
    state: Arc<Mutex<State>>,
}

struct State {
    /// The base filter, which applies in addition to any temporary one.
    base: String,
    temporary: Option<Override>,
    /// The number of temporary filters set so far. It lets an outdated timer be ignored.
    generation: u64,
}

/// A temporary filter.
struct Override {
    filter: String,
    until: Instant,
}

/// The filter in effect at some moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Level {
    /// The filter.
    pub filter: String,
    /// The time until the temporary filter expires, or `None` if there is none.
    pub left: Option<Duration>,
}

/// Parses a filter in command-line syntax.
pub(super) fn parse(filter: &str) -> Result<EnvFilter, String> {
    EnvFilter::try_new(in_full(filter)).map_err(|error| error.to_string())
}

/// Expands component names to full targets.
fn in_full(filter: &str) -> String {
    let in_full = |directive: &str| {
        let directive = directive.trim();
        let part = directive.split('=').next().unwrap_or_default();
        if PARTS.contains(&part) { format!("eraft::{directive}") } else { directive.to_owned() }
    };
    filter.split(',').map(in_full).collect::<Vec<_>>().join(",")
}

/// Parses a filter for a running node. Rejects a misspelled level, which would otherwise be treated as a module name.
pub(super) fn parse_strictly(filter: &str) -> Result<EnvFilter, String> {
    for directive in filter.split(',').map(str::trim) {
        let is_level = LEVELS.contains(&directive.to_lowercase().as_str());
        let is_named = directive.contains(['=', ':', '[']) || PARTS.contains(&directive);
        if !is_level && !is_named {
            let (levels, parts) = (LEVELS.join(", "), PARTS.join(", "));
            return Err(format!(
                "{directive:?} is not a valid log level ({levels}); to set the level of one component, use a filter \
                 such as raft=debug (components: {parts})"
            ));
        }
    }
    parse(filter).map_err(|error| format!("{filter:?}: {error}"))
}

impl Levels {
    pub(super) fn new(filter: reload::Handle<EnvFilter, Registry>, base: &str) -> Self {
        let state = State { base: base.to_owned(), temporary: None, generation: 0 };
        Self { filter, state: Arc::new(Mutex::new(state)) }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns the filter currently in effect.
    pub fn now(&self) -> Level {
        let state = self.lock();
        let left = state.temporary.as_ref().map(|temporary| temporary.until.duration_since(Instant::now()));
        Level { filter: state.filter(), left }
    }

    /// Sets the base filter. A temporary filter stays in effect on top of it.
    pub fn stay_at(&self, filter: &str) -> Result<(), String> {
        parse_strictly(filter)?;
        let mut state = self.lock();
        let before = std::mem::replace(&mut state.base, filter.to_owned());
        self.apply(&state).inspect_err(|_| state.base = before)
    }

    /// Adds `filter` to the base filter for `time`, replacing any earlier temporary filter. Must be called within a
    /// Tokio runtime.
    pub fn add_for(&self, filter: &str, time: Duration) -> Result<Level, String> {
        parse_strictly(filter)?;
        let until = Instant::now().checked_add(time).ok_or("the duration is too long")?;
        let mut state = self.lock();
        let before = state.temporary.replace(Override { filter: filter.to_owned(), until });
        self.apply(&state).inspect_err(|_| state.temporary = before)?;
        state.generation += 1;
        let (levels, generation) = (self.clone(), state.generation);
        drop(state);
        tokio::spawn(async move {
            tokio::time::sleep_until(until.into()).await;
            levels.end(Some(generation));
        });
        Ok(self.now())
    }

    /// Removes the temporary filter.
    pub fn revert(&self) -> Level {
        self.end(None);
        self.now()
    }

    /// Removes the temporary filter. If `generation` is given, does so only if no other filter has been set since.
    fn end(&self, generation: Option<u64>) {
        let mut state = self.lock();
        if generation.is_some_and(|generation| generation != state.generation)
            || state.temporary.take().is_none()
        {
            return;
        }
        let applied = self.apply(&state);
        let filter = state.base.clone();
        drop(state);
        match applied {
            Ok(()) => {
                tracing::info!(target: "eraft::settings", filter, "temporary log levels were reverted")
            }
            Err(error) => {
                tracing::warn!(target: "eraft::settings", error, "cannot revert the temporary log levels")
            }
        }
    }

    /// Puts the filter of `state` into effect.
    fn apply(&self, state: &State) -> Result<(), String> {
        self.filter.reload(parse(&state.filter())?).map_err(|error| error.to_string())
    }
}

impl State {
    fn filter(&self) -> String {
        match &self.temporary {
            // If two directives have the same target, the later one takes precedence.
            Some(temporary) => format!("{},{}", self.base, temporary.filter),
            None => self.base.clone(),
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
        assert!(parse_strictly("debgu").unwrap_err().contains("such as raft=debug"));
    }

    #[tokio::test]
    async fn what_is_set_for_a_while_ends_by_itself() {
        let (_layer, handle) = reload::Layer::<_, Registry>::new(parse("info").unwrap());
        let levels = Levels::new(handle, "info");
        levels.add_for("raft=debug", Duration::from_millis(10)).unwrap();
        levels.add_for("raft=trace", Duration::from_secs(1)).unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(levels.now().filter, "info,raft=trace", "the second override replaced the first");
        levels.stay_at("warn").unwrap();
        assert_eq!(levels.now().filter, "warn,raft=trace");
        while levels.now().left.is_some() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(levels.now(), Level { filter: "warn".to_owned(), left: None });
    }
}
