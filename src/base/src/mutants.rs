//! Mutants: deliberate bugs that check whether the tests can detect real ones (mutation testing).
//!
//! Each mutant has an entry in the catalogue and one or more `mutate!` expressions in production code. It is
//! enabled through a node's configuration rather than a global, so one process can run simulations with
//! different mutants concurrently. Code that only the production build runs uses one mutant for the whole process instead.
//!
//! Without the `mutants` feature, [`Mutants`] is zero-sized and `mutate!` compiles only the correct code. The
//! names and descriptions are compiled out too, which is why [`MutantId`] implements `Debug` only with the
//! feature. If no mutant is active, the `Debug` output of [`Mutants`] is the same in both builds, so golden
//! files do not depend on the feature.

mod active;
mod catalogue;
#[cfg(feature = "mutants")]
mod naming;

pub use active::{Extension, Mutants};
pub use catalogue::MutantId;
#[cfg(feature = "mutants")]
pub use catalogue::{CATALOGUE, PRODUCTION_CATALOGUE};
#[cfg(feature = "mutants")]
pub use naming::UnknownMutant;

/// A test layer that can detect a mutant. Layers are ordered from cheapest to most expensive.
#[cfg(feature = "mutants")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Layer {
    /// The golden scripts, unit tests and property tests of a single module.
    Unit,
    /// The random schedulers, which run several nodes without I/O.
    Core,
    /// The model checker, which explores small configurations exhaustively.
    Model,
    /// A simulated cluster, including the driver, services, disk and network.
    Simulation,
}

/// A mutant's entry in the catalogue.
#[cfg(feature = "mutants")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mutant {
    /// The mutant that this entry describes.
    pub mutant: MutantId,
    /// The stable name, in the form `group.name`.
    pub id: &'static str,
    /// The subsystem that contains the mutant.
    pub group: &'static str,
    /// The incorrect behavior.
    pub description: &'static str,
    /// The oracle that most often detects the mutant at its cheapest layer, according to `sim/mutants.toml`.
    pub oracle: &'static str,
    /// The test layers that can detect the mutant, cheapest first.
    pub layers: &'static [Layer],
    /// Reports of the same bug in real systems. "Class of" marks a report of a similar bug.
    pub seen_in: &'static str,
}

/// Evaluates to `correct`, or to the expression after an arrow if that mutant is active and its optional
/// guard is true.
///
/// ```text
/// let up_to_date = mutate!(mutants, last.is_up_to_date_with(own_last),
///     ElectionVoteWithoutLogCheck => true,
///     ElectionTransferVoteWithoutLogCheck if transfer => true);
/// ```
///
/// For a mutant that only adds a step or returns early, `correct` is `()`.
///
/// Without the calling crate's `mutants` feature, only `correct` is compiled. To keep the correct code
/// readable, move a long incorrect expression into a `mutated` module that has `#[cfg(feature = "mutants")]`.
#[macro_export]
macro_rules! mutate {
    ($mutants:expr, $correct:expr, $($mutant:ident $(if $guard:expr)? => $wrong:expr),+ $(,)?) => {
        match $mutants {
            $(
                #[cfg(feature = "mutants")]
                mutants if mutants.is($crate::mutants::MutantId::$mutant) $(&& $guard)? => $wrong,
            )+
            _ => $correct,
        }
    };
}
pub use mutate;
