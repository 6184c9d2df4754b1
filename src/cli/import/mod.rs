//! `import`: sets the keys of a file, in the form of `eraft export` or of other stores.

mod forms;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::PathBuf;

use serde_json::json;
use tokio::sync::mpsc;

use super::backup::progress_bar;
use super::client::ClientArgs;
use super::failure::{Code, Failure};
use super::loader::Loader;
use super::output::{Output, note};
use super::values::shown;
use forms::{Form, Record};

/// Records that were read and are not written yet.
const RECORDS_MAX: usize = 16;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Import {
    /// The file, or - for standard input.
    file: PathBuf,
    /// The form of the file.
    #[arg(long, value_enum, value_name = "FORM", default_value = "eraft")]
    from: Form,
    /// Leave out Redis's lists, sets and hashes. Without this they are an error, because a value here is a text.
    #[arg(long)]
    strings_only: bool,
    /// Read the whole file and write nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// What was done so far.
#[derive(Default)]
struct Counts {
    read: u64,
    left_out: u64,
    expiring: u64,
}

impl Import {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let (name, input): (_, Box<dyn Read + Send>) = if self.file.as_os_str() == "-" {
            ("standard input".to_owned(), Box::new(io::stdin()))
        } else {
            let name = self.file.display().to_string();
            let file = File::open(&self.file);
            (
                name.clone(),
                Box::new(file.map_err(|error| Failure::from_io(format!("import: {name}"), &error))?),
            )
        };
        let (records, mut reading) = mpsc::channel(RECORDS_MAX);
        let form = self.from;
        // A thread of its own, because the parser waits for the file.
        let parser = tokio::task::spawn_blocking(move || {
            let mut gone = |record| records.blocking_send(record).map_err(|_| "nobody takes it".to_owned());
            forms::read(BufReader::new(input), form, &mut gone)
        });
        let mut loader = if self.dry_run { None } else { Some(Loader::new(&self.client)?) };
        let bar = progress_bar(0);
        let mut counts = Counts::default();
        let mut written = self.write(&name, &mut reading, loader.as_mut(), &mut counts, &bar).await;
        drop(reading);
        if written.is_ok() {
            let parsed = parser.await.unwrap_or_else(|error| Err(error.to_string()));
            written = parsed.map_err(|reason| Failure::usage(format!("import: {name}: {reason}")));
        }
        if let Some(loader) = &mut loader {
            // What was begun before a mistake in the file is still written, and counted.
            written = loader.finish().await.and(written);
        }
        bar.finish_and_clear();
        let done = loader.as_ref().map_or(0, Loader::written);
        if let Err(failure) = written {
            let message = format!("{}; {done} keys were written before", failure.message);
            return Err(Failure::new(failure.code, message));
        }
        if let Some(loader) = &loader {
            loader.close().await;
        }
        if counts.expiring > 0 {
            note(&format!(
                "{} keys would have expired where they come from; here they stay",
                counts.expiring
            ));
        }
        if output.is_json() {
            let Counts { read, left_out, expiring } = counts;
            return output.json(&json!({
                "read": read, "written": done, "left_out": left_out, "expiring": expiring, "dry_run": self.dry_run,
            }));
        }
        let left_out = match counts.left_out {
            0 => String::new(),
            others => format!(", {others} left out"),
        };
        output.line(&format!("read {} keys, written {done}{left_out}", counts.read))
    }

    async fn write(
        &self,
        name: &str,
        records: &mut mpsc::Receiver<Record>,
        mut loader: Option<&mut Loader>,
        counts: &mut Counts,
        bar: &indicatif::ProgressBar,
    ) -> Result<(), Failure> {
        while let Some(Record { line, key, value, expires }) = records.recv().await {
            counts.read += 1;
            counts.expiring += u64::from(expires);
            bar.inc(1);
            let value = match value {
                Ok(value) => value,
                Err(_) if self.strings_only => {
                    counts.left_out += 1;
                    continue;
                }
                Err(kind) => {
                    let key = shown(&key);
                    let message = format!(
                        "import: {name}: line {line}: {key} is a {kind}, and a value here is a text; \
                         --strings-only leaves such keys out"
                    );
                    return Err(Failure::new(Code::Usage, message));
                }
            };
            if let Some(loader) = &mut loader {
                loader.put(key.into(), value.into(), format!("import: {name}: line {line}: ")).await?;
            }
        }
        Ok(())
    }
}
