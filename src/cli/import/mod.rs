//! `import`: writes the keys in a file from `eraft export`, etcd or Redis to the cluster.
//!
//! Every key and value arrives byte for byte, or the command fails and names the key.
//!
//! | File | Purpose |
//! |---|---|
//! | `input.rs` | text encodings, and recognizing files of the wrong kind |
//! | `json.rs`, `forms.rs` | streaming the JSON structure of each format |
//! | `records.rs`, `strings.rs` | converting one JSON object to a key and a value |
//! | `limits.rs` | the size limits of the cluster |

mod forms;
mod input;
mod json;
mod limits;
mod records;
mod strings;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{ArgMatches, Command};
use tokio::sync::mpsc;

use super::client::ClientArgs;
use super::failure::{Code, Failure};
use super::output::{Output, command_line, note};
use super::values::{on_a_line, shown};
use crate::ops::loader::Loader;
use forms::{Event, Options};
use limits::Sizes;
use records::Record;

/// The maximum number of parsed records that wait to be written.
const RECORDS_MAX: usize = 16;
/// The maximum size of one record in the input. The largest value fits even if every byte is a six-character escape.
const RECORD_BYTES_MAX: u64 = 64 << 20;
/// A dry run prints this many errors and only counts the rest.
const ERRORS_SHOWN_MAX: u64 = 100;

/// The format of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Form {
    /// JSON Lines, as printed by `eraft export` and `eraft scan -o json`.
    Eraft,
    /// The output of `etcdctl get --prefix "" -w json`.
    Etcd,
    /// Objects with key, type and value, as printed by redis-dump and hdt3213/rdb.
    Redis,
    /// The output of `rdb --command json` from redis-rdb-tools, with one object per database.
    Rdbtools,
}

impl Form {
    /// The arguments that select this format, for appending to a suggested command.
    fn flag(self) -> &'static str {
        match self {
            Self::Eraft => "",
            Self::Etcd => " --from etcd",
            Self::Redis => " --from redis",
            Self::Rdbtools => " --from rdbtools",
        }
    }
}

/// How a Redis dump represents bytes as JSON strings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Escape {
    /// Each character is one byte, as printed by `rdb --escape raw`. This preserves binary data.
    Raw,
    /// Strings are plain text, even if they contain U+FFFD or sequences such as \xFF.
    None,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Import {
    /// The file to import, or - for standard input.
    file: PathBuf,
    /// The format of the file.
    #[arg(long, value_enum, value_name = "FORM", default_value = "eraft")]
    from: Form,
    /// How a Redis dump represents bytes. By default, strings that the dump tool may have altered are rejected.
    #[arg(long, value_enum, value_name = "MODE")]
    escape: Option<Escape>,
    /// Skip Redis lists, sets and hashes instead of failing. eraft stores only byte strings.
    #[arg(long)]
    strings_only: bool,
    /// Accept an etcd dump that lacks some keys (etcdctl --limit) or has no values (etcdctl --keys-only).
    #[arg(long)]
    allow_partial: bool,
    /// Accept empty input, which otherwise is taken as a sign that the command producing it failed.
    #[arg(long)]
    allow_empty: bool,
    /// Report all errors in the file without writing anything. If a cluster is given, also check its size limits.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    destination: Destination,
}

/// The cluster to import into. Only a dry run may omit it.
#[derive(Clone, Debug)]
struct Destination(Option<ClientArgs>);

impl clap::Args for Destination {
    fn augment_args(command: Command) -> Command {
        ClientArgs::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        ClientArgs::augment_args_for_update(command)
    }
}

impl clap::FromArgMatches for Destination {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        // The derived parser has already removed `--dry-run` from `matches`, so `run` checks for it.
        match ClientArgs::from_arg_matches(matches) {
            Err(error) if error.kind() == ErrorKind::MissingRequiredArgument => Ok(Self(None)),
            client => client.map(|client| Self(Some(client))),
        }
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// The state of an import or dry run in progress.
struct Run {
    /// The start of every error message.
    prefix: String,
    strings_only: bool,
    /// `None` in a dry run.
    loader: Option<Loader>,
    /// Larger records are rejected without being sent.
    limits: Sizes,
    /// The largest sizes that the cluster is known to accept.
    accepted: Sizes,
    largest: Sizes,
    read: u64,
    left_out: u64,
    expiring: u64,
    ignored_fields: Vec<String>,
}

impl Import {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let client = self.destination.0.as_ref();
        if client.is_none() && !self.dry_run {
            return Err(Failure::usage(
                "import: no cluster given; pass --ctrlers <A,B,C> (or ERAFT_CTRLERS), or --cluster <A,B,C> for a single group",
            ));
        }
        if self.escape.is_some() && !matches!(self.from, Form::Redis | Form::Rdbtools) {
            return Err(Failure::usage("import: --escape requires --from redis or --from rdbtools"));
        }
        let (prefix, file, input) = self.open()?;
        let loader =
            client.filter(|_| !self.dry_run).map(ClientArgs::connect).transpose()?.as_ref().map(Loader::new);
        let cluster_limits = match client {
            Some(client) => limits::of_cluster(client).await,
            None => Err("no cluster was given".to_owned()),
        };
        let known = cluster_limits.as_ref().ok().copied();
        let mut run = Run {
            prefix,
            strings_only: self.strings_only,
            loader,
            // In a real import the leader decides, and its limit may be higher than that of other nodes.
            limits: known.filter(|_| self.dry_run).unwrap_or(Sizes::CEILING),
            accepted: known.unwrap_or_default(),
            largest: Sizes::default(),
            read: 0,
            left_out: 0,
            expiring: 0,
            ignored_fields: Vec::new(),
        };
        let options = Options {
            form: self.from,
            escape: self.escape,
            allow_empty: self.allow_empty,
            allow_partial: self.allow_partial,
            keep_going: self.dry_run,
            record_bytes_max: RECORD_BYTES_MAX,
            file,
        };
        run.process(input, options).await?;
        if let (true, Err(reason)) = (self.dry_run, cluster_limits) {
            let Sizes { key, value } = run.largest;
            note(&format!(
                "the cluster's size limits were not checked ({reason}); the largest key has {key} bytes and the largest \
                 value {value} bytes"
            ));
        }
        run.report(output)
    }

    /// Opens the input. Also returns the prefix for error messages, and the input's name for suggested commands.
    fn open(&self) -> Result<(String, String, Box<dyn Read + Send>), Failure> {
        if self.file.as_os_str() == "-" {
            return Ok(("import: standard input".to_owned(), "FILE".to_owned(), Box::new(io::stdin())));
        }
        let name = on_a_line(self.file.as_os_str().as_encoded_bytes());
        let (prefix, quoted) = (format!("import: {name}"), command_line([&name[..]]));
        if self.file.is_dir() {
            return Err(Failure::usage(format!(
                "{prefix}: this is a directory; if it holds eraft backups, run: eraft backup restore {quoted}"
            )));
        }
        let file = File::open(&self.file).map_err(|error| Failure::from_io(&prefix, &error))?;
        Ok((prefix, quoted, Box::new(file)))
    }
}

impl Run {
    /// Parses the input, and writes its records unless this is a dry run.
    async fn process(&mut self, input: Box<dyn Read + Send>, options: Options) -> Result<(), Failure> {
        let (sender, mut events) = mpsc::channel(RECORDS_MAX);
        // The parser blocks on the input, so it needs its own thread.
        let parser = tokio::task::spawn_blocking(move || {
            forms::read(input, &options, &mut |event| sender.blocking_send(event).is_ok())
        });
        let bar = indicatif::ProgressBar::new(0);
        let (mut errors, mut first) = (0, None::<Failure>);
        while let Some(event) = events.recv().await {
            let handled = self.handle(event).await;
            bar.set_position(self.read);
            let Err(failure) = handled else { continue };
            errors += 1;
            if let Some(first) = first.as_ref().filter(|_| errors <= ERRORS_SHOWN_MAX) {
                // A single error is printed only once, as the result of the command.
                if errors == 2 {
                    bar.suspend(|| note(&first.message));
                }
                bar.suspend(|| note(&failure.message));
            }
            first.get_or_insert(failure);
            if self.loader.is_some() {
                break;
            }
        }
        drop(events);
        let crashed = |error| Failure::new(Code::Internal, format!("import: the parser failed: {error}"));
        let Some(loader) = &mut self.loader else {
            bar.finish_and_clear();
            let is_complete = parser.await.map_err(crashed)?;
            let Some(mut failure) = first else { return Ok(()) };
            if errors > 1 {
                let printed = errors.min(ERRORS_SHOWN_MAX);
                failure.message = format!("{}: found {errors} errors, {printed} shown above", self.prefix);
            }
            if !is_complete && self.read > 0 {
                failure.message += "; the rest of the input could not be checked";
            }
            return Err(failure);
        };
        let parsed = match first {
            Some(failure) => Err(failure),
            None => parser.await.map(drop).map_err(crashed),
        };
        // Writes that started before an input error are completed and counted.
        let result = loader.finish().await.map_err(Failure::from).and(parsed);
        bar.finish_and_clear();
        match result {
            Ok(()) => loader.close().await,
            // Appending to the message would obscure a suggested command at its end.
            Err(failure) if self.read == 0 => return Err(failure),
            Err(failure) => {
                return Err(Failure::new(failure.code, format!("{}; {}", failure.message, loader.counts())));
            }
        }
        Ok(())
    }

    async fn handle(&mut self, event: Event) -> Result<(), Failure> {
        let Record { line, key, value, expires } = match event {
            Event::Record(record) => record,
            Event::Invalid(problem) => return Err(Failure::usage(format!("{}: {problem}", self.prefix))),
            Event::IgnoredField(name) => {
                self.ignored_fields.push(name);
                return Ok(());
            }
        };
        self.read += 1;
        let place = format!("{}: line {line}: ", self.prefix);
        let value = match value {
            Ok(value) => value,
            Err(_) if self.strings_only => {
                self.left_out += 1;
                return Ok(());
            }
            Err(kind) => {
                let (key, kind) = (shown(&key), shown(kind.as_bytes()));
                return Err(Failure::usage(format!(
                    "{place}key {key} has the Redis type {kind}, but eraft stores only strings; add --strings-only to skip \
                     such keys"
                )));
            }
        };
        self.expiring += u64::from(expires);
        let sizes = Sizes { key: key.len(), value: value.len() };
        self.largest = self.largest.max(sizes);
        if let Some(excess) = sizes.excess(self.limits) {
            return Err(Failure::new(Code::Refused, format!("{place}key {}: {excess}", shown(&key))));
        }
        let Some(loader) = &mut self.loader else { return Ok(()) };
        loader.put_from(key.into(), value.into(), place).await?;
        if sizes.excess(self.accepted).is_some() {
            // The cluster may reject this record. Wait for the result, so that no later record is written in that case.
            loader.finish().await?;
            self.accepted = self.accepted.max(sizes);
        }
        Ok(())
    }

    fn report(&self, output: Output) -> Result<(), Failure> {
        let Self { read, left_out, expiring, .. } = self;
        if !self.ignored_fields.is_empty() {
            note(&format!("ignored unknown fields: {}", self.ignored_fields.join(", ")));
        }
        if *expiring > 0 {
            note(&format!("{expiring} keys had a TTL or lease in the source; they will not expire in eraft"));
        }
        let written = self.loader.as_ref().map_or(0, |loader| loader.counts().written);
        if output.is_json() {
            return output.json(&serde_json::json!({
                "read": read, "written": written, "left_out": left_out, "expiring": expiring,
                "dry_run": self.loader.is_none(),
            }));
        }
        let skipped = if *left_out == 0 { String::new() } else { format!(", skipped {left_out}") };
        output.line(&format!("read {read} keys, written {written}{skipped}"))
    }
}
