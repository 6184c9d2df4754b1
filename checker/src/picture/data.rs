//! Encodes a history in columns that compress well. Increasing numbers are delta-encoded, and strings are
//! indexes into a table.

use serde::Serialize;

use crate::history::{History, Operation, Position};
use crate::model::{Class, Model};
use crate::picture::Caption;
use crate::picture::order::Partition;
use crate::picture::text::Texts;
use crate::report::{Evidence, Report};
use crate::sorted::by_rank;
use crate::start::{self, Start};

/// JavaScript's numbers are exact up to here.
const EXACT_MAX: u64 = 1 << 53;

/// With more operations than this, times are rounded to microseconds, which takes half the room.
const NANOSECONDS_OPERATIONS_MAX: usize = 20_000;

/// What the script draws. `picture/assets/data.js` reads it.
#[derive(Debug, Serialize)]
pub(crate) struct Columns {
    /// For each operation in the core, its place in the history, or -1 if it is not known.
    #[serde(skip)]
    pub(crate) core: Vec<i64>,
    /// The partition of the core.
    #[serde(skip)]
    pub(crate) partition: Option<usize>,
    /// The reason of the report, with times from the start of the history.
    #[serde(skip)]
    pub(crate) reason: Option<String>,
    processes: Vec<String>,
    /// The file of each process; empty unless the history was merged from several files.
    files: Vec<String>,
    keys: Vec<String>,
    /// The event of the return that ends each partition's order, or -1.
    cuts: Vec<i64>,
    /// The state before the first operation of a partition.
    initial: String,
    process: Vec<usize>,
    key: Vec<usize>,
    /// What was asked and answered, and the states; see there.
    texts: Texts,
    /// Events: differences from operation to operation.
    invoked: Vec<i64>,
    /// Events: from the invocation to the return; 0 if it never returned.
    returned: Vec<usize>,
    /// By how much lines are ahead of events: at invocations, differences; then at returns, from the invocation.
    invoked_line: Vec<i64>,
    returned_line: Vec<i64>,
    /// In units of `time_unit` nanoseconds: from event to event; empty if some event has no time.
    times: Vec<i64>,
    time_unit: u64,
    /// The orders of the partitions, one after the other: places among the partition's operations, as differences.
    order_length: Vec<usize>,
    order: Vec<i64>,
    notes: Vec<Note>,
}

/// An annotation.
#[derive(Debug, Serialize)]
struct Note {
    event: usize,
    line: usize,
    lane: String,
    text: String,
    /// Whether it lasts until the next of its lane.
    lasts: bool,
}

/// Each number as its difference from the one before.
fn differences(numbers: impl Iterator<Item = i64>) -> Vec<i64> {
    let mut last = 0;
    numbers.map(|number| number - std::mem::replace(&mut last, number)).collect()
}

pub(crate) fn columns<M: Model>(
    model: &M,
    history: &History<M::Op, M::Ret>,
    report: &Report,
    partitions: &[Partition],
    caption: &Caption,
) -> Columns {
    let operations = &history.operations;
    let start = Start::of(model, history);
    let span = |it: &Operation<M::Op, M::Ret>| {
        (start.relative(it.invoked), it.returned().map(|at| start.relative(at)))
    };
    let spans: Vec<_> = operations.iter().map(span).collect();
    let mut key = vec![0; operations.len()];
    let mut order = Vec::new();
    for (place, partition) in partitions.iter().enumerate() {
        partition.operations.iter().for_each(|number| key[*number] = place);
        let local = |number: &usize| partition.operations.binary_search(number).unwrap_or_default() as i64;
        order.extend(differences(partition.order.iter().map(|(number, _)| local(number))));
    }
    let mut texts = Texts::default();
    for (number, operation) in operations.iter().enumerate() {
        let class = model.class(&operation.op, operation.ret()) != Class::ReadOnly;
        texts.operation(
            &model.describe(&operation.op, operation.ret()),
            class,
            &partitions[key[number]].name,
        );
    }
    let initial = model.describe_state(&model.init());
    for partition in partitions {
        let mut before = initial.as_str();
        for (number, state) in &partition.order {
            texts.state(state, *number, before);
            before = state;
        }
    }
    let mut processes: Vec<u64> = operations.iter().map(|operation| operation.process).collect();
    processes.sort_unstable();
    processes.dedup();
    let rank = |process: u64| processes.binary_search(&process).unwrap_or_default();
    let after = |operation: &Operation<M::Op, M::Ret>| {
        operation.returned().map_or(0, |returned| returned.event - operation.invoked.event)
    };
    let ahead = |position: Position| position.line as i64 - position.event as i64;
    let guilty = report.partition.as_ref();
    let guilty = guilty.and_then(|name| partitions.iter().position(|partition| partition.name == *name));
    let place = |evidence: &Evidence| evidence.find(operations).map_or(-1, |number| number as i64);
    let (time_unit, times) = times(&spans);
    let mut files: Vec<String> =
        processes.iter().map(|process| caption.files.get(process).cloned().unwrap_or_default()).collect();
    if files.iter().all(|file| *file == files[0]) {
        files.clear();
    }
    Columns {
        core: report.core.iter().map(place).collect(),
        partition: guilty,
        reason: report.reason.as_deref().map(|reason| start.reason(reason, start::spans(history))),
        files,
        process: operations.iter().map(|operation| rank(operation.process)).collect(),
        processes: processes.iter().map(u64::to_string).collect(),
        keys: partitions.iter().map(|partition| partition.name.clone()).collect(),
        cuts: partitions.iter().map(|partition| partition.cut.map_or(-1, |cut| cut as i64)).collect(),
        initial,
        key,
        texts,
        invoked: differences(operations.iter().map(|operation| operation.invoked.event as i64)),
        returned: operations.iter().map(after).collect(),
        invoked_line: differences(spans.iter().map(|(invoked, _)| ahead(*invoked))),
        returned_line: spans
            .iter()
            .map(|(invoked, returned)| returned.map_or(0, |returned| ahead(returned) - ahead(*invoked)))
            .collect(),
        times,
        time_unit,
        order_length: partitions.iter().map(|partition| partition.order.len()).collect(),
        order,
        notes: history.notes.iter().map(note).collect(),
    }
}

/// The times in the order of the events, if all events have one.
fn times(spans: &[(Position, Option<Position>)]) -> (u64, Vec<i64>) {
    let unit = if spans.len() > NANOSECONDS_OPERATIONS_MAX { 1_000 } else { 1 };
    let positions = spans.iter().flat_map(|(invoked, returned)| [Some(*invoked), *returned]);
    let mut positions: Vec<_> = positions.flatten().collect();
    by_rank(&mut positions, |position| [position.event, 0]);
    let times: Option<Vec<u64>> = positions.iter().map(|position| position.time_ns.get()).collect();
    let times = times.filter(|times| times.iter().all(|time| *time < EXACT_MAX)).unwrap_or_default();
    (unit, differences(times.iter().map(|time| (time / unit) as i64)))
}

fn note(note: &crate::history::Note) -> Note {
    let field = |name: &str| note.content.get(name).and_then(|value| value.as_str());
    let text = field("text").map_or_else(|| note.content.to_string(), str::to_owned);
    let lane = field("lane").unwrap_or("notes").to_owned();
    let lasts = note.content.get("lasts").is_some_and(|lasts| lasts == true);
    Note { event: note.event, line: note.line, lane, text, lasts }
}
