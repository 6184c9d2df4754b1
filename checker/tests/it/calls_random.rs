//! Checks the recordings of a simulated store, with expiry, lost replies, repeated writes and skewed clocks.

use std::collections::BTreeMap;

use eraft_checker::{Options, Verdict, check_jsonl};
use serde_json::{Value as Json, json};

use crate::calls::{HEADER, merged};
use crate::common::{Rng, histories};
use crate::header::report_in_every_mode;

const KEYS: [&str; 2] = ["a", "b"];
const CLIENTS: usize = 3;
const SKEW_MS: u64 = 25;

#[derive(Clone)]
struct Stored {
    value: String,
    version: u64,
    created: u64,
    deadline: Option<u64>,
}

/// Executes requests independently of the model.
#[derive(Default)]
struct Store {
    keys: BTreeMap<String, Stored>,
    version: u64,
    replies: BTreeMap<String, Json>,
}

impl Store {
    fn execute(&mut self, request: &Json, now: u64) -> Json {
        if let Some(reply) = request["idempotency_key"].as_str().and_then(|key| self.replies.get(key)) {
            return reply.clone();
        }
        self.keys.retain(|_, stored| stored.deadline.is_none_or(|deadline| deadline > now));
        self.version += 1;
        let list = |name: &str| request[name].as_array().cloned().unwrap_or_default();
        let succeeded = list("compare").iter().all(|compare| {
            let stored = self.keys.get(compare["key"].as_str().unwrap());
            compare["value"].is_string() && compare["value"] == json!(stored.map(|it| &it.value))
                || compare["version"] == stored.map_or(0, |it| it.version)
                || compare["created"] == stored.map_or(0, |it| it.created)
                || compare["exists"] == stored.is_some()
        });
        let steps = list(if succeeded { "then" } else { "else" });
        let mut results: Vec<_> = steps.iter().map(|step| self.step(step, now)).collect();
        // A plain write over HTTP returns no version.
        if let [step] = &steps[..]
            && (step["op"] == "put" || step["op"] == "append")
            && self.version.is_multiple_of(2)
        {
            results[0] = json!({});
        }
        let reply = json!({"succeeded": succeeded, "results": results});
        self.replies.extend(request["idempotency_key"].as_str().map(|key| (key.to_owned(), reply.clone())));
        reply
    }

    fn step(&mut self, step: &Json, now: u64) -> Json {
        let key = step["key"].as_str().unwrap();
        let value = step["value"].as_str().unwrap_or_default();
        let item = |it: &Stored| {
            let ttl_ms = it.deadline.map(|deadline| deadline - now);
            json!({"value": it.value, "version": it.version, "created": it.created, "ttl_ms": ttl_ms})
        };
        match step["op"].as_str().unwrap() {
            "get" => json!(self.keys.get(key).map(item)),
            "delete" => json!(self.keys.remove(key).as_ref().map(item)),
            op => {
                let new = Stored { value: String::new(), version: 0, created: self.version, deadline: None };
                let stored = self.keys.entry(key.to_owned()).or_insert(new);
                if op == "put" {
                    stored.value.clear();
                    stored.deadline = step["ttl_ms"].as_u64().map(|ttl_ms| now + ttl_ms);
                }
                stored.value += value;
                stored.version = self.version;
                item(stored)
            }
        }
    }
}

fn random_request(rng: &mut Rng, store: &Store, is_simple: bool) -> Json {
    let steps = |rng: &mut Rng, count: usize| -> Vec<Json> {
        let step = |_| {
            let op = ["get", "get", "put", "put", "append", "delete"][rng.below(6)];
            let ttl_ms = (op == "put" && !is_simple && rng.percent(40)).then(|| 5 + rng.below(60));
            json!({"op": op, "key": KEYS[rng.below(2)], "value": (["x", "y", "z"][rng.below(3)]), "ttl_ms": ttl_ms})
        };
        (0..count).map(step).collect()
    };
    if is_simple || rng.percent(50) {
        return json!({"f": "transact", "then": steps(rng, 1)});
    }
    let compare = |_| {
        let key = KEYS[rng.below(2)];
        let stored = store.keys.get(key);
        match rng.below(4) {
            0 => json!({"key": key, "value": "x"}),
            1 => json!({"key": key, "exists": rng.percent(50)}),
            2 => json!({"key": key, "created": stored.map_or(0, |it| it.created)}),
            _ => json!({"key": key, "version": stored.map_or(0, |it| it.version)}),
        }
    };
    let compare: Vec<_> = [(); 2].map(compare).into_iter().take(rng.below(3)).collect();
    let otherwise = rng.below(2);
    json!({"f": "transact", "compare": compare, "then": steps(rng, 2), "else": steps(rng, otherwise)})
}

/// Returns the events with their clients and true times. The store executes one call every 10 ms.
fn run(seed: u64) -> Vec<(u64, usize, Json)> {
    let mut rng = Rng(seed);
    let mut store = Store::default();
    let is_simple = seed.is_multiple_of(4);
    for _ in 0..3 {
        let request = random_request(&mut rng, &store, is_simple);
        store.execute(&request, 90);
    }
    let mut events = Vec::new();
    let mut keyed = Vec::<Json>::new();
    let mut processes = [0, 100, 200];
    for number in 0..24 {
        let client = number % CLIENTS;
        let now = 100 + 10 * number as u64;
        let is_first_read = number < CLIENTS * KEYS.len();
        let mut request = match () {
            () if is_first_read => {
                json!({"f": "transact", "then": [{"op": "get", "key": KEYS[number / CLIENTS]}]})
            }
            () if !keyed.is_empty() && rng.percent(15) => keyed[rng.below(keyed.len())].clone(),
            () => random_request(&mut rng, &store, is_simple),
        };
        let writes = request["then"][0]["op"] != "get";
        if writes && request["idempotency_key"].is_null() && rng.percent(25) {
            request["idempotency_key"] = number.to_string().into();
            keyed.push(request.clone());
        }
        let is_lost = !is_first_read && rng.percent(12);
        let mut reply = if is_lost && rng.percent(50) { json!({}) } else { store.execute(&request, now) };
        (request["process"], request["type"]) = (processes[client].into(), "invoke".into());
        events.push((now - 1 - rng.below(14) as u64, client, request));
        (reply["process"], reply["type"]) = (processes[client].into(), "ok".into());
        match is_lost {
            true => processes[client] += 1,
            false => events.push((now + 1 + rng.below(14) as u64, client, reply)),
        }
    }
    events.sort_by_key(|event| event.0);
    events
}

fn text<'a>(events: impl Iterator<Item = &'a (u64, usize, Json)>, skew_ms: u64) -> String {
    events.fold(HEADER.to_owned(), |text, (time, _, event)| {
        let mut event = event.clone();
        event["time"] = ((time + skew_ms) * 1_000_000).into();
        format!("{text}\n{event}")
    })
}

#[test]
fn recordings_of_a_correct_store_are_linearizable() {
    for seed in 0..histories(300) {
        let events = run(seed);
        let whole = text(events.iter(), 0);
        let report = report_in_every_mode(&whole);
        assert_eq!(report.verdict, Verdict::Linearizable, "seed {seed}: {whole}{}", report.explanation());
        let log = |client: usize| {
            text(events.iter().filter(|event| event.1 == client), (seed + client as u64) % 3 * SKEW_MS / 2)
        };
        let logs: Vec<_> = (0..CLIENTS).map(log).collect();
        let report = merged(&logs, SKEW_MS);
        assert_eq!(
            report.verdict,
            Verdict::Linearizable,
            "seed {seed}: {}{}",
            logs.join("\n"),
            report.explanation()
        );
    }
}

#[test]
fn read_of_a_value_that_nobody_wrote_is_a_violation() {
    for seed in 0..histories(100) {
        let mut events = run(seed);
        let read =
            json!({"process": 999, "type": "invoke", "f": "transact", "then": [{"op": "get", "key": "a"}]});
        let result = json!({"process": 999, "type": "ok", "succeeded": true, "results": [{"value": "?"}]});
        events.extend([(200, 0, read), (300, 0, result)]);
        events.sort_by_key(|event| event.0);
        let options = Options { verdict_only: true, confirm: false, ..Options::default() };
        let report = check_jsonl(text(events.iter(), 0).as_bytes(), None, &options).unwrap();
        assert_eq!(report.verdict, Verdict::Violation, "seed {seed}");
    }
}
