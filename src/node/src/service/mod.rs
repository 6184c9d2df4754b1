//! The service of a node: everything that clients, operators and other groups reach over gRPC.
//!
//! docs/internals/ARCHITECTURE.md describes the layers, and tests/library/tidy.rs checks them.

pub(crate) mod admin;
mod admission;
pub mod cloning;
mod directory;
mod error;
#[cfg(all(test, not(madsim)))]
mod error_code_tests;
pub mod gateway;
#[cfg(all(test, not(madsim)))]
mod limited_tests;
mod listen;
mod machines;
pub mod node;
mod pipeline;
pub mod recovery;
pub mod shardkv;
#[cfg(not(madsim))]
pub mod standalone;
pub mod upgrade;

pub use admin::backup::checksum as backup_checksum;
pub use admin::client_service::ClientService;
pub use admin::controls::Controls;
#[cfg(not(madsim))]
pub use admin::operators::status;
pub use admission::rate_limiter::RateLimiter;
#[cfg(not(madsim))]
pub(crate) use listen::{Authenticator, traffic};
#[cfg(not(madsim))]
pub use listen::{
    ClientPorts, CustomService, GRPC_PREFIX_BYTES, Handler, HostCheck, ResponseLimit, authority_filter,
    grpc_frame, grpc_timeout,
};
pub use pipeline::answered::REQUESTS_PER_STREAM_MAX;
pub(crate) use pipeline::measured::command_of;
pub use pipeline::requests::DEADLINE_MS_MAX;
pub use pipeline::served::{Action, Refusal, Served, of_reply};
