//! What a replica knows about its group's members and identity, shared by all its tasks.

pub(crate) mod fencing;
pub(crate) mod membership_state;
pub(crate) mod rivals;
pub(crate) mod strangers;
pub(crate) mod whereabouts;
