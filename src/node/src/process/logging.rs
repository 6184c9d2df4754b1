//! Logging to standard error or to a file, as text or JSON Lines, and the log lines for a node's events.

mod file;
mod levels;
mod lines;
mod observer;

use std::io::IsTerminal as _;
use std::sync::OnceLock;

use tracing_subscriber::fmt::format::{JsonFields, format};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, reload};

use super::stderr::Log;

pub use file::{FileOptions, LogFile};
pub use levels::{LEVELS, Level, Levels, PARTS};
pub use lines::name_node;
pub(super) use lines::node_labels;
pub use observer::{LogObserver, SlowAfter};

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    #[default]
    #[allow(missing_docs, reason = "--help would repeat a doc comment for every command")]
    Text,
    #[allow(missing_docs, reason = "as above")]
    Json,
}

/// Whether output to `stream` should be colored: the stream is a terminal and the user has not disabled color
/// (<https://no-color.org>).
pub fn wants_color(stream: &impl std::io::IsTerminal) -> bool {
    stream.is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

static IN_EFFECT: OnceLock<Levels> = OnceLock::new();
static FILE: OnceLock<LogFile> = OnceLock::new();

/// Returns this process's log filter, or `None` if logging has not been started.
pub fn levels() -> Option<&'static Levels> {
    IN_EFFECT.get()
}

/// Returns the file that this process logs to, or `None` if it logs to standard error.
pub fn log_file() -> Option<&'static LogFile> {
    FILE.get()
}

/// Returns an error message if `filter` is not a valid log filter for a running node.
pub fn check(filter: &str) -> Result<(), String> {
    levels::parse_strictly(filter).map(drop)
}

/// Starts logging to standard error. A line that cannot be written, because the reader has exited or hangs or the disk
/// is full, is dropped and the process continues.
///
/// `level` is `error`, `warn`, `info`, `debug`, `trace` or `off`, optionally per module as in
/// `info,eraft::replica=debug`. The [components](PARTS) of a node can be named without the `eraft::` prefix.
pub fn start(level: &str, format: LogFormat) -> Result<(), String> {
    start_to(None, level, format)
}

/// Like [`start`], but logs to `file` if one is given.
pub fn start_to(file: Option<LogFile>, level: &str, log_format: LogFormat) -> Result<(), String> {
    let (filter, handle) = reload::Layer::new(levels::parse(level)?);
    let stderr = std::io::stderr();
    let ansi = file.is_none() && stderr.is_terminal() && wants_color(&stderr);
    let writer = match file.clone() {
        Some(file) => BoxMakeWriter::new(move || file.clone()),
        None => BoxMakeWriter::new(|| Log),
    };
    // The subscriber would report a failed write with `eprintln!`, which panics if standard error is what failed.
    let layer =
        tracing_subscriber::fmt::layer().with_writer(writer).with_ansi(ansi).log_internal_errors(false);
    let format = format().with_ansi(ansi);
    let layer = match log_format {
        LogFormat::Text => {
            let format = lines::OfNode { inner: format, is_json: false };
            layer.fmt_fields(lines::EscapedFields).event_format(format).boxed()
        }
        LogFormat::Json => {
            let format = lines::OfNode { inner: format.json(), is_json: true };
            layer.fmt_fields(JsonFields::new()).event_format(format).boxed()
        }
    };
    let subscriber = tracing_subscriber::registry().with(filter).with(layer);
    subscriber.try_init().map_err(|error| error.to_string())?;
    let _ = IN_EFFECT.set(Levels::new(handle, level));
    if let Some(file) = file {
        let _ = FILE.set(file);
    }
    Ok(())
}
