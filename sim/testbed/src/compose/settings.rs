//! Adds the keys under `x-eraft`, and those of a test file, to the translated services.

use std::rc::Rc;

use super::mounts::bind_source;
use super::node::{Error, File, Node, Position, Value};
use crate::description::test_file::{Outline, Shape};

/// The lists of a table that are extended. All others are replaced.
const EXTENDED: [&str; 5] = ["aliases", "group_add", "post_start", "tmpfs", "volumes"];

/// The tree of a test file.
pub(super) fn of_test_file(outline: &Outline, file: &Rc<File>) -> Node {
    let at = Position { file: file.clone(), line: outline.line, column: outline.column };
    match &outline.shape {
        Shape::Scalar(text) => at.text(text),
        Shape::List(items) => at.list(items.iter().map(|item| of_test_file(item, file))),
        Shape::Table(entries) => at.map(entries.iter().map(|(key, value)| (key, of_test_file(value, file)))),
    }
}

/// The `x-eraft` of a service or of the whole file, with real paths that begin in the directory of the test.
pub(super) fn extension(parent: &Node, forbidden: &[&str]) -> Result<Option<Node>, Error> {
    let Some(mut keys) = parent.get("x-eraft").cloned() else { return Ok(None) };
    if let Some((key, node)) = keys.entries()?.into_iter().find(|(key, _)| forbidden.contains(key)) {
        return Err(node.at.error(format!("`{key}` cannot be set under this `x-eraft`; remove it")));
    }
    rebase(&mut keys);
    Ok(Some(keys))
}

fn rebase(table: &mut Node) {
    let Value::Map(keys) = &mut table.value else { return };
    for (key, node) in keys {
        let is_list = node.list().is_ok();
        for item in if is_list { node.children_mut() } else { vec![node] } {
            match (key.as_str(), item.text()) {
                ("hosts" | "clients", _) => rebase(item),
                ("copy" | "mounts" | "template", Ok(path)) => {
                    *item = item.at.text(item.at.path(path).display())
                }
                ("volumes", Ok(text)) if text.starts_with('.') => {
                    *item = item.at.text(bind_source(&item.at.file.directory.join(text)));
                }
                _ => {}
            }
        }
    }
}

pub(super) fn add_to_table(table: &mut Node, mut keys: Node) -> Result<(), Error> {
    for (key, node) in keys.map_mut()? {
        node.replaces = matches!(node.value, Value::List(_)) && !EXTENDED.contains(&key.as_str());
    }
    table.merge(keys, true);
    Ok(())
}

/// Adds settings to a test. Each of their `hosts` extends the service with its name, or is a further table.
pub(super) fn add(test: &mut Node, tables: &mut Vec<Node>, mut settings: Node) -> Result<(), Error> {
    let known = tables.len();
    if let Some(hosts) = settings.map_mut()?.remove("hosts") {
        for keys in hosts.list()? {
            let name = keys.get("name").map(Node::text).transpose()?;
            let is_named = |table: &&mut Node| table.get("name").and_then(|it| it.text().ok()) == name;
            match tables[..known].iter_mut().find(is_named) {
                Some(table) => add_to_table(table, keys.clone())?,
                None => tables.push(keys.clone()),
            }
        }
    }
    test.merge(settings, false);
    Ok(())
}
