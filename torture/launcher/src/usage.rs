//! Reads the memory and the CPU time of a process from Linux's /proc.

use std::time::Duration;
use std::{fs, io};

use procfs_core::FromRead as _;
use procfs_core::process::{Stat, Status};

/// The bytes in one field of proc_pid_status(5): `VmRSS` is the resident memory, `RssAnon` the part of it that is not backed by files,
/// and `VmHWM` its peak since [`forget_peak`].
pub fn memory_bytes(pid: u32, field: &str) -> io::Result<u64> {
    let status = Status::from_file(format!("/proc/{pid}/status")).map_err(io::Error::other)?;
    let kib = match field {
        "VmRSS" => status.vmrss,
        "RssAnon" => status.rssanon,
        "VmHWM" => status.vmhwm,
        _ => None,
    };
    kib.map(|kib| kib << 10).ok_or_else(|| io::Error::other(format!("cannot read {field} of process {pid}")))
}

/// Resets the peak of the resident memory to its present size.
pub fn forget_peak(pid: u32) -> io::Result<()> {
    fs::write(format!("/proc/{pid}/clear_refs"), "5")
}

/// The CPU time that the process has used so far, with a resolution of 10 ms.
pub fn processor_time(pid: u32) -> io::Result<Duration> {
    let Stat { utime, stime, .. } = Stat::from_file(format!("/proc/{pid}/stat")).map_err(io::Error::other)?;
    Ok(Duration::from_secs_f64((utime + stime) as f64 / rustix::param::clock_ticks_per_second() as f64))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn usage_reports_the_memory_and_cpu_time_of_a_running_process() {
        const BYTES: usize = 32 << 20;
        let (pid, _held) = (std::process::id(), std::hint::black_box(vec![1_u8; BYTES]));
        for field in ["VmRSS", "RssAnon", "VmHWM"] {
            assert!(memory_bytes(pid, field).unwrap() >= BYTES as u64, "{field}");
        }
        assert!((0..1_000_000).any(|_| !processor_time(pid).unwrap().is_zero()));
    }
}
