//! Decides which real files a crash test gets without being asked, and records what else differs from the user's shell.

use std::collections::{BTreeSet, VecDeque};
use std::io::IsTerminal;
use std::path::{Component, Path, PathBuf};

use super::shell::Shell;
use crate::description::programs::ProgramTest;
use crate::programs::{can_copy, scripts, shim, words};
use crate::recording::outcome::Outcome;

/// The hosts and their shell set these themselves.
const OWN_VARIABLES: [&str; 9] = ["_", "HOME", "LANG", "OLDPWD", "PAGER", "PATH", "PWD", "SHLVL", "TERM"];
/// Loaders and interpreters read these without any command naming them.
const SEARCH_VARIABLES: [&str; 8] = [
    "CLASSPATH",
    "GEM_PATH",
    "LD_LIBRARY_PATH",
    "LD_PRELOAD",
    "NODE_PATH",
    "PERL5LIB",
    "PYTHONPATH",
    "RUBYLIB",
];

/// The amount of copied text that is searched for the names of variables.
const SOURCE_BYTES_MAX: usize = 1 << 20;

pub(super) struct Inputs {
    /// The setup, the command and the check.
    lines: String,
    /// Their words, and those of their scripts.
    words: BTreeSet<String>,
    /// The names that `--copy` already provides.
    explicit: BTreeSet<String>,
    /// Commands in an image see neither mounts nor the programs of the machine.
    has_image: bool,
    /// The entries of the working directory that are copied only because the commands name them.
    pub copies: BTreeSet<String>,
    /// The named files whose top directory cannot be copied.
    pub mounts: BTreeSet<PathBuf>,
}

/// The entry of the working directory through which a relative path leads.
fn top_of(word: &str) -> Option<&str> {
    match Path::new(word).components().find(|it| *it != Component::CurDir)? {
        Component::Normal(top) => top.to_str(),
        _ => None,
    }
}

fn is_punctuation(it: char) -> bool {
    !it.is_alphanumeric() && it != '_'
}

impl Inputs {
    pub fn new(lines: &[&str], copied: &[String], has_image: bool) -> Self {
        let lines = lines.join("\n");
        let explicit =
            copied.iter().filter_map(|it| Some(Path::new(it).file_name()?.to_str()?.to_owned())).collect();
        let named: Vec<String> =
            words(&lines).filter(|word| Path::new(word).is_file()).map(str::to_owned).collect();
        let words = scripts::words(&lines, |word| scripts::read_real(word.as_ref()));
        let mut inputs =
            Self { lines, words, explicit, has_image, copies: BTreeSet::new(), mounts: BTreeSet::new() };
        named.iter().for_each(|word| _ = inputs.add(word));
        inputs
    }

    /// Provides the real path `word`. Returns false if that changes nothing.
    fn add(&mut self, word: &str) -> bool {
        // A virtual environment works only in its own place, from which it is mounted.
        let is_provided = |top: &str| {
            self.explicit.contains(top)
                || self.copies.contains(top)
                || Path::new(top).join("pyvenv.cfg").exists()
        };
        let Some(top) = top_of(word).filter(|top| !is_provided(top)) else { return false };
        // Cargo marks its build directory like this. That directory also gets the results, so a copy would never repeat.
        let is_cache = Path::new(top).join("CACHEDIR.TAG").exists();
        if self.has_image || (!is_cache && can_copy(top.as_ref())) {
            self.copies.insert(top.to_owned())
        } else {
            self.mounts.insert(word.into())
        }
    }

    /// Provides the entries that commands have `missed`. Returns whether there was a new one.
    pub fn add_missed(&mut self, missed: &BTreeSet<String>) -> bool {
        let mut is_added = false;
        for top in missed.iter().filter(|top| Path::new(top).exists()) {
            if Path::new(top).join("pyvenv.cfg").exists() && !self.has_image {
                is_added |= self.mounts.insert(top.into());
                continue;
            }
            // Of a directory that is too large for a copy, only the named paths are mounted.
            let is_below = |word: &&String| top_of(word) == Some(top) && Path::new(word).exists();
            let mut paths: Vec<String> = self.words.iter().filter(is_below).cloned().collect();
            paths.extend(paths.is_empty().then(|| top.clone()));
            paths.iter().for_each(|path| is_added |= self.add(path));
        }
        is_added
    }

    /// The real entries that a pattern such as `*.txt` matches, and that the commands lack. A lone `*` is usually SQL or arithmetic.
    pub fn missed_by_patterns(&self) -> BTreeSet<String> {
        let patterns: Vec<_> = words(&self.lines)
            .filter_map(top_of)
            .filter(|top| *top != "*")
            .filter_map(|top| top.split_once('*'))
            .collect();
        let is_match = |name: &str| {
            patterns
                .iter()
                .any(|(start, end)| name.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)))
        };
        let is_provided = |name: &str| {
            self.copies.contains(name)
                || self.explicit.contains(name)
                || self.mounts.contains(Path::new(name))
        };
        let entries = Path::new(".").read_dir().into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|name| !name.starts_with('.') && is_match(name) && !is_provided(name)).collect()
    }

    /// Git works without the tracked files, but takes them for deleted.
    pub fn has_repository(&self) -> bool {
        self.copies.contains(".git")
    }

    /// The text of the user's own copied files, among which are the modules that no script names.
    fn copied_sources(&self) -> String {
        let mut pending: VecDeque<PathBuf> =
            self.copies.iter().chain(&self.explicit).map(PathBuf::from).collect();
        let mut text = String::new();
        while let Some(path) = pending.pop_front().filter(|_| text.len() < SOURCE_BYTES_MAX) {
            if !path.is_symlink() && !path.ends_with(".git") && !path.ends_with("node_modules") {
                pending.extend(path.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()));
                text.extend(scripts::read_real(&path).and_then(|bytes| String::from_utf8(bytes).ok()));
                text.push('\n');
            }
        }
        text
    }

    /// Compares the user's shell with what the commands of `test` have got in their `first` run. `copied` is the value of `--copy`.
    pub fn shell(&self, test: &ProgramTest, copied: &[String], first: &Outcome) -> Shell {
        let identifiers: BTreeSet<&str> =
            self.words.iter().flat_map(|word| word.split(is_punctuation)).collect();
        let is_assigned = |name: &str| {
            words(&self.lines).any(|word| word.split_once('=').is_some_and(|(assigned, _)| assigned == name))
        };
        let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        let dropped = names.filter(|name| {
            !test.hosts[0].env.contains_key(name)
                && !test.hosts[0].pass_env.contains(name)
                && !OWN_VARIABLES.contains(&name.as_str())
                && !is_assigned(name)
        });
        let (named_variables, mut optional_variables): (Vec<_>, Vec<_>) =
            dropped.partition(|name| identifiers.contains(name.as_str()));
        let sources = self.copied_sources();
        optional_variables.retain(|name| {
            (SEARCH_VARIABLES.contains(&name.as_str()) && !self.has_image)
                || sources.split(is_punctuation).any(|word| word == name)
        });
        // A virtual environment precedes the shims in the user's shell too.
        let sees_shims = !self.has_image && !self.words.iter().any(|word| word.ends_with("bin/activate"));
        let is_unasked = |file: &&String| self.copies.iter().any(|top| Path::new(file).starts_with(top));
        let input = std::io::stdin();
        Shell {
            lines: self.lines.clone(),
            directory: test.directory.clone(),
            has_failed: first.violation.is_some(),
            is_dash: !self.has_image
                && Path::new("/bin/sh").canonicalize().is_ok_and(|it| it.ends_with("dash")),
            has_input: !input.is_terminal()
                && rustix::io::ioctl_fionread(&input).is_ok_and(|bytes| bytes > 0),
            copies_directory: copied.iter().any(|it| Path::new(it) == Path::new(".")),
            missed_by_pattern: self.missed_by_patterns().pop_first(),
            changed_copies: first.crash.changed_copies.iter().filter(is_unasked).cloned().collect(),
            named_variables,
            optional_variables,
            shims: self.words.iter().filter(|_| sees_shims).filter_map(|word| shim(word)).collect(),
        }
    }
}
