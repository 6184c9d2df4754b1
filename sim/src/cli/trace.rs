//! The `trace` command, which prints a trace as JSON Lines. `docs/test/INSIDE_A_RUN.md` has the format.

use std::fs::File;
use std::io::{BufReader, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use eraft_base::types::NodeId;
use eraft_sim_oracles::observer::canonical::{self, ROLE_WORDS};
use eraft_sim_plan::scenario::places;
use eraft_testbed_core::trace::{Reader, Record, TraceError};
use serde::Serialize;

use super::{Failure, output};

#[derive(Debug, Args)]
#[command(
    after_help = "Each line has the keys event, at_ns, node, kind and text. Raft steps add the node's state.\n\n\
                        Example:\n  cargo sim run scenarios/dense/raft.toml --trace run.trace\n  \
                        cargo sim trace run.trace > run.jsonl"
)]
pub(super) struct Arguments {
    /// A trace written by `--trace`.
    trace: PathBuf,
}

#[derive(Debug, Serialize)]
struct Line<'a> {
    event: u64,
    at_ns: u64,
    node: &'a str,
    kind: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<State>,
    #[serde(skip_serializing_if = "Option::is_none")]
    applied: Option<Position>,
    text: &'a str,
}

/// The Raft state of a node after an event.
#[derive(Debug, Serialize)]
struct State {
    role: &'static str,
    term: u64,
    vote: Option<String>,
    leader: Option<String>,
    last: Position,
    compacted: u64,
    commit: u64,
}

#[derive(Debug, Serialize)]
struct Position {
    index: u64,
    term: u64,
}

impl State {
    fn of(record: &Record) -> Option<Self> {
        let [term, vote, role, leader, last_index, last_term, compacted, commit, _] =
            canonical::core_of(&record.kind, &record.payload)?;
        let [vote, leader] = [vote, leader].map(|id| (id != 0).then(|| places::name(NodeId(id))));
        let last = Position { index: last_index, term: last_term };
        Some(Self { role: ROLE_WORDS.get(role as usize)?, term, vote, leader, last, compacted, commit })
    }
}

pub(super) fn open(path: &Path) -> Result<Reader<BufReader<File>>, Failure> {
    let file = File::open(path).map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
    Reader::new(BufReader::new(file)).map_err(|error| named(path, &error))
}

pub(super) fn named(path: &Path, error: &TraceError) -> Failure {
    let fix = if *error == TraceError::NotATrace {
        "; record one with `run --trace` or `replay --trace`"
    } else {
        ""
    };
    Failure::usage(format!("{}: {error}{fix}", path.display()))
}

pub(super) fn execute(arguments: &Arguments, out: &mut impl Write) -> Result<u8, Failure> {
    let mut reader = open(&arguments.trace)?;
    for (event, record) in (1..).zip(std::iter::from_fn(|| reader.read().transpose())) {
        let record = record.map_err(|error| named(&arguments.trace, &error))?;
        let Record { at_ns, node, kind, payload, text } = &record;
        let applied = canonical::applied_of(kind, payload).map(|[index, term]| Position { index, term });
        output::json(
            out,
            &Line { event, at_ns: *at_ns, node, kind, state: State::of(&record), applied, text },
        )?;
    }
    Ok(0)
}
