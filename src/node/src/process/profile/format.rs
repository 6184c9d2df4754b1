//! The pprof profile format: the subset of google/pprof's `profile.proto` that is used here.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::time::Duration;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use prost::Message;

use super::sampler::Samples;

/// The signal handler that takes the samples. On the stack its caller is the kernel's, and the next one was interrupted.
const HANDLER: &str = "profile::sampler::on_tick";

#[derive(Clone, PartialEq, Message)]
struct Profile {
    #[prost(message, repeated, tag = "1")]
    sample_type: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    sample: Vec<Sample>,
    #[prost(message, repeated, tag = "4")]
    location: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    function: Vec<Function>,
    /// All texts; the first one is empty. Other messages name them by their places.
    #[prost(string, repeated, tag = "6")]
    string_table: Vec<String>,
    #[prost(int64, tag = "10")]
    duration_nanos: i64,
    #[prost(message, optional, tag = "11")]
    period_type: Option<ValueType>,
    #[prost(int64, tag = "12")]
    period: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct ValueType {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(int64, tag = "2")]
    unit: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Sample {
    /// The innermost first.
    #[prost(uint64, repeated, tag = "1")]
    location_id: Vec<u64>,
    /// The sample count and the CPU time that it represents.
    #[prost(int64, repeated, tag = "2")]
    value: Vec<i64>,
}

#[derive(Clone, PartialEq, Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "3")]
    address: u64,
    /// More than one where functions were put into their callers by the compiler; the innermost first.
    #[prost(message, repeated, tag = "4")]
    line: Vec<Line>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Line {
    #[prost(uint64, tag = "1")]
    function_id: u64,
    #[prost(int64, tag = "2")]
    line: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int64, tag = "2")]
    name: i64,
    #[prost(int64, tag = "4")]
    filename: i64,
}

/// Gives each value a number, from `first` on.
#[derive(Default)]
struct Numbered<T>(BTreeMap<T, u64>);

impl<T: Ord> Numbered<T> {
    /// The number of `value`, and whether it is new.
    fn of(&mut self, value: T, first: u64) -> (u64, bool) {
        let next = self.0.len() as u64 + first;
        let number = *self.0.entry(value).or_insert(next);
        (number, number == next)
    }
}

/// Builds a profile, and looks up the names of functions.
#[derive(Default)]
struct Builder {
    profile: Profile,
    texts: Numbered<String>,
    functions: Numbered<(i64, i64)>,
    locations: Numbered<usize>,
    /// The location at which samples are taken.
    handler: Option<u64>,
}

impl Builder {
    fn text(&mut self, text: &str) -> i64 {
        let (place, is_new) = self.texts.of(text.to_owned(), 0);
        if is_new {
            self.profile.string_table.push(text.to_owned());
        }
        place as i64
    }

    fn function(&mut self, symbol: &backtrace::Symbol) -> Line {
        let name = symbol.name().map(|name| format!("{name:#}")).unwrap_or_default(); // without the hash at its end
        let file = symbol.filename().map(|file| file.to_string_lossy().into_owned()).unwrap_or_default();
        let (name, filename) = (self.text(&name), self.text(&file));
        let (id, is_new) = self.functions.of((name, filename), 1);
        if is_new {
            self.profile.function.push(Function { id, name, filename });
        }
        Line { function_id: id, line: symbol.lineno().unwrap_or_default().into() }
    }

    fn location(&mut self, address: usize) -> u64 {
        let (id, is_new) = self.locations.of(address, 1);
        if is_new {
            let mut line = Vec::new();
            let mut is_handler = false;
            backtrace::resolve(address as *mut _, |symbol| {
                is_handler |= symbol.name().is_some_and(|name| name.to_string().contains(HANDLER));
                line.push(self.function(symbol));
            });
            if is_handler {
                self.handler = Some(id);
            }
            self.profile.location.push(Location { id, address: address as u64, line });
        }
        id
    }
}

/// Returns the samples of a profile that took `time`, as a file.
pub(super) fn encode(samples: &Samples, time: Duration) -> Vec<u8> {
    let mut builder = Builder::default();
    builder.text("");
    let mut counts: BTreeMap<Vec<u64>, i64> = BTreeMap::new();
    for stack in &samples.stacks {
        let mut locations: Vec<u64> = stack.iter().map(|address| builder.location(*address)).collect();
        let handler = locations.iter().position(|location| Some(*location) == builder.handler);
        locations.drain(..handler.map_or(0, |at| at + 2).min(locations.len()));
        *counts.entry(locations).or_default() += 1;
    }
    // The names came from parsed debug information, which would stay in memory for the next time.
    backtrace::clear_symbol_cache();
    let tick = samples.tick.as_nanos() as i64;
    let sample =
        |(location_id, count): (Vec<u64>, i64)| Sample { location_id, value: vec![count, count * tick] };
    builder.profile.sample = counts.into_iter().map(sample).collect();
    let mut value = |kind, unit| ValueType { kind: builder.text(kind), unit: builder.text(unit) };
    let (count, time_used) = (value("samples", "count"), value("cpu", "nanoseconds"));
    let profile = Profile {
        sample_type: vec![count, time_used],
        duration_nanos: time.as_nanos() as i64,
        period_type: Some(time_used),
        period: tick,
        ..builder.profile
    };
    let mut file = GzEncoder::new(Vec::new(), Compression::fast());
    let written = file.write_all(&profile.encode_to_vec()).and_then(|()| file.finish());
    written.expect("memory takes everything")
}

/// Returns the `most` functions of a profile that have used the most time themselves, with their shares of it. Fails if
/// `file` is no profile.
pub fn top(file: &[u8], most: usize) -> Result<Vec<(f64, String)>, String> {
    let mut bytes = Vec::new();
    GzDecoder::new(file).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    let profile = Profile::decode(&bytes[..]).map_err(|error| error.to_string())?;
    let name = |sample: &Sample| {
        let id = sample.location_id.first()?;
        let location = profile.location.iter().find(|location| location.id == *id)?;
        // The last one is the function itself; the compiler has put the others into it.
        let function = location.line.last()?.function_id;
        let function = profile.function.iter().find(|known| known.id == function)?;
        profile.string_table.get(function.name as usize).filter(|name| !name.is_empty()).cloned()
    };
    let (mut counts, mut all): (BTreeMap<String, i64>, i64) = (BTreeMap::new(), 0);
    for sample in &profile.sample {
        let count = sample.value.first().copied().unwrap_or_default();
        *counts.entry(name(sample).unwrap_or_else(|| "(unknown)".to_owned())).or_default() += count;
        all += count;
    }
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, count)| -count);
    let share = |(name, count): (String, i64)| (count as f64 / all as f64, name);
    Ok(counts.into_iter().take(most).map(share).collect())
}
