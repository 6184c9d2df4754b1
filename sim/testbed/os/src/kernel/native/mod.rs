//! The mechanisms of the real machine on which the simulation rests.

#[cfg(feature = "programs")]
mod accesses;
pub(super) mod binary;
pub(super) mod context;
pub(super) mod cycle;
#[cfg_attr(not(feature = "programs"), allow(dead_code, reason = "only stacks are described"))]
pub(super) mod elf;
pub(super) mod executable;
mod golang;
pub(super) mod image;
#[cfg(feature = "programs")]
pub(super) mod instructions;
pub(super) mod mirror;
pub(super) mod sdk_library;
#[cfg(feature = "programs")]
mod source;
pub(super) mod stack;
#[cfg(feature = "programs")]
pub(super) mod steps;
pub(super) mod tracee;
pub(super) mod usage;
pub(super) mod vdso;
pub(super) mod watchdog;
#[cfg(not(feature = "programs"))]
mod without_programs;

#[cfg(not(feature = "programs"))]
pub(super) use without_programs::*;

pub(super) const BREAKPOINT: u8 = 0xcc;
pub(super) const PAUSE: [u8; 2] = [0xf3, 0x90];

/// An instruction that is made invalid, so that it stops a program.
#[derive(Clone, Copy)]
#[cfg_attr(not(feature = "programs"), allow(dead_code, reason = "no instruction is found"))]
pub(super) enum Trapped {
    Random,
    Pause,
}
