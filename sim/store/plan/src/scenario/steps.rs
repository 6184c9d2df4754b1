//! Reads the steps of a scenario: `steps = [{ do = "one_leader", as = "first" }, …]`.
//!
//! `step.rs` defines the step types and maps each key to a reader method in this file. A step can refer only to names
//! that an earlier step defined.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use eraft_base::types::{GroupId, NodeId};

use super::error::Invalid;
use super::hint::suggestion;
use super::reader::Section;
use super::setting::Setting;
use super::step::{KEYS, Loss, Spread, Step, WORDS};
use super::who::Who;
use super::{Cluster, CommandKind};
use crate::scenario::places;

/// Step types that require controllers.
const PLACEMENT_WORDS: [&str; 5] = ["operate", "placement", "placed", "history", "settled"];

/// Step types that require a cluster without controllers.
const ALONE_WORDS: [&str; 4] = ["takes_deletes", "takes_all", "turn_bit", "compare"];

/// The maximum number of times that one step runs: the product of `times` over all the `repeat` steps around it.
const ROUNDS_MAX: u64 = 1_000_000;

/// The maximum number of steps that a script executes in total.
const EXECUTED_MAX: u64 = 100_000_000;

/// The names that steps may refer to.
pub(super) struct Defined {
    /// The scenario's cluster.
    cluster: Cluster,
    /// Names that steps gave to nodes.
    names: BTreeSet<String>,
    /// Names that steps gave to clients.
    clients: BTreeSet<String>,
}

/// Reads and validates the `steps` of a scenario for `cluster`.
pub(super) fn read(root: &Section<'_>, cluster: &Cluster) -> Result<Vec<Step>, Invalid> {
    let mut scope = Defined { cluster: cluster.clone(), names: BTreeSet::new(), clients: BTreeSet::new() };
    let steps = read_list(root, &mut scope)?;
    check_repeats(&steps).map_err(|reason| root.error("steps", reason))?;
    Ok(steps)
}

/// Rejects a script that repeats too much. Some steps take no simulated time, so no time limit would end such a run.
pub fn check_repeats(steps: &[Step]) -> Result<(), String> {
    /// Counts the steps that are executed when `steps` runs `rounds` times.
    fn executed(steps: &[Step], rounds: u64) -> Result<u64, String> {
        if rounds > ROUNDS_MAX {
            return Err(format!(
                "`repeat` would run its steps {rounds} times, and the limit is {ROUNDS_MAX}; lower `times` (the counts of \
                 nested repeats multiply)"
            ));
        }
        let count = |step: &Step| match step {
            Step::Repeat { times, steps } => {
                // A round costs time even if it has no steps.
                let inner = rounds.saturating_mul(*times);
                Ok(executed(steps, inner)?.max(inner).max(rounds))
            }
            _ => Ok(rounds),
        };
        steps.iter().map(count).sum()
    }
    match executed(steps, 1)? {
        ..=EXECUTED_MAX => Ok(()),
        count => {
            Err(format!("the script would run {count} steps, and the limit is {EXECUTED_MAX}; lower `times`"))
        }
    }
}

fn read_list(section: &Section<'_>, scope: &mut Defined) -> Result<Vec<Step>, Invalid> {
    section.tables("steps")?.iter().map(|step| read_step(step, scope)).collect()
}

fn read_step(section: &Section<'_>, scope: &mut Defined) -> Result<Step, Invalid> {
    let words: Vec<_> = WORDS.iter().map(|word| (word.word, word)).collect();
    // Report a missing `do` before unknown keys, because the unknown key is probably a wrong guess at `do`.
    let Some(word) = section.get::<String>("do")? else {
        let message = "missing: what is to be done? As in { do = \"crash\", nodes = \"n1\" }";
        return Err(section.error("do", message));
    };
    let word = section.meaning("do", &word, &words)?;
    let all: Vec<&str> = KEYS.iter().copied().chain(["do"]).collect();
    section.refuse_unknown(&all)?;
    let (name, keys) = (word.word, word.keys());
    if PLACEMENT_WORDS.contains(&name) && scope.cluster.ctrlers == 0 {
        return Err(section.error("do", format!("`{name}` needs controllers: `cluster.ctrlers` is 0")));
    }
    if let Some(key) = KEYS.iter().find(|key| section.has(key) && !keys.contains(key)) {
        let known = if keys.is_empty() { "do".to_owned() } else { keys.join(", ") };
        return Err(section.error(key, format!("is not a key of `{name}`; its keys are: {known}")));
    }
    if ALONE_WORDS.contains(&name) && scope.cluster.ctrlers != 0 {
        let message = format!("`{name}` is about a group that stands alone: `cluster.ctrlers` has to be 0");
        return Err(section.error("do", message));
    }
    let step = (word.read)(&mut Reader { section, scope })?;
    match &step {
        Step::OneLeader { name: Some(name), .. } | Step::Pick { name, .. } => {
            scope.names.insert(name.clone());
        }
        Step::Client { name, .. } => {
            scope.clients.insert(name.clone());
        }
        _ => {}
    }
    Ok(step)
}

/// Reads the keys of one step.
pub(super) struct Reader<'r, 't> {
    section: &'r Section<'t>,
    scope: &'r mut Defined,
}

impl Reader<'_, '_> {
    fn missing(&self, key: &str) -> Invalid {
        self.section.error(key, format!("missing: `{key}` has no default here"))
    }

    pub(super) fn flag(&self, key: &str) -> Result<bool, Invalid> {
        Ok(self.section.get(key)?.unwrap_or(false))
    }

    pub(super) fn text(&self, key: &str) -> Result<String, Invalid> {
        self.optional_text(key)?.ok_or_else(|| self.missing(key))
    }

    pub(super) fn optional_text(&self, key: &str) -> Result<Option<String>, Invalid> {
        self.section.get(key)
    }

    pub(super) fn optional(&self, key: &str, bounds: RangeInclusive<u64>) -> Result<Option<u64>, Invalid> {
        match self.section.setting(key, bounds)? {
            None => Ok(None),
            Some(Setting::Fixed(number)) => Ok(Some(number)),
            Some(_) => Err(self.section.error(key, "expected one whole number: a step draws nothing")),
        }
    }

    pub(super) fn number(
        &self,
        key: &str,
        bounds: RangeInclusive<u64>,
        default: u64,
    ) -> Result<u64, Invalid> {
        Ok(self.optional(key, bounds)?.unwrap_or(default))
    }

    pub(super) fn needed(&self, key: &str, bounds: RangeInclusive<u64>) -> Result<u64, Invalid> {
        self.optional(key, bounds)?.ok_or_else(|| self.missing(key))
    }

    pub(super) fn range(
        &self,
        key: &str,
        bounds: RangeInclusive<u64>,
    ) -> Result<Option<(u64, u64)>, Invalid> {
        Ok(self.section.setting(key, bounds)?.map(|range| (range.low(), range.high())))
    }

    pub(super) fn shards(&self, key: &str) -> Result<(u64, u64), Invalid> {
        self.range(key, 0..=self.scope.cluster.shards - 1)?.ok_or_else(|| self.missing(key))
    }

    /// Reads a node count, which defaults to the size of a group.
    pub(super) fn number_of_nodes(&self, key: &str) -> Result<u64, Invalid> {
        let all = self.scope.cluster.nodes;
        self.number(key, 1..=all, all)
    }

    pub(super) fn chance(&self, key: &str) -> Result<f64, Invalid> {
        match self.section.setting(key, 0.0..=1.0)? {
            None => Ok(1.0),
            Some(Setting::Fixed(chance)) => Ok(chance),
            Some(_) => Err(self.section.error(key, "expected one number: a step draws nothing")),
        }
    }

    pub(super) fn loss(&self, key: &str) -> Result<Loss, Invalid> {
        self.section.get(key)?.ok_or_else(|| self.missing(key))
    }

    pub(super) fn steps(&mut self, _key: &str) -> Result<Vec<Step>, Invalid> {
        read_list(self.section, self.scope)
    }

    /// Reads the name that the step assigns to a node.
    pub(super) fn new_name(&self, key: &str) -> Result<Option<String>, Invalid> {
        let Some(name) = self.optional_text(key)? else { return Ok(None) };
        match Who::parse(&name) {
            Ok(Who::Named(name, 0)) => Ok(Some(name)),
            _ => {
                Err(self.section.error(key, format!("`{name}` cannot be a name: small letters, as `first`")))
            }
        }
    }

    pub(super) fn needed_name(&self, key: &str) -> Result<String, Invalid> {
        self.new_name(key)?.ok_or_else(|| self.section.error(key, "missing: what is it called?"))
    }

    fn who(&self, key: &str, text: &str) -> Result<Who, Invalid> {
        let who = Who::parse(text).map_err(|why| self.section.error(key, why))?;
        let cluster = &self.scope.cluster;
        let missing =
            || Err(self.section.error(key, format!("there is no {who} in {}", places::described(cluster))));
        let known = places::of(cluster);
        match &who {
            Who::Node(number) if !known.iter().any(|(_, nodes)| nodes.contains(&NodeId(*number))) => {
                missing()
            }
            Who::Place(place) if !known.iter().any(|(known, _)| known == place) => missing(),
            Who::Named(name, _) if !self.scope.names.contains(name) => {
                let mut hint = suggestion(name, self.scope.names.iter().map(String::as_str));
                if hint.is_empty() {
                    hint = format!("; as in {{ do = \"one_leader\", as = \"{name}\" }}");
                }
                Err(self.section.error(key, format!("no earlier step names a node `{name}`{hint}")))
            }
            _ => Ok(who),
        }
    }

    pub(super) fn nodes(&self, key: &str) -> Result<Vec<Who>, Invalid> {
        let texts = self.section.texts(key)?.filter(|texts| !texts.is_empty());
        texts.ok_or_else(|| self.missing(key))?.into_iter().map(|text| self.who(key, &text)).collect()
    }

    pub(super) fn nodes_or_none(&self, key: &str) -> Result<Vec<Who>, Invalid> {
        if self.section.has(key) { self.nodes(key) } else { Ok(Vec::new()) }
    }

    /// Reads a reference to exactly one node.
    pub(super) fn node(&self, key: &str) -> Result<Who, Invalid> {
        let text = self.text(key)?;
        match self.who(key, &text)? {
            who @ (Who::All | Who::Place(_)) => {
                Err(self.section.error(key, format!("`{who}` is not one node")))
            }
            who => Ok(who),
        }
    }

    /// Reads the node that a `pick` excludes.
    pub(super) fn optional_node(&self, key: &str) -> Result<Option<Who>, Invalid> {
        if !self.section.has(key) {
            return Ok(None);
        }
        if self.flag("in_turn")? {
            return Err(self.section.error(key, "says nothing about a pick `in_turn`"));
        }
        self.node(key).map(Some)
    }

    /// Reads the name of a script client. The default is `client`, which can reach all nodes.
    pub(super) fn client(&self, key: &str) -> Result<String, Invalid> {
        match self.optional_text(key)?.as_deref() {
            None => Ok("client".to_owned()),
            Some(name) if self.scope.clients.contains(name) => Ok(name.to_owned()),
            Some(name) => {
                let hint = suggestion(name, self.scope.clients.iter().map(String::as_str));
                Err(self.section.error(key, format!("no earlier step names a client `{name}`{hint}")))
            }
        }
    }

    /// Reads lists of commands, each written like `join g100; leave g101`.
    pub(super) fn operators_commands(&self, key: &str) -> Result<Vec<Vec<CommandKind>>, Invalid> {
        let texts = self.section.texts(key)?.filter(|texts| !texts.is_empty());
        let one = |text: &str| {
            let malformed = || {
                let message =
                    format!("`{text}` is no command; expected join g100+g101, leave g100, move 3 g101");
                self.section.error(key, message)
            };
            CommandKind::parse(text.trim()).ok_or_else(malformed)
        };
        let list = |text: String| text.split(';').map(one).collect();
        texts.ok_or_else(|| self.missing(key))?.into_iter().map(list).collect()
    }

    pub(super) fn spread(&self, key: &str) -> Result<Spread, Invalid> {
        let of = if self.section.has("of") { Some(self.group("of")?) } else { None };
        let by_shard = self.flag(key)?;
        if of.is_some() && !by_shard {
            return Err(self.section.error("of", "only keys `by_shard` are of a group"));
        }
        if by_shard && self.scope.cluster.groups == 0 {
            return Err(self.section.error(key, "there are no groups that serve shards"));
        }
        Ok(Spread { by_shard, of })
    }

    fn group_of(&self, key: &str, text: &str) -> Result<GroupId, Invalid> {
        let malformed = || self.section.error(key, format!("`{text}` is no group; expected g100"));
        places::parse_group(text).ok_or_else(malformed)
    }

    pub(super) fn group(&self, key: &str) -> Result<GroupId, Invalid> {
        let text = self.text(key)?;
        self.group_of(key, &text)
    }

    pub(super) fn groups(&self, key: &str) -> Result<BTreeSet<GroupId>, Invalid> {
        let texts = self.section.texts(key)?.ok_or_else(|| self.missing(key))?;
        texts.into_iter().map(|text| self.group_of(key, &text)).collect()
    }
}

#[cfg(test)]
mod tests {
    use crate::scenario::Scenario;

    const MARK: &str = r#"{ do = "mark" },"#;

    fn repeat(times: u64, steps: &str) -> String {
        format!(r#"{{ do = "repeat", times = {times}, steps = [{steps}] }},"#)
    }

    fn parse(steps: &str) -> Result<(), String> {
        Scenario::parse("s.toml", &format!("steps = [{steps}]")).map(drop).map_err(|error| error.to_string())
    }

    #[test]
    fn repeat_limit_applies_to_the_product_of_nested_counts() {
        assert_eq!(parse(&repeat(1_000_000, &MARK.repeat(3))), Ok(()));
        assert_eq!(parse(&repeat(1000, &repeat(1000, MARK))), Ok(()));
        for steps in [MARK, ""] {
            let error = parse(&repeat(1000, &repeat(1001, steps))).unwrap_err();
            assert!(
                error.starts_with("s.toml:1:9: steps: `repeat` would run its steps 1001000 times"),
                "{error}"
            );
        }
    }

    #[test]
    fn repeat_limit_applies_to_the_whole_script() {
        for steps in [MARK, ""] {
            let error = parse(&repeat(1_000_000, steps).repeat(101)).unwrap_err();
            assert!(error.contains("would run 101000000 steps"), "{error}");
        }
    }
}
