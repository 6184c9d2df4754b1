//! Flags for a node's logging, tracing, memory and threads.

use std::path::PathBuf;
use std::time::Duration;

use crate::cli::common::failure::Failure;
use crate::cli::common::values::{byte_count, duration};
use crate::cli::node::telemetry::TracingArgs;
use eraft_node::process::logging::{FileOptions, LogFile};
use eraft_storage::leveldb::{Compression, Sizes};

/// Logging and tracing flags.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LogArgs {
    /// Log to this file instead of standard error. SIGHUP reopens the file, for use with logrotate.
    #[arg(long, value_name = "PATH")]
    log_file: Option<PathBuf>,
    /// Maximum log file size. A full file is renamed to PATH.1 and a new one is started.
    #[arg(long, value_name = "BYTES", value_parser = byte_count, default_value = "100MiB")]
    log_file_bytes_max: usize,
    /// Number of log files to keep, including the current one.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..), default_value = "5")]
    log_files_max: u16,
    /// Log requests that take at least this long, with a latency breakdown. 0s disables this.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1s")]
    #[allow(dead_code, reason = "it can change at run time, so it is read from `Live`")]
    slow_request: Duration,
    #[command(flatten)]
    tracing: TracingArgs,
}

impl LogArgs {
    /// Opens the outputs of this process: starts the span exporter if there is one, and returns the file that the node logs to, if
    /// that is not standard error.
    pub(crate) fn open(&self) -> Result<Option<LogFile>, Failure> {
        self.tracing.start()?;
        let LogArgs { log_file, log_file_bytes_max, log_files_max, .. } = self;
        let Some(path) = log_file else { return Ok(None) };
        let options = FileOptions {
            path: path.clone(),
            bytes_max: *log_file_bytes_max as u64,
            files_max: usize::from(*log_files_max),
        };
        let opened = LogFile::open(options);
        opened.map(Some).map_err(|error| Failure::from_io(format!("--log-file {}", path.display()), &error))
    }
}

/// Memory and threads. The defaults are the library's.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ResourceArgs {
    /// LevelDB block cache size for each of the node's two stores [default: 8MiB].
    #[arg(long, value_name = "BYTES", value_parser = byte_count)]
    block_cache: Option<usize>,
    /// LevelDB write buffer (memtable) size for each store. Up to this much data is replayed at startup. It needs a
    /// --disk-reserve of 14 times its size plus 32MiB, and the default shrinks to fit a smaller one [default: 16MiB].
    #[arg(long, value_name = "BYTES", value_parser = byte_count)]
    write_buffer: Option<usize>,
    /// Compression of the values that are written to the state store from now on: none or lz4 [default: none].
    #[arg(long, value_name = "METHOD", value_parser = compression)]
    pub state_compression: Option<Compression>,
    /// Number of worker threads (at least 2 are used). Defaults to one per CPU.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    threads: Option<u16>,
}

fn compression(text: &str) -> Result<Compression, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "none" => Ok(Compression::None),
        "lz4" => Ok(Compression::Lz4),
        _ => Err("expected none or lz4"),
    }
}

impl ResourceArgs {
    /// The number of worker threads; `None` means one per CPU.
    pub(crate) fn threads(&self) -> Option<usize> {
        self.threads.map(usize::from)
    }

    /// How much memory each store takes.
    pub(crate) fn sizes(&self) -> Sizes {
        let sizes = Sizes::default();
        Sizes {
            block_cache_bytes: self.block_cache.unwrap_or(sizes.block_cache_bytes),
            write_buffer_bytes: self.write_buffer.unwrap_or(sizes.write_buffer_bytes),
        }
    }
}
