//! Gives an unknown outcome to the operations whose results a forced recovery or a loss of disks may have undone.

use std::collections::BTreeMap;
use std::time::Duration;

use eraft_sim_oracles::observer::Loss;
use eraft_sim_pure::exemptions::Exemption;
use serde_json::{Value, json};

/// The histories of a run that must be linearizable.
pub(crate) struct Histories {
    /// The whole history, with unknown outcomes for the operations that a loss may have undone.
    pub(crate) whole: Vec<u8>,
    /// For each loss, the history up to it. Nothing was undone yet, so its operations keep their results.
    pub(crate) before_losses: Vec<Vec<u8>>,
}

impl Histories {
    /// `epoch` is the wall-clock time at the start of the run.
    pub(crate) fn new(mut whole: Vec<u8>, clients: &mut Vec<u64>, losses: &[Loss], epoch: Duration) -> Self {
        let mut before_losses = Vec::new();
        for loss in losses {
            let is_before =
                |line: &&[u8]| time(&serde_json::from_slice(line).unwrap_or_default(), epoch) < loss.at;
            let lines = whole.split_inclusive(|byte| *byte == b'\n').take_while(is_before);
            before_losses.push(lines.flatten().copied().collect());
            whole = excuse(&whole, clients, loss, epoch);
        }
        Self { whole, before_losses }
    }
}

/// The time of a `line` since the start of the run. The header has none, and counts as the start.
fn time(line: &Value, epoch: Duration) -> Duration {
    Duration::from_nanos(line["time"].as_u64().unwrap_or_default()).saturating_sub(epoch)
}

/// Rewrites the successful operations on the keys of `loss` that overlap it. Each gets a new process in `clients`, because a process
/// ends with an unknown outcome.
fn excuse(history: &[u8], clients: &mut Vec<u64>, loss: &Loss, epoch: Duration) -> Vec<u8> {
    let mut lines: Vec<Vec<u8>> = history.split(|byte| *byte == b'\n').map(Vec::from).collect();
    let mut open = BTreeMap::new();
    for number in 0..lines.len() {
        let line: Value = serde_json::from_slice(&lines[number]).unwrap_or_default();
        let Some(process) = line["process"].as_u64() else { continue };
        if line["type"] == "invoke" {
            open.insert(process, (number, line));
        } else if let Some((invoked, mut asked)) = open.remove(&process)
            && line["type"] == "ok"
            && asked["key"].as_str().is_some_and(|key| loss.keys.contains(key.as_bytes()))
            && loss.overlaps(time(&asked, epoch), time(&line, epoch))
        {
            Exemption::LostCalls.apply();
            asked["process"] = clients.len().into();
            let error = "its group has lost entries";
            let end = json!({"process": clients.len(), "type": "info", "f": line["f"], "error": error, "time": line["time"]});
            (lines[invoked], lines[number]) = (asked.to_string().into(), end.to_string().into());
            clients.push(clients[process as usize]);
        }
    }
    lines.join(&b'\n')
}
