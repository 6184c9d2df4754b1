//! Measures CPU time for the throughput figures of campaigns. No run depends on it.

use procfs_core::FromRead;
use procfs_core::process::Schedstat;

/// CPU time of the current thread in seconds, or `None` if the system does not report it.
///
/// Read from /proc: the simulator forbids the clock of a thread.
pub fn thread_core_seconds() -> Option<f64> {
    Some(Schedstat::from_file("/proc/thread-self/schedstat").ok()?.sum_exec_runtime as f64 / 1e9)
}
