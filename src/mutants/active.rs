//! The mutant that is active on a node. Release builds have the same type, which is always empty.

use super::MutantId;

/// The planted bug of one node, if it has one. The default has none.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Mutants {
    #[cfg(feature = "mutants")]
    active: Option<MutantId>,
    #[cfg(feature = "mutants")]
    process: u64,
}

impl Mutants {
    /// True if the bug `mutant` is switched on; the constant `false` without the feature `mutants`.
    #[cfg(feature = "mutants")]
    pub fn is(self, mutant: MutantId) -> bool {
        self.active == Some(mutant)
    }

    /// True if the bug `mutant` is switched on; the constant `false` without the feature `mutants`.
    #[cfg(not(feature = "mutants"))]
    #[inline(always)]
    pub const fn is(self, _mutant: MutantId) -> bool {
        false
    }
}

impl Mutants {
    /// Whether any bug is planted.
    pub(crate) fn is_any(self) -> bool {
        self != Self::default().in_process(self.process())
    }

    /// The same in another process: what may differ between processes, such as the order of a hash map, then does.
    #[cfg(feature = "mutants")]
    pub const fn in_process(self, process: u64) -> Self {
        Self { process, ..self }
    }

    /// The same in another process; there is nothing that could differ.
    #[cfg(not(feature = "mutants"))]
    pub const fn in_process(self, _process: u64) -> Self {
        self
    }

    /// What tells this process apart.
    #[cfg(feature = "mutants")]
    pub(crate) const fn process(self) -> u64 {
        self.process
    }

    /// What tells this process apart: nothing.
    #[cfg(not(feature = "mutants"))]
    pub(crate) const fn process(self) -> u64 {
        0
    }
}

#[cfg(feature = "mutants")]
impl Mutants {
    /// With exactly this bug.
    pub const fn with(mutant: MutantId) -> Self {
        Self { active: Some(mutant), process: 0 }
    }

    /// The bug that is switched on.
    pub const fn active(self) -> Option<MutantId> {
        self.active
    }
}

impl std::fmt::Debug for Mutants {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        #[cfg(feature = "mutants")]
        if let Some(mutant) = self.active {
            return write!(f, "Mutants({mutant})");
        }
        f.write_str("Mutants")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_mutant_nothing_is_active_and_the_debug_form_is_that_of_both_builds() {
        assert!(!Mutants::default().is(MutantId::KvNoDedup));
        assert_eq!(format!("{:?}", Mutants::default()), "Mutants");
    }

    #[cfg(not(feature = "mutants"))]
    #[test]
    fn without_the_feature_mutants_take_no_space_and_is_is_a_constant() {
        const NEVER: bool = Mutants {}.is(MutantId::ElectionVoteTwice);
        assert_eq!((std::mem::size_of::<Mutants>(), NEVER), (0, false));
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn an_active_mutant_is_the_only_one_and_shows() {
        let mutants = Mutants::with(MutantId::KvNoDedup);
        let active: Vec<_> =
            crate::mutants::CATALOGUE.iter().filter(|mutant| mutants.is(mutant.mutant)).collect();
        assert_eq!(active.len(), 1);
        assert_eq!(format!("{mutants:?}"), "Mutants(kv.no_dedup)");
    }
}
