//! The event trace of a run. It computes the digest, keeps the most recent events for reports, and can be written to a
//! file.
//!
//! A trace file consists of a magic number, a version and a sequence of postcard records, each after its length. A record
//! holds canonical bytes and a readable description. The description is not part of the digest, so `--trace` does not
//! change the digest.

mod stored;

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::fmt;
use std::io::{self, BufRead, BufWriter, Read, Write};

use serde::{Deserialize, Serialize};

pub use crate::digest::TRACE_VERSION;
use crate::digest::{self, Digest};

const MAGIC: &[u8; 8] = b"eraft-t2";
/// Records kept for reports.
const TAIL_RECORDS_MAX: usize = 300;
/// A record of a file that claims more bytes than this is damaged.
const RECORD_BYTES_MAX: u64 = 64 << 20;

/// One event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Simulated time.
    pub at_ns: u64,
    /// The node, the client or `world`: `n1`, `c2`.
    pub node: String,
    /// The kind of event, as a dotted word.
    pub kind: String,
    /// The canonical bytes.
    #[serde(with = "payload")]
    pub payload: Vec<u8>,
    /// The event in words; not in the digest.
    pub text: String,
}

/// Hexadecimal digits in JSON, bytes in a trace file.
mod payload {
    use data_encoding::HEXLOWER_PERMISSIVE;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            return bytes.serialize(serializer);
        }
        serializer.serialize_str(&HEXLOWER_PERMISSIVE.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        if !deserializer.is_human_readable() {
            return Vec::deserialize(deserializer);
        }
        let text = String::deserialize(deserializer)?;
        HEXLOWER_PERMISSIVE
            .decode(text.as_bytes())
            .map_err(|_| serde::de::Error::custom("expected pairs of hexadecimal digits"))
    }
}

impl Record {
    /// The record with these canonical bytes, without words.
    fn of(canonical: &[u8]) -> Option<Self> {
        let (at_ns, [node, kind, payload]) = digest::read(canonical)?;
        let text = |part| String::from_utf8_lossy(part).into_owned();
        let (node, kind, payload) = (text(node), text(kind), payload.to_vec());
        Some(Self { at_ns, node, kind, payload, text: String::new() })
    }

    /// Whether both are the same event. The words do not count.
    pub fn same(&self, other: &Record) -> bool {
        (self.at_ns, &self.node, &self.kind, &self.payload)
            == (other.at_ns, &other.node, &other.kind, &other.payload)
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = self.at_ns / 1_000_000;
        let rest = self.at_ns % 1_000_000;
        write!(
            f,
            "{:>6}.{:03}{:06} {:<5} {:<22} {}",
            ms / 1000,
            ms % 1000,
            rest,
            self.node,
            self.kind,
            self.text
        )?;
        if self.text.is_empty() {
            data_encoding::HEXLOWER.encode_write(&self.payload, f)?;
        }
        Ok(())
    }
}

/// Where a recorder writes the whole trace.
pub type Sink = Box<dyn Write + Send>;

/// Records the events of a run.
pub struct Recorder {
    digest: Digest,
    /// The canonical bytes of the last records.
    tail: VecDeque<Vec<u8>>,
    /// `tail` as records: decoded on demand, and kept until the next record comes.
    shown: OnceCell<Vec<Record>>,
    file: Option<BufWriter<Sink>>,
    file_error: Option<String>,
}

impl Recorder {
    /// A recorder; `sink` takes the whole trace if there is one.
    pub fn new(sink: Option<Sink>) -> Self {
        let mut recorder = Self {
            digest: Digest::default(),
            tail: VecDeque::with_capacity(TAIL_RECORDS_MAX),
            shown: OnceCell::new(),
            file: sink.map(BufWriter::new),
            file_error: None,
        };
        recorder.write_bytes(&[MAGIC.as_slice(), &TRACE_VERSION.to_le_bytes()].concat());
        recorder
    }

    /// Whether every record needs its words, because a trace is written.
    pub fn is_tracing(&self) -> bool {
        self.file.is_some()
    }

    /// Records one event. `text` is only called when a file is written: it costs more than all the rest.
    pub fn record(
        &mut self,
        at_ns: u64,
        node: &str,
        kind: &str,
        payload: &[u8],
        text: impl FnOnce() -> String,
    ) {
        self.shown = OnceCell::new();
        // The buffer of the oldest record is reused for the new one.
        let oldest = if self.tail.len() < TAIL_RECORDS_MAX { None } else { self.tail.pop_front() };
        let mut canonical = oldest.unwrap_or_default();
        digest::write(&mut canonical, at_ns, node, kind, payload);
        self.digest.take_in(&canonical);
        self.tail.push_back(canonical);
        if self.is_tracing() {
            let (node, kind, payload) = (node.to_owned(), kind.to_owned(), payload.to_vec());
            match postcard::to_vec(&Record { at_ns, node, kind, payload, text: text() }) {
                Ok(bytes) => self.write_bytes(&[&(bytes.len() as u64).to_le_bytes()[..], &bytes].concat()),
                Err(error) => self.file_error = Some(error.to_string()),
            }
        }
    }

    fn write_bytes(&mut self, bytes: &[u8]) {
        if let Some(file) = &mut self.file
            && let Err(error) = file.write_all(bytes)
        {
            self.file_error.get_or_insert(error.to_string());
        }
    }

    /// Ends the trace. An error is one of the trace's file; it does not change the run.
    pub fn finish(&mut self) -> Result<(), String> {
        if let Some(mut file) = self.file.take()
            && let Err(error) = file.flush()
        {
            self.file_error.get_or_insert(error.to_string());
        }
        self.file_error.take().map_or(Ok(()), Err)
    }

    /// The digest so far.
    pub fn digest(&self) -> &Digest {
        &self.digest
    }

    /// The last records, without their words.
    pub fn tail(&self) -> impl Iterator<Item = &Record> {
        let records = || self.tail.iter().filter_map(|canonical| Record::of(canonical)).collect();
        self.shown.get_or_init(records).iter()
    }
}

/// Why a trace file cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TraceError {
    /// The file does not begin with the magic of a trace.
    #[error("not a trace of eraft-sim")]
    NotATrace,
    /// Another version wrote it.
    #[error(
        "trace version {found}, but this eraft-sim reads version {TRACE_VERSION}; record the trace again"
    )]
    Version {
        /// The file's version.
        found: u32,
    },
    /// The file ends in the middle of a record or is damaged.
    #[error("corrupt after record {records}: {reason}")]
    Damaged {
        /// The number of readable records before that.
        records: u64,
        /// What was found.
        reason: String,
    },
}

/// Reads a trace file record by record.
pub struct Reader<R> {
    source: R,
    records: u64,
    /// Reads one record in the file's format.
    decode: fn(&mut R) -> io::Result<Record>,
}

/// Reads a length, and that many bytes.
fn read_framed(source: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 8];
    source.read_exact(&mut length)?;
    let length = u64::from_le_bytes(length);
    if length > RECORD_BYTES_MAX {
        return Err(io::Error::other(format!("a record claims to have {length} bytes")));
    }
    let mut bytes = vec![0; length as usize];
    source.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn read_record(source: &mut impl Read) -> io::Result<Record> {
    postcard::from_bytes_exact(&read_framed(source)?).map_err(io::Error::other)
}

impl<R: BufRead> Reader<R> {
    /// Reads the header.
    pub fn new(mut source: R) -> Result<Self, TraceError> {
        let mut header = [0; MAGIC.len() + 4];
        source.read_exact(&mut header).map_err(|_| TraceError::NotATrace)?;
        let decode: fn(&mut R) -> _ = match header.first_chunk() {
            Some(MAGIC) => read_record,
            Some(stored::MAGIC) => stored::read_record,
            _ => return Err(TraceError::NotATrace),
        };
        let found = u32::from_le_bytes(header[MAGIC.len()..].try_into().expect("four bytes"));
        if found != TRACE_VERSION {
            return Err(TraceError::Version { found });
        }
        Ok(Self { source, records: 0, decode })
    }

    /// The next record; `None` at the end.
    pub fn read(&mut self) -> Result<Option<Record>, TraceError> {
        let damaged = |reason: String| TraceError::Damaged { records: self.records, reason };
        if self.source.fill_buf().map_err(|error| damaged(error.to_string()))?.is_empty() {
            return Ok(None);
        }
        let record = (self.decode)(&mut self.source).map_err(|error| damaged(error.to_string()))?;
        self.records += 1;
        Ok(Some(record))
    }
}

/// The first difference between two traces.
#[derive(Clone, Debug, PartialEq)]
pub struct Divergence {
    /// Its number, counted from 1.
    pub record: u64,
    /// The last records that are the same in both.
    pub before: Vec<Record>,
    /// What the first trace has from there on; empty if it ends there.
    pub left: Vec<Record>,
    /// What the second trace has from there on.
    pub right: Vec<Record>,
}

/// Compares two traces. `Ok(Err(records))` says that they are the same, with this many records.
pub fn diff<L: BufRead, R: BufRead>(
    left: &mut Reader<L>,
    right: &mut Reader<R>,
    context: usize,
) -> Result<Result<Divergence, u64>, (usize, TraceError)> {
    let mut before = VecDeque::new();
    let mut record = 0;
    loop {
        let (one, other) = (left.read().map_err(|e| (0, e))?, right.read().map_err(|e| (1, e))?);
        record += 1;
        match (&one, &other) {
            (None, None) => return Ok(Err(record - 1)),
            (Some(a), Some(b)) if a.same(b) => {
                if before.len() == context {
                    before.pop_front();
                }
                before.extend(one);
            }
            _ => {
                let left = following(left, one, context).map_err(|e| (0, e))?;
                let right = following(right, other, context).map_err(|e| (1, e))?;
                return Ok(Ok(Divergence { record, before: before.into(), left, right }));
            }
        }
    }
}

fn following<R: BufRead>(
    reader: &mut Reader<R>,
    first: Option<Record>,
    context: usize,
) -> Result<Vec<Record>, TraceError> {
    let mut records: Vec<Record> = first.into_iter().collect();
    while !records.is_empty() && records.len() <= context {
        match reader.read()? {
            Some(record) => records.push(record),
            None => break,
        }
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Arc, Mutex};

    #[derive(Clone, Default)]
    struct Shared(Arc<Mutex<Vec<u8>>>);

    impl Write for Shared {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    fn trace(payloads: &[&str]) -> (Vec<u8>, u64) {
        let file = Shared::default();
        let mut recorder = Recorder::new(Some(Box::new(file.clone())));
        for (at, payload) in (0u64..).zip(payloads) {
            recorder.record(at, "n1", "step", payload.as_bytes(), || format!("took {payload}"));
        }
        recorder.finish().unwrap();
        let bytes = file.0.lock().unwrap().clone();
        (bytes, recorder.digest().value())
    }

    fn compare(left: &[&str], right: &[&str]) -> Result<Divergence, u64> {
        let (left, right) = (trace(left).0, trace(right).0);
        diff(&mut Reader::new(left.as_slice()).unwrap(), &mut Reader::new(right.as_slice()).unwrap(), 2)
            .unwrap()
    }

    #[test]
    fn a_trace_reads_back_and_its_words_do_not_change_the_digest() {
        let (bytes, digest) = trace(&["a", "b"]);
        let mut reader = Reader::new(bytes.as_slice()).unwrap();
        assert_eq!(reader.read().unwrap().unwrap().text, "took a");
        assert_eq!(reader.read().unwrap().unwrap().payload, b"b");
        assert_eq!(reader.read(), Ok(None));
        let mut silent = Recorder::new(None);
        silent.record(0, "n1", "step", b"a", || unreachable!("no file: nobody reads the words"));
        silent.record(1, "n1", "step", b"b", || unreachable!("no file: nobody reads the words"));
        assert_eq!(silent.digest().value(), digest);
    }

    #[test]
    fn diff_names_the_first_divergent_record_with_context_of_both() {
        assert_eq!(compare(&["a", "b"], &["a", "b"]), Err(2));
        let found = compare(&["a", "b", "c", "d", "e"], &["a", "b", "c", "x", "e"]).unwrap();
        let payloads = |records: &[Record]| {
            records.iter().map(|r| String::from_utf8(r.payload.clone()).unwrap()).collect::<Vec<_>>().join("")
        };
        assert_eq!(found.record, 4);
        assert_eq!(
            (payloads(&found.before), payloads(&found.left), payloads(&found.right)),
            ("bc".into(), "de".into(), "xe".into())
        );
        let shorter = compare(&["a"], &["a", "b"]).unwrap();
        assert_eq!((shorter.record, shorter.left.len(), shorter.right.len()), (2, 0, 1));
    }

    #[test]
    fn a_broken_file_is_named_and_never_taken_for_a_shorter_one() {
        let (bytes, _) = trace(&["a", "b"]);
        assert!(matches!(Reader::new(&b"hello, world"[..]), Err(TraceError::NotATrace)));
        let mut other = bytes.clone();
        other[8] = 9;
        assert!(matches!(Reader::new(other.as_slice()), Err(TraceError::Version { found: 9 })));
        let mut reader = Reader::new(&bytes[..bytes.len() - 1]).unwrap();
        assert!(reader.read().is_ok());
        assert!(matches!(reader.read(), Err(TraceError::Damaged { records: 1, .. })));
    }

    #[test]
    fn the_tail_holds_the_last_records_only() {
        let mut recorder = Recorder::new(None);
        for at in 0..1_000 {
            recorder.record(at, "n1", "step", b"", String::new);
        }
        assert_eq!(recorder.tail().count(), TAIL_RECORDS_MAX);
        assert_eq!(recorder.tail().last().unwrap().at_ns, 999);
        recorder.record(1_000, "n2", "applied", b"ab", String::new);
        let (node, kind, text) = ("n2".to_owned(), "applied".to_owned(), String::new());
        let last = Record { at_ns: 1_000, node, kind, payload: b"ab".to_vec(), text };
        assert_eq!((recorder.tail().count(), recorder.tail().last()), (TAIL_RECORDS_MAX, Some(&last)));
    }

    #[test]
    fn reader_rejects_a_corrupt_length_without_allocating_it() {
        let bytes = [&trace(&[]).0[..], &(1_u64 << 60).to_le_bytes()].concat();
        assert!(matches!(Reader::new(&bytes[..]).unwrap().read(), Err(TraceError::Damaged { .. })));
    }
}
