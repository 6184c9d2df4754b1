//! Collects what the tested code prints, line by line, with its host and the simulated time.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::Mutex;

use eraft_testbed_os::ambient;

use crate::lock::lock;

/// A longer line is split.
const LINE_BYTES_MAX: usize = 1 << 16;
/// A timeline gets only this many of the last lines.
const LINES_MAX: usize = 10_000;
/// A timeline gets only this much of the last output, so that a flood of it is neither kept nor split into lines.
const BYTES_MAX: usize = 4 << 20;

/// One line of a host.
pub(crate) struct Line {
    /// The time in nanoseconds.
    pub at: u64,
    pub host: String,
    pub text: String,
}

/// One write of a host.
struct Chunk {
    at: u64,
    host: String,
    stream: i32,
    bytes: Vec<u8>,
}

#[derive(Default)]
struct Output {
    /// Copies of standard output and error, if the lines are printed. `std::io::stdout` may be borrowed by the tested code.
    streams: Option<[File; 2]>,
    /// The sans-IO node that is running, and the time.
    running: (String, u64),
    /// The incomplete line of each host and stream, with the time of its last part.
    partial: BTreeMap<(String, i32), (u64, Vec<u8>)>,
    /// The last writes if the lines are not printed, and their total size.
    chunks: VecDeque<Chunk>,
    chunk_bytes: usize,
    lines: Vec<Line>,
}

static OUTPUT: Mutex<Option<Output>> = Mutex::new(None);

/// Collects the output for the rest of the process. If it `is_printed`, no line is kept.
pub(crate) fn capture(is_printed: bool) -> io::Result<()> {
    let copies = [io::stdout().as_fd().try_clone_to_owned()?, io::stderr().as_fd().try_clone_to_owned()?];
    *lock(&OUTPUT) =
        Some(Output { streams: is_printed.then(|| copies.map(File::from)), ..Output::default() });
    let _ = ambient::OUTPUT.set(intercept);
    Ok(())
}

/// Attributes the following output to a sans-IO node.
pub(crate) fn set_running(host: &str, now: u64) {
    if let Some(output) = &mut *lock(&OUTPUT) {
        output.running = (host.to_owned(), now);
    }
}

/// The handler of the timeout prints too, and may have interrupted this function.
fn intercept(stream: i32, bytes: &[u8]) -> bool {
    let Ok(mut output) = OUTPUT.try_lock() else { return false };
    let Some(output) = output.as_mut().filter(|output| !output.running.0.is_empty()) else { return false };
    let (host, now) = output.running.clone();
    output.add(host, now, stream, bytes);
    true
}

/// Adds the output of a host of the simulated kernel.
#[cfg(feature = "tokio")]
pub(crate) fn write(host: &str, now: u64, stream: i32, bytes: &[u8]) {
    if let Some(output) = &mut *lock(&OUTPUT) {
        output.add(host.to_owned(), now, stream, bytes);
    }
}

/// Ends the capture, and returns the lines.
pub(crate) fn finish() -> Vec<Line> {
    let output = lock(&OUTPUT).take();
    output.map_or(Vec::new(), Output::finish)
}

impl Output {
    fn add(&mut self, host: String, at: u64, stream: i32, bytes: &[u8]) {
        if self.streams.is_some() {
            return self.split(host, at, stream, bytes);
        }
        let bytes = bytes[bytes.len().saturating_sub(BYTES_MAX)..].to_vec();
        self.chunk_bytes += bytes.len();
        self.chunks.push_back(Chunk { at, host, stream, bytes });
        while self.chunk_bytes > BYTES_MAX {
            self.chunk_bytes -= self.chunks.pop_front().map_or(0, |chunk| chunk.bytes.len());
        }
    }

    fn finish(mut self) -> Vec<Line> {
        for Chunk { at, host, stream, bytes } in std::mem::take(&mut self.chunks) {
            self.split(host, at, stream, &bytes);
        }
        for ((host, stream), (at, bytes)) in std::mem::take(&mut self.partial) {
            self.emit(&host, at, stream, &bytes);
        }
        self.lines.split_off(self.lines.len().saturating_sub(LINES_MAX))
    }

    fn split(&mut self, host: String, now: u64, stream: i32, bytes: &[u8]) {
        let key = (host, stream);
        let (_, mut line) = self.partial.remove(&key).unwrap_or_default();
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(part);
            if line.pop_if(|byte| *byte == b'\n').is_some() || line.len() >= LINE_BYTES_MAX {
                self.emit(&key.0, now, stream, &std::mem::take(&mut line));
            }
        }
        if !line.is_empty() {
            self.partial.insert(key, (now, line));
        }
    }

    fn emit(&mut self, host: &str, at: u64, stream: i32, bytes: &[u8]) {
        if let Some(streams) = &mut self.streams {
            let prefix = format!("[{:.6} {host}] ", at as f64 / 1e9);
            let _ = streams[usize::from(stream == 2)].write_all(&[prefix.as_bytes(), bytes, b"\n"].concat());
            return;
        }
        if self.lines.len() == 2 * LINES_MAX {
            self.lines.drain(..LINES_MAX);
        }
        self.lines.push(Line {
            at,
            host: host.to_owned(),
            text: anstream::adapter::strip_str(&String::from_utf8_lossy(bytes)).to_string(),
        });
    }
}

/// Whether a line is the one that the Antithesis SDK for Python prints on standard output when it is imported.
pub(crate) fn is_sdk_banner(line: &str) -> bool {
    line.starts_with("Assertion output will be sent to: ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeline_gets_output_without_escape_sequences_but_with_its_tabs() {
        let mut output = Output::default();
        output.add("a".to_owned(), 0, 1, b"\x1b[1;32mok\x1b[0m\x1b[K\t7\n");
        assert_eq!(output.finish()[0].text, "ok\t7");
    }

    #[test]
    fn timeline_gets_only_the_end_of_a_flood_of_output() {
        let (mut output, line) = (Output::default(), [&[b'x'; 4_095][..], b"\n"].concat());
        (0..3_000).for_each(|at| output.add("a".to_owned(), at, 1, &line));
        output.add("b".to_owned(), 3_000, 1, b"the ");
        output.add("b".to_owned(), 3_001, 1, b"end");
        let lines = output.finish();
        assert_eq!(
            (lines.len(), lines.last().map(|it| &*it.text)),
            (BYTES_MAX / line.len(), Some("the end"))
        );
    }
}
