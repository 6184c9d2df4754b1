//! Imports keys from the output of `eraft export`, `eraft data dump`, etcdctl or a Redis dump tool.
//!
//! Every key and value arrives byte for byte, or the import fails and names the key.

// | File | Purpose |
// |---|---|
// | `input.rs` | text decoding, and rejecting input that is not JSON |
// | `json.rs`, `forms.rs` | streaming the JSON structure of each format |
// | `records.rs`, `strings.rs` | converting one JSON object to a key and a value |
// | `expiry.rs` | the expiry that an object states, and what becomes of it |
// | `limits.rs` | the size limits of the cluster |

mod expiry;
mod forms;
mod input;
mod json;
mod limits;
mod line;
mod records;
mod strings;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::path::PathBuf;

use eraft_env::timers::Clock;
use tokio::sync::mpsc;
use xxhash_rust::xxh3::xxh3_64;

use self::expiry::Fate;
use self::forms::{Event, Options};
use self::limits::Sizes;
pub use self::line::Line;
use self::records::Record;
use crate::loader::{Deadlines, Destination, Entry, KeyByKey, Lifetime, Loader};
use crate::text::{command_line, on_a_line, shown};
use crate::{Connection, Error, ErrorKind, Reporter, Stage, outcome};

/// The maximum number of parsed records that wait to be written.
const RECORDS_MAX: usize = 16;
/// The maximum size of one record in the input. The largest value fits even if every byte is a six-character escape.
const RECORD_BYTES_MAX: u64 = 64 << 20;
/// A dry run reports this many errors and only counts the rest.
const ERRORS_SHOWN_MAX: u64 = 100;

/// The format of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Format {
    /// JSON Lines, as printed by `eraft export`, `eraft scan -o json` and `eraft data dump -o json`.
    #[default]
    Eraft,
    /// The output of `etcdctl get --prefix "" -w json`.
    Etcd,
    /// Objects with key, type and value, as printed by redis-dump and hdt3213/rdb.
    Redis,
    /// The output of `rdb --command json` from redis-rdb-tools, with one object per database.
    Rdbtools,
}

impl Format {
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Escape {
    /// Each character is one byte, as printed by `rdb --escape raw`. This preserves binary data.
    Raw,
    /// Strings are plain text, even if they contain U+FFFD or sequences such as \xFF.
    None,
}

/// The options of [`import`] and [`dry_run`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ImportOptions {
    /// The format of the input.
    pub format: Format,
    /// How a Redis dump represents bytes. By default, strings that the dump tool may have altered are rejected.
    pub escape: Option<Escape>,
    /// Whether to skip Redis lists, sets and hashes instead of failing.
    pub strings_only: bool,
    /// Whether to accept an etcd dump that lacks some keys or has no values.
    pub allow_partial: bool,
    /// Whether to accept empty input.
    pub allow_empty: bool,
    /// What becomes of keys that expire. With [`Deadlines::Keep`], a key with an unknown deadline is an error.
    pub deadlines: Deadlines,
    /// Whether to keep deadlines as far as the input allows: a remaining time without a deadline counts from the import, and a leased
    /// key gets the time of its lease or, if that is unknown, is skipped.
    pub keep_ttl: bool,
    /// Whether to skip keys that have a lease.
    pub skip_leased: bool,
    /// Whether the keys of `eraft data dump` may overwrite those of the cluster, as the keys of other formats always do.
    pub into_existing: bool,
    /// Whether to write only the keys that the cluster lacks, even with `into_existing`.
    pub missing_only: bool,
    /// What becomes of the keys that `eraft data dump` has marked as outdated. By default, such a key is an error.
    pub outdated: Option<Outdated>,
}

/// What becomes of the keys of a shard that the dumped group has handed over, or has not received completely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outdated {
    /// They are skipped and counted.
    Skip,
    /// They are imported like other keys.
    Import,
}

/// The data to import.
pub struct Input(Source);

enum Source {
    File(PathBuf),
    Reader(String, Box<dyn Read + Send>),
}

impl Input {
    /// Reads the file at `path`, which is opened when the import starts.
    pub fn file(path: impl Into<PathBuf>) -> Self {
        Self(Source::File(path.into()))
    }

    /// Reads from `reader`, which may block. Error messages refer to it as `name`.
    pub fn reader(name: &str, reader: impl Read + Send + 'static) -> Self {
        Self(Source::Reader(name.to_owned(), Box::new(reader)))
    }

    /// Returns the prefix for error messages, the input's name for suggested commands, and the reader.
    fn open(self) -> Result<(String, String, Box<dyn Read + Send>), Error> {
        let path = match self.0 {
            Source::Reader(name, reader) => {
                return Ok((format!("import: {name}"), "FILE".to_owned(), reader));
            }
            Source::File(path) => path,
        };
        let name = on_a_line(path.as_os_str().as_encoded_bytes());
        let (prefix, quoted) = (format!("import: {name}"), command_line([&name[..]]));
        if path.is_dir() {
            return Err(Error::invalid_input(format!(
                "{prefix}: this is a directory; if it holds eraft backups, run: eraft backup restore {quoted}"
            )));
        }
        let file = File::open(&path).map_err(|error| Error::from_io(&prefix, &error))?;
        Ok((prefix, quoted, Box::new(file)))
    }
}

/// The result of [`import`] or [`dry_run`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Imported {
    /// The number of keys in the input.
    pub read: u64,
    /// The number of keys that were written, which is 0 in a dry run.
    pub written: u64,
    /// The number of keys that were skipped because they have expired, or because of an option.
    pub skipped: u64,
    /// The number of skipped keys that have expired.
    pub expired: u64,
    /// The number of skipped keys that the cluster already had. Only [`ImportOptions::missing_only`] counts them, and not in a dry run.
    pub existing: u64,
    /// The number of keys that had a TTL or lease in the source, and are imported without it.
    pub expiring: u64,
}

/// Writes the keys in `input` to the cluster, and stops at the first error.
///
/// Existing keys are overwritten unless the `options` say otherwise. After an error, it is safe to import the same input again.
pub async fn import(
    connection: &Connection,
    input: Input,
    options: &ImportOptions,
    reporter: &Reporter,
) -> Result<Imported, Error> {
    run(Some(connection), false, input, options, reporter).await
}

/// Checks `input` without writing anything. If there is a `connection`, also checks the size limits of its cluster.
///
/// If the input has several errors, the first 100 are reported as warnings and the returned error counts all of them.
pub async fn dry_run(
    connection: Option<&Connection>,
    input: Input,
    options: &ImportOptions,
    reporter: &Reporter,
) -> Result<Imported, Error> {
    run(connection, true, input, options, reporter).await
}

async fn run(
    connection: Option<&Connection>,
    is_dry_run: bool,
    input: Input,
    options: &ImportOptions,
    reporter: &Reporter,
) -> Result<Imported, Error> {
    let ImportOptions { format, escape, allow_partial, allow_empty, .. } = *options;
    if escape.is_some() && !matches!(format, Format::Redis | Format::Rdbtools) {
        return Err(Error::invalid_input("import: --escape requires --from redis or --from rdbtools"));
    }
    let (prefix, file, input) = input.open()?;
    let cluster_limits = match connection {
        Some(connection) => limits::of_cluster(connection).await,
        None => Err("there is no connection to a cluster".to_owned()),
    };
    let known = cluster_limits.as_ref().ok().copied();
    let destination = |connection| match options.missing_only {
        true => Destination::KeyByKey(Box::new(KeyByKey::new(connection, false))),
        false => Destination::Batches(Box::new(Loader::new(connection).reading(&prefix))),
    };
    let has_consent = options.into_existing || options.missing_only;
    let mut run = Run {
        loader: connection.filter(|_| !is_dry_run).map(destination),
        // A dry run also works if the cluster does not answer.
        must_be_empty: connection.filter(|_| !has_consent && (!is_dry_run || known.is_some())),
        clock: connection.map(|connection| connection.surroundings.clock.clone()).unwrap_or_default(),
        prefix,
        options,
        // In a real import the leader decides, and its limit may be higher than that of other nodes.
        limits: known.filter(|_| is_dry_run).unwrap_or(Sizes::CEILING),
        accepted: known.unwrap_or_default(),
        largest: Sizes::default(),
        read: 0,
        left_out: 0,
        expiring: 0,
        expired: 0,
        imported: BTreeSet::new(),
        leased: 0,
        outdated: 0,
        ignored_fields: Vec::new(),
    };
    let parsing = Options {
        form: format,
        escape,
        allow_empty,
        allow_partial,
        keep_going: is_dry_run,
        record_bytes_max: RECORD_BYTES_MAX,
        file,
    };
    run.process(input, parsing, reporter).await?;
    let Run {
        loader,
        largest: Sizes { key, value },
        read,
        left_out,
        expiring,
        expired,
        leased,
        outdated,
        ignored_fields,
        ..
    } = run;
    if let (true, Err(reason)) = (is_dry_run, cluster_limits) {
        reporter.warn(&format!(
            "the cluster's size limits were not checked ({reason}); the largest key has {key} bytes and the largest \
             value {value} bytes"
        ));
    }
    if !ignored_fields.is_empty() {
        reporter.warn(&format!("ignored unknown fields: {}", ignored_fields.join(", ")));
    }
    let existing = if let Some(Destination::KeyByKey(found)) = &loader { found.existing_keys } else { 0 };
    for (keys, what) in [
        (expired, "have already expired"),
        (leased, "have a lease"),
        (outdated, "are outdated copies"),
        (existing, "the cluster already has"),
    ] {
        if keys > 0 {
            reporter.warn(&format!("skipped {keys} keys that {what}"));
        }
    }
    // This format has no keys that are known to expire.
    let expiring = if format == Format::Rdbtools { 0 } else { expiring };
    if expiring > 0 {
        reporter.warn(&format!("{expiring} keys had a time to live or a lease in the source, and are permanent because of --drop-ttl"));
    }
    Ok(Imported {
        read,
        written: loader.map_or(0, |loader| loader.counts().written),
        skipped: left_out + expired + leased + outdated + existing,
        expired,
        existing,
        expiring,
    })
}

/// The state of an import or dry run in progress.
struct Run<'a> {
    /// The start of every error message.
    prefix: String,
    options: &'a ImportOptions,
    /// `None` in a dry run.
    loader: Option<Destination>,
    /// The cluster, until the first key of a dump has found it empty, unless the options say what becomes of existing keys.
    must_be_empty: Option<&'a Connection>,
    clock: Clock,
    /// Larger records are rejected without being sent.
    limits: Sizes,
    /// The largest sizes that the cluster is known to accept.
    accepted: Sizes,
    largest: Sizes,
    read: u64,
    left_out: u64,
    expiring: u64,
    expired: u64,
    /// The hashes of the keys that were passed to the loader.
    imported: BTreeSet<u64>,
    leased: u64,
    outdated: u64,
    ignored_fields: Vec<String>,
}

impl Run<'_> {
    /// Parses the input, and writes its records unless this is a dry run.
    async fn process(
        &mut self,
        input: Box<dyn Read + Send>,
        options: Options,
        reporter: &Reporter,
    ) -> Result<(), Error> {
        let (sender, mut events) = mpsc::channel(RECORDS_MAX);
        // The parser blocks on the input, so it needs its own thread.
        let parser = tokio::task::spawn_blocking(move || {
            forms::read(input, &options, &mut |event| sender.blocking_send(event).is_ok())
        });
        let mut meter = reporter.start(Stage::Importing, 0);
        let (mut errors, mut first) = (0, None::<Error>);
        let mut received = Vec::new();
        loop {
            // Taking all waiting records together wakes the parser less often.
            if received.is_empty() {
                events.recv_many(&mut received, RECORDS_MAX).await;
                received.reverse();
            }
            let Some(event) = received.pop() else { break };
            let handled = self.handle(event).await;
            meter.advance(self.read - meter.progress.keys);
            let Err(failure) = handled else { continue };
            errors += 1;
            if let Some(first) = first.as_ref().filter(|_| errors <= ERRORS_SHOWN_MAX) {
                // A single error is not sent as a warning, because it is the result of the run.
                if errors == 2 {
                    reporter.warn(&first.message);
                }
                reporter.warn(&failure.message);
            }
            first.get_or_insert(failure);
            if self.loader.is_some() {
                break;
            }
        }
        drop(events);
        let crashed = |error| Error::new(ErrorKind::Internal, format!("import: the parser failed: {error}"));
        let Some(loader) = &mut self.loader else {
            drop(meter);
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
        let result = loader.finish().await.and(parsed);
        drop(meter);
        match result {
            Ok(()) => loader.close().await,
            // Appending to the message would obscure a suggested command at its end.
            Err(failure) if self.read == 0 => return Err(failure),
            Err(failure) => {
                return Err(Error::new(failure.kind, format!("{}; {}", failure.message, loader.counts())));
            }
        }
        Ok(())
    }

    async fn handle(&mut self, event: Event) -> Result<(), Error> {
        let Record { line, key, value, expiry, source } = match event {
            Event::Record(record) => record,
            Event::Invalid(problem) => {
                return Err(Error::invalid_input(format!("{}: {problem}", self.prefix)));
            }
            Event::IgnoredField(name) => {
                self.ignored_fields.push(name);
                return Ok(());
            }
        };
        if source != records::Source::Other
            && let Some(connection) = self.must_be_empty.take()
        {
            check_is_empty(connection).await?;
        }
        self.read += 1;
        let place = || format!("{}: line {line}: ", self.prefix);
        let value = match value {
            Ok(value) => value,
            Err(_) if self.options.strings_only => {
                self.left_out += 1;
                return Ok(());
            }
            Err(kind) => {
                let (place, key, kind) = (place(), shown(&key), shown(kind.as_bytes()));
                return Err(Error::invalid_input(format!(
                    "{place}key {key} has the Redis type {kind}, but eraft stores only strings; add --strings-only to skip \
                     such keys"
                )));
            }
        };
        let invalid =
            |problem: &str| Error::invalid_input(format!("{}key {}: {problem}", place(), shown(&key)));
        match self.options.outdated {
            _ if source != records::Source::OutdatedCopy => {}
            Some(Outdated::Import) => {}
            Some(Outdated::Skip) => {
                self.outdated += 1;
                return Ok(());
            }
            None => {
                return Err(invalid(
                    "the dumped group had handed this shard over, or had not received all of it, so another group had later values; \
                     add --outdated skip, or --outdated import if that group's data is lost",
                ));
            }
        }
        let lifetime =
            match expiry.fate(self.options, self.clock.wall_ms()).map_err(|problem| invalid(&problem))? {
                Fate::Written(lifetime) => lifetime,
                Fate::MadePermanent => {
                    self.expiring += 1;
                    Lifetime::Permanent
                }
                skipped @ (Fate::SkippedAsExpired | Fate::SkippedAsLeased) => {
                    *if matches!(skipped, Fate::SkippedAsExpired) {
                        &mut self.expired
                    } else {
                        &mut self.leased
                    } += 1;
                    if self.options.missing_only || !self.imported.contains(&xxh3_64(&key)) {
                        return Ok(());
                    }
                    // The last value wins, so it must take the earlier one with it.
                    Lifetime::For(1)
                }
            };
        let sizes = Sizes { key: key.len(), value: value.len() };
        self.largest = self.largest.max(sizes);
        if let Some(excess) = sizes.excess(self.limits) {
            return Err(Error::new(ErrorKind::Refused, format!("{}key {}: {excess}", place(), shown(&key))));
        }
        let Some(loader) = &mut self.loader else { return Ok(()) };
        self.imported.insert(xxh3_64(&key));
        loader.add(Entry { key: key.into(), value: value.into(), lifetime }, Some(line)).await?;
        if sizes.excess(self.accepted).is_some() {
            // The cluster may reject this record. Wait for the result, so that no later record is written in that case.
            loader.finish().await?;
            self.accepted = self.accepted.max(sizes);
        }
        Ok(())
    }
}

/// A dump shows a node's past, so its values may be older than those of the cluster.
async fn check_is_empty(connection: &Connection) -> Result<(), Error> {
    if outcome("import", connection.client(None).scan("".into(), None, 1).await, "scan")?.pairs.is_empty() {
        return Ok(());
    }
    let message = "import: refused: the cluster has keys, whose values may be newer than those of the dump; add --missing-only to \
                   keep all of them, or --into-existing to overwrite those that are also in the dump";
    Err(Error::new(ErrorKind::Refused, message))
}
