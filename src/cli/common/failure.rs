//! Command failures. Each has a stable exit code and a one-line message with the operation, the cause and the fix.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;

use clap::CommandFactory as _;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use rustix::process::geteuid;

use crate::cli::Cli;
use crate::cli::common::output::command_line;
use eraft_client::Outcome;
use eraft_node::process::secrets::without_secrets;
use eraft_node::process::stderr::last_words;
use eraft_node::replica::ReplicaError;
use eraft_node::service::node::NodeError;
pub(crate) use eraft_ops::rpc::is_refusal;
use eraft_storage::StorageError;

/// The exit codes, which are the same for every command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Code {
    /// The request was rejected, or the object was not found.
    Refused = 1,
    /// The command line or an input file is invalid.
    Usage = 2,
    /// The cluster is unavailable. The operation definitely was not executed.
    Unavailable = 3,
    /// The outcome is unknown: the operation may have been executed, or may be executed later.
    Unknown = 4,
    /// Data is corrupt, or a node has failed.
    Unhealthy = 5,
    /// An internal error.
    Internal = 70,
}

/// The minimum Jaro-Winkler similarity (0 to 1) for suggesting a name. Clap uses the same threshold.
const LIKENESS_MIN: f64 = 0.7;

/// A longer word is not a typo of any name, and comparing it with all of them would be slow.
const TYPO_BYTES_MAX: usize = 256;

/// The reason why a command failed.
#[derive(Debug)]
pub(crate) struct Failure {
    pub code: Code,
    /// The one-line message, or an empty string if it was already printed.
    pub message: String,
}

impl Failure {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(Code::Usage, message)
    }

    /// Prints the message and returns the exit code.
    pub(crate) fn report(&self) -> ExitCode {
        if !self.message.is_empty() {
            // Only usage errors quote settings.
            let message =
                if self.code == Code::Usage { without_secrets(&self.message) } else { self.message.clone() };
            last_words(&eraft_base::untrusted::message(&format!("{message}{}", self.variables())));
        }
        ExitCode::from(self.code as u8)
    }

    /// For a usage error, lists the environment variables that supplied the flags in the message.
    fn variables(&self) -> String {
        if self.code != Code::Usage || self.message.contains("ERAFT_") {
            return String::new();
        }
        let words = self.message.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        let set: BTreeSet<String> = words.filter_map(variable_of).collect();
        let set: Vec<String> = set.into_iter().collect();
        if set.is_empty() { String::new() } else { format!("; set in the environment: {}", set.join(", ")) }
    }

    /// Creates a usage error from clap's message, on one line.
    pub(crate) fn from_clap(error: &clap::Error) -> Self {
        let text = error.render().to_string();
        let is_told = |line: &&str| !line.starts_with("Usage:") && !line.starts_with("For more information");
        let told = text.lines().take_while(is_told).map(str::trim);
        let told: Vec<_> = told.filter(|line| !line.is_empty()).collect();
        let told = told.join(" ").replace(" tip: ", "; ");
        let told = told.strip_prefix("error: ").unwrap_or(&told);
        if let Some(variable) = variable(error) {
            return Self::usage(format!("{told}; the value comes from {variable}"));
        }
        if asks_for_prefix(error) {
            return Self::usage(
                "unexpected argument '--prefix': this command takes one key; list keys with `eraft scan --prefix TEXT`, \
                 and delete them with `eraft delete-prefix TEXT`",
            );
        }
        let told = match told.split_once("; ") {
            Some((cause, _)) if overlooks_meant_command(error) => cause,
            _ => told,
        };
        let hint = match error.kind() {
            ErrorKind::UnknownArgument if !told.contains("; ") => {
                let usage = text.lines().find(|line| line.starts_with("Usage:"));
                commands_below().or_else(|| usage.map(|usage| usage.replacen('U', "u", 1)))
            }
            ErrorKind::InvalidSubcommand if !told.contains("; ") => {
                meant_command(error).map(|name| format!("a similar subcommand exists: '{name}'"))
            }
            ErrorKind::MissingRequiredArgument if told.ends_with(" --cluster <A,B,C>") => {
                Some("--cluster selects the group; `eraft status` shows its addresses".to_owned())
            }
            _ => None,
        };
        let hint = hint.map(|hint| format!("; {hint}")).unwrap_or_default();
        Self::usage(format!("{told}{hint}; see --help"))
    }

    /// Creates a failure from an I/O error during `action`, such as reading a file.
    pub(crate) fn from_io(action: impl std::fmt::Display, error: &std::io::Error) -> Self {
        Self::usage(format!("{action}: {error}"))
    }
}

/// Whether `get` or `delete` was given the `--prefix` of etcdctl. Clap would suggest using the flag as the key.
fn asks_for_prefix(error: &clap::Error) -> bool {
    let is_prefix = error.get(ContextKind::InvalidArg).is_some_and(|flag| flag.to_string() == "--prefix");
    error.kind() == ErrorKind::UnknownArgument
        && is_prefix
        && ["get", "delete"].contains(&named_command(&Cli::command()).get_name())
}

/// Returns the subcommand of `all` that the leading arguments select, or `all` itself if they select none.
fn named_command(all: &clap::Command) -> &clap::Command {
    let mut command = all;
    for word in std::env::args_os().skip(1) {
        let Some(below) = command.find_subcommand(word) else { break };
        command = below;
    }
    command
}

/// Returns the name that is most similar to `word`, ignoring case, if it is similar enough. A name at edit distance 1
/// always qualifies, because Jaro-Winkler alone misses typos in short words, such as `gte` for `get`.
pub(crate) fn nearest<'a>(word: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if word.len() > TYPO_BYTES_MAX {
        return None;
    }
    let word = word.to_lowercase();
    let likeness = |name| {
        let is_slip = strsim::osa_distance(&word, name) <= 1;
        strsim::jaro_winkler(&word, name) + if is_slip { 1.0 } else { 0.0 }
    };
    let best =
        names.into_iter().map(|name| (likeness(name), name)).max_by(|one, other| one.0.total_cmp(&other.0));
    best.filter(|(likeness, _)| *likeness > LIKENESS_MIN).map(|(_, name)| name)
}

/// Returns the subcommand that is most similar to a misspelled one.
fn meant_command(error: &clap::Error) -> Option<String> {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else { return None };
    let all = Cli::command();
    nearest(word, named_command(&all).get_subcommands().map(clap::Command::get_name)).map(str::to_owned)
}

/// Whether clap suggests subcommands but not the most similar one. For `gte`, it suggests `gateway` and not `get`.
fn overlooks_meant_command(error: &clap::Error) -> bool {
    let Some(ContextValue::Strings(suggested)) = error.get(ContextKind::SuggestedSubcommand) else {
        return false;
    };
    meant_command(error).is_some_and(|meant| !suggested.contains(&meant))
}

/// Lists the available subcommands if the command line omits a required one, as in `eraft serve --id 1`.
fn commands_below() -> Option<String> {
    let all = Cli::command();
    let command = named_command(&all);
    let below: Vec<&str> = command.get_subcommands().map(clap::Command::get_name).collect();
    let is_begun = command.get_name() != all.get_name() && !below.is_empty();
    is_begun.then(|| format!("`{}` needs a subcommand: {}", command.get_name(), below.join(", ")))
}

/// Returns the environment variable that supplied an invalid value. Clap's message names only the flag.
fn variable(error: &clap::Error) -> Option<String> {
    let Some(ContextValue::String(argument)) = error.get(ContextKind::InvalidArg) else { return None };
    variable_of(argument.split([' ', '=']).next()?)
}

/// Returns the environment variable of a flag such as `--timeout`, if it is set and the flag does not override it.
fn variable_of(flag: &str) -> Option<String> {
    let variable = format!("ERAFT_{}", flag.strip_prefix("--")?.replace('-', "_").to_uppercase());
    let is_given = std::env::args_os().any(|word| word.to_string_lossy().split('=').next() == Some(flag));
    (!is_given && std::env::var_os(&variable).is_some()).then_some(variable)
}

/// Converts an operation's outcome to a result. `what` names the operation, and `look` tells the user how to find out
/// whether it was executed.
pub(crate) fn outcome<T>(what: &str, outcome: Outcome<T>, look: &str) -> Result<T, Failure> {
    Ok(eraft_ops::outcome(what, outcome, look)?)
}

/// Explains why a node exited, in terms of its command-line flags.
pub(crate) fn from_node(error: &NodeError, directory: &Path) -> Failure {
    let mut failure = from_directory(error, directory);
    failure.message += match (error, failure.code) {
        (NodeError::Replica(ReplicaError::Storage(StorageError::InUse { .. })), _) => " or use another --db",
        (_, Code::Unhealthy) => "; this node has stopped serving requests",
        _ => "",
    };
    failure
}

/// Explains an error in a node's data directory and how to fix it.
pub(crate) fn from_directory(error: &NodeError, directory: &Path) -> Failure {
    let shown = directory.display();
    match error {
        NodeError::Options(_) | NodeError::Limits(_) => Failure::usage(error.to_string()),
        NodeError::Identity(reason) => Failure::usage(format!(
            "data directory {shown}: {reason}; use the --id and --cluster-id that the directory was created with, or a different --db"
        )),
        NodeError::Listen { .. } => Failure::new(
            Code::Unavailable,
            format!(
                "{error}; if another member has this address, give --cluster as ID=HOST:PORT,… with the IDs from \
                 `eraft member list`, because a list without IDs is numbered from 1; otherwise stop the process that \
                 uses the address, or change the address in --cluster on all nodes; if it is not a local address of \
                 this machine, pass --listen"
            ),
        ),
        NodeError::Replica(ReplicaError::Storage(StorageError::InUse { .. })) => {
            Failure::new(Code::Unavailable, format!("data directory {shown}: {error}; stop that process"))
        }
        NodeError::Replica(reason) => Failure::new(
            Code::Unhealthy,
            format!("data directory {shown}: {reason}{}", advice(reason, directory)),
        ),
    }
}

/// Returns the fix for a storage error, if one is known.
fn advice(reason: &ReplicaError, directory: &Path) -> String {
    match reason {
        // Running out of file descriptors can surface as any kind of error.
        reason if reason.to_string().contains("Too many open files") => {
            "; raise the limit of open files (ulimit -n, LimitNOFILE)".to_owned()
        }
        ReplicaError::Storage(StorageError::Io { reason, .. }) if reason.contains("Permission denied") => {
            let (user, quoted) = (geteuid().as_raw(), command_line([&*directory.to_string_lossy()]));
            match directory.exists() {
                true => {
                    format!("; it has files of another user, but eraft runs as user {user}; run: chown -R {user} {quoted}")
                }
                false => format!(
                    "; use a different --db, or create the directory as root: install -d -o {user} {quoted}"
                ),
            }
        }
        ReplicaError::Storage(StorageError::Corrupt { .. }) => {
            "; if the other members of the group have a majority, move the directory away and start the node with an empty one; \
             if not, restore a backup, or see `eraft data salvage --help`"
                .to_owned()
        }
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_client::Refused;
    use eraft_machine::view::ViewError;

    #[test]
    fn files_of_another_user_are_told_with_the_cure() {
        let reason = "Permission denied (os error 13)".to_owned();
        let error = NodeError::from(StorageError::Io { action: "opening LOCK".to_owned(), reason });
        let (directory, user) = (tempfile::tempdir().unwrap(), geteuid().as_raw());
        let there = directory.path().display();
        for (directory, cure) in [
            (directory.path().to_owned(), format!("chown -R {user} {there}")),
            (directory.path().join("n 1"), format!("install -d -o {user} '{there}/n 1'")),
        ] {
            let failure = from_node(&error, &directory);
            assert_eq!(failure.code, Code::Unhealthy);
            let end = format!(": {cure}; this node has stopped serving requests");
            assert!(failure.message.ends_with(&end), "{failure:?}");
        }
    }

    #[test]
    fn outcome_rewords_a_pinned_refusal() {
        let refused = Refused::new(eraft_client::ErrorCode::WrongShard, false, "the key is of another shard");
        let failure = outcome::<()>("get", Outcome::Refused(refused), "").unwrap_err();
        assert_eq!(failure.message, "get: refused: the key does not belong to the requested shard");
    }

    /// LevelDB opens its tables when they are read.
    #[test]
    fn a_read_without_free_files_is_told_with_the_cure() {
        let error = ViewError("/data/n1/stores/state/000005.ldb: Too many open files".to_owned());
        let failure = from_node(&NodeError::Replica(error.into()), Path::new("/data/n1"));
        assert!(failure.message.contains("LimitNOFILE"), "{failure:?}");
    }
}
