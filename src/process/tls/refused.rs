//! Logs and counts the callers that a node refuses.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::env::caller::{Refusals, Why};
use crate::process::admin::Metrics;

/// At most [`LINES_MAX`] refusals are logged in this time, so that a crowd at the door does not fill the disk.
const PERIOD: Duration = Duration::from_secs(10);
/// See [`PERIOD`].
const LINES_MAX: u32 = 20;

/// Logs and counts the callers that a node refuses.
pub struct Refused {
    metrics: Arc<Metrics>,
    lines: Mutex<Lines>,
}

struct Lines {
    since: Instant,
    written: u32,
    left_out: u32,
}

/// The reason's name in metrics and logs.
fn name(why: Why) -> &'static str {
    match why {
        Why::NoTls => "no_tls",
        Why::NoCertificate => "no_certificate",
        Why::UnknownCa => "unknown_ca",
        Why::Expired => "expired",
        Why::BadCertificate => "bad_certificate",
        Why::WrongRole => "wrong_role",
        Why::WrongNode => "wrong_node",
        Why::Handshake => "handshake",
    }
}

impl Refused {
    /// Counts in `metrics`.
    pub fn new(metrics: Arc<Metrics>) -> Arc<Self> {
        let lines = Lines { since: Instant::now(), written: 0, left_out: 0 };
        Arc::new(Self { metrics, lines: Mutex::new(lines) })
    }
}

impl Refusals for Refused {
    fn refused(&self, who: &str, why: Why, reason: &str) {
        self.metrics.refused(name(why));
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        if lines.since.elapsed() >= PERIOD {
            if lines.left_out > 0 {
                tracing::warn!(target: "eraft::tls", "{} more were refused; the metrics count all", lines.left_out);
            }
            *lines = Lines { since: Instant::now(), written: 0, left_out: 0 };
        }
        if lines.written < LINES_MAX {
            lines.written += 1;
            tracing::warn!(target: "eraft::tls", who, why = name(why), "refused: {reason}");
        } else {
            lines.left_out += 1;
        }
    }
}
