//! The running node's settings, and changes to them at run time.
//!
//! A `config set` change lasts until the next restart or SIGHUP. SIGHUP reloads the configuration file and gives every
//! reloadable setting the value that it would have after a restart.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::cli::common::failure::{Failure, nearest};
use crate::cli::common::values::{byte_count, duration, positive_ms, range_ms};
use crate::cli::node::config::{self, Setting};
use eraft_env::BoxFuture;
use eraft_node::process::Drain;
use eraft_node::process::logging::{self, SlowAfter};
use eraft_node::process::profile;
use eraft_node::replica::{Options, Tuning};
use eraft_node::service::Controls;
use eraft_proto::admin;

/// The target of the log lines about settings.
const TARGET: &str = "eraft::settings";

/// Takes a value over from its text.
type Take = fn(&mut Changeable, &str) -> Result<(), String>;

/// The settings that change while a node runs, and how each is taken from its text. All others take effect at the next
/// start.
const AT_ONCE: [(&str, Take); 7] = [
    ("log-level", |to, text| {
        to.log_level = text.to_owned();
        Ok(())
    }),
    ("slow-request", |to, text| duration(text).map(|time| to.slow_request = time)),
    ("drain", |to, text| duration(text).map(|time| to.drain = time)),
    ("heartbeat", |to, text| positive_ms(text).map(|ms| to.tuning.heartbeat_ms = ms)),
    ("election-timeout", |to, text| range_ms(text).map(|range| to.tuning.election_timeout_ms = range)),
    ("apply-flush", |to, text| positive_ms(text).map(|ms| to.tuning.apply_flush_ms = ms)),
    ("log-bytes-max", |to, text| byte_count(text).map(|bytes| to.tuning.log_bytes_max = bytes)),
];

/// Whether a setting changes while a node runs.
pub(crate) fn is_at_once(name: &str) -> bool {
    AT_ONCE.iter().any(|(known, _)| *known == name)
}

/// The values of the settings that change while a node runs.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Changeable {
    log_level: String,
    slow_request: Duration,
    drain: Duration,
    tuning: Tuning,
}

impl Changeable {
    fn of(settings: &[Setting]) -> Result<Self, String> {
        let mut to = Self {
            log_level: String::new(),
            slow_request: Duration::ZERO,
            drain: Duration::ZERO,
            tuning: Options::default().tuning(),
        };
        for Setting { name, value, .. } in settings {
            let take = AT_ONCE.iter().find(|(known, _)| known == name);
            if let (Some((_, take)), Some(value)) = (take, value) {
                take(&mut to, value).map_err(|reason| format!("{name}: {reason}"))?;
            }
        }
        Ok(to)
    }
}

/// Returns an error in words if settings contradict each other.
pub(crate) fn check_relations(settings: &[Setting]) -> Result<(), String> {
    Options::default().tuned(Changeable::of(settings)?.tuning).check()
}

type Tune = Box<dyn Fn(Tuning) -> BoxFuture<Result<(), String>> + Send + Sync>;

/// The settings of this process's node; see the module. Its clones are the same settings.
#[derive(Clone)]
pub(crate) struct Live(Arc<Inner>);

struct Inner {
    /// The kind of node.
    service: &'static str,
    state: Mutex<State>,
    /// Held during a change, so that one comes after the other.
    changing: tokio::sync::Mutex<()>,
    slow_after: SlowAfter,
    /// Set once the node is open.
    tune: OnceLock<Tune>,
    drain: OnceLock<Drain>,
}

/// The answer as long as the node is not open.
const OPENING: &str = "the node is still opening its stores; try again soon";

struct State {
    settings: Vec<Setting>,
    values: Changeable,
}

impl Live {
    /// The settings that this process was started with, for a node of the kind `service`.
    pub(crate) fn new(service: &'static str) -> Result<Self, Failure> {
        let settings = config::at_start(service)?;
        let values = Changeable::of(&settings).map_err(Failure::usage)?;
        let slow_after = SlowAfter::default();
        slow_after.set((!values.slow_request.is_zero()).then_some(values.slow_request));
        Ok(Self(Arc::new(Inner {
            service,
            state: Mutex::new(State { settings, values }),
            changing: tokio::sync::Mutex::new(()),
            slow_after,
            tune: OnceLock::new(),
            drain: OnceLock::new(),
        })))
    }

    /// From which time on a request is slow.
    pub(crate) fn slow_after(&self) -> SlowAfter {
        self.0.slow_after.clone()
    }

    /// How long a leader waits at most for another one before it stops.
    pub(crate) fn drain(&self) -> Duration {
        self.lock().values.drain
    }

    /// Notes that the node is open, and how its replica gets another tuning.
    pub(crate) fn opened(&self, tune: Tune) {
        let _ = self.0.tune.set(tune);
    }

    /// Notes how the node is taken out of service, once it is open.
    pub(crate) fn drained_by(&self, drain: Drain) {
        let _ = self.0.drain.set(drain);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }

    /// Gives the settings the values `to`. If one of them is refused, none changes.
    async fn change(&self, to: Changeable) -> Result<(), String> {
        let from = self.lock().values.clone();
        let levels = logging::levels().filter(|_| to.log_level != from.log_level);
        if levels.is_some() {
            logging::check(&to.log_level).map_err(|reason| format!("log-level: {reason}"))?;
        }
        if to.tuning != from.tuning {
            let tune = self.0.tune.get();
            tune.ok_or(OPENING)?(to.tuning).await?;
        }
        if let Some(levels) = levels {
            levels.stay_at(&to.log_level)?;
        }
        self.0.slow_after.set((!to.slow_request.is_zero()).then_some(to.slow_request));
        self.lock().values = to;
        Ok(())
    }

    async fn set(&self, name: &str, value: &str) -> Result<(), String> {
        let _one = self.0.changing.lock().await;
        let name = name.replace('_', "-").to_lowercase();
        let Some((_, take)) = AT_ONCE.iter().find(|(known, _)| *known == name) else {
            let state = self.lock();
            let names: Vec<String> = state.settings.iter().map(|setting| setting.name.clone()).collect();
            if names.contains(&name) {
                return Err(format!(
                    "{name} cannot be changed at run time: set it in the node's configuration file or on its \
                     command line, then restart the node"
                ));
            }
            return Err(match nearest(&name, names.iter().map(String::as_str)) {
                Some(near) => format!("there is no setting {name:?}; did you mean {near:?}?"),
                None => format!("there is no setting {name:?}; `eraft config show` lists them"),
            });
        };
        let mut to = self.lock().values.clone();
        take(&mut to, value).map_err(|reason| format!("{name}: {reason}"))?;
        self.change(to).await?;
        for setting in self.lock().settings.iter_mut().filter(|setting| setting.name == name) {
            (setting.value, setting.from) = (Some(value.to_owned()), "set while it runs");
        }
        tracing::info!(target: TARGET, name, value, "setting changed by an operator");
        Ok(())
    }

    /// Reads the file again, and applies the settings that change while the node runs. Also opens the log file again, and
    /// logs the result.
    pub(crate) async fn read_again(&self) {
        if let Some(file) = logging::log_file() {
            file.reopen();
        }
        let _one = self.0.changing.lock().await;
        let read = config::counting(self.0.service).map_err(|failure| failure.message);
        let changed = match read.and_then(|settings| Ok((Changeable::of(&settings)?, settings))) {
            Ok((to, settings)) => self.change(to).await.map(|()| settings),
            Err(reason) => Err(reason),
        };
        let settings = match changed {
            Ok(settings) => settings,
            Err(reason) => {
                tracing::warn!(target: TARGET, reason, "SIGHUP: reload failed, settings unchanged");
                return;
            }
        };
        let (mut changed, mut later) = (Vec::new(), Vec::new());
        let mut state = self.lock();
        for (old, new) in state.settings.iter_mut().zip(settings) {
            let is_same = old.value == new.value;
            if is_at_once(&new.name) {
                if !is_same {
                    changed.push(format!("{}={}", new.name, new.value.as_deref().unwrap_or_default()));
                }
                *old = new;
            } else if !is_same {
                later.push(new.name);
            }
        }
        drop(state);
        let (changed, later) = (changed.join(" "), later.join(" "));
        tracing::info!(target: TARGET, changed, needs_restart = later, "SIGHUP: settings reloaded");
    }
}

impl Controls for Live {
    fn settings(&self) -> Vec<admin::Setting> {
        self.lock().settings.iter().map(Setting::told).collect()
    }

    fn set(&self, name: &str, value: &str) -> BoxFuture<Result<(), String>> {
        let (live, name, value) = (self.clone(), name.to_owned(), value.to_owned());
        Box::pin(async move {
            // In a task, so that a caller that goes away leaves no change half made.
            let changing = tokio::spawn(async move { live.set(&name, &value).await });
            changing.await.unwrap_or_else(|error| Err(error.to_string()))
        })
    }

    fn log_for(&self, filter: &str, time: Duration) -> Result<(), String> {
        let levels = logging::levels().ok_or("logging is not enabled on this node")?;
        let level = levels.add_for(filter, time)?;
        let time = humantime::format_duration(time).to_string();
        tracing::info!(target: TARGET, levels = level.filter, time, "log levels temporarily overridden");
        Ok(())
    }

    fn revert_log(&self) {
        if let Some(levels) = logging::levels() {
            levels.revert();
        }
    }

    fn log_level(&self) -> (String, Option<Duration>) {
        let level = logging::levels().map(logging::Levels::now);
        level.map_or_else(|| ("off".to_owned(), None), |level| (level.filter, level.left))
    }

    fn drain(&self, is_drained: bool) -> BoxFuture<Result<bool, String>> {
        match self.0.drain.get() {
            // In a task, as a change of settings.
            Some(drain) => {
                let draining = tokio::spawn(drain(is_drained));
                Box::pin(async move { draining.await.unwrap_or_else(|error| Err(error.to_string())) })
            }
            None => Box::pin(std::future::ready(Err(OPENING.to_owned()))),
        }
    }

    fn profile(&self, seconds: u64) -> BoxFuture<admin::ProfileReply> {
        Box::pin(async move {
            let taken = match seconds {
                0 => Ok(Vec::new()),
                seconds => profile::processor(seconds).await,
            };
            let heap = profile::Heap::now().unwrap_or(profile::Heap { used: 0, free: 0 });
            admin::ProfileReply {
                refused: taken.as_ref().err().cloned().unwrap_or_default(),
                processor: taken.unwrap_or_default().into(),
                heap_used_bytes: heap.used,
                heap_free_bytes: heap.free,
            }
        })
    }
}
