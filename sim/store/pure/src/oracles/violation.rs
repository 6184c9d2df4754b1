//! A violation with its diagnosis, and the JSON keys of both.

use std::fmt;
use std::ops::{Deref, DerefMut};

use eraft_testbed_core::verdict::Violation as Summary;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{BOUNDARY_PREMISES, DRIVER_PREMISES, Oracle, RAFT_PREMISES, SHARD_PREMISES};
use crate::diagnosis::{Diagnosis, Statement};

/// The end of the message of a broken premise.
const PREMISE_ADVICE: &str =
    " (a premise; to check only safety and liveness, start a new run with --no-premises)";

/// A property of the store that does not hold.
///
/// It dereferences to its oracle, fingerprint and message, which the tools of `eraft-testbed-core` work with. Its JSON form has only
/// those three; [`keys`] adds the diagnosis.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Violation {
    summary: Summary,
    /// The data from which the message was made.
    #[serde(skip)]
    pub diagnosis: Box<Diagnosis>,
}

impl Violation {
    /// A violation of `oracle`, whose fingerprint is its message without numbers. The rule is the description of the oracle, unless
    /// `statement` names a more specific one.
    pub fn new(oracle: &str, statement: impl Into<Statement>) -> Self {
        let Statement { text, mut diagnosis } = statement.into();
        let mut summary = Summary::new(oracle, text);
        if diagnosis.is_premise {
            summary.message.push_str(PREMISE_ADVICE);
        }
        if diagnosis.rule.is_empty()
            && let Some(known) = Oracle::named(oracle)
        {
            known.about.clone_into(&mut diagnosis.rule);
        }
        Self { summary, diagnosis }
    }

    /// Like [`Self::new`], but all violations of `oracle` with the same `kind` have one fingerprint, whatever their wording.
    pub fn of_kind(oracle: &str, kind: &str, statement: impl Into<Statement>) -> Self {
        Self::new(oracle, statement).with_fingerprint(format!("{oracle}: {kind}"))
    }

    /// Says why a run cannot find this violation again, if it `skips` an oracle that may have found it. The oracles of a protocol's
    /// rules report under the IDs of others.
    pub fn obstacle(&self, skips: impl Fn(&str) -> bool) -> Option<String> {
        let rules = [RAFT_PREMISES, SHARD_PREMISES, DRIVER_PREMISES, BOUNDARY_PREMISES];
        let oracle = self.oracle.as_str();
        (skips(oracle) || self.diagnosis.is_premise && rules.into_iter().any(skips)).then(|| {
            format!("this run cannot detect the recorded {oracle} violation; omit the --skip, --no-premises or --set that disables its check")
        })
    }

    /// Replaces the fingerprint.
    pub fn with_fingerprint(mut self, fingerprint: impl Into<String>) -> Self {
        self.summary.fingerprint = fingerprint.into();
        self
    }
}

impl Deref for Violation {
    type Target = Summary;

    fn deref(&self) -> &Summary {
        &self.summary
    }
}

impl DerefMut for Violation {
    fn deref_mut(&mut self) -> &mut Summary {
        &mut self.summary
    }
}

impl From<Summary> for Violation {
    fn from(summary: Summary) -> Self {
        Self { summary, diagnosis: Box::default() }
    }
}

/// The digest of a scheduler's batch hashes this text, and must not depend on the evidence that an oracle lists.
impl fmt::Debug for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.summary.fmt(f)
    }
}

#[derive(Serialize, Deserialize)]
struct Keys<V, D> {
    violation: V,
    #[serde(skip_serializing_if = "Option::is_none")]
    diagnosis: Option<D>,
}

/// Stores a violation under the keys `violation` and `diagnosis`. Use it with `#[serde(flatten, with = "…")]`.
pub mod keys {
    use super::*;

    pub fn serialize<S: Serializer>(violation: &Violation, serializer: S) -> Result<S::Ok, S::Error> {
        Keys { violation, diagnosis: Some(&violation.diagnosis) }.serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Violation, D::Error> {
        let Keys { violation, diagnosis } = Keys::deserialize(deserializer)?;
        Ok(Violation { summary: violation, diagnosis: diagnosis.unwrap_or_default() })
    }
}

/// Like [`keys`], for an optional violation. Without one, `violation` is null and `diagnosis` is absent.
pub mod optional_keys {
    use super::*;

    pub fn serialize<S: Serializer>(violation: &Option<Violation>, serializer: S) -> Result<S::Ok, S::Error> {
        Keys { violation, diagnosis: violation.as_ref().map(|it| &it.diagnosis) }.serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Violation>, D::Error> {
        let Keys { violation, diagnosis } = Keys::<Option<Summary>, _>::deserialize(deserializer)?;
        Ok(violation.map(|summary| Violation { summary, diagnosis: diagnosis.unwrap_or_default() }))
    }
}

#[cfg(test)]
mod tests {
    use eraft_base::types::NodeId;
    use serde_json::json;

    use super::*;
    use crate::statement;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Report {
        #[serde(flatten, with = "optional_keys")]
        violation: Option<Violation>,
    }

    #[test]
    fn optional_keys_store_the_diagnosis_beside_the_violation() {
        let found = Violation::new("raft.vote_once", statement!("{node} votes twice", node = NodeId(2)));
        let report = Report { violation: Some(found) };
        let mut stored = serde_json::to_value(&report).unwrap();
        assert_eq!(stored["diagnosis"]["nodes"], json!(["n2"]));
        assert_eq!(stored["violation"].as_object().unwrap().len(), 3);
        assert_eq!(Report::deserialize(&stored).unwrap(), report);

        stored.as_object_mut().unwrap().remove("diagnosis");
        let undiagnosed = Report::deserialize(&stored).unwrap().violation.unwrap();
        assert_eq!((&undiagnosed.message[..], undiagnosed.diagnosis.nodes.len()), ("n2 votes twice", 0));

        assert_eq!(serde_json::to_value(Report { violation: None }).unwrap(), json!({"violation": null}));
        assert!(Report::deserialize(json!({"violation": 7})).is_err());
    }
}
