//! The campaign of a crash test, which tries each crash point of one execution.

pub(crate) mod advice;
#[cfg(feature = "programs")]
mod causes;
#[cfg(feature = "programs")]
pub(crate) mod review;
#[cfg(feature = "programs")]
pub(crate) mod sweep;
