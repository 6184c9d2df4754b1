//! The mutant (injected bug) that is active in a node. Without the `mutants` feature, the type is empty.

use super::MutantId;

#[cfg(feature = "mutants")]
static IN_PROCESS: std::sync::OnceLock<Mutants> = std::sync::OnceLock::new();

/// A part of the protocol that basic Raft lacks. A simulation can switch it off to measure its effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Extension {
    PreVote,
    CheckQuorum,
    LeaderStickiness,
}

/// The active mutant of one node, if any, and its disabled extensions. The default has neither.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Mutants {
    #[cfg(feature = "mutants")]
    active: Option<MutantId>,
    #[cfg(feature = "mutants")]
    process: u64,
    /// One bit for each [`Extension`].
    #[cfg(feature = "mutants")]
    disabled: u8,
    #[cfg(feature = "mutants")]
    knob: u32,
}

impl Mutants {
    /// Whether `mutant` is active. Always `false` without the `mutants` feature.
    #[cfg(feature = "mutants")]
    pub fn is(self, mutant: MutantId) -> bool {
        self.active == Some(mutant)
    }

    /// Whether `mutant` is active. Always `false` without the `mutants` feature.
    #[cfg(not(feature = "mutants"))]
    #[inline(always)]
    pub const fn is(self, _mutant: MutantId) -> bool {
        false
    }
}

impl Mutants {
    /// Whether `extension` is enabled. Always `true` without the `mutants` feature.
    #[inline(always)]
    pub const fn has(self, extension: Extension) -> bool {
        #[cfg(feature = "mutants")]
        let disabled = self.disabled;
        #[cfg(not(feature = "mutants"))]
        let disabled = 0;
        disabled & (1u8 << extension as u8) == 0
    }

    /// The scenario's `protocol.knob`: a number that only experimental changes to the protocol read. Always 0 without the `mutants`
    /// feature.
    pub const fn knob(self) -> u32 {
        #[cfg(feature = "mutants")]
        let knob = self.knob;
        #[cfg(not(feature = "mutants"))]
        let knob = 0;
        knob
    }

    /// Whether any mutant is active. Assertions then leave the bug to the oracles.
    pub fn is_any(self) -> bool {
        #[cfg(feature = "mutants")]
        return self.active.is_some();
        #[cfg(not(feature = "mutants"))]
        false
    }

    /// The mutant of code that belongs to no node, such as a backup command. There is none unless a test has activated one.
    pub fn of_process() -> Self {
        #[cfg(feature = "mutants")]
        if let Some(mutants) = IN_PROCESS.get() {
            return *mutants;
        }
        Self::default()
    }

    /// Sets the process ID, so that a mutant can simulate behavior that varies between processes, such as hash map
    /// order.
    #[cfg(feature = "mutants")]
    pub const fn in_process(self, process: u64) -> Self {
        Self { process, ..self }
    }

    /// Does nothing without the `mutants` feature.
    #[cfg(not(feature = "mutants"))]
    pub const fn in_process(self, _process: u64) -> Self {
        self
    }

    /// The ID set by [`Self::in_process`].
    #[cfg(feature = "mutants")]
    pub const fn process(self) -> u64 {
        self.process
    }

    /// Always 0 without the `mutants` feature.
    #[cfg(not(feature = "mutants"))]
    pub(crate) const fn process(self) -> u64 {
        0
    }
}

#[cfg(feature = "mutants")]
impl Mutants {
    /// Activates only `mutant`.
    pub const fn with(mutant: MutantId) -> Self {
        Self { active: Some(mutant), process: 0, disabled: 0, knob: 0 }
    }

    /// Disables `extension`.
    pub const fn without(self, extension: Extension) -> Self {
        Self { disabled: self.disabled | 1 << extension as u8, ..self }
    }

    /// Sets [`Self::knob`].
    pub const fn with_knob(self, knob: u32) -> Self {
        Self { knob, ..self }
    }

    /// Makes [`Self::of_process`] return `self` from now on. Only the first call has an effect.
    pub fn activate_in_process(self) {
        let _ = IN_PROCESS.set(self);
    }

    /// Returns the active mutant.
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
