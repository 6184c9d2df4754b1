//! Turns the command keys of a table, and the files of its template, into the commands of a test.

use std::path::Path;
use std::sync::Arc;

use super::contents::{Contents, check_placeholders};
use super::launch::Launch;
use super::manifest::{Hosts, Invalid, Lines};
use crate::commands::{Command, Stage};
use crate::service::External;
use crate::service::runner::Launcher;

/// The prefixes of the Antithesis test composer.
const PREFIXES: [(&str, Stage); 7] = [
    ("first_", Stage::OneFirst),
    ("parallel_driver_", Stage::Parallel),
    ("serial_driver_", Stage::Serial),
    ("singleton_driver_", Stage::Singleton),
    ("anytime_", Stage::Anytime),
    ("eventually_", Stage::Eventually),
    ("finally_", Stage::Finally),
];
/// A command's name has at most this many characters of its line.
const NAME_CHARS_MAX: usize = 80;

fn name_of(line: &str) -> String {
    let line = line.split_whitespace().collect::<Vec<_>>().join(" ");
    line.char_indices().nth(NAME_CHARS_MAX).map_or(line.clone(), |(end, _)| format!("{}…", &line[..end]))
}

fn launcher(launch: Launch) -> Launcher {
    Arc::new(move |shared, output, label| launch.start(shared, [0, output, output], label))
}

/// Returns the commands of a table, and adds their launchers to `external` in the same order.
pub(super) fn commands(
    hosts: &Hosts,
    contents: &Arc<Contents>,
    directory: &Path,
    external: &mut External,
) -> Result<Vec<Command>, Invalid> {
    let mut found = Vec::new();
    for (stage, lines) in hosts.commands() {
        let all = match lines.get_ref() {
            Lines::One(line) => std::slice::from_ref(line),
            Lines::Several(all) => all,
        };
        if all.is_empty() || all.iter().any(|line| line.trim().is_empty()) {
            return Err(Invalid::at(
                lines,
                format!("`{}` is empty; give a shell command, or remove it", stage.word()),
            ));
        }
        for line in all {
            let line = check_placeholders(line, lines)?;
            found.push((
                stage,
                name_of(&line),
                Launch::of_line(&line, contents.clone(), directory, external),
            ));
        }
    }
    if let Some((place, template)) = hosts.template.as_ref().zip(contents.template.as_deref()) {
        let before = found.len();
        for file in
            contents.copies.iter().filter(|it| it.bytes.is_some() && it.path.parent() == Some(template))
        {
            let name = file.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let Some((_, stage)) = PREFIXES.iter().find(|(prefix, _)| name.starts_with(prefix)) else {
                continue;
            };
            if file.permissions & 0o100 == 0 {
                return Err(Invalid::at(
                    place,
                    format!("the template's command {name} is not executable; run chmod +x on it"),
                ));
            }
            found.push((*stage, name, Launch::of_file(&file.path, contents.clone(), external)));
        }
        if found.len() == before {
            let prefixes = PREFIXES.map(|(prefix, _)| prefix).join(", ");
            return Err(Invalid::at(
                place,
                format!("the template has no command; name a directory whose files begin with {prefixes}"),
            ));
        }
    }
    let (contents, directory) = (contents.clone(), directory.to_owned());
    let shell = move |line: &str, external: &mut External| {
        launcher(Launch::of_line(line, contents.clone(), &directory, external))
    };
    external.shells.push((hosts.name().to_owned(), Arc::new(shell)));
    let command = |(stage, name, launch): (Stage, String, Launch)| {
        external.launchers.push(launcher(launch));
        Command { role: hosts.name().to_owned(), stage, name }
    };
    Ok(found.into_iter().map(command).collect())
}
