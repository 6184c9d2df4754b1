//! Reads YAML into a tree, with aliases and merge keys expanded.
//!
//! It uses the parser of serde-saphyr, but not its deserializer, which infers the types of scalars in a tree. That would turn
//! `VERSION: 1.10` into `1.1` and `MASK: 0x1F` into `31`, whereas programs must get such values as they are written.

use std::collections::BTreeMap;
use std::rc::Rc;

use granit_parser::{Event, Marker, Parser, ScalarStyle, StrInput, Tag};

use super::node::{Error, File, Map, Node, Position, Value};

const VALUES_MAX: usize = 100_000;
const TEXT_BYTES_MAX: usize = 16 << 20;
pub(super) const DEPTH_MAX: usize = 64;

/// What all files of a test have expanded to so far.
#[derive(Default)]
pub(super) struct Budget {
    values: usize,
    bytes: usize,
}

impl Budget {
    pub fn spend(&mut self, values: usize, bytes: usize, at: &Position) -> Result<(), Error> {
        (self.values, self.bytes) = (self.values + values, self.bytes + bytes);
        if self.values > VALUES_MAX || self.bytes > TEXT_BYTES_MAX {
            return Err(at.error(format!(
                "the files expand to more than {VALUES_MAX} values or {} MiB of text; use fewer nested aliases, variables \
                 or `extends`",
                TEXT_BYTES_MAX >> 20
            )));
        }
        Ok(())
    }

    fn spend_value(&mut self, bytes: usize, depth: usize, at: &Position) -> Result<(), Error> {
        if depth > DEPTH_MAX {
            return Err(at.error(format!("values are nested more than {DEPTH_MAX} levels deep; nest fewer")));
        }
        self.spend(1, bytes, at)
    }

    /// Accounts for a copy of `node` at the given depth.
    pub fn spend_copy(&mut self, node: &Node, depth: usize, at: &Position) -> Result<(), Error> {
        self.spend_value(if let Value::Text(text) = &node.value { text.len() } else { 0 }, depth, at)?;
        match &node.value {
            Value::List(items) => items.iter().try_for_each(|item| self.spend_copy(item, depth + 1, at)),
            Value::Map(map) => map.iter().try_for_each(|(key, value)| {
                self.spend(0, key.len(), at)?;
                self.spend_copy(value, depth + 1, at)
            }),
            Value::Null | Value::Text(_) => Ok(()),
        }
    }
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    file: &'a Rc<File>,
    anchors: BTreeMap<usize, Node>,
    budget: &'a mut Budget,
}

/// The documents of a file.
pub(super) fn parse(text: &str, file: &Rc<File>, budget: &mut Budget) -> Result<Vec<Node>, Error> {
    let mut reader = Reader { parser: Parser::new_from_str(text), file, anchors: BTreeMap::new(), budget };
    std::iter::from_fn(|| reader.node(0).transpose()).collect()
}

impl Reader<'_> {
    fn position(&self, marker: &Marker) -> Position {
        Position { file: self.file.clone(), line: marker.line(), column: marker.col() + 1 }
    }

    /// The next value, unless its list, mapping or file ends.
    fn node(&mut self, depth: usize) -> Result<Option<Node>, Error> {
        loop {
            let Some(event) = self.parser.next() else { return Ok(None) };
            let (event, span) = event.map_err(|error| {
                self.position(error.marker()).error(format!("invalid YAML: {}", error.info()))
            })?;
            let at = self.position(&span.start);
            let (value, anchor, tag) = match event {
                Event::SequenceEnd { .. } | Event::MappingEnd { .. } => return Ok(None),
                Event::Alias { anchor_id, .. } => {
                    let message = "this alias is inside the value that it names; move it out";
                    let node = self.anchors.get(&anchor_id).ok_or_else(|| at.error(message))?;
                    self.budget.spend_copy(node, depth, &at)?;
                    return Ok(Some(Node { at, ..node.clone() }));
                }
                Event::Scalar { value, style, anchor_id, tag, .. } => {
                    self.budget.spend_value(value.len(), depth, &at)?;
                    let is_null = matches!(style, ScalarStyle::Plain { .. })
                        && ["", "~", "null", "Null", "NULL"].contains(&&*value)
                        && tag.as_deref().and_then(Tag::core_suffix) != Some("str");
                    (if is_null { Value::Null } else { Value::Text(value.into_owned()) }, anchor_id, tag)
                }
                Event::SequenceStart { anchor_id, tag, .. } => {
                    self.budget.spend_value(0, depth, &at)?;
                    let items = std::iter::from_fn(|| self.node(depth + 1).transpose());
                    (Value::List(items.collect::<Result<_, _>>()?), anchor_id, tag)
                }
                Event::MappingStart { anchor_id, tag, .. } => {
                    self.budget.spend_value(0, depth, &at)?;
                    (Value::Map(self.mapping(depth + 1)?), anchor_id, tag)
                }
                _ => continue,
            };
            let node = match tag.as_deref().map(|tag| (tag.handle(), tag.suffix())) {
                Some(("!", "reset")) => Node { value: Value::Null, at, replaces: true },
                Some(("!", "override")) => Node { value, at, replaces: true },
                Some(("!", other)) => {
                    return Err(at.error(format!(
                        "`!{other}` is not a tag of Compose; quote the value if it is text"
                    )));
                }
                _ => at.node(value),
            };
            if anchor != 0 {
                self.budget.spend_copy(&node, depth, &node.at)?;
                self.anchors.insert(anchor, node.clone());
            }
            return Ok(Some(node));
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<Map, Error> {
        let (mut map, mut inherited) = (Map::new(), Vec::new());
        while let Some(key) = self.node(depth)? {
            let name = key.text()?;
            let value = self.node(depth)?.unwrap_or_else(|| key.at.node(Value::Null));
            let value = Node { at: key.at.clone(), ..value };
            if name == "<<" {
                inherited.extend_from_slice(value.items());
            } else if let Some(first) = map.insert(name.to_owned(), value) {
                return Err(key
                    .at
                    .error(format!("`{name}` is already in line {}; remove one", first.at.line)));
            }
        }
        for mut other in inherited {
            for (name, value) in std::mem::take(other.map_mut()?) {
                map.entry(name).or_insert(value);
            }
        }
        Ok(map)
    }
}
