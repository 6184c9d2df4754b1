//! Selects the oracles that a run checks: `--no-premises` and `--skip`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::oracles::{Class, ORACLES, Oracle, RAFT_PREMISES};
use crate::spelling::suggestion;

const _: () = assert!(ORACLES.len() <= u128::BITS as usize, "a scope has one bit for each oracle");

/// The oracles that a run checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "Stored", try_from = "Stored")]
pub struct Scope {
    omits_premises: bool,
    /// One bit for each skipped oracle, in the order of [`bits`].
    skipped: u128,
}

/// A name that matches no oracle.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown oracle `{name}`{hint}")]
pub struct UnknownOracle {
    name: String,
    hint: String,
}

impl Scope {
    /// Safety, liveness and the premises.
    pub const ALL: Self = Self { omits_premises: false, skipped: 0 };
    /// Safety and liveness, as with `--no-premises`.
    pub const NO_PREMISES: Self = Self { omits_premises: true, skipped: 0 };

    /// Also skips the oracle `name`, or all oracles of a family such as `resource.*`.
    pub fn skipping(self, name: &str) -> Result<Self, UnknownOracle> {
        let family = name.strip_suffix('*').filter(|family| family.ends_with('.'));
        let is_named = |id: &str| id == name || family.is_some_and(|family| id.starts_with(family));
        let named = bits().filter(|(id, _)| is_named(id)).fold(0, |named, (_, bit)| named | bit);
        if named == 0 {
            let mut hint = suggestion(name, bits().map(|(id, _)| id));
            if hint.is_empty() {
                hint = format!("; `{} list` shows the oracles", crate::invocation::program());
            }
            return Err(UnknownOracle { name: name.to_owned(), hint });
        }
        // The Raft premises report under the IDs of the other Raft oracles, so they would still stop a run.
        let premises = bits().filter(|(id, _)| *id == RAFT_PREMISES && name.starts_with("raft."));
        Ok(Self { skipped: premises.fold(self.skipped | named, |skipped, (_, bit)| skipped | bit), ..self })
    }

    /// The scope that omits what this one or `other` omits.
    pub fn and(self, other: Self) -> Self {
        Self {
            omits_premises: self.omits_premises || other.omits_premises,
            skipped: self.skipped | other.skipped,
        }
    }

    /// The oracles that are skipped by name.
    pub fn skipped(self) -> Vec<&'static str> {
        bits().filter(|(_, bit)| self.skipped & bit != 0).map(|(id, _)| id).collect()
    }

    /// Whether a run in this scope checks `oracle`.
    pub fn includes(self, oracle: &str) -> bool {
        if self.is_all() {
            return true;
        }
        let is_omitted_premise =
            self.omits_premises && Oracle::named(oracle).is_some_and(|it| it.class == Class::Premise);
        !is_omitted_premise && !self.skipped().contains(&oracle)
    }

    /// Whether the premises are checked.
    pub fn has_premises(self) -> bool {
        !self.omits_premises
    }

    /// Whether every oracle is checked.
    pub fn is_all(&self) -> bool {
        *self == Self::ALL
    }

    /// The part of a file name that keeps an artifact apart from that of the same seed with premises.
    pub fn file_word(self) -> Option<String> {
        self.omits_premises.then(|| "no-premises".to_owned())
    }

    /// The text that selects this scope at the end of a command line.
    pub fn flags(self) -> String {
        let premises = if self.omits_premises { " --no-premises" } else { "" };
        match self.skipped() {
            skipped if skipped.is_empty() => premises.to_owned(),
            skipped => format!("{premises} --skip {}", skipped.join(",")),
        }
    }
}

impl fmt::Display for Scope {
    /// Says what a pass in this scope means.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.omits_premises {
            "safety and liveness"
        } else {
            "safety, liveness and premises"
        })?;
        match self.skipped() {
            skipped if skipped.is_empty() => Ok(()),
            skipped => write!(f, ", without {}", skipped.join(", ")),
        }
    }
}

/// Lists the oracles by their class, as the flags of a scope do.
fn bits() -> impl Iterator<Item = (&'static str, u128)> {
    let of_class = |class| ORACLES.iter().filter(move |oracle| oracle.class == class);
    let oracles = [Class::Safety, Class::Liveness, Class::Premise].into_iter().flat_map(of_class);
    oracles.enumerate().map(|(position, oracle)| (oracle.id, 1 << position))
}

/// A scope in an artifact. It has names instead of bits, which change when an oracle is added.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Stored {
    All,
    NoPremises,
    Without { premises: bool, oracles: Vec<String> },
}

impl From<Scope> for Stored {
    fn from(scope: Scope) -> Self {
        match scope {
            Scope::ALL => Self::All,
            Scope::NO_PREMISES => Self::NoPremises,
            _ => Self::Without {
                premises: scope.omits_premises,
                oracles: scope.skipped().into_iter().map(str::to_owned).collect(),
            },
        }
    }
}

impl TryFrom<Stored> for Scope {
    type Error = UnknownOracle;

    fn try_from(stored: Stored) -> Result<Self, UnknownOracle> {
        match stored {
            Stored::All => Ok(Self::ALL),
            Stored::NoPremises => Ok(Self::NO_PREMISES),
            Stored::Without { premises, oracles } => oracles
                .iter()
                .try_fold(Self { omits_premises: premises, skipped: 0 }, |scope, id| scope.skipping(id)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_premises_leaves_exactly_safety_and_liveness() {
        for Oracle { id, class, .. } in ORACLES {
            assert_eq!(Scope::NO_PREMISES.includes(id), *class != Class::Premise, "{id}");
        }
    }

    #[test]
    fn skipping_takes_names_and_families_and_rejects_typos() {
        let scope = Scope::ALL.skipping("lease.*").unwrap().skipping("kv.model").unwrap();
        assert_eq!(scope.flags(), " --skip kv.model,lease.not_early,lease.expires");
        assert!(!scope.includes("lease.expires") && scope.includes("kv.linearizable"));
        assert!(Scope::ALL.skipping("kv.modle").unwrap_err().to_string().contains("did you mean `kv.model`"));
        assert!(Scope::ALL.skipping("*").is_err() && Scope::ALL.skipping("").is_err());
    }

    #[test]
    fn skipping_a_raft_oracle_lets_schedules_run_to_their_end() {
        use eraft_base::mutants::{MutantId, Mutants};
        let mutants = Mutants::with(MutantId::ElectionNoPreVote);
        let options = crate::core::Options { mutants, seeds_max: 5, ..Default::default() };
        let steps = |scope| crate::core::run_within(&options, scope).steps;
        assert_eq!(steps(Scope::ALL.skipping("raft.pre_vote").unwrap()), steps(Scope::NO_PREMISES));
    }

    #[test]
    fn scope_survives_an_artifact_and_keeps_its_stored_spelling() {
        assert_eq!(serde_json::from_str::<Scope>(r#""no_premises""#).unwrap(), Scope::NO_PREMISES);
        let scope = Scope::NO_PREMISES.skipping("raft.read_index").unwrap();
        assert_eq!(serde_json::from_str::<Scope>(&serde_json::to_string(&scope).unwrap()).unwrap(), scope);
    }
}
