//! `watch`: prints the writes under a prefix as they happen.

use std::io::IsTerminal as _;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;

use crate::cli::common::client::{ClientArgs, signals};
use crate::cli::common::failure::Failure;
use crate::cli::common::output::{Output, note};
use crate::cli::common::target::Fallback;
use crate::cli::common::values::argument;
use crate::cli::keys::items::{column, failed, json_bytes};
use eraft_base::errors::ErrorCode;
use eraft_client::Store;
use eraft_client::internal::*;
use eraft_client::store::{Cursor, Event, Events};

/// The delay before an interrupted watch is resumed.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Watch {
    /// Watch the keys with this prefix; '' selects all keys.
    #[arg(long, value_name = "TEXT")]
    prefix: String,
    /// Interpret the prefix as hexadecimal.
    #[arg(long)]
    key_hex: bool,
    /// Continue after this cursor of an earlier watch of the same prefix [default: start now].
    #[arg(long, value_name = "CURSOR", value_parser = cursor)]
    cursor: Option<Cursor>,
    /// Print a cursor at the start and after each batch of events. JSON output always has cursors.
    #[arg(long)]
    show_cursor: bool,
    /// Print keys and values as hexadecimal.
    #[arg(long)]
    hex: bool,
    #[command(flatten)]
    client: ClientArgs,
}

fn cursor(text: &str) -> Result<Cursor, &'static str> {
    text.parse().map_err(|_| "expected a cursor that `eraft watch` printed")
}

impl Watch {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let prefix = argument("--prefix", &self.prefix, self.key_hex)?;
        // The first watch of a prefix makes the cluster keep its events, so this command is not only a read.
        let store = Store::from(self.client.connect(Fallback::Silent).await?.client(None));
        // In its own task, a second signal ends the process also while standard output is blocked.
        let signal = tokio::spawn(signals()?.first());
        let mut cursor = self.cursor.clone();
        tokio::select! {
            biased;
            _ = signal => {}
            ended = self.print_all(&store, prefix, &mut cursor, output) => return ended,
        }
        if let Some(cursor) = cursor {
            note(&format!("to continue this watch, pass --cursor {cursor}"));
        }
        Ok(())
    }

    /// Prints events until standard output is closed, and keeps `cursor` after the last printed one.
    async fn print_all(
        &self,
        store: &Store,
        prefix: Bytes,
        cursor: &mut Option<Cursor>,
        output: Output,
    ) -> Result<(), Failure> {
        let mut has_started = false;
        loop {
            let mut watch = store.watch_prefix(prefix.clone(), cursor.clone());
            while let Some(batch) = watch.next().await {
                let batch = match batch {
                    Ok(batch) => batch,
                    // The certificates have worked before, so one has expired or is being replaced.
                    Err(error)
                        if has_started && (error.is_retryable() || error.code() == ErrorCode::TlsFailed) =>
                    {
                        note(&format!("watch: interrupted: {}; resuming", error.message()));
                        break;
                    }
                    Err(error) => return Err(failed("watch", &error, "try again")),
                };
                if !std::mem::replace(&mut has_started, true) && std::io::stderr().is_terminal() {
                    note("watching; press Ctrl-C to stop");
                }
                if !output.part(self.lines(&batch, output).as_bytes())? {
                    return Ok(());
                }
                *cursor = Some(batch.cursor);
            }
            store.clock().sleep(PAUSE).await;
        }
    }

    fn lines(&self, Events { events, cursor, .. }: &Events, output: Output) -> String {
        let mut lines: String = events.iter().map(|event| self.line(event, output) + "\n").collect();
        if output.is_json() {
            lines += &format!("{}\n", json!({ "type": "cursor", "cursor": cursor.to_string() }));
        } else if self.show_cursor {
            lines += &format!("cursor\t{cursor}\n");
        }
        lines
    }

    fn line(&self, Event { key, value, version, .. }: &Event, output: Output) -> String {
        let kind = if value.is_some() { "put" } else { "delete" };
        if output.is_json() {
            let value = value.as_ref().map(|value| json_bytes(value, self.hex));
            return json!({ "type": kind, "key": json_bytes(key, self.hex), "version": version, "value": value }).to_string();
        }
        let value = value.as_ref().map(|value| format!("\t{}", column(value, self.hex))).unwrap_or_default();
        format!("{kind}\t{}\t{version}{value}", column(key, self.hex))
    }
}
