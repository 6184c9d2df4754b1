//! Keeps the manual's pages of commands, test file keys and warnings in step with the code.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;

use clap::{Arg, CommandFactory};
use serde::de::{self, DeserializeOwned, Visitor};

use crate::description::programs::{Hosts, ProgramTest};
use crate::warnings::{Excuse, Id, Scope, Strictness};

const COMMANDS_PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/testbed/CLI.md");
const KEYS_PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/testbed/TEST_FILE.md");
const WARNINGS_PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/testbed/WARNINGS.md");
const ARGUMENTS_HEADER: &str = "| Argument | Meaning |\n";

/// The text from a heading of the second level to the next one.
fn section(page: &str, heading: &str) -> Range<usize> {
    let start = page.find(&format!("\n## {heading}\n")).unwrap_or_else(|| panic!("add `## {heading}`")) + 1;
    start..page[start..].find("\n## ").map_or(page.len(), |length| start + length)
}

fn row(argument: &Arg) -> String {
    let takes_value = argument.get_action().takes_values();
    let choices: Vec<_> = argument.get_possible_values().iter().map(|it| it.get_name().to_owned()).collect();
    let value = match argument.get_value_names() {
        _ if !choices.is_empty() => choices.join("|"),
        Some([name, ..]) => name.to_string(),
        _ => argument.get_id().as_str().to_uppercase(),
    };
    let short = argument.get_short().map(|it| format!("-{it},"));
    let long = argument.get_long().map(|it| format!("--{it}"));
    let name =
        [short, long, takes_value.then_some(value)].into_iter().flatten().collect::<Vec<_>>().join(" ");
    let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
    let default = argument.get_default_values().first().filter(|_| takes_value);
    let default = default.map(|it| format!(" The default is `{}`.", it.display())).unwrap_or_default();
    let [name, help] = [name, help].map(|cell| cell.replace('|', "\\|"));
    format!("| `{name}` | {}.{default} |\n", help.trim_end_matches('.'))
}

/// With `WRITE_DOCS=1`, the test regenerates the tables instead of checking them.
#[test]
fn commands_page_lists_every_command_and_argument() {
    let (of_programs, of_rust_tests) = (super::programs::parser(), super::Command::command());
    let only_in_rust =
        of_rust_tests.get_subcommands().filter(|it| of_programs.find_subcommand(it.get_name()).is_none());
    let commands: Vec<_> = of_programs.get_subcommands().chain(only_in_rust).collect();
    let stored = fs::read_to_string(COMMANDS_PAGE).unwrap();
    let headings: BTreeSet<_> = stored.lines().filter_map(|line| line.strip_prefix("## ")).collect();
    assert_eq!(headings, commands.iter().map(|it| it.get_name()).collect(), "each command needs a section");

    let mut page = stored.clone();
    for command in commands {
        let section = section(&page, command.get_name());
        let header = page[section.clone()].find(ARGUMENTS_HEADER);
        let header = header.unwrap_or_else(|| panic!("end `## {command}` with {ARGUMENTS_HEADER}"));
        let options = command.get_arguments().filter(|it| !it.is_positional());
        let rows: String = command.get_positionals().chain(options).map(row).collect();
        page.replace_range(
            section.start + header..section.end,
            &format!("{ARGUMENTS_HEADER}|---|---|\n{rows}"),
        );
    }
    check_or_write(COMMANDS_PAGE, &stored, &page);
}

#[test]
fn warnings_page_lists_the_catalogue() {
    let stored = fs::read_to_string(WARNINGS_PAGE).unwrap();
    let mut page = stored[..section(&stored, "Catalogue").start].to_owned();
    page += "## Catalogue\n\n| ID | Default | Denied by | Meaning |\n|---|---|---|---|\n";
    for entry in Id::ALL.iter().map(|id| id.entry()) {
        let level = format!("{:?}", entry.severity).to_lowercase();
        let scope = if entry.scope == Scope::EveryRun { ", if every run has it" } else { "" };
        let options = match entry.strictness {
            Strictness::Lenient => "",
            Strictness::FailOnWarnings => "W",
            Strictness::Strict => "W, U",
        };
        page += &format!(
            "| `{}` | {level}{scope} | {options} | {} |\n",
            entry.name,
            entry.help.replace('|', "\\|")
        );
    }
    check_or_write(WARNINGS_PAGE, &stored, &page);
}

#[test]
fn warnings_page_lists_the_excuses() {
    let page = fs::read_to_string(WARNINGS_PAGE).unwrap();
    for (heading, is_routine) in [("Excused failures", false), ("Routine tolerances", true)] {
        let rows = page[section(&page, heading)].lines();
        let listed: Vec<_> = rows.filter_map(|row| row.strip_prefix("| `")?.split('`').next()).collect();
        let known = Excuse::ALL.iter().filter(|it| it.is_routine() == is_routine).map(|it| it.name());
        assert_eq!(listed, known.collect::<Vec<_>>(), "update `## {heading}` in {WARNINGS_PAGE}");
    }
}

fn check_or_write(path: &str, stored: &str, page: &str) {
    if std::env::var_os("WRITE_DOCS").is_some() {
        fs::write(path, page).unwrap();
    } else {
        let fix = "WRITE_DOCS=1 cargo test -p eraft-testbed --features programs --lib manual";
        page.lines().zip(stored.lines()).for_each(|(new, old)| assert_eq!(old, new, "{fix}"));
        assert_eq!(stored.len(), page.len(), "{fix}");
    }
}

/// A deserializer that only records the keys that a struct accepts.
struct Keys<'a>(&'a mut BTreeSet<&'static str>);

impl<'de> de::Deserializer<'de> for Keys<'_> {
    type Error = de::value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("there is no data"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        self.0.extend(fields);
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct newtype_struct
        seq tuple tuple_struct map enum identifier ignored_any
    }
}

fn keys<T: DeserializeOwned>() -> BTreeSet<&'static str> {
    let mut keys = BTreeSet::new();
    let _ = T::deserialize(Keys(&mut keys));
    keys
}

#[test]
fn test_file_page_lists_every_key() {
    let page = fs::read_to_string(KEYS_PAGE).unwrap();
    for (heading, accepted) in [("Settings", keys::<ProgramTest>()), ("Hosts", keys::<Hosts>())] {
        let tables = page[section(&page, heading)].split("\n\n").filter(|it| it.starts_with("| Key |"));
        let listed: BTreeSet<_> = tables
            .flat_map(str::lines)
            .filter_map(|row| row.strip_prefix("| `")?.split('`').next())
            .collect();
        let differing: Vec<_> = listed.symmetric_difference(&accepted).collect();
        assert!(
            differing.is_empty(),
            "add or remove the rows {differing:?} under `## {heading}` in {KEYS_PAGE}"
        );
    }
}
