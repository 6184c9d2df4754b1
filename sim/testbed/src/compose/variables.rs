//! Interpolation, and the files of variables: `.env` and those under `env_file`.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::node::{Error, File, Node, Position, Value};
use super::notes::{Notes, Topic};
use super::yaml::{Budget, DEPTH_MAX};

pub(super) const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

pub(super) type Values = BTreeMap<String, String>;

/// What all files of a test share while they are read.
#[derive(Default)]
pub(super) struct Context {
    /// The environment of the command, which overrides all files.
    pub environment: Values,
    /// The variables that Compose itself defines.
    pub defaults: Values,
    /// The variables that the files have asked for. The value of one that is not set is empty.
    pub used: BTreeSet<(String, String)>,
    pub budget: Budget,
    pub notes: Notes,
}

fn split_name(text: &str) -> (&str, &str) {
    let end = text.find(|it: char| !it.is_ascii_alphanumeric() && it != '_').unwrap_or(text.len());
    text.split_at(if text.starts_with(|it: char| it.is_ascii_digit()) { 0 } else { end })
}

/// Splits the text after `${` at its closing brace. Without a matching one, that is the last one.
fn split_braces(text: &str) -> Option<(&str, &str)> {
    let mut open = 1;
    let end = text.bytes().position(|byte| {
        open += i32::from(byte == b'{') - i32::from(byte == b'}');
        open == 0
    });
    end.or_else(|| text.rfind('}')).map(|end| (&text[..end], &text[end + 1..]))
}

impl Context {
    /// The value of a variable: that of the environment, or else of the first scope that has it.
    pub fn lookup(&mut self, name: &str, scopes: &[&Values], at: &Position) -> Result<Option<String>, Error> {
        let value = self.environment.get(name).inspect(|_| self.notes.add(Topic::Environment, name, at));
        let value = value.or_else(|| scopes.iter().find_map(|scope| scope.get(name)));
        self.used.insert((name.to_owned(), value.cloned().unwrap_or_default()));
        let value = value.or(self.defaults.get(name));
        self.budget.spend(0, value.map_or(0, String::len), at)?;
        Ok(value.cloned())
    }

    pub fn interpolate(&mut self, node: &mut Node, scope: &Values) -> Result<(), Error> {
        if let Value::Text(text) = &mut node.value {
            *text = self.expand(text, &[scope], &node.at, 0)?;
        }
        node.children_mut().into_iter().try_for_each(|child| self.interpolate(child, scope))
    }

    fn expand(
        &mut self,
        mut text: &str,
        scopes: &[&Values],
        at: &Position,
        depth: usize,
    ) -> Result<String, Error> {
        if depth > DEPTH_MAX {
            return Err(
                at.error(format!("variables are nested more than {DEPTH_MAX} levels deep; nest fewer"))
            );
        }
        let mut result = String::new();
        while let Some((before, after)) = text.split_once('$') {
            result += before;
            let (inside, rest) = match after.strip_prefix('{') {
                Some(braced) => split_braces(braced).ok_or_else(|| {
                    at.error("`${` has no closing brace; add it, or write `$$` for a dollar sign")
                })?,
                None => split_name(after),
            };
            if inside.is_empty() && !after.starts_with('{') {
                result.push('$');
                text = after.strip_prefix('$').unwrap_or(after);
            } else {
                result += &self.substitute(inside, scopes, at, depth)?;
                text = rest;
            }
        }
        Ok(result + text)
    }

    /// The value of `${inside}`.
    fn substitute(
        &mut self,
        inside: &str,
        scopes: &[&Values],
        at: &Position,
        depth: usize,
    ) -> Result<String, Error> {
        let (name, rest) = split_name(inside);
        let invalid = || {
            at.error(format!(
                "Compose cannot interpolate `${{{inside}}}`; use ${{NAME}} or ${{NAME:-default}}, or write `$$` to leave \
                 the dollar sign to a shell"
            ))
        };
        if name.is_empty() {
            return Err(invalid());
        }
        let value = self.lookup(name, scopes, at)?;
        if rest.is_empty() {
            if value.is_none() {
                self.notes.add(Topic::Unset, name, at);
            }
            return Ok(value.unwrap_or_default());
        }
        let value = value.filter(|value| !(value.is_empty() && rest.starts_with(':')));
        let (operator, operand) =
            rest.strip_prefix(':').unwrap_or(rest).split_at_checked(1).ok_or_else(invalid)?;
        match (operator, value) {
            ("-" | "?", Some(value)) => Ok(value),
            ("+", None) => Ok(String::new()),
            ("-" | "+", _) => self.expand(operand, scopes, at, depth + 1),
            ("?", None) => {
                let reason = self.expand(operand, scopes, at, depth + 1)?;
                let reason = if reason.is_empty() { reason } else { format!(" ({reason})") };
                Err(at.error(format!(
                    "the variable {name} is required{reason}; set it in the environment or in .env"
                )))
            }
            _ => Err(invalid()),
        }
    }

    /// Adds the variables of a file to `values`. They can refer to those of `scope`, and to earlier ones.
    pub fn read_variables(
        &mut self,
        (text, file): (&str, &Rc<File>),
        is_raw: bool,
        scope: &Values,
        values: &mut Values,
    ) -> Result<(), Error> {
        let (mut at, mut rest) = (Position::start(file), text);
        while !rest.is_empty() {
            let (line, mut next) = rest.split_once('\n').unwrap_or((rest, ""));
            let statement = line.trim_start();
            if !statement.is_empty() && !statement.starts_with('#') {
                let statement = statement.strip_prefix("export ").unwrap_or(statement);
                let (name, written) = statement.split_once(['=', ':']).unzip();
                let name = name.unwrap_or(statement).trim();
                if name.is_empty() || !name.chars().all(|it| it.is_alphanumeric() || "_.-[]".contains(it)) {
                    return Err(at.error("this line does not set a variable; write NAME=value"));
                }
                let scopes = [scope, &*values];
                let value = match written.map(|it| (it, it.trim_start())) {
                    None => self.lookup(name, &[scope], &at)?,
                    Some((raw, _)) if is_raw => Some(raw.to_owned()),
                    Some((_, quoted)) if quoted.starts_with(['"', '\'']) => {
                        let (value, after) =
                            unquote(&rest[line.len() - quoted.len()..]).ok_or_else(|| {
                                at.error(format!("the value of {name} has an open quote; close it"))
                            })?;
                        next = after;
                        Some(if quoted.starts_with('"') {
                            self.expand(&value, &scopes, &at, 0)?
                        } else {
                            value
                        })
                    }
                    Some((_, plain)) => {
                        let plain = plain.split_once(" #").map_or(plain, |(value, _)| value);
                        Some(self.expand(plain.trim_end(), &scopes, &at, 0)?)
                    }
                };
                self.budget.spend(1, line.len(), &at)?;
                values.extend(value.map(|value| (name.to_owned(), value)));
            }
            at.line += rest[..rest.len() - next.len()].matches('\n').count();
            rest = next;
        }
        Ok(())
    }
}

/// Splits a text that begins with a quote into the value and what follows it. An escaped dollar sign becomes `$$`.
fn unquote(text: &str) -> Option<(String, &str)> {
    let (mut characters, mut value) = (text.chars(), String::new());
    let quote = characters.next()?;
    loop {
        match characters.next()? {
            end if end == quote => return Some((value, characters.as_str())),
            '\\' => match characters.next()? {
                escaped if escaped == quote => value.push(quote),
                other if quote == '\'' => value.extend(['\\', other]),
                '$' => value += "$$",
                other => match "abfnrtv\\".find(other) {
                    Some(index) => value.push(b"\x07\x08\x0c\n\r\t\x0b\\"[index].into()),
                    None => value.extend(['\\', other]),
                },
            },
            other => value.push(other),
        }
    }
}
