//! Gives an unknown outcome to the operations whose results a forced recovery or a loss of disks may have undone.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use crate::observer::Loss;

/// Rewrites the successful operations on the keys of `loss` that overlap it. Each gets a new process in `clients`, because a process
/// ends with an unknown outcome. `epoch` is the wall-clock time at the start of the run.
pub(crate) fn excuse(history: &[u8], clients: &mut Vec<u64>, loss: &Loss, epoch: Duration) -> Vec<u8> {
    let mut lines: Vec<Vec<u8>> = history.split(|byte| *byte == b'\n').map(Vec::from).collect();
    let time =
        |line: &Value| Duration::from_nanos(line["time"].as_u64().unwrap_or_default()).saturating_sub(epoch);
    let mut open = BTreeMap::new();
    for number in 0..lines.len() {
        let line: Value = serde_json::from_slice(&lines[number]).unwrap_or_default();
        let Some(process) = line["process"].as_u64() else { continue };
        if line["type"] == "invoke" {
            open.insert(process, (number, line));
        } else if let Some((invoked, mut asked)) = open.remove(&process)
            && line["type"] == "ok"
            && asked["key"].as_str().is_some_and(|key| loss.keys.contains(key.as_bytes()))
            && loss.overlaps(time(&asked), time(&line))
        {
            asked["process"] = clients.len().into();
            let error = "its group has lost entries";
            let end = json!({"process": clients.len(), "type": "info", "f": line["f"], "error": error, "time": line["time"]});
            (lines[invoked], lines[number]) = (asked.to_string().into(), end.to_string().into());
            clients.push(clients[process as usize]);
        }
    }
    lines.join(&b'\n')
}
