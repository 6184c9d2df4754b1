//! Findings that no oracle of a test looks at: advice, reasons why a test cannot be decided, and crashes.
//!
//! The [catalogue] gives each one an ID, a severity and help. A rule is either an event, such as a crash, or a pure function of
//! recorded facts, like those in [`rules`]. The [`Levels`] of a test decide whether one is hidden, shown or a verdict.

mod catalogue;
mod excuses;
#[cfg(feature = "programs")]
pub(crate) mod rules;

use std::collections::BTreeMap;
use std::str::FromStr;

pub(crate) use catalogue::{Entry, Id, Scope, Strictness};
pub(crate) use excuses::Excuse;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Warning {
    pub id: Id,
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    /// It is never shown.
    Allow,
    /// It is shown with the details.
    Note,
    Warn,
    /// It keeps the run or the campaign from passing.
    Undecided,
    /// It fails the run or the campaign.
    Deny,
}

impl Level {
    pub fn is_shown(self, has_details: bool) -> bool {
        self >= if has_details { Self::Note } else { Self::Warn }
    }
}

/// What a test has said about warnings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Levels {
    pub chosen: BTreeMap<Id, Level>,
    pub fails_on_warnings: bool,
}

impl Levels {
    pub fn of(&self, id: Id) -> Level {
        self.in_campaign(id, false)
    }

    /// The level in a campaign that may have `--fail-unreached`. The level of a single ID takes precedence over both options.
    pub fn in_campaign(&self, id: Id, fails_unreached: bool) -> Level {
        let entry = id.entry();
        let is_denied = match entry.strictness {
            Strictness::Lenient => false,
            Strictness::FailOnWarnings => self.fails_on_warnings,
            Strictness::Strict => self.fails_on_warnings || fails_unreached,
        };
        let level = self.chosen.get(&id).copied();
        let level = level.unwrap_or(if is_denied { Level::Deny } else { entry.severity });
        // A lower level would turn failed checks and workloads into passes.
        if matches!(id, Id::OutageError | Id::UnknownOutcome) { level.max(Level::Undecided) } else { level }
    }

    /// The line that shows `warning` outside a summary, unless its level hides it.
    pub fn line(&self, Warning { id, text }: &Warning, has_details: bool) -> Option<String> {
        // Only a campaign can tell whether every run has it.
        let level = self.of(*id).min(if id.entry().scope == Scope::Run { Level::Deny } else { Level::Warn });
        let text = eraft_checker::internal::text::message(text);
        level.is_shown(has_details).then(|| format!("{}: {text}{}", id.word(level), id.tag()))
    }
}

impl Id {
    pub fn with(self, text: impl Into<String>) -> Warning {
        Warning { id: self, text: crate::secrets::hidden(&text.into()) }
    }

    /// Ends a line with the ID.
    pub fn tag(self) -> String {
        if matches!(self, Self::Unlisted(_)) { String::new() } else { format!(" [{}]", self.entry().name) }
    }
}

/// A name that is not in the catalogue.
#[derive(Debug)]
pub(crate) struct UnknownId(String);

impl std::fmt::Display for UnknownId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names = Id::ALL.iter().map(|id| id.entry().name);
        write!(f, "`{}` is not the ID of a warning; ", self.0.escape_debug())?;
        match crate::spelling::similar(&self.0, names) {
            Some(similar) => write!(f, "did you mean `{similar}`?"),
            None => f.write_str("use the name in brackets at the end of the warning's line"),
        }
    }
}

impl std::error::Error for UnknownId {}

impl FromStr for Id {
    type Err = UnknownId;

    fn from_str(text: &str) -> Result<Self, UnknownId> {
        let name = text.replace('_', "-");
        Self::ALL.iter().copied().find(|id| id.entry().name == name).ok_or_else(|| UnknownId(text.to_owned()))
    }
}

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.entry().name)
    }
}

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn level_of_an_id_takes_precedence_over_the_options() {
        let chosen = [(Id::ChildCrash, Level::Allow), (Id::Restarted, Level::Deny)].into();
        let levels = Levels { chosen, fails_on_warnings: true };
        let ids = [Id::ChildCrash, Id::Restarted, Id::DiskFull, Id::SlowStart, Id::IgnoredKey];
        let expected = [Level::Allow, Level::Deny, Level::Deny, Level::Warn, Level::Note];
        assert_eq!(ids.map(|id| levels.in_campaign(id, true)), expected);
        let unreached = [Id::DiskFull, Id::ExcusedExit].map(|id| Levels::default().in_campaign(id, true));
        assert_eq!(unreached, [Level::Undecided, Level::Deny]);
    }

    #[test]
    fn failed_commands_cannot_be_allowed() {
        let ids = [Id::OutageError, Id::UnknownOutcome];
        let levels = |level| Levels { chosen: ids.map(|id| (id, level)).into(), ..Levels::default() };
        assert_eq!(ids.map(|id| levels(Level::Allow).of(id)), [Level::Undecided; 2]);
        assert_eq!(ids.map(|id| levels(Level::Deny).of(id)), [Level::Deny; 2]);
    }

    #[test]
    fn every_id_is_read_back_from_its_name() {
        for id in Id::ALL {
            assert_eq!(serde_json::from_str::<Id>(&serde_json::to_string(id).unwrap()).unwrap(), *id);
        }
        assert_eq!("gave_up".parse::<Id>().unwrap(), Id::GaveUp);
        assert!("gaveup".parse::<Id>().unwrap_err().to_string().ends_with("did you mean `gave-up`?"));
    }
}
