//! The rules that warn of what the commands of a crash test would do differently in the user's shell.

use std::path::PathBuf;

use eraft_testbed_core::plural::count;

use crate::warnings::{Id, Warning};

/// The facts that these rules depend on. They include no variable's value.
pub(super) struct Shell {
    /// The setup, the command and the check.
    pub lines: String,
    pub directory: PathBuf,
    /// Whether the commands fail without a fault.
    pub has_failed: bool,
    pub is_dash: bool,
    /// Whether the testbed has been given data on its standard input.
    pub has_input: bool,
    /// Whether the test has `--copy .`.
    pub copies_directory: bool,
    /// A real file that a pattern matches, and that the commands lack.
    pub missed_by_pattern: Option<String>,
    /// The files that were copied without being asked for, and that the command changes.
    pub changed_copies: Vec<String>,
    /// The variables that only the shell has: those that the commands name, and those that they may read otherwise.
    pub named_variables: Vec<String>,
    pub optional_variables: Vec<String>,
    /// The shims that the shell runs, each with the program that the commands get instead.
    pub shims: Vec<(PathBuf, Option<PathBuf>)>,
}

pub(super) fn warnings(shell: &Shell) -> Vec<Warning> {
    let here = shell.directory.display();
    let has_redirection = shell.lines.lines().any(|line| line.contains("&>") && !line.contains("bash"));
    let conditional = [
        (
            shell.is_dash && has_redirection,
            Id::ShellSyntax.with("in `sh`, `&>` runs a command in the background and ignores its status; write `>FILE 2>&1`"),
        ),
        (
            shell.has_input,
            Id::DroppedInput.with("the commands do not get your standard input; put the pipe or `<FILE` inside the command"),
        ),
        (
            shell.copies_directory,
            Id::UnusualPath.with("`--copy .` makes a subdirectory with this directory's name; `cd` into it, or copy its entries"),
        ),
        (
            shell.has_failed && shell.lines.contains(&format!("{here}/")),
            Id::UnusualPath.with(format!(
                "the commands cannot write to the real {here}; use relative paths for the files that they change"
            )),
        ),
    ];
    let mut warnings = Vec::from_iter(conditional.into_iter().filter_map(|(holds, it)| holds.then_some(it)));
    warnings.extend(shell.missed_by_pattern.iter().map(|name| {
        Id::MissingFile.with(format!(
            "a pattern with `*` matches real files that the commands lack, such as {name}; `--copy` adds them"
        ))
    }));
    warnings.extend(changed_copy(&shell.changed_copies).filter(|_| !shell.has_failed));
    for (id, names) in
        [(Id::DroppedVariable, &shell.named_variables), (Id::OptionalVariable, &shell.optional_variables)]
    {
        warnings.extend(names.iter().map(|name| {
            id.with(format!(
                "the variable {name} is set in your shell, but not for the commands; `--env {name}` passes it"
            ))
        }));
    }
    warnings.extend(shell.shims.iter().map(|(shim, other)| {
        let other = other.as_ref().map_or_else(|| "no such program".to_owned(), |it| it.display().to_string());
        Id::OtherProgram.with(format!(
            "your shell runs the shim {}, but the commands get {other}; put the directory of the real program into PATH, as `pyenv which` or its equivalent prints it",
            shim.display()
        ))
    }));
    warnings
}

/// A file that is left over from a real run of the command already has what a crash could lose.
fn changed_copy(files: &[String]) -> Option<Warning> {
    let (first, others) = files.split_first()?;
    let others = match others.len() as u64 {
        0 => String::new(),
        more => format!(" and {}", count(more, "other file")),
    };
    Some(Id::ChangedCopy.with(format!(
        "the command changes {first}{others}, copied from the real directory; if an earlier run has left it, it can \
         hide a bug; if it is an input, confirm the copy with --copy"
    )))
}
