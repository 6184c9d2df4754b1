//! Process statistics that a node includes in its status, for `eraft inspect` and the dashboard.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::fs::{StatVfs, statvfs};
use tracing::level_filters::LevelFilter;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::heat::Heat;
use eraft_base::types::ShardId;
use eraft_env::timers::Clock;
use eraft_proto::admin::Process;

/// The window in which leader changes count as recent.
const OF_LATE: Duration = Duration::from_secs(600);
/// The maximum number of leader changes that are recorded.
const LEADERS_MAX: usize = 64;

/// The upper bound of the first latency bucket. Each further bucket doubles it.
const SHORTEST: Duration = Duration::from_micros(100);
const BUCKETS: usize = 20;

/// The operations whose latency the status reports. All others are long polls or internal to the cluster.
pub(super) const TIMED: [&str; 10] =
    ["get", "put", "append", "delete", "cas", "scan", "read", "apply", "transaction", "lease"];

/// The statistics of this process.
pub(super) struct Vitals {
    begun: Instant,
    directory: PathBuf,
    /// The kernel's random ID, which containers on one machine share. Only Linux has one.
    boot_id: Option<Vec<u8>>,
    leaders: Mutex<VecDeque<Instant>>,
    served: [AtomicU64; BUCKETS],
    /// Set while the node is drained or shutting down.
    pub is_draining: Arc<AtomicBool>,
    /// The earliest expiry of the node's certificates, in Unix milliseconds; 0 without TLS.
    pub certificate_ends_ms: AtomicU64,
    pub heat: Heat,
}

/// Returns the index of the first bucket whose upper bound is at least `time`.
fn bucket(time: Duration) -> usize {
    let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    let shortest = nanos.div_ceil(SHORTEST.as_nanos() as u64);
    (shortest.next_power_of_two().ilog2() as usize).min(BUCKETS - 1)
}

impl Vitals {
    /// Starts collecting statistics for a node whose data is in `directory`.
    pub(super) fn new(directory: &Path) -> Self {
        Self {
            begun: Instant::now(),
            directory: directory.to_owned(),
            boot_id: std::fs::read("/proc/sys/kernel/random/boot_id").ok(),
            leaders: Mutex::default(),
            served: Default::default(),
            is_draining: Arc::default(),
            certificate_ends_ms: AtomicU64::default(),
            heat: Heat::default(),
        }
    }

    /// Returns the statistics of the file system that holds the data directory.
    pub(super) fn disk(&self) -> io::Result<StatVfs> {
        Ok(statvfs(&self.directory)?)
    }

    /// Identifies the file system that holds the data directory, among those of all machines.
    pub(super) fn disk_id(&self) -> Option<u64> {
        Some(xxh3_64_with_seed(self.boot_id.as_ref()?, self.directory.metadata().ok()?.dev()))
    }

    /// Records a leader change.
    pub(super) fn leader_came(&self) {
        let mut leaders = self.leaders.lock();
        leaders.truncate(LEADERS_MAX - 1);
        leaders.push_front(Instant::now());
    }

    /// Records the latency of a successful client request.
    pub(super) fn served(&self, time: Duration) {
        self.served[bucket(time)].fetch_add(1, Ordering::Relaxed);
    }

    /// Adds a request to the load of `shard`.
    pub(super) fn served_for(&self, shard: ShardId) {
        self.heat.count(shard, self.begun.elapsed());
    }

    /// Returns the number of client requests for each shard in the last minute.
    pub(super) fn of_late(&self) -> BTreeMap<ShardId, u64> {
        self.heat.of_late(self.begun.elapsed())
    }

    pub(super) fn now(&self) -> Process {
        let mut process = Process {
            clock_ms: Clock::default().wall_ms(),
            running_ms: u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX),
            log_level: LevelFilter::current().to_string(),
            served: self.served.iter().map(|count| count.load(Ordering::Relaxed)).collect(),
            drained: self.is_draining.load(Ordering::Relaxed),
            certificate_ends_ms: self.certificate_ends_ms.load(Ordering::Relaxed),
            ..Process::default()
        };
        let leaders = self.leaders.lock();
        process.leaders_of_late = leaders.iter().filter(|came| came.elapsed() < OF_LATE).count() as u64;
        if let Ok(disk) = self.disk() {
            process.disk_free_bytes = disk.f_bavail * disk.f_frsize;
            process.disk_size_bytes = disk.f_blocks * disk.f_frsize;
            process.disk_id = self.disk_id().unwrap_or_default();
            process.files_free = disk.f_favail;
            process.files_max = disk.f_files;
        }
        process
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_by_their_time() {
        let vitals = Vitals::new(Path::new("."));
        for time_us in [0, 100, 101, 400, u64::MAX] {
            vitals.served(Duration::from_micros(time_us));
        }
        let served = vitals.now().served;
        assert_eq!((&served[..4], served[BUCKETS - 1]), (&[2, 1, 1, 0][..], 1), "{served:?}");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn disk_id_is_equal_only_on_the_same_file_system() {
        let id = |directory: &str| Vitals::new(Path::new(directory)).now().disk_id;
        assert_ne!(id("/proc"), 0);
        assert_eq!(id("/proc"), id("/proc/self"));
        assert_ne!(id("/proc"), id("."));
    }

    #[test]
    fn a_storm_of_leaders_takes_no_more_room() {
        let vitals = Vitals::new(Path::new("."));
        (0..1000).for_each(|_| vitals.leader_came());
        let now = vitals.now();
        assert_eq!(now.leaders_of_late, LEADERS_MAX as u64);
        assert!(now.disk_size_bytes > 0 && now.clock_ms > 1_600_000_000_000);
    }
}
