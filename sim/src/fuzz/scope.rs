//! Applies `--no-premises` and `--skip` to scenarios, and recognizes them afterwards.
//!
//! The options remove oracles from a scenario's checks, and so from its plans and artifacts. The scenario's text still has them. Its
//! last line records `--skip`, because the released structs of requests and campaigns cannot get a field.

use eraft_sim_pure::scope::Scope;

use super::{Campaign, Source};
use crate::artifact::{Artifact, RunRequest};
use crate::scenario::Scenario;

const RECORD: &str = "# --skip ";

/// The scope that turns the checks of the scenario `text` into `checks`.
fn scope_of(file: &str, text: &str, checks: &[String]) -> Scope {
    let recorded = text.lines().last().and_then(|line| line.strip_prefix(RECORD)).unwrap_or_default();
    // A scenario may end with such a comment of its own.
    let skipped = recorded.split(',').filter(|id| checks.iter().all(|checked| checked != id));
    let skipping = skipped.filter_map(|id| Scope::ALL.skipping(id).ok()).fold(Scope::ALL, Scope::and);
    let has_premises =
        |checks: &[String]| checks.iter().any(|id| skipping.includes(id) && !Scope::NO_PREMISES.includes(id));
    let had_premises = || Scenario::parse(file, text).is_ok_and(|written| has_premises(&written.checks));
    if !has_premises(checks) && had_premises() { skipping.and(Scope::NO_PREMISES) } else { skipping }
}

impl Source {
    /// Removes the oracles that are outside of `scope`.
    #[cfg(madsim)]
    pub(crate) fn within(mut self, scope: Scope) -> Self {
        self.scenario.checks.retain(|id| scope.includes(id));
        let skipped = scope.skipped();
        if !skipped.is_empty() {
            self.text += &format!("\n{RECORD}{}\n", skipped.join(","));
        }
        self
    }
}

impl RunRequest {
    pub(crate) fn scope(&self) -> Scope {
        scope_of(&self.scenario_file, &self.scenario_text, &self.plan.configuration.checks)
    }
}

impl Artifact {
    pub(crate) fn scope(&self) -> Scope {
        scope_of(&self.scenario_file, &self.scenario_text, &self.plan.configuration.checks)
    }
}

impl Campaign {
    pub(crate) fn scope(&self) -> Scope {
        let scopes =
            self.sources.iter().map(|source| scope_of(&source.file, &source.text, &source.scenario.checks));
        scopes.fold(Scope::ALL, Scope::and)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scope_ignores_a_comment_about_an_oracle_that_is_checked() {
        let text = "# --skip kv.linearizable\n";
        let checks = Scenario::parse("a.toml", text).unwrap().checks;
        assert_eq!(scope_of("a.toml", text, &checks), Scope::ALL);
    }
}
