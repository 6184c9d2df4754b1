//! Items for the `eraft-check` command and for eraft's simulators and tests. They are not part of the stable API, and any release may
//! change them.

pub use crate::check::{Engine, STEPS_MAX_DEFAULT, TIME_IS_UP, check_by};
pub use crate::picture::html;
pub use crate::private::create_private;
#[cfg(feature = "cli")]
pub use crate::read::merge;
pub use crate::recorder::cargo_test_profile;

/// Random histories.
pub mod generate {
    pub use crate::generate::*;
}

/// Makes untrusted text safe to print.
pub mod text {
    pub use crate::text::*;
}
