//! A violation as data: the rule, what it concerns, and the expected and actual values.
//!
//! An oracle describes a violation with [`statement!`](crate::statement), which formats typed values. Each value becomes part of
//! both the text and the [`Diagnosis`], so the two cannot disagree, and no reader has to parse a message.

pub(crate) mod configs;
mod mention;
pub mod report;
#[cfg(test)]
mod tests;
pub(crate) mod words;

use serde::{Deserialize, Serialize};

pub use mention::{At, Client, Key, Mention, Value};

/// Formats a [`Statement`]. The arguments are `name` or `name = value`, and implement [`Mention`].
///
/// The arguments called `expected` and `actual` also fill those fields of the diagnosis. A variable that the text captures
/// without listing it is only displayed, as by `format!`. List the offending node first, because the timeline draws the
/// violation on it.
#[macro_export]
macro_rules! statement {
    (@value $name:ident) => { $name };
    (@value $name:ident $value:expr) => { $value };
    ($text:literal $(, $name:ident $(= $value:expr)?)* $(,)?) => {{
        #[allow(unused_mut)] // without arguments
        let mut diagnosis = $crate::diagnosis::Diagnosis::default();
        let text = format!(
            $text,
            $($name = diagnosis.argument(stringify!($name), &$crate::statement!(@value $name $($value)?))),*
        );
        $crate::diagnosis::Statement::new(text, diagnosis)
    }};
}

/// The data of a violation. Each list is in the order of first mention.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The rule that was broken.
    pub rule: String,
    /// Whether the rule is a premise: a detail of this implementation, on which the oracle's property depends.
    pub is_premise: bool,
    /// The names of nodes.
    pub nodes: Vec<String>,
    /// The names of clients and operators.
    pub clients: Vec<String>,
    /// The IDs of shard groups.
    pub groups: Vec<u64>,
    /// Raft terms.
    pub terms: Vec<u64>,
    /// The indexes of log entries.
    pub entries: Vec<u64>,
    /// Shard numbers.
    pub shards: Vec<u64>,
    /// Config numbers.
    pub configs: Vec<u64>,
    /// Keys of the store.
    pub keys: Vec<String>,
    /// The time of the offending event in microseconds, if the violation was noticed only later.
    pub at_us: Option<u64>,
    /// The value that the rule requires.
    pub expected: Option<String>,
    /// The value that was found.
    pub actual: Option<String>,
    /// The inputs that a checker generated for a copy of the node's state, in order. They did not occur in the run.
    pub generated_inputs: Vec<String>,
    /// Sentences that support the message, such as the records behind two different hashes.
    pub evidence: Vec<String>,
}

/// Appends `item` unless `list` has it.
fn add<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
}

impl Diagnosis {
    /// Records an argument of [`statement!`](crate::statement), and returns its text.
    pub fn argument(&mut self, name: &str, value: &impl Mention) -> String {
        let text = value.mention(self);
        match name {
            "expected" => self.expected = Some(text.clone()),
            "actual" => self.actual = Some(text.clone()),
            _ => {}
        }
        text
    }

    /// Adds everything in `other`. A field with a single value keeps its own, if it has one.
    fn merge(&mut self, other: &Self) {
        fn add_all<T: Clone + PartialEq>(list: &mut Vec<T>, items: &[T]) {
            items.iter().for_each(|item| add(list, item.clone()));
        }
        if self.rule.is_empty() {
            self.rule.clone_from(&other.rule);
        }
        self.is_premise |= other.is_premise;
        add_all(&mut self.nodes, &other.nodes);
        add_all(&mut self.clients, &other.clients);
        add_all(&mut self.groups, &other.groups);
        add_all(&mut self.terms, &other.terms);
        add_all(&mut self.entries, &other.entries);
        add_all(&mut self.shards, &other.shards);
        add_all(&mut self.configs, &other.configs);
        add_all(&mut self.keys, &other.keys);
        self.at_us = self.at_us.or(other.at_us);
        self.expected = self.expected.take().or_else(|| other.expected.clone());
        self.actual = self.actual.take().or_else(|| other.actual.clone());
        self.generated_inputs.extend_from_slice(&other.generated_inputs);
        self.evidence.extend_from_slice(&other.evidence);
    }

    /// The nodes, and then the clients.
    pub fn parties(&self) -> impl Iterator<Item = &str> {
        self.nodes.iter().chain(&self.clients).map(String::as_str)
    }
}

/// A description of a violation, or a part of one, with the values that it mentions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Statement {
    pub(crate) text: String,
    pub(crate) diagnosis: Box<Diagnosis>,
}

impl Statement {
    /// For [`statement!`](crate::statement).
    pub fn new(text: String, diagnosis: Diagnosis) -> Self {
        Self { text, diagnosis: Box::new(diagnosis) }
    }

    /// The text.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The values that the text mentions.
    pub fn diagnosis(&self) -> &Diagnosis {
        &self.diagnosis
    }

    /// Adds a node, key or other subject that the text does not spell out.
    pub fn about(mut self, subject: impl Mention) -> Self {
        subject.mention(&mut self.diagnosis);
        self
    }

    /// Names the rule that was broken. The default is the description of the oracle.
    pub fn rule(mut self, rule: impl Into<String>) -> Self {
        self.diagnosis.rule = rule.into();
        self
    }

    /// Marks the rule as a premise.
    pub fn premise(mut self) -> Self {
        self.diagnosis.is_premise = true;
        self
    }

    /// Lists the inputs that were generated for a copy of the state.
    pub fn generated_inputs(mut self, inputs: impl IntoIterator<Item = String>) -> Self {
        self.diagnosis.generated_inputs.extend(inputs);
        self
    }

    /// Adds sentences that are shown below the message.
    pub fn evidence(mut self, sentences: impl IntoIterator<Item = String>) -> Self {
        self.diagnosis.evidence.extend(sentences);
        self
    }
}

impl std::fmt::Display for Statement {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

/// Text that mentions nothing, such as the message of a panic.
impl From<String> for Statement {
    fn from(text: String) -> Self {
        Self { text, diagnosis: Box::default() }
    }
}

impl From<&str> for Statement {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}
