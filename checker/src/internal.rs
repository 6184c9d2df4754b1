//! Items for the `eraft-check` command and for eraft's simulators and tests. They are not part of the stable API, and any release may
//! change them.

use std::io::Read;

use crate::online::OnlineOptions;
use crate::read::Source;
use crate::read::lines::Malformed;
use crate::report::Report;

pub use crate::check::{Engine, STEPS_MAX_DEFAULT, check_by};
pub use crate::picture::html;
pub use crate::private::create_private;
pub use crate::read::check_mixed;
#[cfg(feature = "cli")]
pub use crate::read::merge;
pub use crate::recorder::cargo_test_profile;
pub use crate::survey::{NO_OPERATIONS, Survey, Times};

/// Like [`Source::follow`], and surveys the events that were read.
#[cfg_attr(not(feature = "cli"), inline)]
pub fn follow(
    source: &Source,
    reader: &mut dyn Read,
    options: OnlineOptions,
) -> Result<(Report, Survey), Malformed> {
    source.follow_and_survey(reader, options)
}

/// The report for a history without operations.
pub fn empty_report() -> Report {
    Report::linearizable(0, 0, 0, 0)
}

/// Random histories.
pub mod generate {
    pub use crate::generate::*;
}

/// Makes untrusted text safe to print.
pub mod text {
    pub use crate::text::*;
}
