//! Parses and prints mutant names. Release builds contain none.

use std::fmt;
use std::str::FromStr;

use super::{CATALOGUE, Mutant, MutantId, PRODUCTION_CATALOGUE};

impl MutantId {
    /// Returns the mutant's entry in the catalogue.
    pub fn describe(self) -> &'static Mutant {
        // One macro generates the enum and both catalogues, so they have the same order.
        CATALOGUE.get(self as usize).unwrap_or_else(|| &PRODUCTION_CATALOGUE[self as usize - CATALOGUE.len()])
    }
}

impl fmt::Display for MutantId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.describe().id)
    }
}

impl fmt::Debug for MutantId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.describe().id)
    }
}

/// The error for a name that is not in the catalogue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown mutant `{asked}`; the available mutants are {}", ids())]
pub struct UnknownMutant {
    /// The unknown name.
    pub asked: String,
}

fn ids() -> String {
    CATALOGUE.iter().map(|mutant| mutant.id).collect::<Vec<_>>().join(", ")
}

impl FromStr for MutantId {
    type Err = UnknownMutant;

    fn from_str(asked: &str) -> Result<Self, UnknownMutant> {
        let found = CATALOGUE.iter().find(|mutant| mutant.id == asked);
        found.map(|mutant| mutant.mutant).ok_or_else(|| UnknownMutant { asked: asked.to_string() })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_id_is_unique_well_formed_and_parses_to_itself() {
        let mut seen = BTreeSet::new();
        for mutant in CATALOGUE {
            assert!(seen.insert(mutant.id), "{} is there twice", mutant.id);
            assert_eq!(mutant.id.split_once('.').map(|(group, _)| group), Some(mutant.group));
            assert!(mutant.id.bytes().all(|b| b.is_ascii_lowercase() || b == b'_' || b == b'.'));
            assert_eq!(mutant.id.parse(), Ok(mutant.mutant));
            assert_eq!(mutant.mutant.describe(), mutant);
        }
    }

    #[test]
    fn production_mutants_describe_themselves_and_cannot_be_selected_by_name() {
        for mutant in PRODUCTION_CATALOGUE {
            assert_eq!(mutant.mutant.describe(), mutant);
            assert!(mutant.id.parse::<MutantId>().is_err(), "{}", mutant.id);
        }
    }

    #[test]
    fn every_entry_says_what_catches_it_where_and_who_had_it() {
        for mutant in CATALOGUE {
            assert!(mutant.description.ends_with('.') && !mutant.seen_in.is_empty(), "{}", mutant.id);
            let kind = mutant.oracle.split_once('.').map(|(kind, _)| kind);
            let kinds =
                ["raft", "kv", "ctrler", "shard", "fencing", "gateway", "availability", "resource", "sim"];
            let more = ["txn", "lease", "watch", "version", "admin", "driver"];
            let is_known = |kind| kinds.contains(&kind) || more.contains(&kind);
            assert!(kind.is_some_and(is_known), "{}", mutant.id);
            assert!(mutant.layers.is_sorted() && !mutant.layers.is_empty(), "{}: cheapest first", mutant.id);
        }
    }

    #[test]
    fn an_unknown_name_is_refused_with_the_names_that_there_are() {
        let error = "kv.nodedup".parse::<MutantId>().unwrap_err().to_string();
        assert!(error.starts_with(
            "unknown mutant `kv.nodedup`; the available mutants are election.vote_not_durable, "
        ));
        assert!(CATALOGUE.iter().all(|mutant| error.contains(mutant.id)));
    }
}
