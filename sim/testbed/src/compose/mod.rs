//! Reads Compose files as the description of a test.
//!
//! `project` makes one tree of the files. `services` translates that into a tree with the keys of a test file, whose values keep
//! their positions in the Compose files. `settings` adds `x-eraft` and the test file, and `decode` makes the description.

mod decode;
mod keys;
mod mounts;
mod node;
mod notes;
mod project;
mod services;
mod settings;
mod variables;
mod words;
mod yaml;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use eraft_testbed_core::files::shell_word;
use node::{Error, File, Node};
use project::{Loader, parent};
use serde::Deserialize;
use services::Translator;
use variables::{PROJECT_NAME, Values};

use crate::description::programs::{Invalid, ProgramTest};
use crate::description::test_file::Outline;
use crate::warnings::{Id, Warning};

/// Separates the files in the name of a test, as in `COMPOSE_FILE`.
const SEPARATOR: &str = ":";
const USUAL_STEMS: [&str; 2] = ["compose", "docker-compose"];

pub(crate) struct Composed {
    pub test: ProgramTest,
    /// What was ignored or assumed, for the user.
    pub warnings: Vec<Warning>,
    /// The names and values of the variables that the files use. The value of one that is not set is empty.
    pub variables: BTreeSet<(String, String)>,
    tree: Node,
}

fn has_extension(path: &str, extensions: &[&str]) -> bool {
    Path::new(path).extension().is_some_and(|own| extensions.iter().any(|it| own.eq_ignore_ascii_case(it)))
}

/// The name of the test that consists of these files.
pub(crate) fn name(files: &[String]) -> String {
    match files {
        [file] if !has_extension(file, &["yaml", "yml", "toml"]) => format!("{file}{SEPARATOR}"),
        _ => files.join(SEPARATOR),
    }
}

/// The Compose files in the name of a test. It has none if it is the path of a test file.
pub(crate) fn files(name: &str) -> Vec<&str> {
    if name.contains(SEPARATOR) && !Path::new(name).exists() && !has_extension(name, &["toml"]) {
        return name.split(SEPARATOR).filter(|file| !file.is_empty()).collect();
    }
    if has_extension(name, &["yaml", "yml"]) { vec![name] } else { Vec::new() }
}

/// The variables of this process.
pub(crate) fn environment() -> Values {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .collect()
}

/// The name that Compose gives to a project in a directory.
fn default_name(directory: &Path) -> String {
    let path = Path::new(".").join(directory).canonicalize().unwrap_or_default();
    let mut name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    name.retain(|it| it.is_ascii_alphanumeric() || "_-".contains(it));
    name.trim_start_matches(['_', '-']).to_owned()
}

impl Composed {
    /// Reads one or more Compose files. The directory of the first one is that of the test.
    pub fn of_files(files: &[&str], environment: Values) -> Result<Self, Error> {
        let paths: Vec<_> = files.iter().map(|file| (PathBuf::from(file), None)).collect();
        let first = &paths[0].0;
        let mut composed = Self::read(Loader::new(parent(first), environment), &paths, Path::new(""), None)?;
        // Compose takes either usual name for the override of either usual file.
        let is_usual = USUAL_STEMS.iter().any(|stem| first.file_stem() == Some(stem.as_ref()));
        let bases = if is_usual {
            USUAL_STEMS.map(|stem| first.with_file_name(stem)).into()
        } else {
            vec![first.clone()]
        };
        let others: Vec<_> = bases
            .iter()
            .flat_map(|base| ["override.yaml", "override.yml"].map(|it| base.with_extension(it)))
            .collect();
        composed.warnings.extend(others.iter().filter(|it| files.len() == 1 && it.is_file()).map(|other| {
            let (other, first) = (other.display(), first.display());
            Id::UnreadComposeFile.with(format!("{other} is not read; to merge it, use -f {first} -f {other}"))
        }));
        Ok(composed)
    }

    /// Reads the Compose files that the test file at `path` names. `test` is its own description.
    pub fn of_test_file(
        path: &str,
        test: &ProgramTest,
        outline: &Outline,
        environment: Values,
    ) -> Result<Self, Error> {
        let file = Rc::new(File { name: path.to_owned(), ..File::default() });
        let (own, root) =
            (settings::of_test_file(outline, &file), parent(path.as_ref()).join(&test.directory));
        let origins = own.sequence("compose")?.iter().map(|it| Some(&it.at));
        let paths: Vec<_> = test.compose.iter().map(|file| root.join(file)).zip(origins).collect();
        Self::read(Loader::new(&root, environment), &paths, parent(&test.compose[0]), Some(own.clone()))
    }

    fn read(
        mut loader: Loader,
        paths: &[(PathBuf, Option<&node::Position>)],
        directory: &Path,
        test_file: Option<Node>,
    ) -> Result<Self, Error> {
        let name = default_name(&loader.real(directory));
        loader.context.defaults.insert(PROJECT_NAME.into(), name);
        let scope = loader.variables(directory, &[], &Values::new())?;
        let top = loader.project(paths, directory, &scope, 0)?;
        let mut translator = Translator::new(&mut loader, &top, &scope)?;
        let (services, mut tables): (Vec<_>, Vec<_>) = translator.tables()?.into_iter().unzip();

        let is_slow = translator.start_time > ProgramTest::default().command_timeout();
        let timeout = top.at.text(humantime::format_duration(translator.start_time));
        let mut tree = top.at.map(is_slow.then_some(("command_timeout", timeout)));
        for (service, table) in services.iter().zip(&mut tables) {
            settings::extension(service, &["name"])?
                .map(|keys| settings::add_to_table(table, keys))
                .transpose()?;
        }
        let mut derives_timeout = is_slow;
        for added in settings::extension(&top, &["compose", "directory"])?.into_iter().chain(test_file) {
            derives_timeout &= added.get("command_timeout").is_none();
            settings::add(&mut tree, &mut tables, added)?;
        }
        tree.map_mut()?.insert("hosts".into(), top.at.list(tables));

        let mut test = ProgramTest::deserialize(&tree)?;
        let options: String =
            paths.iter().map(|(path, _)| format!(" -f {}", shell_word(&path.to_string_lossy()))).collect();
        for (hosts, service) in test.hosts.iter_mut().zip(translator.services(&options)?) {
            hosts.service = Some(service);
        }
        test.derives_timeout = derives_timeout;
        test.inputs = loader.files;
        let mut warnings = loader.context.notes.warnings();
        if let Some(files) = scope.get("COMPOSE_FILE").filter(|it| it.split(SEPARATOR).count() > paths.len())
        {
            warnings.push(Id::UnreadComposeFile.with(format!(
                "COMPOSE_FILE in .env is not read; to merge its files, use -f {}",
                files.replace(SEPARATOR, " -f ")
            )));
        }
        Ok(Self { test, warnings, variables: loader.context.used, tree })
    }

    /// Finds the line from which the value of a later error comes.
    pub fn locate(&self, invalid: Invalid) -> Error {
        self.tree.closest(&invalid.place).at.error(invalid.message)
    }
}

#[cfg(test)]
mod tests;
