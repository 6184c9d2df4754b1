//! The mechanisms of the real machine on which the simulation rests.

pub(super) mod context;
mod elf;
pub(super) mod image;
pub(super) mod instructions;
pub(super) mod mirror;
pub(super) mod sdk_library;
pub(super) mod stack;
pub(super) mod tracee;
pub(super) mod usage;
pub(super) mod vdso;
