//! Compares the checks of a limited certificate with a model, for every kind of request on a stream and at the gateway.
//!
//! The model knows no prefixes. It has the sets of readable and writable keys in a small universe, and each generated request
//! is allowed if all the keys that it can reach are in those sets, and all its IDs are the caller's own.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use tonic::Code;

use super::gateway::grpc::KeyValueService;
use super::gateway::{Gateway, GatewayOptions};
use super::pipeline::requests::tests::{CLIENT, request, serve_with};
use crate::replica::Options;
use eraft_base::errors::ErrorCode;
use eraft_env::caller::{Caller, Party, Role};
use eraft_env::permissions::{Permissions, Rule};
use eraft_env::random::{Draw, Draws};
use eraft_proto::api;
use eraft_proto::api::coordination_server::Coordination as _;
use eraft_proto::api::key_value_server::KeyValue as _;
use eraft_proto::api::locks_server::Locks as _;
use eraft_proto::api::prefixes_server::Prefixes as _;
use eraft_proto::kv::mutation::Operation as Mutation;
use eraft_proto::kv::request::Operation as Request;
use eraft_proto::kv::{self, RefusedReason, lookup, reply};
use eraft_proto::txn::{self, Action, step::Kind};

/// Every key that a case names, and one further key below each of them.
const UNIVERSE: [&str; 14] =
    ["", "a", "b", "aa", "ab", "ba", "bb", "z", "az", "bz", "aaz", "abz", "baz", "bbz"];
const NAMED_KEYS: usize = 7;

fn keys_under(prefix: &[u8]) -> BTreeSet<&'static [u8]> {
    UNIVERSE.into_iter().map(str::as_bytes).filter(|key| key.starts_with(prefix)).collect()
}

fn caller(name: &str, roles: &[Role], permissions: Option<Permissions>) -> Caller {
    let party = Party {
        name: name.to_owned(),
        id: name.to_owned(),
        roles: roles.to_vec(),
        nodes: Some(Vec::new()),
        has_tls: true,
        refusals: None,
    };
    Caller::new(party).with_certificate(Some(name)).with_limits(permissions.map(Ok))
}

/// A random certificate. Its methods generate the parts of one request, and update the model's verdict.
struct Case {
    draw: Draw,
    permissions: Permissions,
    readable: BTreeSet<&'static [u8]>,
    writable: BTreeSet<&'static [u8]>,
    is_allowed: bool,
    /// The variants of the protobuf messages in the request, such as `Step.Revoke`.
    kinds: Vec<String>,
}

impl Case {
    fn new(seed: u64) -> Self {
        let mut draw = Draws::new(seed, "limited").draw("case", 0, 0);
        let (mut rules, mut readable, mut writable) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        for _ in 0..draw.between(1, 3) {
            let prefix = Bytes::from(UNIVERSE[draw.below(NAMED_KEYS as u64) as usize]);
            let may_write = draw.chance(0.6);
            readable.extend(keys_under(&prefix));
            if may_write {
                writable.extend(keys_under(&prefix));
            }
            rules.push(Rule { prefix, may_write });
        }
        Self {
            draw,
            permissions: Permissions::new(rules),
            readable,
            writable,
            is_allowed: true,
            kinds: Vec::new(),
        }
    }

    fn caller(&self) -> Caller {
        caller("anna", &[], Some(self.permissions.clone()))
    }

    fn any_key(&mut self) -> Bytes {
        UNIVERSE[self.draw.below(NAMED_KEYS as u64) as usize].into()
    }

    fn read_key(&mut self) -> Bytes {
        let key = self.any_key();
        self.is_allowed &= self.readable.contains(&key[..]);
        key
    }

    fn written_key(&mut self) -> Bytes {
        let key = self.any_key();
        self.is_allowed &= self.writable.contains(&key[..]);
        key
    }

    fn read_prefix(&mut self) -> Bytes {
        let prefix = self.any_key();
        self.is_allowed &= keys_under(&prefix).is_subset(&self.readable);
        prefix
    }

    fn written_prefix(&mut self) -> Bytes {
        let prefix = self.any_key();
        self.is_allowed &= keys_under(&prefix).is_subset(&self.writable);
        prefix
    }

    /// An ID of the caller, of another limited certificate, or of an unlimited one.
    fn id(&mut self) -> u64 {
        let random = self.draw.bits();
        let owner = self.draw.below(8);
        self.is_allowed &= owner > 1;
        match owner {
            0 => random,
            1 => "write=other".parse::<Permissions>().unwrap().tagged(random),
            _ => self.permissions.tagged(random),
        }
    }

    fn lease(&mut self) -> u64 {
        self.is_allowed &= !self.writable.is_empty();
        self.id()
    }

    fn commit(&mut self) -> txn::TransactionId {
        txn::TransactionId { high: self.id(), low: self.draw.bits() }
    }

    fn denied<T>(&mut self, part: T) -> T {
        self.is_allowed = false;
        part
    }

    fn list<T>(&mut self, element: fn(&mut Self) -> T) -> Vec<T> {
        (0..self.draw.below(3)).map(|_| element(self)).collect()
    }

    fn noted<T: Debug>(&mut self, message: &str, variant: T) -> T {
        let name: String = format!("{variant:?}").chars().take_while(char::is_ascii_alphabetic).collect();
        self.kinds.push(format!("{message}.{name}").to_lowercase());
        variant
    }

    fn get(&mut self) -> kv::Get {
        kv::Get { key: self.read_key(), stale: self.draw.chance(0.5) }
    }

    fn scan(&mut self) -> kv::Scan {
        kv::Scan { prefix: self.read_prefix(), after: Some(self.any_key()), ..Default::default() }
    }

    fn put(&mut self) -> kv::Put {
        kv::Put { key: self.written_key(), value: Bytes::new() }
    }

    fn request(&mut self) -> Request {
        let lookup = |read| Request::Lookup(kv::Lookup { read: Some(read), ..Default::default() });
        let operation = match self.draw.below(40) {
            0 => Request::OpenSession(kv::OpenSession { client: CLIENT }),
            1 => Request::CloseSession(kv::CloseSession { client: CLIENT }),
            2 => Request::Get(self.get()),
            3 => Request::Scan(self.scan()),
            4 => lookup(lookup::Read::Get(self.get())),
            5 => lookup(lookup::Read::Scan(self.scan())),
            6 => {
                let after = self.draw.chance(0.5).then(txn::Cursor::default);
                Request::Poll(txn::Poll { prefix: self.read_prefix(), after, wait_ms: 0 })
            }
            7 => {
                self.is_allowed &= self.readable.len() == UNIVERSE.len();
                Request::Read(Default::default())
            }
            8 => Request::Changes(Default::default()),
            9 => Request::Members(Default::default()),
            10 => Request::Query(Default::default()),
            11 => self.denied(Request::Report(Default::default())),
            12 => self.denied(Request::Advertise(Default::default())),
            13 => self.denied(Request::Pull(Default::default())),
            14 => self.denied(Request::Arrived(Default::default())),
            15 => {
                let scan = kv::Scan { prefix: self.written_prefix(), ..Default::default() };
                let read = Some(lookup::Read::Scan(scan));
                Request::Lookup(kv::Lookup { read, is_for_deletion: true, ..Default::default() })
            }
            16..25 => Request::Step(self.step()),
            _ => execute(self.mutation()),
        };
        self.noted("Request", operation)
    }

    fn mutation(&mut self) -> Mutation {
        let mutation = match self.draw.below(16) {
            0 => Mutation::Put(self.put()),
            1 => Mutation::Append(kv::Append { key: self.written_key(), ..Default::default() }),
            2 => Mutation::Delete(kv::Delete { key: self.written_key() }),
            3 => Mutation::Cas(kv::Cas { key: self.written_key(), ..Default::default() }),
            4 => Mutation::Write(Box::new(kv::Write { key: self.written_key(), ..Default::default() })),
            5 => Mutation::PutBatch(kv::PutBatch { puts: self.list(Self::put) }),
            6 => self.denied(Mutation::Change(Default::default())),
            7 => {
                self.is_allowed &= self.writable.len() == UNIVERSE.len();
                Mutation::Application(Bytes::new())
            }
            _ => Mutation::Step(self.step()),
        };
        self.noted("Mutation", mutation)
    }

    fn step(&mut self) -> Box<txn::Step> {
        let kind = match self.draw.below(20) {
            0 => Kind::Decide(txn::Decide { id: Some(self.commit()), ..Default::default() }),
            1 => Kind::Resolve(txn::Decide { id: Some(self.commit()), ..Default::default() }),
            2 => Kind::Forget(self.commit()),
            3 => Kind::Heartbeat(self.commit()),
            4 => Kind::Grant(txn::Grant { lease: self.lease(), ttl_ms: 1 }),
            5 => Kind::Renew(txn::Leases { leases: self.list(Self::lease) }),
            6 => Kind::Revoke(self.lease()),
            7 => Kind::Release(txn::Leases { leases: self.list(Self::lease) }),
            8 => Kind::Remove(txn::Leases { leases: self.list(Self::lease) }),
            9 => Kind::Acquire(txn::Acquire {
                key: self.written_key(),
                lease: self.lease(),
                ..Default::default()
            }),
            10 => self.denied(Kind::Track(Default::default())),
            11 => self.denied(Kind::Hold(Default::default())),
            12 => self.denied(Kind::Tick(Default::default())),
            13 => self.denied(Kind::Untrack(0)),
            14..17 => Kind::Execute(self.transaction()),
            _ => Kind::Prepare(txn::Prepare {
                id: Some(self.commit()),
                part: Some(self.transaction()),
                forget: self.list(Self::commit),
                ..Default::default()
            }),
        };
        Box::new(txn::Step { kind: Some(self.noted("Step", kind)), ..Default::default() })
    }

    fn transaction(&mut self) -> txn::Transaction {
        txn::Transaction {
            compares: self.list(|case| txn::Compare { key: case.read_key(), expected: None }),
            then: self.list(Self::operation),
            otherwise: self.list(Self::operation),
        }
    }

    fn operation(&mut self) -> txn::Operation {
        let (action, key) = match self.draw.below(11) {
            0..2 => (Action::Get.into(), self.read_key()),
            2..4 => (Action::Put.into(), self.written_key()),
            4..6 => (Action::Append.into(), self.written_key()),
            6..8 => (Action::Delete.into(), self.written_key()),
            8..10 => (Action::Attach.into(), Bytes::new()),
            _ => self.denied((99, Bytes::new())),
        };
        let lease = if self.draw.chance(0.4) { self.lease() } else { 0 };
        txn::Operation { action, key, lease, ..Default::default() }
    }

    fn api_lease(&mut self) -> String {
        format!("{:016x}", self.lease())
    }

    fn api_operation(&mut self) -> api::Operation {
        use api::operation::Kind::{Append, Delete, Get, Put};
        let (kind, key, lease) = match self.draw.below(5) {
            0 => (Get, self.read_key(), String::new()),
            1 => (Append, self.written_key(), String::new()),
            2 => (Delete, self.written_key(), String::new()),
            3 => (Put, self.written_key(), String::new()),
            _ => (Put, self.written_key(), self.api_lease()),
        };
        api::Operation { kind: kind.into(), key, lease, ..Default::default() }
    }

    /// Calls `method` of the typed gRPC API, and returns its error code.
    async fn call(&mut self, service: &KeyValueService, method: &str) -> Option<Code> {
        macro_rules! call {
            ($method:ident, $message:ident { $($field:ident: $value:expr),* }) => {{
                #[allow(clippy::needless_update, reason = "some messages have no further fields")]
                let mut request = tonic::Request::new(api::$message { $($field: $value,)* ..Default::default() });
                request.extensions_mut().insert(self.caller());
                service.$method(request).await.err().map(|status| status.code())
            }};
        }
        let compare = |case: &mut Self| api::Compare {
            key: case.read_key(),
            expected: Some(api::compare::Expected::Exists(true)),
        };
        match method {
            "Get" => call!(get, GetRequest { key: self.read_key() }),
            "GetEntry" => call!(get_entry, GetEntryRequest { key: self.read_key() }),
            "Watch" => call!(watch, WatchRequest { key: self.read_key() }),
            "Put" => call!(put, PutRequest { key: self.written_key() }),
            "Append" => call!(append, AppendRequest { key: self.written_key() }),
            "Delete" => call!(delete, DeleteRequest { key: self.written_key() }),
            "Scan" => call!(scan, ScanRequest { prefix: self.read_prefix() }),
            "ScanEntries" => call!(scan_entries, ScanEntriesRequest { prefix: self.read_prefix() }),
            "WatchPrefix" => call!(watch_prefix, WatchPrefixRequest { prefix: self.read_prefix() }),
            "Transact" => call!(
                transact,
                TransactRequest {
                    compare: self.list(compare),
                    then: self.list(Self::api_operation),
                    otherwise: self.list(Self::api_operation)
                }
            ),
            "Grant" => {
                self.is_allowed &= !self.writable.is_empty();
                call!(grant, GrantRequest { ttl_ms: 1_000 })
            }
            "GrantForLock" => {
                call!(grant_for_lock, GrantForLockRequest { key: self.written_key(), ttl_ms: 1_000 })
            }
            "Renew" => call!(renew, RenewRequest { lease: self.api_lease() }),
            "Revoke" => call!(revoke, RevokeRequest { lease: self.api_lease() }),
            "Lock" => call!(
                lock,
                LockRequest { key: self.written_key(), lease: self.api_lease(), wait_ms: Some(0) }
            ),
            "DeletePrefix" => {
                let dry_run = self.draw.chance(0.5);
                let prefix = if dry_run { self.read_prefix() } else { self.written_prefix() };
                call!(
                    delete_prefix,
                    DeletePrefixRequest { prefix: prefix, dry_run: dry_run, allow_empty_prefix: true }
                )
            }
            other => panic!("add the method {other} to the model"),
        }
    }
}

fn execute(mutation: Mutation) -> Request {
    let mutation = Some(kv::Mutation { operation: Some(mutation) });
    Request::Execute(kv::Execute { client: CLIENT, sequence: 1, acknowledged_below: 1, mutation })
}

/// The variants of the `oneof` in `message`, named as in [`Case::kinds`].
fn variants(proto: &str, message: &str) -> Vec<String> {
    let lines = proto.lines().skip_while(|line| *line != format!("message {message} {{"));
    let fields =
        lines.skip_while(|line| !line.contains("oneof")).skip(1).take_while(|line| line.trim() != "}");
    let names = fields.filter_map(|field| field.split_whitespace().nth(1));
    names.map(|name| format!("{message}.{}", name.replace('_', "")).to_lowercase()).collect()
}

#[tokio::test]
async fn stream_check_agrees_with_the_model_for_every_kind_of_request() {
    let node = serve_with(Options::default()).await;
    let operator = caller("otto", &[Role::Operator, Role::Peer], None);
    let mut verdicts: BTreeMap<String, [usize; 2]> = BTreeMap::new();
    for seed in 0..20_000 {
        let mut case = Case::new(seed);
        let asked = request(case.request());
        let checked = node.authorize(&asked, &case.caller());
        assert_eq!(
            checked.is_ok(),
            case.is_allowed,
            "seed {seed}: {}, {asked:?}, {checked:?}",
            case.permissions
        );
        if let Err(refusal) = checked {
            assert_eq!(refusal.reason, RefusedReason::RefusedForbidden);
            assert_eq!(
                ErrorCode::from_message(&refusal.detail),
                Some(ErrorCode::PermissionDenied),
                "{refusal:?}"
            );
        }
        assert!(node.authorize(&asked, &case.caller().forwarding(true)).is_err(), "seed {seed} may forward");
        assert_eq!(node.authorize(&asked, &operator), Ok(()), "seed {seed}");
        for kind in case.kinds {
            verdicts.entry(kind).or_default()[usize::from(case.is_allowed)] += 1;
        }
    }
    let kv = include_str!("../../../../proto/kv.proto");
    let txn = include_str!("../../../../proto/txn.proto");
    let all = BTreeSet::from_iter(
        [variants(kv, "Request"), variants(kv, "Mutation"), variants(txn, "Step")].concat(),
    );
    assert_eq!(all, verdicts.keys().cloned().collect(), "the model must generate every kind");
    assert!(verdicts["step.prepare"].iter().all(|count| *count > 50), "{verdicts:?}");
}

#[tokio::test]
async fn gateway_check_agrees_with_the_model_for_every_method() {
    let node = Arc::new(serve_with(Options::default()).await);
    let address = node.identity.nodes[&node.identity.id];
    let service = KeyValueService::new(Gateway::of_node(&node, address, GatewayOptions::default(), None));
    let declarations = include_str!("../../../../proto/api.proto").lines();
    let methods: Vec<&str> =
        declarations.filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next()).collect();
    assert!(methods.len() >= 16, "{methods:?}");
    for method in methods {
        let mut verdicts = BTreeSet::new();
        for seed in 0..200 {
            let mut case = Case::new(seed);
            let code = case.call(&service, method).await;
            let expected: &[_] =
                if case.is_allowed { &[None, Some(Code::NotFound)] } else { &[Some(Code::PermissionDenied)] };
            assert!(expected.contains(&code), "{method}, seed {seed}: {}, {code:?}", case.permissions);
            verdicts.insert(case.is_allowed);
        }
        assert_eq!(verdicts.len(), 2, "{method}");
    }
}

#[tokio::test]
async fn limited_caller_cannot_read_or_close_the_session_of_another() {
    let node = Arc::new(serve_with(Options::default()).await);
    let ask = async |caller: &Caller, operation| node.answer(request(operation), caller, None).await.outcome;
    let append =
        |key: &'static str| execute(Mutation::Append(kv::Append { key: key.into(), value: "v".into() }));
    let limited = |name, permissions: &str| caller(name, &[], Some(permissions.parse().unwrap()));
    let intruder = limited("anna", "write=own");
    for owner in
        [caller("anna", &[Role::Client], None), limited("anna", "write=*"), limited("ben", "write=own")]
    {
        ask(&owner, Request::OpenSession(kv::OpenSession { client: CLIENT })).await;
        let first = ask(&owner, append("own/1")).await;
        assert!(matches!(first, Some(reply::Outcome::Done(_))), "{first:?}");

        let replayed = ask(&intruder, append("own/2")).await;
        let Some(reply::Outcome::Refused(refused)) = replayed else { panic!("{replayed:?}") };
        assert_eq!(refused.reason(), RefusedReason::RefusedSessionExpired);
        ask(&intruder, Request::CloseSession(kv::CloseSession { client: CLIENT })).await;
        assert_eq!(ask(&owner, append("own/1")).await, first, "the owner's retry gets the first result");
    }
}
