//! The events of a run to which faults can be tied, and for which scripts can wait.

use std::fmt;

use serde::{Deserialize, Serialize};

const ANY_OPERATION: &str = "operation";

/// Something that happens on a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Event {
    pub(crate) class: Class,
    pub(crate) name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Class {
    Label,
    Send,
    Receive,
    Disk,
    Assertion,
    Action,
    Node,
    Switch,
}

impl Event {
    pub(crate) fn new(class: Class, name: &str) -> Self {
        Self { class, name: name.to_owned() }
    }

    /// A node reports this label, after it had another one.
    pub fn label(label: &str) -> Self {
        Self::new(Class::Label, label)
    }

    /// A node has sent a message of this kind, which is the first word of its description.
    pub fn send(kind: &str) -> Self {
        Self::new(Class::Send, kind)
    }

    /// A message of this kind has arrived at a node, which has not handled it yet.
    pub fn receive(kind: &str) -> Self {
        Self::new(Class::Receive, kind)
    }

    /// A node has completed a `write` or a `sync`. A service also has `create`, `rename`, `link`, `remove` and `resize`.
    pub fn disk(operation: &str) -> Self {
        Self::new(Class::Disk, operation)
    }

    /// The `sometimes!` with this description is true, or the `reachable!` is reached.
    pub fn assertion(description: &str) -> Self {
        Self::new(Class::Assertion, description)
    }

    pub(crate) fn any_disk_operation() -> Self {
        Self::disk(ANY_OPERATION)
    }

    pub(crate) fn is(&self, class: Class, name: &str) -> bool {
        self.class == class && (self.name == name || (class == Class::Disk && self.name == ANY_OPERATION))
    }
}

/// Completes a sentence about a node, such as "n1 sends Vote".
impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        match self.class {
            Class::Label => write!(f, "becomes {name}"),
            Class::Send => write!(f, "sends {name}"),
            Class::Receive => write!(f, "receives {name}"),
            Class::Disk => write!(f, "completes a disk {name}"),
            Class::Assertion => write!(f, "reaches `{name}`"),
            Class::Action => write!(f, "begins the action {name}"),
            Class::Node => f.write_str(name),
            Class::Switch => f.write_str("holds a thread back"),
        }
    }
}

/// The kind of a message: the first word of its description.
pub(crate) fn message_kind(text: &str) -> &str {
    let word = text.split(|it: char| !it.is_alphanumeric() && it != '_').find(|word| !word.is_empty());
    word.filter(|word| word.starts_with(char::is_alphabetic)).unwrap_or("message")
}
