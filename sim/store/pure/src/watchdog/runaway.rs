//! The record of a run that has ended its process, and the violation that it stands for.

use crate::oracles::Violation;

/// The oracle that reports an endless loop.
pub const STUCK: &str = "sim.stuck";
/// The oracle that reports an abort, a stack overflow or another fatal signal.
pub const ABORT: &str = "sim.abort";

/// The number of stack frames in a record, and of the functions in a message.
pub(super) const FRAMES_MAX: usize = 48;
const FUNCTIONS_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "the watchdog runs only on Linux"))]
pub(super) enum Cause {
    Loop,
    Growth,
    Overflow,
    Abort,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Runaway {
    pub run: u64,
    pub cause: Cause,
    /// The number of events that the run had emitted.
    pub events: u64,
    /// The age of the process.
    pub process_ms: u64,
    pub was_interrupted: bool,
    /// The return addresses from the innermost one on, relative to [`anchor`], or zeros.
    pub frames: [usize; FRAMES_MAX],
}

/// An address in the program, which each execution loads at another place.
pub(super) fn anchor() -> usize {
    anchor as fn() -> usize as usize
}

impl Runaway {
    /// The innermost functions of the store, or else of the simulator.
    fn functions(&self) -> Vec<String> {
        let mut names = Vec::new();
        for frame in self.frames.iter().filter(|frame| **frame != 0) {
            backtrace::resolve(anchor().wrapping_add(*frame) as *mut _, |symbol| {
                names.extend(symbol.name().map(|name| format!("{name:#}")));
            });
        }
        names.retain(|name| {
            name.trim_start_matches('<').starts_with("eraft") && !name.contains("::watchdog::")
        });
        let is_tested = |name: &String| !name.contains("eraft_sim") && !name.contains("eraft_testbed");
        if names.iter().any(is_tested) {
            names.retain(is_tested);
        }
        names.dedup();
        names.truncate(FUNCTIONS_MAX);
        names
    }

    /// The functions depend on the build and on the moment of the sample, so the fingerprint has none.
    pub fn violation(&self) -> Violation {
        let (oracle, kind, message) = match self.cause {
            Cause::Loop | Cause::Growth => {
                (STUCK, "loop", "one step keeps using the CPU and does not end, as in an endless loop")
            }
            Cause::Overflow => (
                ABORT,
                "overflow",
                "the stack has overflowed, as in an endless recursion, or unsafe code has made an invalid access",
            ),
            Cause::Abort => (ABORT, "abort", "the tested code has aborted the process"),
        };
        let functions = self.functions();
        let place = functions.first().map_or_else(String::new, |function| format!("in {function}, "));
        let mut violation = Violation::of_kind(oracle, kind, place + message);
        let evidence = &mut violation.diagnosis.evidence;
        evidence.extend(
            (!functions.is_empty()).then(|| format!("It was in {}.", functions.join(", called by "))),
        );
        evidence.extend((self.cause == Cause::Growth).then(|| "It kept allocating memory.".to_owned()));
        violation
    }
}
