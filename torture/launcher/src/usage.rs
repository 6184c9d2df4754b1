//! Reads the memory and the CPU time of a process from Linux's /proc.

use std::time::Duration;
use std::{fs, io};

/// Reads a file of the process `pid`, and finds a number in it.
fn number(pid: u32, file: &str, find: impl FnOnce(&str) -> Option<u64>) -> io::Result<u64> {
    let path = format!("/proc/{pid}/{file}");
    let text = fs::read_to_string(&path)
        .map_err(|error| io::Error::new(error.kind(), format!("{path}: {error}")))?;
    find(&text)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("{path}: unexpected format")))
}

/// The bytes in one field of proc_pid_status(5): `VmRSS` is the resident memory, and `VmHWM` its peak since [`forget_peak`].
pub fn memory_bytes(pid: u32, field: &str) -> io::Result<u64> {
    let kib = number(pid, "status", |status| {
        let value = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
        value.trim().strip_suffix(" kB")?.parse().ok()
    })?;
    Ok(kib << 10)
}

/// Resets the peak of the resident memory to its present size.
pub fn forget_peak(pid: u32) -> io::Result<()> {
    fs::write(format!("/proc/{pid}/clear_refs"), "5")
}

/// The CPU time that the process has used so far, with a resolution of 10 ms.
pub fn processor_time(pid: u32) -> io::Result<Duration> {
    let ticks = number(pid, "stat", |stat| {
        // The name in parentheses may have spaces. User and system time are the 12th and 13th field after it.
        let fields = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(2);
        fields.map(|field| field.parse::<u64>().ok()).sum()
    })?;
    Ok(Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64))
}
