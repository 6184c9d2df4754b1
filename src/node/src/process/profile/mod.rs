//! CPU profiles and heap statistics of a running node.
//!
//! Profiles use the format of `go tool pprof` (gzipped protobuf, google/pprof's `profile.proto`). Only one profile is
//! collected at a time, for at most [`SECONDS_MAX`].
//!
//! The `pprof` crate (0.15) is not used because it cannot start without a writable temporary directory, and the Compose
//! and Kubernetes deployments run nodes on a read-only root file system. Its recommended blocklist also discards every
//! sample that interrupts libc, which would hide the time spent in `malloc` and `memcpy`.

mod format;
mod sampler;

use std::fmt;
use std::time::Duration;

use tokio::sync::Semaphore;

pub use self::format::top;
use self::sampler::Sampler;

/// The longest time that a profile covers, in seconds.
pub const SECONDS_MAX: u64 = 60;

static ONE: Semaphore = Semaphore::const_new(1);

/// Records for `seconds` which functions use the processor, and returns that as a profile. Returns why there is none if
/// another one is being taken, or the time is too long.
pub async fn processor(seconds: u64) -> Result<Vec<u8>, String> {
    if seconds == 0 || seconds > SECONDS_MAX {
        return Err(format!("the profile duration must be 1 to {SECONDS_MAX} seconds, not {seconds}"));
    }
    let one = ONE
        .try_acquire()
        .map_err(|_| "another CPU profile is in progress; try again when it has finished")?;
    let sampler = Sampler::start().map_err(|error| format!("cannot collect a CPU profile: {error}"))?;
    tracing::info!(target: "eraft::process", seconds, "collecting a CPU profile");
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    // Looking up the names of functions takes a while, which no other task has to wait for. So it has its own thread, and
    // keeps the next profile away, too.
    let named = tokio::task::spawn_blocking(move || {
        let _one = one;
        let samples = sampler.stop();
        format::encode(&samples, Duration::from_secs(seconds))
    });
    named.await.map_err(|error| error.to_string())
}

/// What the allocator says of the memory that the process has from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heap {
    /// Bytes that are in use.
    pub used: u64,
    /// Bytes that were given back, and are kept for later.
    pub free: u64,
}

impl Heap {
    /// Asks the allocator. `None` if it is not that of glibc 2.33 or later, which alone tells.
    pub fn now() -> Option<Self> {
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        {
            type Ask = unsafe extern "C" fn() -> libc::mallinfo2;
            // An earlier glibc does not have it, and a program that names it could not even be linked there.
            // SAFETY: the name ends with a zero.
            let ask = unsafe { libc::dlsym(libc::RTLD_DEFAULT, c"mallinfo2".as_ptr()) };
            if ask.is_null() {
                return None;
            }
            // SAFETY: glibc's function of this name has this type.
            let ask = unsafe { std::mem::transmute::<*mut libc::c_void, Ask>(ask) };
            // SAFETY: it has no preconditions.
            let told = unsafe { ask() };
            Some(Self { used: (told.uordblks + told.hblkhd) as u64, free: told.fordblks as u64 })
        }
        #[cfg(not(all(target_os = "linux", target_env = "gnu")))]
        {
            None
        }
    }
}

impl fmt::Display for Heap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [used, free] = [self.used, self.free].map(bytesize::ByteSize);
        write!(f, "{used} in use, {free} free but retained by the allocator")
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::time::Instant;

    use super::*;

    #[inline(never)]
    fn busy_with_sums(until: Instant) -> u64 {
        let mut sum = 0_u64;
        while Instant::now() < until {
            sum = std::hint::black_box((0..10_000).fold(sum, |sum, next| sum.wrapping_mul(31) ^ next));
        }
        sum
    }

    #[tokio::test]
    async fn a_profile_names_the_function_that_is_busy_and_is_the_only_one() {
        for seconds in [0, SECONDS_MAX + 1] {
            assert!(processor(seconds).await.unwrap_err().contains("1 to 60 seconds"));
        }
        let until = Instant::now() + Duration::from_millis(1500);
        let busy = std::thread::spawn(move || busy_with_sums(until));
        let (first, second) = tokio::join!(processor(1), async {
            tokio::task::yield_now().await;
            processor(1).await
        });
        assert!(second.unwrap_err().contains("another CPU profile"));
        let file = first.unwrap();
        let shares: f64 = top(&file, usize::MAX).unwrap().iter().map(|(share, _)| share).sum();
        assert!((shares - 1.0).abs() < 1e-6, "{shares}");
        let mut bytes = Vec::new();
        flate2::read::GzDecoder::new(&file[..]).read_to_end(&mut bytes).unwrap();
        let names = String::from_utf8_lossy(&bytes);
        assert!(names.contains("busy_with_sums"));
        busy.join().unwrap();
    }

    #[test]
    fn what_is_allocated_is_in_use() {
        const BLOCK: usize = 1 << 30;
        let Some(before) = Heap::now() else { return };
        let block = std::hint::black_box(Vec::<u8>::with_capacity(BLOCK));
        // Other tests allocate and free meanwhile, but not that much.
        assert!(Heap::now().unwrap().used > before.used + BLOCK as u64 / 2, "{before}");
        drop(block);
    }
}
