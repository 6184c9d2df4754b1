//! Assertions for use inside code that is tested with `eraft-testbed`.
//!
//! Add this crate as a normal dependency. The macros compile to nothing, and do not evaluate their conditions, unless
//! `eraft-testbed` is part of the build. A campaign then lists the assertions that no run reached.
//!
//! ```
//! use eraft_assert::{always, reachable, sometimes};
//!
//! # let (commit, last, batch) = (1, 2, 3);
//! always!(commit <= last, "the commit index is within the log");
//! sometimes!(batch > 1, "several entries share a batch");
//! reachable!("a snapshot is installed");
//! ```
#![no_std]

#[cfg(feature = "enabled")]
#[doc(hidden)]
pub mod registry;

/// Fails the run if the condition is false. Outside a simulation, a test build panics like `assert!`.
#[macro_export]
macro_rules! always {
    ($condition:expr, $name:literal $(,)?) => {
        $crate::evaluate!(Always, $condition, $name)
    };
}

/// States that the condition is true in at least one run of a campaign.
#[macro_export]
macro_rules! sometimes {
    ($condition:expr, $name:literal $(,)?) => {
        $crate::evaluate!(Sometimes, $condition, $name)
    };
}

/// States that at least one run of a campaign executes this line.
#[macro_export]
macro_rules! reachable {
    ($name:literal $(,)?) => {
        $crate::evaluate!(Reachable, true, $name)
    };
}

#[cfg(feature = "enabled")]
#[doc(hidden)]
#[macro_export]
macro_rules! evaluate {
    ($kind:ident, $condition:expr, $name:literal) => {{
        static SITE: $crate::registry::Site =
            $crate::registry::Site::new($crate::registry::Kind::$kind, $name, file!(), line!());
        $crate::registry::submit!($crate::registry::Registered(&SITE));
        SITE.evaluate($condition)
    }};
}

#[cfg(not(feature = "enabled"))]
#[doc(hidden)]
#[macro_export]
macro_rules! evaluate {
    ($kind:ident, $condition:expr, $name:literal) => {
        if false {
            let _: bool = $condition;
        }
    };
}
