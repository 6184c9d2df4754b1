//! The methods of the stable types that only eraft's own crates use. They are in extension traits, which `eraft` does not re-export, so
//! they are not part of the stable API. Import them all with `use eraft_client::internal::*`.

pub use crate::batch::BatchExt;
pub use crate::ctrler::ControllerExt;
pub use crate::follow::FollowExt;
pub use crate::forwarding::ForwardingExt;
pub use crate::lost_configs::LostConfigsExt;
pub use crate::scan::ExportExt;
pub use crate::store::internal::*;
pub use crate::transfer::TransferExt;
