//! Makes the requests of a seed, in their JSON form. They depend on earlier answers only through the public fields.

use std::collections::BTreeSet;

use base64::Engine as _;
use serde_json::{Value, json};

use super::client::Transport;
use eraft_env::random::{Draw, Draws};

pub const REQUESTS_PER_SEED: u64 = 1000;
/// Both servers get this limit, because requests of the default size are slow in a debug build.
pub const REQUEST_BYTES_MAX: usize = 200_000;
/// gRPC itself refuses a message that exceeds the limit by more than this, and watches send fragments of that size.
const GRPC_OVERHEAD_BYTES: usize = 512 << 10;

/// In ascending order. Go sorts up to 12 items stably, so ties have a fixed order.
const KEYS: [&[u8]; 10] =
    [b"\0", b"\0\0", b"a", b"a\0", b"a\0b", b"ab", b"a\xff", b"b", b"\xff", b"\xff\xff"];
const VALUES: [&[u8]; 6] = [b"", b"\0", b"x", b"xy", b"y", b"\xfb\xff"];
const LEASES: [i64; 6] = [1, 2, 256, -1, i64::MAX, i64::MIN];
const WATCH_IDS: [i64; 6] = [1, 2, 3, 4, -7, i64::MAX];
const SORT_TARGETS: [&str; 5] = ["KEY", "VERSION", "CREATE", "MOD", "VALUE"];
const COMPARE_TARGETS: [(&str, &str); 5] = [
    ("VERSION", "version"),
    ("CREATE", "create_revision"),
    ("MOD", "mod_revision"),
    ("VALUE", "value"),
    ("LEASE", "lease"),
];

pub enum Step {
    Call(&'static str, Value),
    /// A call to the gateway whose error text may differ.
    Undecodable(&'static str, Value),
    Compact(Value),
    /// The grant of a lease that must be revoked immediately, because it is short or the server chooses its ID.
    BriefLease(Value),
    /// A call of Election whose leader key gets the revision of the last campaign.
    AsLeader(&'static str, Value),
    Watch(Value),
    /// A watch that matches [`Generator::marker`], unless it is refused.
    JsonWatch(Value),
    Cancel(i64),
    /// Replaces the gRPC watch stream.
    Reopen,
}

pub struct Generator {
    draw: Draw,
    pub revision: i64,
    /// The revision of the last compaction.
    pub floor: i64,
    /// The revisions that have changed a key twice.
    pub double_changes: BTreeSet<i64>,
    /// etcd panics if a Txn deletes without an upper bound and then puts with `ignore_value` or `ignore_lease`. A request
    /// therefore has only one of the two.
    has_open_deletes: bool,
}

fn bytes(bytes: &[u8]) -> Value {
    base64::engine::general_purpose::STANDARD.encode(bytes).into()
}

fn int(number: i64) -> Value {
    number.to_string().into()
}

/// Sets each field of a message with its probability.
macro_rules! sometimes {
    ($self:ident, $message:expr, $($probability:literal $name:literal: $value:expr),+) => {{
        let mut message = $message;
        $(if $self.draw.chance($probability) {
            message[$name] = json!($value);
        })+
        message
    }};
}

impl Generator {
    pub fn new(seed: u64) -> Self {
        let draw = Draws::new(seed, "differential").draw("requests", 0, 0);
        Self { draw, revision: 1, floor: 0, double_changes: BTreeSet::new(), has_open_deletes: false }
    }

    /// A put of the last key.
    pub fn marker() -> Value {
        json!({ "key": bytes(KEYS[KEYS.len() - 1]) })
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.draw.below(bound)
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        *self.draw.pick(items).expect("an item")
    }

    pub fn transport(&mut self) -> Transport {
        self.pick(&[Transport::Grpc, Transport::Grpc, Transport::Json("v3"), Transport::Json("v3beta")])
    }

    pub fn step(&mut self) -> Step {
        self.has_open_deletes = self.draw.chance(0.3);
        match self.below(200) {
            0..48 => Step::Call("kv/range", self.range()),
            48..90 => Step::Call("kv/put", self.put()),
            90..98 => Step::Call("kv/deleterange", self.delete()),
            98..148 => Step::Call("kv/txn", self.txn(0)),
            148..150 => Step::Call("kv/txn", self.long_txn()),
            150..153 => {
                Step::Compact(sometimes!(self, json!({ "revision": self.revision() }), 0.5 "physical": true))
            }
            153..162 => {
                let ttl = self.pick(&[3600, 3600, 100_000, 9_000_000_000, 9_000_000_001]);
                Step::Call("lease/grant", json!({ "ID": self.lease(), "TTL": int(ttl) }))
            }
            162 => Step::BriefLease(
                json!({ "ID": int(self.pick(&[0, 77])), "TTL": int(self.pick(&[-1, 0, 1, 2, 3, 60])) }),
            ),
            163..166 => Step::Call(self.pick(&["lease/revoke", "kv/lease/revoke"]), self.lease_request()),
            166..170 => Step::Call("lease/keepalive", self.lease_request()),
            170..176 => {
                let path = self.pick(&["lease/timetolive", "kv/lease/timetolive"]);
                Step::Call(path, sometimes!(self, self.lease_request(), 0.7 "keys": true))
            }
            176..178 => Step::Call(self.pick(&["lease/leases", "kv/lease/leases"]), json!({})),
            178..193 => Step::Watch(sometimes!(self, self.watch(), 0.3 "filters": self.filters())),
            193..196 => {
                let mut watch = sometimes!(self, self.watch(), 0.3 "filters": ["NODELETE"]);
                let is_empty = self.draw.chance(0.1) && watch["key"] != "";
                watch["range_end"] = if is_empty { watch["key"].clone() } else { bytes(b"\0") };
                Step::JsonWatch(watch)
            }
            196..198 => Step::Cancel(self.pick(&WATCH_IDS)),
            198 => Step::Reopen,
            _ => {
                let (name, value) =
                    self.pick(&[("key", "*"), ("revision", "one"), ("limit", "1.5"), ("keys_only", "yes")]);
                Step::Undecodable(
                    "kv/range",
                    sometimes!(self, json!({ name: value }), 0.5 "range_end": "AA=="),
                )
            }
        }
    }

    /// A call of Lock, Election or Cluster. Each lease has its own queue, so no call waits. These calls follow all ranges, whose ties
    /// have no fixed order with so many keys.
    pub fn service_step(&mut self) -> Step {
        let (lease, hex) =
            self.pick(&[(256, "100"), (256, "100"), (-1, "-1"), (i64::MIN, "-8000000000000000")]);
        let name = bytes(format!("q{hex}").as_bytes());
        let key = bytes(format!("q{hex}/{hex}").as_bytes());
        let leader = json!({ "name": name, "key": key, "lease": int(lease) });
        match self.below(20) {
            0..2 => Step::Call("lease/grant", json!({ "ID": int(lease), "TTL": int(3600) })),
            2 => Step::Call("lease/revoke", json!({ "ID": int(lease) })),
            3..5 => Step::Call("lock/lock", json!({ "name": name, "lease": int(lease) })),
            5..7 => Step::Call("lock/unlock", sometimes!(self, json!({}), 0.8 "key": key)),
            7..11 => Step::Call(
                "election/campaign",
                json!({ "name": name, "lease": int(lease), "value": self.value() }),
            ),
            11..14 => Step::AsLeader("election/proclaim", json!({ "leader": leader, "value": self.value() })),
            14..16 => Step::AsLeader("election/resign", json!({ "leader": leader })),
            16..18 => Step::Call("election/leader", json!({ "name": name })),
            18 => Step::Call(self.pick(&["election/proclaim", "election/resign"]), json!({})),
            _ => {
                Step::Call("cluster/member/update", json!({ "ID": "99", "peerURLs": ["http://127.0.0.1:1"] }))
            }
        }
    }

    /// Requests around the size limits, and a deletion whose events need fragments.
    pub fn large_steps(&mut self) -> Vec<Step> {
        let put = |key: &[u8], size: usize| json!({ "key": bytes(key), "value": bytes(&vec![b'v'; size]) });
        let all = json!({ "key": bytes(b"\0"), "range_end": bytes(b"\0") });
        // etcd counts 24 or 25 bytes besides the value, depending on its member ID.
        let largest = REQUEST_BYTES_MAX - 25;
        let mut steps = vec![Step::Reopen];
        steps.extend([b"c", b"d", b"e", b"f", b"g"].map(|key| Step::Call("kv/put", put(key, largest))));
        steps.extend([
            Step::Call("kv/put", put(b"c", largest + 2)),
            Step::Call("kv/txn", json!({ "failure": [{ "request_put": put(b"c", largest + 2) }] })),
            Step::Call("kv/range", json!({ "key": bytes(&vec![b'k'; REQUEST_BYTES_MAX + 1]) })),
            Step::Call("kv/put", put(b"c", REQUEST_BYTES_MAX + GRPC_OVERHEAD_BYTES)),
            Step::Watch(json!({ "range_end": bytes(b"\0"), "prev_kv": true, "fragment": true })),
            Step::Watch(sometimes!(self, all.clone(), 0.5 "prev_kv": true)),
            Step::Call("kv/deleterange", all),
        ]);
        steps
    }

    fn key(&mut self) -> Value {
        bytes(if self.draw.chance(0.01) { b"" } else { self.pick(&KEYS) })
    }

    fn span(&mut self) -> Value {
        match self.below(10) {
            0..3 => json!({ "key": self.key() }),
            3..5 => json!({ "key": self.key(), "range_end": self.key() }),
            5 => json!({ "key": bytes(b"a"), "range_end": bytes(b"b") }),
            6 => json!({ "key": self.key(), "range_end": bytes(self.pick(&[b"a\x01", b"ac", b"\xff\0"])) }),
            7 => json!({ "key": self.key(), "range_end": bytes(b"\0") }),
            _ => {
                json!({ "key": bytes(b"\0"), "range_end": bytes(self.pick(&[&b"\0"[..], b"\xff\xff\xff"])) })
            }
        }
    }

    fn revision(&mut self) -> Value {
        int(match self.below(12) {
            0 => self.pick(&[0, 1, -1, -2, i64::MAX, i64::MIN]),
            1..3 => self.floor + self.pick(&[-1, 0, 0, 1]),
            3..5 => self.revision + self.pick(&[0, 0, 1, 2]),
            5..9 => self.revision - self.below(12) as i64,
            _ => self.draw.between(self.floor as u64, self.revision as u64) as i64,
        })
    }

    fn lease(&mut self) -> Value {
        int(self.pick(&LEASES))
    }

    fn lease_request(&mut self) -> Value {
        sometimes!(self, json!({}), 0.95 "ID": self.lease())
    }

    fn value(&mut self) -> Value {
        bytes(self.pick(&VALUES))
    }

    fn range(&mut self) -> Value {
        sometimes!(self, self.span(),
            0.4 "limit": int(self.pick(&[1, 1, 2, 3, 5, -1, i64::MAX])), 0.3 "revision": self.revision(),
            0.4 "sort_order": self.pick(&["NONE", "ASCEND", "DESCEND"]), 0.5 "sort_target": self.pick(&SORT_TARGETS),
            0.15 "serializable": true, 0.2 "keys_only": true, 0.1 "count_only": true,
            0.1 "min_mod_revision": self.revision(), 0.1 "max_mod_revision": self.revision(),
            0.1 "min_create_revision": self.revision(), 0.1 "max_create_revision": self.revision())
    }

    fn put(&mut self) -> Value {
        let put =
            sometimes!(self, json!({ "key": self.key() }), 0.2 "lease": self.lease(), 0.4 "prev_kv": true);
        if self.has_open_deletes || self.draw.chance(0.8) {
            return sometimes!(self, put, 0.95 "value": self.value());
        }
        sometimes!(self, put, 0.2 "value": self.value(), 0.6 "ignore_value": true, 0.6 "ignore_lease": true)
    }

    fn delete(&mut self) -> Value {
        let span = if self.draw.chance(0.5) { json!({ "key": self.key() }) } else { self.span() };
        if span["range_end"] == bytes(b"\0") && !self.has_open_deletes {
            return self.delete();
        }
        sometimes!(self, span, 0.5 "prev_kv": true)
    }

    fn compare(&mut self) -> Value {
        let (target, mut operand) = self.pick(&COMPARE_TARGETS);
        if self.draw.chance(0.05) {
            operand = self.pick(&COMPARE_TARGETS).1;
        }
        let mut compare = if self.draw.chance(0.6) { json!({ "key": self.key() }) } else { self.span() };
        compare["target"] = target.into();
        compare["result"] = self.pick(&["EQUAL", "GREATER", "LESS", "NOT_EQUAL"]).into();
        compare[operand] = match operand {
            _ if self.draw.chance(0.05) => return compare,
            "value" => self.value(),
            _ if self.draw.chance(0.25) => int(0),
            "version" => int(self.below(4) as i64),
            "lease" => self.lease(),
            _ => self.revision(),
        };
        compare
    }

    fn branch(&mut self, depth: usize) -> Vec<Value> {
        let count = self.pick(&[0, 1, 1, 2, 2, 3, 4]);
        let operation = |_| match self.below(200) {
            0 => json!({}),
            1..70 => json!({ "request_put": self.put() }),
            70..95 => json!({ "request_delete_range": self.delete() }),
            95..125 if depth < 3 => json!({ "request_txn": self.txn(depth + 1) }),
            _ => json!({ "request_range": self.range() }),
        };
        (0..count).map(operation).collect()
    }

    fn txn(&mut self, depth: usize) -> Value {
        let compare: Vec<Value> = (0..self.pick(&[0, 1, 1, 1, 2, 3])).map(|_| self.compare()).collect();
        json!({ "compare": compare, "success": self.branch(depth), "failure": self.branch(depth) })
    }

    /// A Txn with about as many operations as are allowed, which a nested Txn shares with its parent.
    fn long_txn(&mut self) -> Value {
        let read = json!({ "request_range": { "key": bytes(b"a"), "count_only": true } });
        let (total, nested) = (self.pick(&[127, 128, 129]), self.pick(&[0, 1, 64]));
        let mut txn = match self.pick(&["compare", "success", "failure"]) {
            "compare" => json!({ "compare": vec![self.compare(); total - nested] }),
            branch => json!({ branch: vec![read.clone(); total - nested] }),
        };
        if nested > 0 {
            let branch = if txn["success"].is_null() { "success" } else { "failure" };
            txn[branch] = json!([{ "request_txn": { "success": vec![read; nested] } }]);
        }
        txn
    }

    fn filters(&mut self) -> &'static [&'static str] {
        self.pick(&[&["NOPUT"][..], &["NODELETE"], &["NODELETE", "NOPUT"]])
    }

    fn watch(&mut self) -> Value {
        let mut watch = sometimes!(self, self.span(),
            0.5 "prev_kv": true, 0.3 "watch_id": int(self.pick(&WATCH_IDS)), 0.1 "progress_notify": true, 0.2 "fragment": true);
        let start = match self.below(10) {
            0..3 => 0,
            3 => self.revision + self.pick(&[1, 2, 4]),
            4..6 => self.floor,
            6 => self.floor - self.pick(&[1, 2, 1000]),
            _ => self.revision - self.below(10) as i64,
        };
        // Before the first compaction, a negative start makes etcd lose the events of other watches. If the revision of a
        // compaction changed a key twice, etcd deletes the first event at some later time.
        let is_reliable =
            (start >= 0 || self.floor > 0) && (start != self.floor || !self.double_changes.contains(&start));
        if is_reliable {
            watch["start_revision"] = int(start);
        }
        watch
    }

    /// Returns an equivalent request for the gateway, with some names in camel case, bare numbers, nulls and unknown fields.
    pub fn respell(&mut self, value: &Value) -> Value {
        let fields = match value {
            Value::Array(items) => return items.iter().map(|item| self.respell(item)).collect(),
            Value::Object(fields) => fields,
            _ => return value.clone(),
        };
        let mut fields: Vec<_> = fields.iter().collect();
        fields.sort_by_key(|(name, _)| *name);
        let mut respelled =
            sometimes!(self, json!({}), 0.03 "unknown": json!([{ "a": "}" }]), 0.03 "range_end": Value::Null);
        for (name, value) in fields {
            let mut words = name.split('_');
            let first = words.next().unwrap_or_default().to_owned();
            let camel = words.fold(first, |camel, word| camel + &word[..1].to_uppercase() + &word[1..]);
            let text = value.as_str().unwrap_or_default();
            let number = match name.as_str() {
                "sort_target" => {
                    SORT_TARGETS.iter().position(|target| *target == text).map(|index| index as i64)
                }
                _ => text.parse::<i64>().ok(),
            };
            let is_plain = self.draw.chance(0.6) || respelled.get(name).is_some();
            let value =
                number.filter(|_| self.draw.chance(0.3)).map_or_else(|| self.respell(value), Value::from);
            respelled[if is_plain { name } else { &camel }] = value;
        }
        respelled
    }
}
