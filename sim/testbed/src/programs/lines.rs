//! Keeps the end of what a program prints, for messages, and finds texts in its lines. A line may take several writes.

use std::borrow::Cow;

use super::stacks;
use crate::recording::output::is_sdk_banner;

/// What precedes the output in a message.
pub(super) const LAST_OUTPUT: &str = "; its last output was: ";
/// At least this many bytes of an output are kept. A chain of Python's tracebacks can fill a third of them.
const TAIL_BYTES: usize = 32 << 10;
/// The number of lines, and of characters in each, that a message quotes of a command.
const COMMAND_QUOTE: (usize, usize) = (3, 200);
/// An error that is more lines from the end probably has another cause.
const ERROR_DISTANCE_MAX: usize = 6;
const PROGRAM_QUOTE_BYTES: usize = 300;
/// Labels are only found in this much of an incomplete line.
const KEPT_BYTES_MAX: usize = 1 << 16;

/// Keeps both ends of a text that has more than `limit` characters. The cause of an error is often at its end.
pub(super) fn shortened(text: &str, limit: usize) -> String {
    match text.chars().count() {
        length if length <= limit => text.to_owned(),
        length => {
            text.chars().take(limit / 2).chain(['…']).chain(text.chars().skip(length - limit / 2)).collect()
        }
    }
}

/// The last bytes of an output.
#[derive(Default)]
pub(super) struct Tail {
    bytes: Vec<u8>,
    /// The length of `bytes` when the command has last received data from the network.
    received_at: usize,
    /// Whether the beginning of the output has been dropped.
    pub is_truncated: bool,
}

impl Tail {
    pub fn add(&mut self, bytes: &[u8]) {
        self.bytes.extend(bytes);
        if self.bytes.len() > 2 * TAIL_BYTES {
            self.is_truncated = true;
            let dropped = self.bytes.drain(..self.bytes.len() - TAIL_BYTES).len();
            self.received_at = self.received_at.saturating_sub(dropped);
        }
    }

    pub fn note_receipt(&mut self) {
        self.received_at = self.bytes.len();
    }

    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.bytes)
    }

    /// The output since the command has last received data, without stack frames and the source code in them.
    pub fn last_words(&self) -> Vec<String> {
        let text = String::from_utf8_lossy(&self.bytes[self.received_at..]);
        stacks::lines_without_frames(&text).into_iter().map(str::to_owned).collect()
    }

    /// The lines that say something. With `skips_stacks`, they end where a final stack trace begins.
    pub fn lines(&self, skips_stacks: bool) -> Vec<String> {
        let text = self.text();
        let mut lines: Vec<&str> = text
            .lines()
            .filter(|line| line.contains(char::is_alphanumeric) && !is_sdk_banner(line))
            .collect();
        if skips_stacks {
            stacks::drop_final_trace(&mut lines);
        }
        lines.into_iter().map(quoted).collect()
    }

    /// The lines that report something of their own: all but those for which `is_known` holds, their further indented continuations, and
    /// stack traces.
    pub fn other_lines(&self, is_known: impl Fn(&str) -> bool) -> Vec<String> {
        let text = self.text();
        let mut others = Vec::new();
        let mut known_indent = None;
        for line in
            stacks::lines_without_frames(&text).into_iter().filter(|it| it.contains(char::is_alphanumeric))
        {
            let indent = line.len() - line.trim_start().len();
            known_indent = known_indent.filter(|known| indent > *known);
            known_indent =
                known_indent.or((is_known(line) || stacks::is_boilerplate(line)).then_some(indent));
            if known_indent.is_none() && !is_sdk_banner(line) {
                others.push(quoted(line));
            }
        }
        others
    }

    /// Adds the cause of a failure to a `quote` that lacks it.
    pub fn with_cause(&self, quote: String) -> String {
        let function = stacks::go_panic(&self.text()).map(|name| format!(" | in {name}"));
        let cause = function.or_else(|| self.omitted_error(&quote));
        quote + &cause.unwrap_or_default()
    }

    /// Finds an error above the `quote`. Programs such as curl and psql end with general advice.
    fn omitted_error(&self, quote: &str) -> Option<String> {
        let is_error =
            |line: &String| ["error:", "fatal:", "curl: ("].iter().any(|it| line.to_lowercase().contains(it));
        let error = self.lines(true).into_iter().rev().take(ERROR_DISTANCE_MAX).find(is_error)?;
        (!quote.contains(&error)).then(|| format!("; before that: {error}"))
    }

    /// Whether Go's runtime has reported a signal such as `SIGSEGV`. The program then exits with status 2.
    pub fn has_fatal_signal(&self) -> bool {
        self.text().lines().any(|line| line.starts_with("[signal SIG"))
    }

    /// Ends a message about a command with its last lines.
    pub fn quote(&self) -> String {
        let lines = self.lines(true);
        last_output(&lines[lines.len().saturating_sub(COMMAND_QUOTE.0)..].join(" | "))
    }
}

fn quoted(line: &str) -> String {
    shortened(&crate::secrets::hidden(line.trim()), COMMAND_QUOTE.1)
}

fn last_output(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("{LAST_OUTPUT}{text}") }
}

/// The output of a main program.
#[derive(Default)]
pub(super) struct Lines {
    /// The incomplete line of standard output, and that of standard error.
    partial: [Vec<u8>; 2],
    /// The start of the last line that is not blank.
    last: Vec<u8>,
    pub errors: Tail,
}

impl Lines {
    /// Calls `visit` with the new end of each line that has grown, and with the earlier part of that end. The ends begin
    /// `overlap` bytes before the new ones.
    pub fn add(&mut self, stream: i32, bytes: &[u8], overlap: usize, mut visit: impl FnMut(&str, &str)) {
        self.errors.add(if stream == 2 { bytes } else { &[] });
        let line = &mut self.partial[usize::from(stream == 2)];
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            let (start, before) = (line.len().saturating_sub(overlap), line.len());
            line.extend(part);
            if !line.trim_ascii().is_empty() {
                let [end, earlier] = [&line[start..], &line[start..before]].map(String::from_utf8_lossy);
                visit(end.trim(), earlier.trim());
                line[..line.len().min(PROGRAM_QUOTE_BYTES)].clone_into(&mut self.last);
            }
            if part.ends_with(b"\n") || line.len() > KEPT_BYTES_MAX {
                line.clear();
            }
        }
    }

    /// Ends a message about the program with its last line, or with the error above a final stack trace.
    pub fn quote(&self) -> String {
        let last = String::from_utf8_lossy(&self.last);
        match self.errors.lines(true) {
            lines if lines.len() < self.errors.lines(false).len() && !lines.is_empty() => self.errors.quote(),
            _ if is_sdk_banner(last.trim()) => String::new(),
            _ => last_output(last.trim()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "slower"]
    fn quote_ends_with_the_error_above_a_stack_trace() {
        for stack in [
            "    at Object.<anonymous> (a.js:1:7)\n    at node:internal/main:28:49 {\n  errno: -2,\n  code: 'ENOENT'\n}\n\nNode.js v20.1.0\n",
            "\tat Main.audit(Main.java:3)\n\tat Main.main(Main.java:9)\n\t... 2 more\n",
            "\ngoroutine 1 [running]:\nmain.main()\n\t/src/main.go:4 +0x25\nexit status 2\n",
            "note: run with `RUST_BACKTRACE=1` environment variable to display a backtrace\n",
        ] {
            let mut lines = Lines::default();
            lines.add(2, format!("Error: ledger is short\n{stack}").as_bytes(), 0, |_, _| {});
            assert_eq!(lines.quote(), "; its last output was: Error: ledger is short");
        }
    }

    #[test]
    fn other_lines_omit_stack_traces_and_continuations_but_no_report() {
        let python = "Traceback (most recent call last):\n  File \"a.py\", line 1\n    check()\n    ^^^^^^^\nValueError: short\n\n\
                      During handling of the above exception, another exception occurred:\n\nTimeoutError: timed out\n";
        let node = "/data/a.js:3\n  throw error;\n  ^\n\nError: timed out\n    at f (a.js:3:9) {\n  errno: -110\n}\n\nNode.js v26.0.0\n";
        for (text, expected) in [
            (python, &["ValueError: short"][..]),
            (node, &[]),
            ("thread 'main' (7) panicked at src/main.rs:2:5:\ntimed out\n", &[]),
            ("psql: timed out\n\tIs it running?\n", &[]),
            ("    timed out\n    short\n", &["short"]),
            ("checking\n  short\ntimed out\n", &["checking", "short"]),
        ] {
            let mut tail = Tail::default();
            tail.add(text.as_bytes());
            assert_eq!(tail.other_lines(|line| line.contains("timed out")), expected);
        }
    }

    #[test]
    #[ignore = "slower"]
    fn omitted_error_is_the_one_above_general_advice() {
        let mut tail = Tail::default();
        tail.add(b"psql: error: refused\n\tIs it running?\n");
        assert_eq!(tail.omitted_error("Is it running?").unwrap(), "; before that: psql: error: refused");
        assert_eq!(tail.omitted_error(&tail.quote()), None);
    }
}
