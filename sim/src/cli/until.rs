//! The `--until` option of `run` and `replay`, which stops a run and prints the state of its nodes.

use std::io::Write;

use serde::Serialize;
use serde_json::json;

use super::Failure;
use super::output::{self, Output};
use crate::artifact::RunRequest;
use crate::explain::state::State;
use crate::runner::Simulate;

/// A simulated time, with the precision of the timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Until {
    micros: u64,
}

impl Until {
    /// Reads a time such as `12.5s` or `1500ms`. A number without a unit is in seconds, as in reports.
    pub fn parse(text: &str) -> Result<Self, String> {
        let unit = if text.parse::<f64>().is_ok() { "s" } else { "" };
        let time = humantime::parse_duration(&format!("{text}{unit}")).ok();
        let micros = time.and_then(|time| time.as_micros().try_into().ok());
        micros
            .map(|micros| Self { micros })
            .ok_or_else(|| format!("`{text}` is not a valid time; expected a value such as 12.5s or 1500ms"))
    }

    /// The time in milliseconds, rounded up.
    pub fn millis(self) -> u64 {
        self.micros.div_ceil(1_000)
    }

    /// Repeats the run without logs to record its state. The first run cannot do that, because it stops before the events at this time.
    pub fn state(self, simulate: Simulate, request: &RunRequest) -> Result<State, Failure> {
        super::logs::mute();
        Ok(State::of_run(simulate, request, self.micros)?)
    }
}

/// The JSON object of `report`, with the additional key `state`.
#[derive(Serialize)]
pub(super) struct WithState<'a, R> {
    #[serde(flatten)]
    pub report: R,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<&'a State>,
}

/// Prints a run that was stopped at `seconds`, and so has no verdict. Returns the exit code.
pub(super) fn print_stopped(
    out: &mut impl Write,
    output: Output,
    seconds: f64,
    state: &State,
) -> Result<u8, Failure> {
    if output == Output::Json {
        output::json(out, &json!({ "stopped_at_seconds": seconds, "state": state }))?;
    } else {
        output::facts(out, &[stopped_fact(seconds)])?;
        print(out, Some(state))?;
    }
    Ok(0)
}

/// The line that says where a run was stopped.
pub(super) fn stopped_fact(seconds: f64) -> (&'static str, String) {
    ("stopped at", format!("{seconds:.3} s (--until); end-of-run checks were skipped"))
}

/// Prints `state`, if there is one, after an empty line.
pub(super) fn print(out: &mut impl Write, state: Option<&State>) -> Result<(), Failure> {
    let Some(facts) = state.map(State::facts) else { return Ok(()) };
    writeln!(out)?;
    output::facts(out, &facts.iter().map(|(name, value)| (name.as_str(), value.clone())).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_or_refused() {
        let millis = |text| Until::parse(text).map(Until::millis).ok();
        assert_eq!(["12.5s", "1500ms", "3"].map(millis), [12_500, 1_500, 3_000].map(Some));
        assert_eq!(["soon", "-1s", "NaN"].map(millis), [None; 3]);
    }

    #[test]
    fn until_keeps_the_microseconds_that_the_timeline_shows() {
        let until = Until::parse("1.001009s").unwrap();
        assert_eq!((until.micros, until.millis()), (1_001_009, 1_002));
    }
}
