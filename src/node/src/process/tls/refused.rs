//! Logs and counts the callers that a node rejects.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::process::admin::Metrics;
use eraft_env::caller::{Refusals, Why};

/// At most [`LINES_MAX`] rejections are logged per period, so that a flood of connections cannot fill the disk.
const PERIOD: Duration = Duration::from_secs(10);
/// See [`PERIOD`].
const LINES_MAX: u32 = 20;

/// Logs and counts the callers that a node rejects.
pub struct Refused {
    metrics: Arc<Metrics>,
    lines: Mutex<Lines>,
}

struct Lines {
    since: Instant,
    written: u32,
    left_out: u32,
}

/// The label of a reason in metrics and logs.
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
    /// Creates a recorder that counts rejections in `metrics`.
    pub fn new(metrics: Arc<Metrics>) -> Arc<Self> {
        let lines = Lines { since: Instant::now(), written: 0, left_out: 0 };
        Arc::new(Self { metrics, lines: Mutex::new(lines) })
    }
}

impl Refusals for Refused {
    fn refused(&self, who: &str, why: Why, reason: &str) {
        self.metrics.refused(name(why));
        let mut lines = self.lines.lock();
        if lines.since.elapsed() >= PERIOD {
            if lines.left_out > 0 {
                tracing::warn!(target: "eraft::tls", "{} further rejections were not logged; eraft_refused_total counts all of them", lines.left_out);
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
