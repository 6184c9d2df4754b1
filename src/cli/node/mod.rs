//! The commands that run nodes and gateways, and their settings.

pub(super) mod api;
pub(super) mod config;
pub(super) mod gateway;
pub(super) mod guards;
pub(super) mod listening;
pub(super) mod live;
pub(super) mod planted;
pub(super) mod resources;
pub(super) mod seat;
pub(super) mod serve;
pub(super) mod telemetry;
pub(super) mod up;
