//! Who belongs to a replica's group, and where the members are. [`core`] decides, and the other modules perform its I/O.

pub(crate) mod core;
pub(crate) mod fencing;
pub(crate) mod membership_state;
pub(crate) mod status;
