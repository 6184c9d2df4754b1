//! What the hosts report to the runner about a test's commands.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitStatus;

use super::lines::Tail;
use super::periods::Periods;
use eraft_testbed_os::kernel::Host;

/// A command's label is also the number of its output stream. That of an invocation is this number plus its ID.
pub(super) const FIRST_LABEL: u32 = 16;

/// What the hosts tell the driver.
#[derive(Default)]
pub(super) struct Inbox {
    pub ended: Vec<(u32, Result<ExitStatus, String>)>,
    /// The end of the output of each running command.
    pub tails: BTreeMap<u32, Tail>,
    /// Whether a program has stated one of the following since the driver was last interrupted.
    pub has_news: bool,
    pub is_setup_complete: bool,
    /// The containers and the awaited hosts whose main programs have exited with status 0.
    pub completed: BTreeSet<Host>,
    /// The services whose names have resolved since their hosts started. In a crash test, at any time.
    pub registered: BTreeSet<Host>,
    /// The services that have listened on a port and then exited with status 0, as a job with a temporary server does.
    pub listening_jobs: BTreeSet<Host>,
    /// How often each host had listened on a port when its main program last started or ended.
    pub earlier_listens: BTreeMap<Host, u64>,
    /// The last time at which a fault has restarted a service that has no health check.
    pub unchecked_restart: Option<u64>,
    /// Set once the checks have passed, and the run only waits for programs that are being restarted.
    pub restarts_awaited_since: Option<u64>,
    /// The time of the last injected disk error on each host.
    pub disk_errors: BTreeMap<Host, u64>,
    pub periods: Periods,
    /// The time until which a program has asked for no faults.
    pub quiet_until: Option<u64>,
}
