//! The part of `eraft-testbed` that needs `unsafe`: a process for each run, libc functions that return simulated time and
//! entropy, and a simulated kernel. This crate is internal: its interface changes in any release.
//!
//! A binary that links this crate defines `getrandom`, `clock_gettime` and a few more libc functions itself. They behave as
//! usual, except in the process of a run. madsim defines the same functions, so a binary cannot link both.

pub mod ambient;
pub mod clock;
pub mod debugger;
pub mod interrupt;
#[cfg(all(feature = "kernel", target_os = "linux", target_env = "gnu", target_arch = "x86_64"))]
pub mod kernel;
#[cfg(all(feature = "kernel", not(all(target_os = "linux", target_env = "gnu", target_arch = "x86_64"))))]
compile_error!(
    "the `tokio` feature of eraft-testbed needs Linux with glibc on x86-64; sans-IO tests work without it"
);
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod overrides;
pub mod process;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod raw;
mod shortage;
pub mod stored;
mod timeout;
#[cfg(feature = "kernel")]
pub mod tree;
