//! Turns a panic into a value with its message and location.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, Location, PanicHookInfo, catch_unwind};
use std::sync::Once;

const NO_MESSAGE: &str = "a panic without a message";

/// A panic, as the panic hook saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Panic {
    /// `file:line:column`.
    pub location: String,
    /// The message.
    pub message: String,
}

impl Panic {
    /// Extracts the location and the message. Call it from a panic hook, because it may need a backtrace.
    pub fn of(info: &PanicHookInfo<'_>) -> Self {
        let payload = info.payload();
        let text = payload.downcast_ref::<&str>().copied();
        let text = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
        Self {
            location: info.location().map_or_else(|| "unknown".to_owned(), location_of),
            message: text.unwrap_or(NO_MESSAGE).to_owned(),
        }
    }
}

thread_local! {
    /// `Some(_)` while this thread runs code under [`catch`]; it holds the first panic.
    static CAUGHT: RefCell<Option<Option<Panic>>> = const { RefCell::new(None) };
}

/// Runs `body`. A panic in it is returned instead of printed.
pub fn catch<T>(body: impl FnOnce() -> T) -> Result<T, Panic> {
    install_hook();
    let outer = CAUGHT.replace(Some(None));
    let result = catch_unwind(AssertUnwindSafe(body));
    let caught = CAUGHT.replace(outer).flatten();
    result.map_err(|_| {
        caught.unwrap_or(Panic { location: "unknown".to_owned(), message: NO_MESSAGE.to_owned() })
    })
}

fn install_hook() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            // The first panic is the cause. Later ones come from tearing down the simulation.
            let is_caught = CAUGHT.with_borrow_mut(|caught| {
                caught.as_mut().map(|first| first.get_or_insert_with(|| Panic::of(info))).is_some()
            });
            if !is_caught {
                before(info);
            }
        }));
    });
}

/// Formats the location of a panic. If it is in the standard library, adds the first caller outside of it.
fn location_of(location: &Location<'_>) -> String {
    let is_std = |place: &str| place.starts_with("/rustc/") || place.contains("/library/");
    let place = location.to_string();
    if !is_std(&place) {
        return place;
    }
    let trace = std::backtrace::Backtrace::force_capture().to_string();
    let frames: Vec<&str> = trace.lines().filter_map(|line| line.trim().strip_prefix("at ")).collect();
    // The frames of the hook come before those of the standard library's panic machinery.
    let hook = frames.iter().position(|frame| is_std(frame) && frame.contains("/panicking.rs:")).unwrap_or(0);
    match frames[hook..].iter().find(|frame| frame.contains(".rs:") && !is_std(frame)) {
        Some(caller) => format!("{place}, called from {caller}"),
        None => place,
    }
}
