//! A tree of values that know where they were written.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

use crate::description::programs::Place;

#[derive(Debug, Default)]
pub(super) struct File {
    pub name: String,
    /// Where its relative paths begin, seen from the directory of the test.
    pub directory: PathBuf,
    /// The number of files that were read before it.
    pub number: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Position {
    pub file: Rc<File>,
    pub line: usize,
    pub column: usize,
}

impl Position {
    pub fn start(file: &Rc<File>) -> Self {
        Self { file: file.clone(), line: 1, column: 1 }
    }

    pub fn order(&self) -> (usize, usize, usize) {
        (self.file.number, self.line, self.column)
    }

    pub fn error(&self, message: impl Into<String>) -> Error {
        Error { at: Some(self.clone()), message: message.into() }
    }

    /// A path that was written here, seen from the directory of the test. Like Compose, it resolves `..` without the disk.
    pub fn path(&self, written: impl AsRef<Path>) -> PathBuf {
        let mut path = PathBuf::new();
        for part in self.file.directory.join(written).components() {
            match part {
                Component::CurDir => {}
                Component::ParentDir if path.file_name().is_some() => drop(path.pop()),
                part => path.push(part),
            }
        }
        if path.as_os_str().is_empty() { ".".into() } else { path }
    }

    pub fn node(&self, value: Value) -> Node {
        Node { value, at: self.clone(), replaces: false }
    }

    pub fn text(&self, text: impl ToString) -> Node {
        self.node(Value::Text(text.to_string()))
    }

    pub fn list(&self, items: impl IntoIterator<Item = Node>) -> Node {
        self.node(Value::List(items.into_iter().collect()))
    }

    pub fn map<K: Into<String>>(&self, entries: impl IntoIterator<Item = (K, Node)>) -> Node {
        self.node(Value::Map(entries.into_iter().map(|(key, node)| (key.into(), node)).collect()))
    }
}

#[derive(Debug)]
pub(crate) struct Error {
    pub(super) at: Option<Position>,
    pub(super) message: String,
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(at) = &self.at {
            write!(out, "{}:{}:{}: ", at.file.name, at.line, at.column)?;
        }
        out.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

pub(super) type Map = BTreeMap<String, Node>;

#[derive(Clone, Debug)]
pub(super) enum Value {
    Null,
    /// Any scalar, as it was spelled. Its key determines its type.
    Text(String),
    List(Vec<Node>),
    Map(Map),
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub value: Value,
    /// The position of its key, if it has one.
    pub at: Position,
    /// Whether it is not merged with an earlier value: it has the tag `!override`, or is the null of a `!reset`.
    pub replaces: bool,
}

impl Node {
    pub fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    pub fn expected(&self, what: &str) -> Error {
        let found = match &self.value {
            Value::Null => "no value".to_owned(),
            Value::Text(text) => format!("`{}`", text.chars().take(80).collect::<String>()),
            Value::List(_) => "a list".to_owned(),
            Value::Map(_) => "a mapping".to_owned(),
        };
        self.at.error(format!("expected {what}, but found {found}"))
    }

    pub fn text(&self) -> Result<&str, Error> {
        if let Value::Text(text) = &self.value { Ok(text) } else { Err(self.expected("a string")) }
    }

    pub fn flag(&self) -> Result<bool, Error> {
        match self.text().map(str::to_lowercase).as_deref() {
            Ok("true" | "yes" | "y" | "on") => Ok(true),
            Ok("false" | "no" | "n" | "off") => Ok(false),
            _ => Err(self.expected("true or false")),
        }
    }

    pub fn number(&self) -> Result<u64, Error> {
        let number = self.text().ok().and_then(|text| text.replace('_', "").parse().ok());
        number.ok_or_else(|| self.expected("a whole number that is not negative"))
    }

    pub fn list(&self) -> Result<&[Node], Error> {
        match &self.value {
            Value::Null => Ok(&[]),
            Value::List(items) => Ok(items),
            _ => Err(self.expected("a list")),
        }
    }

    /// The items of a list, or else the value itself.
    pub fn items(&self) -> &[Node] {
        self.list().unwrap_or(std::slice::from_ref(self))
    }

    /// The entries of a mapping, in the order in which they were written.
    pub fn entries(&self) -> Result<Vec<(&str, &Node)>, Error> {
        let mut entries: Vec<_> = match &self.value {
            Value::Null => Vec::new(),
            Value::Map(map) => map.iter().map(|(key, node)| (key.as_str(), node)).collect(),
            _ => return Err(self.expected("a mapping")),
        };
        entries.sort_by_key(|(_, node)| node.at.order());
        Ok(entries)
    }

    /// The entries of the mapping under a key, if there is one.
    pub fn section(&self, key: &str) -> Result<Vec<(&str, &Node)>, Error> {
        self.get(key).map_or(Ok(Vec::new()), Node::entries)
    }

    /// The items of the list under a key, if there is one.
    pub fn sequence(&self, key: &str) -> Result<&[Node], Error> {
        self.get(key).map_or(Ok(&[]), Node::list)
    }

    pub fn map_mut(&mut self) -> Result<&mut Map, Error> {
        if self.is_null() {
            self.value = Value::Map(Map::new());
        }
        match self.value {
            Value::Map(ref mut map) => Ok(map),
            _ => Err(self.expected("a mapping")),
        }
    }

    /// The value of a key, unless that is null.
    pub fn get(&self, key: &str) -> Option<&Node> {
        let Value::Map(map) = &self.value else { return None };
        map.get(key).filter(|node| !node.is_null())
    }

    pub fn has(&self, key: &str) -> bool {
        matches!(&self.value, Value::Map(map) if map.contains_key(key))
    }

    pub fn get_mut(&mut self, key: &str) -> Option<&mut Node> {
        let Value::Map(map) = &mut self.value else { return None };
        map.get_mut(key).filter(|node| !node.is_null())
    }

    pub fn require(&self, key: &str) -> Result<&Node, Error> {
        self.get(key).ok_or_else(|| self.at.error(format!("`{key}` is missing here; add it")))
    }

    pub fn is_set(&self, key: &str) -> Result<bool, Error> {
        self.get(key).map_or(Ok(false), Node::flag)
    }

    pub fn children_mut(&mut self) -> Vec<&mut Node> {
        match &mut self.value {
            Value::List(items) => items.iter_mut().collect(),
            Value::Map(map) => map.values_mut().collect(),
            Value::Null | Value::Text(_) => Vec::new(),
        }
    }

    /// The value at a place, or else the closest one around it.
    pub fn closest(&self, place: &Place) -> &Node {
        let mut node = self;
        for step in &place.0 {
            match node.get(step).or_else(|| node.list().ok()?.get(step.parse::<usize>().ok()?)) {
                Some(child) => node = child,
                None => break,
            }
        }
        node
    }

    /// Merges a later value into this one. Lists are joined if `appends`, but for commands and below `x-eraft`.
    pub fn merge(&mut self, later: Node, appends: bool) {
        match (&mut self.value, later.value) {
            (Value::Map(map), Value::Map(others)) if !later.replaces => {
                for (key, mut other) in others {
                    let Some(node) = map.get_mut(&key) else {
                        map.insert(key, other);
                        continue;
                    };
                    // A service may have one of these names too, but is a mapping.
                    other.replaces |= ["command", "entrypoint", "test"].contains(&key.as_str())
                        && !matches!(node.value, Value::Map(_));
                    node.merge(other, appends && key != "x-eraft");
                }
            }
            (Value::List(items), Value::List(others)) if appends && !later.replaces => items.extend(others),
            (Value::List(_) | Value::Map(_), Value::Null) if !later.replaces => {}
            (_, value) => *self = Node { value, ..later },
        }
    }

    /// Removes the values that have the tag `!reset`.
    pub fn prune(&mut self) {
        let is_kept = |node: &Node| !(node.replaces && node.is_null());
        match &mut self.value {
            Value::List(items) => items.retain(is_kept),
            Value::Map(map) => map.retain(|_, node| is_kept(node)),
            Value::Null | Value::Text(_) => {}
        }
        self.replaces = false;
        self.children_mut().into_iter().for_each(Node::prune);
    }
}
