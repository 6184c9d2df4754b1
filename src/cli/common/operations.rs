//! Adapts [`eraft_ops`] to the command line: errors become exit codes, and events go to standard error.

use bytesize::ByteSize;
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;

use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::output::note;
use eraft_ops::{Error, ErrorKind, Event, Progress, Reporter, Stage};

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = match error.kind {
            ErrorKind::Refused => Code::Refused,
            ErrorKind::InvalidInput => Code::Usage,
            ErrorKind::Unavailable => Code::Unavailable,
            ErrorKind::OutcomeUnknown => Code::Unknown,
            ErrorKind::Corrupt | ErrorKind::WriteFailed => Code::Unhealthy,
            _ => Code::Internal,
        };
        Self::new(code, error.message)
    }
}

/// Returns a reporter that prints messages to standard error, and draws a progress bar there if it is a terminal.
pub(crate) fn reporter() -> Reporter {
    let bar = Mutex::new(None::<ProgressBar>);
    Reporter::new(move |event| {
        let mut bar = bar.lock();
        match event {
            Event::Warning(text) | Event::Waiting(text) => match &*bar {
                Some(bar) => bar.suspend(|| note(text)),
                None => note(text),
            },
            Event::Progress(progress) => {
                update(bar.get_or_insert_with(|| progress_bar(&progress)), &progress)
            }
            Event::Finished(_) => bar.take().iter().for_each(ProgressBar::finish_and_clear),
            _ => {}
        }
    })
}

fn progress_bar(progress: &Progress) -> ProgressBar {
    let template = "{bar:30} {human_pos}/{human_len} keys  {per_sec}  {msg}";
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    let message = if progress.stage == Stage::Verifying { "verified" } else { "" };
    ProgressBar::new(progress.total_keys).with_style(style).with_message(message)
}

fn update(bar: &ProgressBar, progress: &Progress) {
    if progress.stage == Stage::Saving && progress.total_keys > 0 {
        bar.set_length(progress.total_keys);
        bar.set_message(ByteSize(progress.received_bytes).to_string());
    }
    bar.set_position(progress.keys);
}
