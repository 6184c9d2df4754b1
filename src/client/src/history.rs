//! Records client histories (operations with their timestamps and outcomes) as JSON Lines.
//!
//! The first line is a header, and every other line is one event. The checker treats line order as real-time
//! order, so an invocation must be recorded *before* its request is sent, and a completion *after* its reply
//! has arrived.
//!
//! ```json
//! {"format":"eraft-history","version":1,"model":"kv"}
//! {"process":0,"type":"invoke","f":"cas","key":"a","expected":null,"value":"1","time":12345}
//! {"process":0,"type":"ok","f":"cas","swapped":true,"index":7,"time":12399}
//! {"type":"note","text":"the leader was killed","time":12400}
//! ```
//!
//! Invariants:
//! - A process has at most one pending operation. Concurrent operations use separate logical processes, and
//!   each process belongs to one client ([`Recorder::clients`]).
//! - A process is reused after `ok` or `fail`. It is never reused after `info` or after its handle was
//!   dropped, because the outcome is unknown and the operation may still take effect.
//! - Timestamps never decrease within a process. The caller supplies them, in nanoseconds of real or
//!   simulated time.
//! - Valid UTF-8 is written as a JSON string, and other bytes as `{"hex":"ff00"}`.
//! - A write error stops the recording and is returned by [`Recorder::flush`], so that a truncated history is
//!   not checked as if it were complete.

use std::collections::BTreeMap;
use std::io::{BufWriter, Write};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use serde::{Serialize, Serializer};

/// The name of the format, in the header.
pub const FORMAT_NAME: &str = "eraft-history";

/// The version of the format, in the header.
pub const FORMAT_VERSION: u64 = 1;

/// An operation invoked by a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Reads a key.
    Get {
        /// The key.
        key: Bytes,
    },
    /// Sets a key.
    Put {
        /// The key.
        key: Bytes,
        /// Its new value.
        value: Bytes,
    },
    /// Appends to a key's value, creating the key if it is missing.
    Append {
        /// The key.
        key: Bytes,
        /// The bytes to append.
        value: Bytes,
    },
    /// Removes a key.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// Compare-and-swap: sets a key if it holds the expected value.
    Cas {
        /// The key.
        key: Bytes,
        /// The expected value; `None` if the key must be missing.
        expected: Option<Bytes>,
        /// The new value.
        value: Bytes,
    },
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationResult {
    /// The result of a put or an append.
    Done,
    /// The result of a get; `None` if there is no such key.
    Value(Option<Bytes>),
    /// The result of a delete: whether the key existed.
    Deleted(bool),
    /// The result of a cas: whether the key held the expected value.
    Swapped(bool),
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation took effect between its invocation and its completion.
    Ok {
        /// The operation's result.
        result: OperationResult,
        /// The log index at which the write was applied or the read was served, if the system returned one.
        index: Option<u64>,
    },
    /// The operation definitely did not take effect and never will.
    Fail {
        /// The reason.
        error: String,
    },
    /// The outcome is indeterminate: the operation may have taken effect, or may do so later.
    Info {
        /// The last error.
        error: String,
    },
}

/// A pending operation. Dropping the handle leaves the operation open in the history, because its outcome is
/// unknown.
#[must_use = "complete the operation, or its outcome is recorded as unknown"]
#[derive(Debug)]
pub struct OperationHandle {
    client: u64,
    process: u64,
    name: &'static str,
    invoked_ns: u64,
}

/// The error that cut a recording short.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the history is truncated before line {line}: {reason}; it is incomplete, so do not check it")]
pub struct HistoryError {
    /// The first line that was not recorded, counted from 1.
    pub line: u64,
    /// The sink's error message, or the reason the event was invalid.
    pub reason: String,
}

/// Records the operations of many clients; share it in an `Arc`.
pub struct Recorder {
    state: Mutex<State>,
}

struct State {
    sink: Sink,
    lines: u64,
    error: Option<HistoryError>,
    /// The client of each process.
    clients: Vec<u64>,
    /// The processes without an open operation, by client, with the time at which each completed its last one.
    free: BTreeMap<(u64, u64), u64>,
}

enum Sink {
    Memory(Vec<u8>),
    Writer(BufWriter<Box<dyn Write + Send>>),
}

impl Recorder {
    /// Creates a recorder that writes to memory. Use [`Recorder::memory`] to get the history.
    pub fn in_memory() -> Self {
        Self::new(Sink::Memory(Vec::new()))
    }

    /// Creates a recorder that writes to `sink`, such as a file. Output is buffered, so call
    /// [`Recorder::flush`] at the end.
    pub fn to(sink: impl Write + Send + 'static) -> Self {
        Self::new(Sink::Writer(BufWriter::new(Box::new(sink))))
    }

    fn new(sink: Sink) -> Self {
        let mut state = State { sink, lines: 0, error: None, clients: Vec::new(), free: BTreeMap::new() };
        state.write(&Header { format: FORMAT_NAME, version: FORMAT_VERSION, model: "kv" });
        Self { state: Mutex::new(state) }
    }

    /// Records that `client` invokes `operation`. Call this before sending any part of the request.
    pub fn invoke(&self, client: u64, operation: &Operation, time_ns: u64) -> OperationHandle {
        self.invoke_now(client, operation, || time_ns)
    }

    /// Like [`Self::invoke`], but reads the clock under the lock, so that the times of several threads are in the order of their lines.
    pub(crate) fn invoke_now(
        &self,
        client: u64,
        operation: &Operation,
        now_ns: impl FnOnce() -> u64,
    ) -> OperationHandle {
        let mut state = self.lock();
        let time_ns = now_ns();
        let process = state.take_process(client, time_ns);
        let event = operation.event(process, time_ns);
        state.write(&event);
        OperationHandle { client, process, name: operation.name(), invoked_ns: time_ns }
    }

    /// Records the outcome of an operation, at `time_ns`. Call it after the whole reply has arrived.
    pub fn complete(&self, handle: OperationHandle, outcome: &Outcome, time_ns: u64) {
        self.complete_now(handle, outcome, || time_ns);
    }

    /// Like [`Self::complete`], but reads the clock under the lock.
    pub(crate) fn complete_now(
        &self,
        handle: OperationHandle,
        outcome: &Outcome,
        now_ns: impl FnOnce() -> u64,
    ) {
        let OperationHandle { client, process, name, invoked_ns } = handle;
        let mut state = self.lock();
        // A clock that went back must not make an operation end before it began.
        let time_ns = now_ns().max(invoked_ns);
        match outcome.event(process, name, time_ns) {
            Ok(event) => state.write(&event),
            Err(reason) => state.fail(reason),
        }
        if !matches!(outcome, Outcome::Info { .. }) {
            state.free.insert((client, process), time_ns);
        }
    }

    /// Records a note for readers of the history, such as a fault.
    pub fn note(&self, text: &str, time_ns: u64) {
        self.lock().write(&Note { kind: "note", text, time: time_ns });
    }

    /// Flushes buffered events to the sink. Returns the first error of the recording, if any.
    pub fn flush(&self) -> Result<(), HistoryError> {
        let mut state = self.lock();
        if state.error.is_none() {
            state.flush();
        }
        state.error.clone().map_or(Ok(()), Err)
    }

    /// The history so far, if it is recorded in memory.
    pub fn memory(&self) -> Option<Vec<u8>> {
        match &self.lock().sink {
            Sink::Memory(bytes) => Some(bytes.clone()),
            Sink::Writer(_) => None,
        }
    }

    /// The client that owns each process, indexed by process number.
    pub fn clients(&self) -> Vec<u64> {
        self.lock().clients.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Nothing panics while it holds the lock; if a panic there were possible, the lines would still be whole.
        self.state.lock()
    }
}

impl State {
    /// Returns the client's lowest free process whose last operation was over by `time_ns`. A later one cannot be used:
    /// with clients on several threads, a completion can be recorded between taking a time and recording the
    /// invocation.
    fn take_process(&mut self, client: u64, time_ns: u64) -> u64 {
        let mut own = self.free.range((client, 0)..=(client, u64::MAX));
        let free = own.find(|(_, completed_ns)| **completed_ns <= time_ns);
        if let Some(place) = free.map(|(place, _)| *place) {
            self.free.remove(&place);
            return place.1;
        }
        self.clients.push(client);
        self.clients.len() as u64 - 1
    }

    fn write(&mut self, event: &impl Serialize) {
        if self.error.is_some() {
            return;
        }
        let result = serde_json::to_vec(event).map_err(std::io::Error::from).and_then(|mut line| {
            line.push(b'\n');
            match &mut self.sink {
                Sink::Memory(bytes) => bytes.write_all(&line),
                Sink::Writer(writer) => writer.write_all(&line),
            }
        });
        match result {
            Ok(()) => self.lines += 1,
            Err(error) => self.fail(error.to_string()),
        }
    }

    fn flush(&mut self) {
        if let Sink::Writer(writer) = &mut self.sink
            && let Err(error) = writer.flush()
        {
            self.fail(error.to_string());
        }
    }

    fn fail(&mut self, reason: String) {
        let line = self.lines + 1;
        self.error.get_or_insert(HistoryError { line, reason });
    }
}

impl Operation {
    /// The key of the operation.
    pub fn key(&self) -> &Bytes {
        match self {
            Operation::Get { key }
            | Operation::Put { key, .. }
            | Operation::Append { key, .. }
            | Operation::Delete { key }
            | Operation::Cas { key, .. } => key,
        }
    }

    /// The operation's name in the format.
    pub fn name(&self) -> &'static str {
        match self {
            Operation::Get { .. } => "get",
            Operation::Put { .. } => "put",
            Operation::Append { .. } => "append",
            Operation::Delete { .. } => "delete",
            Operation::Cas { .. } => "cas",
        }
    }

    fn event(&self, process: u64, time_ns: u64) -> Event<'_> {
        let mut event = Event { process, kind: "invoke", f: self.name(), time: time_ns, ..Event::default() };
        match self {
            Operation::Get { key } | Operation::Delete { key } => event.key = Some(Text(key)),
            Operation::Put { key, value } | Operation::Append { key, value } => {
                (event.key, event.value) = (Some(Text(key)), Some(Some(Text(value))));
            }
            Operation::Cas { key, expected, value } => {
                (event.key, event.value) = (Some(Text(key)), Some(Some(Text(value))));
                event.expected = Some(expected.as_deref().map(Text));
            }
        }
        event
    }
}

impl Outcome {
    /// Converts the outcome to an event. Fails if the result does not match the operation `name`, because the
    /// checker would misinterpret such a history.
    fn event(&self, process: u64, name: &'static str, time_ns: u64) -> Result<Event<'_>, String> {
        let mut event = Event { process, kind: "ok", f: name, time: time_ns, ..Event::default() };
        match self {
            Outcome::Ok { result, index } => {
                event.index = *index;
                match (name, result) {
                    ("put" | "append", OperationResult::Done) => {}
                    ("get", OperationResult::Value(value)) => event.value = Some(value.as_deref().map(Text)),
                    ("delete", OperationResult::Deleted(deleted)) => event.deleted = Some(*deleted),
                    ("cas", OperationResult::Swapped(swapped)) => event.swapped = Some(*swapped),
                    _ => {
                        return Err(format!(
                            "the {name} of process {process} returned the unexpected result {result:?}"
                        ));
                    }
                }
            }
            Outcome::Fail { error } => (event.kind, event.error) = ("fail", Some(error.as_str())),
            Outcome::Info { error } => (event.kind, event.error) = ("info", Some(error.as_str())),
        }
        Ok(event)
    }
}

#[derive(Serialize)]
struct Header {
    format: &'static str,
    version: u64,
    model: &'static str,
}

#[derive(Serialize)]
struct Note<'a> {
    #[serde(rename = "type")]
    kind: &'static str,
    text: &'a str,
    time: u64,
}

/// One line; the order of the fields is the order in the file.
#[derive(Default, Serialize)]
struct Event<'a> {
    process: u64,
    #[serde(rename = "type")]
    kind: &'static str,
    f: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Text<'a>>,
    /// Outer `None`: the field is left out. Inner `None`: the field is `null`, for a missing key.
    #[serde(skip_serializing_if = "Option::is_none")]
    expected: Option<Option<Text<'a>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Option<Text<'a>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    swapped: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u64>,
    time: u64,
}

/// Bytes, written as a JSON string if they are UTF-8.
struct Text<'a>(&'a [u8]);

impl Serialize for Text<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => serializer.collect_map([("hex", data_encoding::HEXLOWER.encode(self.0))]),
        }
    }
}

#[cfg(test)]
#[path = "history_tests.rs"]
mod tests;
