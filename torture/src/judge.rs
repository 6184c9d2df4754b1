//! Checks the client history for linearizability.

use eraft_checker::{AnyHistory, Format, Options, read_history};
use eraft_checker::{Evidence, Verdict as Linearizable};
use eraft_sim_plan::scenario::places;
use eraft_sim_pure::outcome::{Verdict, Violation};

/// Steps of the search for each key.
const STEPS_MAX: u64 = 200_000_000;
/// Memory of the search.
const MEMORY_BYTES_MAX: usize = 1 << 30;
/// Lines of evidence in a violation's message.
const EVIDENCE_MAX: usize = 6;

/// The verdict on a history.
#[derive(Clone, Debug)]
pub struct Judgement {
    /// The verdict.
    pub verdict: Verdict,
    /// The reason, if the verdict is not a pass.
    pub violation: Option<Violation>,
    /// An HTML timeline of the history, if the verdict is not a pass.
    pub picture: Option<String>,
}

fn options() -> Options {
    Options {
        steps_max: STEPS_MAX,
        memory_bytes_max: MEMORY_BYTES_MAX,
        timeout: None,
        jobs: 1,
        confirm: false,
        verdict_only: false,
    }
}

/// Checks `history`. `violation` is a violation already found during the run, `clients` maps each process to
/// its client, and `title` is the title of the timeline. Fails if the history is malformed.
pub fn judge(
    history: &[u8],
    clients: &[u64],
    violation: Option<Violation>,
    title: &str,
) -> Result<Judgement, String> {
    let any = read_history(history, Format::Jsonl, None);
    let any: AnyHistory = any.map_err(|error| format!("the recorded history is malformed: {error}"))?;
    let report = any.check(&options());
    let of_history = |message: String| Some(Violation::new("kv.linearizable", message));
    let partition = report.partition.clone().unwrap_or_default();
    let (verdict, found) = match report.verdict {
        Linearizable::Violation => {
            let evidence: Vec<String> =
                report.core.iter().take(EVIDENCE_MAX).map(|evidence| named(evidence, clients)).collect();
            (Verdict::Fail, of_history(format!("{partition}: {}", evidence.join("; "))))
        }
        _ if violation.is_some() => (Verdict::Fail, violation),
        Linearizable::Undecided => {
            (Verdict::Undecided, of_history(report.reason.clone().unwrap_or(partition)))
        }
        Linearizable::Linearizable => (Verdict::Pass, None),
    };
    let picture = (verdict != Verdict::Pass).then(|| any.picture(&report, title, &options()));
    Ok(Judgement { verdict, violation: found, picture })
}

/// The evidence in words, with the name of the client in place of the process, which is only a number in the history.
fn named(evidence: &Evidence, clients: &[u64]) -> String {
    let text = evidence.to_string();
    let client = usize::try_from(evidence.process).ok().and_then(|process| clients.get(process));
    client.map_or(text.clone(), |client| {
        text.replacen(&format!("process {}", evidence.process), &places::client_name(*client), 1)
    })
}
