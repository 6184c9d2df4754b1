//! A node's config file, and the commands `config check`, `show`, `set` and `example`.
//!
//! The file's keys are the long flags of `eraft serve`, so both share one definition, help text and value parser. A
//! value in the file replaces the flag's default. Environment variables take precedence over the file, and flags over
//! both.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use clap::builder::Resettable;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, Command, CommandFactory as _, FromArgMatches as _, Id};

use crate::cli::cluster::settings::{Set, changes, show, show_running};
use crate::cli::common::failure::{Failure, nearest};
use crate::cli::common::output::Output;
use crate::cli::common::tls::{CONSENTS, TlsArgs};
use crate::cli::common::values::Cluster;
use crate::cli::node::live::{check_relations, is_at_once};
use crate::cli::{Cli, LOSS_FLAGS, with_environment, with_variable};
use eraft_base::types::NodeId;
use eraft_base::untrusted::{self, excerpt};
use eraft_node::process::logging::{self, LEVELS, PARTS};
use eraft_node::process::secrets::without_secrets;
use eraft_proto::admin;

/// The flag that names the file. The file itself cannot set it.
const CONFIG: &str = "config";

/// The size limit of a config file. A file with every setting and its documentation is about 10 KB, and the TOML parser
/// needs about a hundred times a file's size in memory.
const FILE_BYTES_MAX: usize = 1 << 20;

/// The global flags that a config file may set.
const COMMON: [&str; 2] = ["log-level", "log-format"];

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum Config {
    /// Validate a config file, and report the line and the fix for any error.
    #[command(after_help = "Examples:
  eraft config check /etc/eraft.toml")]
    Check {
        /// The config file.
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Show every setting of a node and its source: environment, file or default.
    #[command(after_help = "Examples:
  eraft config show /etc/eraft.toml
  eraft config show --node 10.0.0.1:5001             the settings in effect on a running node
  eraft config show --service shard /etc/eraft.toml -o json")]
    Show {
        /// The config file. Without one, only the environment and the defaults apply.
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
        /// The node's service type.
        #[arg(long, value_name = "SERVICE", value_parser = SERVICES, default_value = SERVICES[0])]
        service: String,
        /// Show the settings of the running node at this address.
        #[arg(long, value_name = "HOST:PORT", conflicts_with = "file")]
        node: Option<Cluster>,
        #[command(flatten)]
        tls: TlsArgs,
    },
    /// Change a setting on running nodes until they restart.
    #[command(after_help = "Examples:
  eraft config set slow-request 200ms --endpoints db1:5001
  eraft config set log-level info,raft=debug --node 10.0.0.1:5001

`eraft config show --node` shows which settings apply immediately; the others need a restart. Changes are not persisted, so update
the config file too. SIGHUP reloads the file and overrides runtime changes.
Exit codes: 1 a node rejected the change, 3 a node is unreachable.")]
    Set(Set),
    /// Print an example config file with every setting, its description and its default.
    #[command(after_help = "Examples:
  eraft config example > eraft.toml
  eraft config example --service shard")]
    Example {
        /// The node's service type.
        #[arg(long, value_name = "SERVICE", value_parser = SERVICES, default_value = SERVICES[0])]
        service: String,
    },
}

/// The service types, named as in `eraft serve`.
const SERVICES: [&str; 3] = ["kv", "ctrler", "shard"];

/// Clears a clap relation between flags, such as `required_unless_present`.
const NONE: Resettable<Id> = Resettable::Reset;

/// The values in a config file, by flag name, in command-line syntax.
type Values = BTreeMap<String, String>;

/// The config file's values at startup. They are cached because the file may be a pipe, which can be read only once.
static AT_START: OnceLock<Values> = OnceLock::new();

/// Returns `command` with the values of the file that `--config` names as the defaults of `eraft serve`.
pub(crate) fn with_file(command: Command) -> Result<Command, Failure> {
    let values = in_file(&command)?;
    let command = if values.is_empty() { command } else { with_values(command, &values) };
    let _ = AT_START.set(values);
    Ok(command)
}

/// Returns the file that `--config` names.
fn file_of(command: &Command) -> Option<PathBuf> {
    let matches = command.clone().ignore_errors(true).try_get_matches().ok()?;
    let (_, node) = matches.subcommand_matches("serve")?.subcommand()?;
    node.get_one::<PathBuf>(CONFIG).cloned()
}

/// Returns the values in the `--config` file, or none if there is no such flag.
fn in_file(command: &Command) -> Result<Values, Failure> {
    file_of(command).map_or_else(|| Ok(Values::new()), |file| read(&file, command))
}

/// Returns the settings that this process's node started with.
pub(crate) fn at_start(service: &str) -> Result<Vec<Setting>, Failure> {
    let values = AT_START.get().cloned().unwrap_or_default();
    settings(with_environment(Cli::command()), &values, service, crate::cli::arguments())
}

/// Returns an error if `ERAFT_CLUSTER` overrides the config file's member list and omits some of its nodes. A node
/// with an empty data directory would then contact only the remaining members, and might bootstrap a second cluster.
pub(crate) fn check_no_node_is_hidden(service: &str) -> Result<(), Failure> {
    let Some(listed) = AT_START.get().and_then(|values| values.get("cluster")) else { return Ok(()) };
    let nodes = |list: &str| -> BTreeSet<_> {
        list.parse::<Cluster>().map(|cluster| cluster.nodes().into_values().collect()).unwrap_or_default()
    };
    let setting = at_start(service)?.into_iter().find(|it| it.name == "cluster" && it.from == "environment");
    match setting.and_then(|setting| setting.value) {
        Some(value) if !nodes(listed).is_subset(&nodes(&value)) => Err(Failure::usage(format!(
            "ERAFT_CLUSTER={value} omits nodes of cluster = \"{listed}\" in the configuration file, so this node could \
             bootstrap a second cluster; run `unset ERAFT_CLUSTER`, or pass --cluster to override the file"
        ))),
        _ => Ok(()),
    }
}

/// Returns the settings that this process's node would have if it started now.
pub(crate) fn counting(service: &str) -> Result<Vec<Setting>, Failure> {
    let command = with_environment(Cli::command());
    let values = in_file(&command)?;
    let had_values = AT_START.get().is_some_and(|before| !before.is_empty());
    // An empty file is either a pipe that was consumed at startup or a file that is being rewritten. A file with only
    // comments is not empty, and selects the defaults.
    let is_empty = |file: PathBuf| fs::metadata(file).is_ok_and(|about| about.len() == 0);
    if values.is_empty() && had_values && file_of(&command).is_some_and(is_empty) {
        return Err(Failure::usage("the configuration file is now empty"));
    }
    settings(command, &values, service, crate::cli::arguments())
}

/// Returns `command` with `values` as the defaults of a node's flags.
fn with_values(command: Command, values: &Values) -> Command {
    let stand_in = |arg: Arg| match arg.get_long().and_then(|long| values.get(long)) {
        None => arg,
        Some(value) => {
            let arg = arg.default_value(value.clone()).required(false);
            // A flag with a default always has a value, so it is not required.
            arg.required_unless_present(NONE)
        }
    };
    let of_node = move |node: Command| node.mut_args(stand_in);
    command.mut_args(stand_in).mut_subcommand("serve", |serve| serve.mut_subcommands(of_node))
}

/// The flags that a file may set, by name.
fn flags(command: &Command) -> BTreeMap<String, Arg> {
    let serve = command.find_subcommand("serve").into_iter();
    let of_nodes = serve.flat_map(Command::get_subcommands).flat_map(Command::get_arguments);
    let common =
        command.get_arguments().filter(|arg| arg.get_long().is_some_and(|long| COMMON.contains(&long)));
    let named = of_nodes.chain(common).filter_map(|arg| Some((arg.get_long()?.to_owned(), arg.clone())));
    named.filter(|(long, _)| !["help", CONFIG].contains(&long.as_str())).collect()
}

/// Reads and validates a config file.
fn read(file: &Path, command: &Command) -> Result<Values, Failure> {
    let shown = file.display();
    let text = fs::File::open(file).and_then(|file| untrusted::read_text(file, FILE_BYTES_MAX));
    let text = text.map_err(|error| match error.kind() {
        ErrorKind::FileTooLarge => {
            Failure::usage(format!("reading {shown}: {error}; check that this is the config file"))
        }
        ErrorKind::InvalidData => Failure::usage(format!("{shown} is not valid UTF-8; save it as UTF-8")),
        _ => Failure::from_io(format!("reading {shown}"), &error),
    })?;
    values(&text, command).map_err(|(line, message)| Failure::usage(format!("{shown}:{line}: {message}")))
}

/// Parses `text`. An error is a line number and a message.
fn values(text: &str, command: &Command) -> Result<Values, (usize, String)> {
    let text = text.trim_start_matches('\u{feff}');
    let table: toml::Table = toml::from_str(text).map_err(|error| {
        let line = error.span().map_or(1, |span| text[..span.start].matches('\n').count() + 1);
        let hint = text.lines().nth(line - 1).and_then(syntax_hint).unwrap_or_default();
        (line, error.message().replace('\n', " ") + &hint)
    })?;
    let known = flags(command);
    let mut values = Values::new();
    for (key, value) in table {
        let line = line_of(text, &key);
        let long = key.replace('_', "-").to_lowercase();
        let Some(flag) = known.get(&long) else {
            let hint = match nearest(&long, known.keys().map(String::as_str)) {
                Some(near) => format!("; did you mean `{near}`?"),
                None => "; `eraft config example` lists them all".to_owned(),
            };
            return Err((line, format!("there is no setting `{}`{hint}", excerpt(&key))));
        };
        let value = written(&value).ok_or_else(|| {
            (line, format!("{key}: expected a string, a number or a list of strings, as in {long} = \"…\""))
        })?;
        check(flag, &value).map_err(|reason| (line, format!("{key}: {}", untrusted::message(&reason))))?;
        if LOSS_FLAGS.contains(&long.as_str()) && value == "true" {
            let reason = "in a file, it would also accept every later loss of data";
            return Err((
                line,
                format!("{key}: {reason}; remove this line, and pass --{long} for one start"),
            ));
        }
        if values.insert(long, value).is_some() {
            return Err((line, format!("`{key}` is set twice, once with - and once with _")));
        }
    }
    Ok(values)
}

/// Suggests a fix for a line that is not valid TOML: a value that is nested too deeply, or a string without quotes.
fn syntax_hint(line: &str) -> Option<String> {
    let (key, value) = line.split_once('=')?;
    let (key, value) = (key.trim(), value.split('#').next()?.trim());
    if value.chars().filter(|character| !character.is_whitespace()).take(2).eq(['[', '[']) {
        return Some(
            "; the value is nested too deeply: expected a string, a number or a list of strings".to_owned(),
        );
    }
    let is_wrong = |value: &str| toml::from_str::<toml::Table>(&format!("value = {value}")).is_err();
    let quoted = format!("\"{}\"", value.trim_matches(['"', '\'']));
    (is_wrong(value) && !is_wrong(&quoted))
        .then(|| format!("; a string needs quotes: {} = {}", excerpt(key), excerpt(&quoted)))
}

/// Returns the line on which `key` is set.
fn line_of(text: &str, key: &str) -> usize {
    let sets = |line: &str| {
        let line = line.trim_start().trim_start_matches(['"', '\'']);
        line.strip_prefix(key)
            .is_some_and(|rest| rest.trim_start_matches(['"', '\'', ' ', '\t']).starts_with('='))
    };
    text.lines().position(sets).map_or(1, |line| line + 1)
}

/// Formats a value as it would be written on the command line.
fn written(value: &toml::Value) -> Option<String> {
    match value {
        toml::Value::String(text) => Some(text.clone()),
        toml::Value::Integer(_) | toml::Value::Float(_) | toml::Value::Boolean(_) => Some(value.to_string()),
        toml::Value::Array(parts) => {
            let parts: Option<Vec<&str>> = parts.iter().map(toml::Value::as_str).collect();
            parts.map(|parts| parts.join(","))
        }
        toml::Value::Datetime(_) | toml::Value::Table(_) => None,
    }
}

/// Returns an error if the command line would not accept this value.
fn check(flag: &Arg, value: &str) -> Result<(), String> {
    let long = flag.get_long().unwrap_or_default();
    if matches!(flag.get_action(), ArgAction::SetTrue) {
        let is_truth = ["true", "false"].contains(&value);
        return if is_truth { Ok(()) } else { Err("expected true or false".to_owned()) };
    }
    let alone = flag.clone().required(false).required_unless_present(NONE);
    let alone = alone.conflicts_with(NONE).global(false).env(None::<&str>);
    let command = Command::new("check").no_binary_name(true).arg(alone);
    match command.try_get_matches_from([format!("--{long}={value}")]) {
        Ok(_) => Ok(()),
        Err(error) => {
            if let Some(reason) = error.source() {
                return Err(reason.to_string());
            }
            let text = error.to_string().replace(&format!("'{value}'"), &format!("'{}'", excerpt(value)));
            let first = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
            Err(first.split_once(": ").map_or(first, |(_, reason)| reason).to_owned())
        }
    }
}

/// Returns a flag's default, from clap or else from its help text.
fn default_of(flag: &Arg) -> Option<String> {
    if let [default] = flag.get_default_values() {
        return Some(default.to_string_lossy().into_owned());
    }
    let help = flag.get_help()?.to_string();
    let (_, named) = help.split_once("[default: ")?;
    Some(named.split([']', ',']).next().unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" "))
}

impl Config {
    pub(crate) async fn run(self, command: Command, output: Output) -> Result<(), Failure> {
        match self {
            Config::Check { file } => {
                let values = read(&file, &command)?;
                // Ignore the environment, because an invalid variable is not an error in the file.
                let arguments = ["eraft", "serve", SERVICES[0]].map(OsString::from);
                let settings = settings(Cli::command(), &values, SERVICES[0], arguments)?;
                let about = |reason: String| Failure::usage(format!("{}: {reason}", file.display()));
                check_relations(&settings).map_err(about)?;
                let node = described(&values).map_err(|failure| about(failure.message))?;
                if let crate::cli::Command::Serve(serve) = &node.command {
                    serve.check().map_err(|failure| about(failure.message))?;
                }
                if let Some(level) = &node.log_level {
                    logging::check(level).map_err(|reason| about(format!("log-level: {reason}")))?;
                }
                let count = values.len();
                let settings = if count == 1 { "setting" } else { "settings" };
                output.line(&format!("OK: {}: {count} {settings}", file.display()))
            }
            Config::Show { node: Some(node), tls, .. } => show_running(&node, &tls, output).await,
            Config::Show { file, service, node: None, .. } => {
                let values = file.map(|file| read(&file, &command)).transpose()?.unwrap_or_default();
                let arguments = ["eraft", "serve", &service].map(OsString::from);
                let settings = settings(command, &values, &service, arguments)?;
                show(settings.iter().map(Setting::told).collect(), output)
            }
            Config::Set(set) => set.run(output).await,
            Config::Example { service } => output.bytes(example(&command, &service).as_bytes()),
        }
    }
}

/// Returns the flags of a service type, including the global flags.
fn flags_of(command: &Command, service: &str) -> Vec<Arg> {
    let node = command.find_subcommand("serve").and_then(|serve| serve.find_subcommand(service));
    let known = flags(command);
    let own = node.into_iter().flat_map(Command::get_arguments).filter_map(Arg::get_long);
    own.chain(COMMON).filter_map(|long| known.get(long).cloned()).collect()
}

/// Builds the command line that a config file describes. Required flags that the file omits get placeholder values.
fn described(values: &Values) -> Result<Cli, Failure> {
    let (command, has) = (Cli::command(), |name: &str| values.contains_key(name));
    let knows = |service: &str| {
        let flags = flags_of(&command, service);
        values.keys().all(|key| flags.iter().any(|flag| flag.get_long() == Some(key)))
    };
    let service = SERVICES.into_iter().find(|service| knows(service)).unwrap_or(SERVICES[0]);
    let mut arguments = ["eraft", "serve", service].map(str::to_owned).to_vec();
    if !has("join") {
        let cluster = values.get("cluster").and_then(|cluster| cluster.parse::<Cluster>().ok());
        let first = cluster.and_then(|cluster| cluster.nodes().into_keys().next()).unwrap_or(NodeId(1));
        let id = values.get("id").cloned().unwrap_or_else(|| first.0.to_string());
        let stand_ins = [("id", id.clone()), ("cluster", format!("{id}=127.0.0.1:1"))];
        let missing = stand_ins.iter().filter(|(name, _)| !has(name));
        arguments.extend(missing.map(|(name, value)| format!("--{name}={value}")));
    }
    if service == "shard" {
        let missing = [("gid", "1"), ("ctrlers", "127.0.0.1:1")].into_iter().filter(|(name, _)| !has(name));
        arguments.extend(missing.map(|(name, value)| format!("--{name}={value}")));
    }
    // A consent may be in the environment, where releases that do not know it ignore it.
    let with_consents =
        |node: Command| CONSENTS.into_iter().fold(node, |node, id| node.mut_arg(id, with_variable));
    let command = command.mut_subcommand("serve", |serve| serve.mut_subcommands(with_consents));
    let matches = with_values(command, values).try_get_matches_from(arguments);
    matches.and_then(|matches| Cli::from_arg_matches(&matches)).map_err(|error| Failure::from_clap(&error))
}

/// Returns the log level that a misspelled word in `filter` probably means. The logger would treat the word as a module
/// name and suppress all other output.
pub(crate) fn meant_level(filter: &str) -> Option<&'static str> {
    let is_known = |word: &str| LEVELS.contains(&word.to_lowercase().as_str()) || PARTS.contains(&word);
    let mut words = filter.split(',').map(str::trim);
    words.find_map(|word| {
        let is_name = word.contains(['=', ':', '[']) || is_known(word);
        if is_name { None } else { nearest(word, LEVELS) }
    })
}

/// A node setting and its effective value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setting {
    /// The name of its flag.
    pub name: String,
    /// The value as it would be written on the command line, if there is one.
    pub value: Option<String>,
    /// Where the value comes from.
    pub from: &'static str,
}

impl Setting {
    /// Converts the setting to its admin API form.
    pub(crate) fn told(&self) -> admin::Setting {
        let Self { name, value, from } = self.clone();
        let value = value.as_deref().map(without_secrets);
        admin::Setting { at_once: is_at_once(&name), name, value, from: from.to_owned() }
    }
}

/// Returns the settings of a node that is started with these `arguments`, and with `values` in its file.
fn settings(
    command: Command,
    values: &Values,
    service: &str,
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<Vec<Setting>, Failure> {
    let flags = flags_of(&command, service);
    let given = with_values(command, values).ignore_errors(true);
    let matches = given.try_get_matches_from(arguments).map_err(|error| Failure::from_clap(&error))?;
    let node = matches.subcommand_matches("serve").and_then(|serve| serve.subcommand_matches(service));
    let setting = |flag: &Arg| {
        let (id, long) = (flag.get_id().as_str(), flag.get_long().unwrap_or_default());
        let place = node.filter(|_| !COMMON.contains(&long)).unwrap_or(&matches);
        let raw = place.try_get_raw(id).ok().flatten().and_then(|mut values| values.next());
        let from = match place.value_source(id) {
            Some(ValueSource::CommandLine) => "flag",
            Some(ValueSource::EnvVariable) => "environment",
            _ if values.contains_key(long) => "file",
            _ => "default",
        };
        let value = match from {
            "default" => default_of(flag),
            _ => raw.map(|value| value.to_string_lossy().into_owned()),
        };
        Setting { name: long.to_owned(), value, from }
    };
    Ok(flags.iter().map(setting).collect())
}

fn example(command: &Command, service: &str) -> String {
    let mut text = format!(
        "# Node configuration. Usage: eraft serve {service} --config FILE\n\
         # Flags take precedence over environment variables (such as ERAFT_HEARTBEAT), and both over this file.\n\
         # The node reads this file at startup. SIGHUP reloads it and applies the settings that need no restart.\n"
    );
    for flag in flags_of(command, service) {
        let help = flag.get_help().map(ToString::to_string).unwrap_or_default();
        text += "\n";
        help.lines().for_each(|line| text += &format!("# {}\n", line.trim()));
        let long = flag.get_long().unwrap_or_default();
        text += &format!("# A change takes effect {}.\n", changes(is_at_once(long)));
        let value = default_of(&flag).or_else(|| {
            let names = flag.get_value_names()?;
            names.first().map(ToString::to_string)
        });
        text += &format!("# {long} = {}\n", toml::Value::from(value.unwrap_or_default()));
    }
    text
}

#[cfg(test)]
mod tests;
