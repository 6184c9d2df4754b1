//! Drills of the recorded history.

use std::io::{self, Write};
use std::sync::Arc;

use bytes::Bytes;
use eraft_client::history::{Operation, OperationResult, Outcome, Recorder};
use eraft_client::{Client, ClientOptions};
use eraft_proto::kv::RefusedReason::RefusedTooLarge;
use eraft_proto::kv::mutation_result::Result as Did;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::Drill;
use super::replies::{Act, INDEX, did, done, found, refuse, serve};
use crate::drills::{Checked, same, within};

fn lines(history: &[u8]) -> Vec<Value> {
    serde_json::Deserializer::from_slice(history).into_iter().map_while(Result::ok).collect()
}

fn header() -> Value {
    json!({"format": "eraft-history", "version": 1, "model": "kv"})
}

/// The history has each operation with its arguments, its outcome and its times.
pub(super) async fn records_operations(drill: Drill) -> Checked {
    let (servers, recorder) = (drill.servers(1).await, Arc::new(Recorder::in_memory()));
    let options = ClientOptions { deadline_ms: 500, number: 4, ..servers.options(1) };
    let client = Client::new(options, servers.env.clone(), Some(recorder.clone()));
    let (key, value) = (Bytes::from("k"), Bytes::from_static(b"\xff\0"));
    let hex = json!({"hex": "ff00"});
    let get = Operation::Get { key: key.clone() };
    let put = Operation::Put { key: key.clone(), value: "v".into() };
    let append = Operation::Append { key: key.clone(), value: value.clone() };
    let cas = Operation::Cas { key: key.clone(), expected: None, value: "v".into() };
    let ok = |field: &str, value: Value| json!({"type": "ok", "index": INDEX, field: value});
    let cases = [
        (get.clone(), done(found(None)), json!({"f": "get"}), ok("value", Value::Null)),
        (get, done(found(Some(value))), json!({"f": "get"}), ok("value", hex.clone())),
        (append, done(did(Did::Done(true))), json!({"f": "append", "value": hex}), ok("type", "ok".into())),
        (
            Operation::Delete { key },
            done(did(Did::Done(true))),
            json!({"f": "delete"}),
            ok("deleted", true.into()),
        ),
        (
            cas,
            done(did(Did::CasMismatch(true))),
            json!({"f": "cas", "expected": null, "value": "v"}),
            ok("swapped", false.into()),
        ),
        (
            put.clone(),
            refuse(RefusedTooLarge, "too large"),
            json!({"f": "put", "value": "v"}),
            json!({"type": "fail"}),
        ),
        (put, Act::Hold, json!({"f": "put", "value": "v"}), json!({"type": "info"})),
    ];
    for (operation, act, mut invoked, mut completed) in cases {
        servers.script(move |seen| if seen.opens().is_some() { serve(seen) } else { act.clone() });
        let start_ns = servers.env.clock.wall_ns();
        let error = client.execute(operation).await.into_result().err();
        let end_ns = servers.env.clock.wall_ns();
        (invoked["type"], invoked["key"], invoked["process"]) = ("invoke".into(), "k".into(), 0.into());
        (completed["f"], completed["process"]) = (invoked["f"].clone(), 0.into());
        (invoked["time"], completed["time"]) = (start_ns.into(), end_ns.into());
        if let Some(error) = error {
            completed["error"] = error.into();
        }
        let history = lines(&recorder.memory().unwrap_or_default());
        same("the header", history.first(), Some(&header()))?;
        same("the events", history.last_chunk(), Some(&[invoked, completed]))?;
    }
    same("the clients of the processes", recorder.clients(), vec![4])?;
    same("the result of a flush", recorder.flush(), Ok(()))
}

/// A process belongs to one client, is reused once it is certainly idle, and never goes back in time.
pub(super) async fn recorder_reuses_processes(mut drill: Drill) -> Checked {
    let (recorder, operation) = (Recorder::in_memory(), Operation::Delete { key: "k".into() });
    // The client of each process, and the time since which the process is idle.
    let mut processes: Vec<(u64, Option<u64>)> = Vec::new();
    let (mut pending, mut expected) = (Vec::new(), Vec::new());
    for step in 0..60 {
        let time = step / 4 + drill.draw.below(3);
        if pending.is_empty() || drill.draw.chance(0.5) {
            let client = drill.draw.below(2);
            let idle =
                processes.iter().position(|it| it.0 == client && it.1.is_some_and(|since| since <= time));
            let process = idle.unwrap_or(processes.len());
            processes.resize(processes.len().max(process + 1), (client, None));
            processes[process].1 = None;
            pending.push((recorder.invoke(client, &operation, time), process, time));
            expected.push(json!([process, time]));
        } else {
            let (handle, process, invoked) = pending.remove(drill.draw.below(pending.len() as u64) as usize);
            let (is_known, error) = (drill.draw.chance(0.8), String::new());
            recorder.complete(
                handle,
                &if is_known { Outcome::Fail { error } } else { Outcome::Info { error } },
                time,
            );
            processes[process].1 = is_known.then_some(time.max(invoked));
            expected.push(json!([process, time.max(invoked)]));
        }
    }
    let history = lines(&recorder.memory().unwrap_or_default());
    let recorded = history.iter().skip(1).map(|event| json!([event["process"], event["time"]]));
    same("the processes and times", recorded.collect(), expected)?;
    same("the clients", recorder.clients(), processes.iter().map(|it| it.0).collect())
}

/// A file on a disk that has space for `bytes_max` bytes.
struct File {
    bytes: Arc<Mutex<Vec<u8>>>,
    bytes_max: usize,
}

impl Write for File {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let mut bytes = self.bytes.lock();
        if bytes.len() + data.len() > self.bytes_max {
            return Err(io::ErrorKind::StorageFull.into());
        }
        bytes.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A recording ends at its first error, which a flush reports.
pub(super) async fn recorder_reports_errors(_: Drill) -> Checked {
    let bytes = Arc::new(Mutex::new(Vec::new()));
    let recorder = Recorder::to(File { bytes: bytes.clone(), bytes_max: 200 });
    recorder.note("a fault", 5);
    same("a flush", (recorder.flush(), recorder.memory()), (Ok(()), None))?;
    same(
        "the file",
        lines(&bytes.lock()),
        vec![header(), json!({"type": "note", "text": "a fault", "time": 5})],
    )?;
    // The first note fits into the recorder's buffer, and the second does not.
    for length in [300, 20_000] {
        let recorder = Recorder::to(File { bytes: Arc::default(), bytes_max: 200 });
        recorder.note(&".".repeat(length), 6);
        within("the first missing line", recorder.flush().err().map_or(0, |error| error.line), 2..=3)?;
    }
    let recorder = Recorder::in_memory();
    let handle = recorder.invoke(1, &Operation::Get { key: "k".into() }, 1);
    recorder.complete(handle, &Outcome::Ok { result: OperationResult::Done, index: None }, 2);
    recorder.note("after the error", 3);
    same("the line of a result of the wrong kind", recorder.flush().map_err(|error| error.line), Err(3))?;
    same("the recorded lines", lines(&recorder.memory().unwrap_or_default()).len(), 2)
}
