//! Formats the notes that follow the flags in `--help`, and implements `man`, which generates man pages from the clap
//! definitions.

use std::io;
use std::path::Path;

use clap::Command;
use clap::builder::Resettable;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

/// Joins the lines of each sentence in the `after_help` text of `command` and its subcommands, so that clap can wrap it
/// to the terminal's width. Indented examples are left unchanged.
pub(crate) fn with_whole_sentences(command: Command) -> Command {
    let command = match command.get_after_help().map(|help| whole_sentences(&help.to_string())) {
        Some(help) => command.after_help(help),
        None => command,
    };
    command.mut_subcommands(with_whole_sentences)
}

fn whole_sentences(help: &str) -> String {
    let is_text = |line: &str| !line.is_empty() && !line.starts_with(' ');
    let mut lines: Vec<String> = Vec::new();
    for line in help.lines() {
        let goes_on = |last: &&mut String| is_text(last) && !last.ends_with(['.', ':', '…']) && is_text(line);
        match lines.last_mut().filter(goes_on) {
            Some(last) => *last += &format!(" {line}"),
            None => lines.push(line.to_owned()),
        }
    }
    lines.join("\n")
}

/// Writes man pages for `command` and all its subcommands into `directory`, creating the directory if necessary.
pub(crate) fn write_pages(command: Command, directory: &Path) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    let mut command = command.disable_help_subcommand(true);
    command.build();
    write_page(&command, directory)
}

fn write_page(command: &Command, directory: &Path) -> io::Result<()> {
    for below in command.get_subcommands().filter(|below| !below.is_hide_set()) {
        write_page(below, directory)?;
    }
    let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let page = Man::new(command.clone().after_help(Resettable::Reset));
    let mut text = Vec::new();
    page.render(&mut text)?;
    if !examples.is_empty() {
        let mut section = Roff::new();
        section.control("SH", ["EXAMPLES"]);
        for line in examples.trim_start_matches("Examples:\n").lines() {
            match line {
                "" => section.control("PP", []),
                // An example stays one line.
                line if line.starts_with(' ') => {
                    section.control("nf", []).text([roman(line)]).control("fi", [])
                }
                sentence => section.text([roman(sentence)]),
            };
        }
        section.to_writer(&mut text)?;
    }
    std::fs::write(directory.join(page.get_filename()), text)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::{Cli, with_environment};

    #[test]
    fn every_command_has_a_page_with_its_flags_and_examples() {
        let directory = tempfile::tempdir().unwrap();
        let pages = directory.path().join("man1");
        write_pages(with_environment(Cli::command()), &pages).unwrap();
        let read = |name: &str| std::fs::read_to_string(pages.join(name)).unwrap();
        assert!(read("eraft.1").contains("eraft\\-put(1)"));
        let page = read("eraft-serve-kv.1");
        assert!(page.contains("ERAFT_DRAIN"), "{page}");
        let example = page.lines().find(|line| line.contains("127.0.0.1:5001")).unwrap();
        assert_eq!(example.trim(), "eraft serve kv \\-\\-id 1 \\-\\-cluster 127.0.0.1:5001");
    }

    #[test]
    fn only_sentences_are_joined() {
        let help =
            "Examples:\n  eraft one\n  eraft two\n\nThis continues\nhere. Another one.\nExit codes: 1,\n3.";
        let whole =
            "Examples:\n  eraft one\n  eraft two\n\nThis continues here. Another one.\nExit codes: 1, 3.";
        assert_eq!(whole_sentences(help), whole);
    }

    /// Returns the Markdown files in `directory` and its subdirectories.
    fn markdown_files(directory: &Path) -> Vec<std::path::PathBuf> {
        let mut files = Vec::new();
        for entry in std::fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                files.extend(markdown_files(&path));
            } else if path.extension().is_some_and(|extension| extension == "md") {
                files.push(path);
            }
        }
        files
    }

    #[test]
    fn every_command_that_the_documentation_names_exists() {
        let cli = Cli::command();
        let mut found = 0;
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        for page in ["docs", "results"].into_iter().flat_map(|folder| markdown_files(&root.join(folder))) {
            let text = std::fs::read_to_string(&page).unwrap();
            for named in text.split("`eraft ").skip(1).filter_map(|rest| rest.split('`').next()) {
                let mut command = &cli;
                for word in named.split_whitespace() {
                    // The words after the last subcommand are its arguments.
                    let is_name = word.bytes().all(|byte| byte.is_ascii_lowercase());
                    if !is_name || !command.has_subcommands() {
                        break;
                    }
                    let below = command.find_subcommand(word);
                    command = below.unwrap_or_else(|| panic!("{}: no `eraft {named}`", page.display()));
                }
                found += 1;
            }
        }
        assert!(found > 50, "the pages name {found} commands");
    }
}
