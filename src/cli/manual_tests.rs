//! Checks that every command and flag of `eraft` that the manual shows exists.

use std::path::{Path, PathBuf};

use clap::{Command, CommandFactory as _};

use super::Cli;

/// The words at which a shell command ends, or passes the rest to another program.
const ENDS: [&str; 8] = ["|", "||", "&&", "&", "#", ">", "<", "--"];

fn pages_below(path: &Path) -> Vec<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| pages_below(&entry.unwrap().path())).collect(),
        Err(_) if path.extension().is_some_and(|extension| extension == "md") => vec![path.to_owned()],
        Err(_) => Vec::new(),
    }
}

/// Returns the lines of the shell blocks in `page`, and its inline code.
fn code_in(page: &str) -> Vec<String> {
    let mut code = Vec::new();
    for (index, part) in page.split("```").enumerate() {
        if index % 2 == 0 {
            code.extend(part.split('`').skip(1).step_by(2).map(str::to_owned));
        } else if let Some(script) = part.strip_prefix("sh\n") {
            code.extend(script.replace("\\\n", " ").lines().map(str::to_owned));
        }
    }
    code
}

/// Returns the first word of `arguments` that should be a subcommand or a flag of `command`, and is none.
fn unknown_word<'a>(mut command: &Command, arguments: &'a str) -> Option<&'a str> {
    let mut may_descend = true;
    for word in arguments.split_whitespace().take_while(|word| !ENDS.contains(word)) {
        let is_name = word.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
        if let Some(flag) = word.strip_prefix("--") {
            let name = flag.split(['=', ')', ';', ']']).next();
            // A page may show a flag of the subcommands without one.
            let mut commands = std::iter::once(command).chain(command.get_subcommands());
            if !commands.any(|it| it.get_arguments().any(|argument| argument.get_long() == name)) {
                return Some(word);
            }
            may_descend = false;
        } else if may_descend && command.has_subcommands() && !word.starts_with('-') {
            match command.find_subcommand(word) {
                Some(subcommand) => command = subcommand,
                None if is_name => return Some(word),
                // A placeholder stands for any subcommand.
                None => return None,
            }
        }
    }
    None
}

fn eraft() -> Command {
    let mut command = Cli::command();
    command.build();
    command
}

#[test]
fn manual_shows_only_commands_and_flags_that_exist() {
    let (root, eraft) = (Path::new(env!("CARGO_MANIFEST_DIR")), eraft());
    let pages =
        ["docs", "README.md", "README_cn.md", "CHANGELOG.md"].map(|name| pages_below(&root.join(name)));
    let (mut checked, mut wrong) = (0, Vec::new());
    for page in pages.concat() {
        for line in code_in(&std::fs::read_to_string(&page).unwrap()) {
            let Some(arguments) = line.trim_start().strip_prefix("eraft ") else { continue };
            checked += 1;
            wrong.extend(
                unknown_word(&eraft, arguments).map(|word| format!("{}: {word} in {line}", page.display())),
            );
        }
    }
    assert!(checked > 300 && wrong.is_empty(), "{checked} command lines: {wrong:#?}");
}

#[test]
fn unknown_word_finds_a_misspelt_subcommand_or_flag() {
    let eraft = eraft();
    assert_eq!(unknown_word(&eraft, "backup safe DIR"), Some("safe"));
    assert_eq!(unknown_word(&eraft, "put key value --ttl 1s --leese ID"), Some("--leese"));
    assert_eq!(unknown_word(&eraft, "lock job --ttl 1s -- make --quiet"), None);
}
