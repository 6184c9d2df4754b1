//! `import`: arguments and output. [`eraft_ops::import`] does the work.

use std::io;
use std::path::PathBuf;

use crate::cli::common::client::ClientArgs;
use crate::cli::common::failure::Failure;
use crate::cli::common::operations::reporter;
use crate::cli::common::output::{Output, note};
use crate::cli::common::target::Fallback;
use crate::cli::keys::deadlines::DeadlineArgs;
use eraft_ops::import::{self, Format, ImportOptions, Imported, Input};

/// The format of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Form {
    /// JSON Lines, as printed by `eraft export`, `eraft scan -o json` and `eraft data dump -o json`.
    Eraft,
    /// The output of `etcdctl get --prefix "" -w json`.
    Etcd,
    /// Objects with key, type and value, as printed by redis-dump and hdt3213/rdb.
    Redis,
    /// The output of `rdb --command json` from redis-rdb-tools, with one object per database.
    Rdbtools,
}

/// How a Redis dump represents bytes as JSON strings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Escape {
    /// Each character is one byte, as printed by `rdb --escape raw`. This preserves binary data.
    Raw,
    /// Strings are plain text, even if they contain U+FFFD or sequences such as \xFF.
    None,
}

/// What becomes of the keys that `eraft data dump` has marked as outdated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Outdated {
    /// Skip and count them.
    Skip,
    /// Import them, because the group that had later values has lost its data.
    Import,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Import {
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
    #[command(flatten)]
    deadlines: DeadlineArgs,
    /// Keep deadlines as far as the input allows, instead of failing. A remaining time without a deadline counts from now, and
    /// a leased key gets the time of its lease or, if that is unknown, is skipped.
    #[arg(long, conflicts_with_all = ["restart_ttl", "drop_ttl"])]
    keep_ttl: bool,
    /// Skip keys that have a lease, such as locks, instead of failing.
    #[arg(long)]
    skip_leased: bool,
    /// Let the keys of `eraft data dump` overwrite those of the cluster, even if their values are older.
    #[arg(long)]
    into_existing: bool,
    /// Write only the keys that the cluster lacks. No key is overwritten, even with --into-existing.
    #[arg(long)]
    missing_only: bool,
    /// What to do with a dump's keys from shards that its group had handed over or not received completely. By default, they
    /// are rejected.
    #[arg(long, value_enum, value_name = "ACTION")]
    outdated: Option<Outdated>,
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
    client: ClientArgs,
}

impl Import {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let options = self.options();
        let input = match self.file.as_os_str() == "-" {
            true => Input::reader("standard input", io::stdin()),
            false => Input::file(&self.file),
        };
        let connection = match self.client.connect(Fallback::Never).await {
            Ok(connection) => Some(connection),
            // A dry run can check the input without the cluster.
            Err(failure) if self.dry_run => {
                if self.client.target.is_given() {
                    note(&format!("cannot connect to the cluster: {}", failure.message));
                }
                None
            }
            Err(failure) => return Err(failure),
        };
        let Imported { read, written, skipped, expired, existing, expiring, .. } = match &connection {
            Some(connection) if !self.dry_run => {
                import::import(connection, input, &options, &reporter()).await?
            }
            connection => import::dry_run(connection.as_ref(), input, &options, &reporter()).await?,
        };
        if output.is_json() {
            return output.json(&serde_json::json!({
                "read": read, "written": written, "left_out": skipped, "expiring": expiring,
                "expired": expired, "existing": existing, "dry_run": self.dry_run,
            }));
        }
        let skipped = if skipped == 0 { String::new() } else { format!(", skipped {skipped}") };
        output.line(&format!("read {read} keys, written {written}{skipped}"))
    }

    fn options(&self) -> ImportOptions {
        let mut options = ImportOptions::default();
        options.format = match self.from {
            Form::Eraft => Format::Eraft,
            Form::Etcd => Format::Etcd,
            Form::Redis => Format::Redis,
            Form::Rdbtools => Format::Rdbtools,
        };
        options.escape = self.escape.map(|escape| match escape {
            Escape::Raw => import::Escape::Raw,
            Escape::None => import::Escape::None,
        });
        options.strings_only = self.strings_only;
        options.deadlines = self.deadlines.into();
        options.keep_ttl = self.keep_ttl;
        options.skip_leased = self.skip_leased;
        options.into_existing = self.into_existing;
        options.missing_only = self.missing_only;
        options.outdated = self.outdated.map(|outdated| match outdated {
            Outdated::Skip => import::Outdated::Skip,
            Outdated::Import => import::Outdated::Import,
        });
        options.allow_partial = self.allow_partial;
        options.allow_empty = self.allow_empty;
        options
    }
}
