//! The single-key commands: `get`, `put`, `append`, `delete` and `cas`.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde_json::{Value, json};

use crate::cli::common::client::{ClientArgs, HistoryArgs};
use crate::cli::common::failure::{Code, Failure, outcome};
use crate::cli::common::output::{Format, Output};
use crate::cli::common::target::Fallback;
use crate::cli::common::values::{ValueSource, argument, shown, to_hex};
use crate::cli::keys::items::{
    UNSAFE_TO_RETRY, column, failed, json_bytes, json_item, lease_id, ttl, unknown,
};
use eraft_base::errors::for_display;
use eraft_client::history::{Operation, OperationResult};
use eraft_client::store::{Committed, Compare, LeaseId, Op, Transaction};
use eraft_client::{Outcome, Store};

/// Arguments shared by all single-key commands.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DataArgs {
    /// The key.
    key: String,
    /// Interpret the key as hexadecimal.
    #[arg(long)]
    key_hex: bool,
    #[command(flatten)]
    history: HistoryArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Get {
    #[command(flatten)]
    data: DataArgs,
    /// Print the value as hexadecimal.
    #[arg(long)]
    hex: bool,
    /// Print the key's version and a tab before the value, which is escaped. JSON output also has the lease and the
    /// time to live.
    #[arg(long, conflicts_with = "history")]
    show_version: bool,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Put {
    #[command(flatten)]
    data: DataArgs,
    /// The value, or - for standard input.
    #[arg(allow_negative_numbers = true)]
    value: Option<String>,
    #[command(flatten)]
    source: ValueSource,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PutWith {
    #[command(flatten)]
    put: Put,
    /// Delete the key after this time, such as 30s or 7d.
    #[arg(long, value_name = "TIME", value_parser = ttl, conflicts_with_all = ["lease", "history"])]
    ttl: Option<Duration>,
    /// Keep the key's deadline, which any other put replaces. Fails if the key has a lease.
    #[arg(long, conflicts_with_all = ["ttl", "lease", "history"])]
    keep_ttl: bool,
    /// Delete the key when this lease ends; see `eraft lease`.
    #[arg(long, value_name = "ID", value_parser = lease_id, conflicts_with = "history")]
    lease: Option<LeaseId>,
    /// Set the key only if it has this version, or if it does not exist and the version is 0.
    #[arg(long, value_name = "VERSION", conflicts_with = "history")]
    if_version: Option<u64>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Delete {
    #[command(flatten)]
    data: DataArgs,
    /// Delete the key only if it has this version.
    #[arg(long, value_name = "VERSION", conflicts_with = "history")]
    if_version: Option<u64>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Cas {
    #[command(flatten)]
    data: DataArgs,
    /// The expected value OLD, then the new value NEW (or - for standard input). With --absent, pass only NEW. With
    /// --file, pass only OLD.
    #[arg(value_name = "VALUE", allow_negative_numbers = true, num_args = 0..=2)]
    values: Vec<String>,
    /// Set the key only if it does not exist.
    #[arg(long)]
    absent: bool,
    #[command(flatten)]
    source: ValueSource,
}

/// Bytes in JSON: a string if they are UTF-8, otherwise `{"hex":"ff00"}`, as in histories.
pub(crate) struct Text<'a>(pub &'a [u8]);

impl Serialize for Text<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => serializer.collect_map([("hex", to_hex(self.0))]),
        }
    }
}

impl DataArgs {
    fn key(&self) -> Result<Bytes, Failure> {
        argument("KEY", &self.key, self.key_hex)
    }

    /// Runs one operation and records it.
    async fn run(&self, operation: Operation) -> Result<OperationResult, Failure> {
        let is_read = matches!(operation, Operation::Get { .. });
        let connection =
            self.client.connect(if is_read { Fallback::Silent } else { Fallback::Announced }).await?;
        let recorder = self.history.recorder()?;
        let client = connection.client(recorder.clone());
        let what = format!("{} {}", operation.name(), shown(operation.key()));
        let answer = client.execute(operation).await;
        if !matches!(answer, Outcome::Unknown(_)) {
            client.close().await; // a loop of one-shot commands must not fill the servers' table of sessions
        }
        let result = match answer {
            Outcome::Unknown(cause) => Err(unknown(&what, &for_display(&cause), UNSAFE_TO_RETRY)),
            known => outcome(&what, known, ""),
        };
        self.history.finish(recorder.as_deref())?;
        result
    }

    /// Executes `op` as a transaction, if the key has the expected version.
    async fn transact(&self, what: &str, op: Op, if_version: Option<u64>) -> Result<Committed, Failure> {
        let mut transaction = Transaction::new().then(op);
        if let Some(version) = if_version {
            transaction = transaction.when(Compare::version(self.key()?, version));
        }
        let transact = async |store: &Store| {
            let committed = store.transact(transaction).await;
            committed.map_err(|error| failed(what, &error, UNSAFE_TO_RETRY))
        };
        self.client.with_store(Fallback::Announced, transact).await
    }
}

fn other_version(what: &str) -> Failure {
    Failure::new(Code::Refused, format!("{what}: not changed: the key's version does not match --if-version"))
}

fn unexpected(result: &OperationResult) -> Failure {
    Failure::new(Code::Internal, format!("unexpected response type for this request: {result:?}"))
}

pub(crate) fn print(output: Output, json: &Value, plain: &str) -> Result<(), Failure> {
    if output.is_json() { output.json(json) } else { output.line(plain) }
}

impl Get {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let key = self.data.key()?;
        if self.show_version {
            return self.run_with_version(key, output).await;
        }
        let value = match self.data.run(Operation::Get { key: key.clone() }).await? {
            OperationResult::Value(value) => value,
            other => return Err(unexpected(&other)),
        };
        if output.is_json() {
            let text = value.as_deref().map(|value| json_bytes(value, self.hex));
            output.json(&json!({ "key": Text(&key), "found": value.is_some(), "value": text }))?;
        }
        let Some(value) = value else {
            return Err(Failure::new(Code::Refused, format!("get {}: no such key", shown(&key))));
        };
        match output.format {
            Format::Json => Ok(()),
            _ if self.hex => output.line(&to_hex(&value)),
            // A pipe or a file gets exactly the bytes of the value.
            _ if !output.terminal => output.bytes(&value),
            _ => output.bytes(&[&value[..], b"\n"].concat()),
        }
    }

    async fn run_with_version(self, key: Bytes, output: Output) -> Result<(), Failure> {
        let what = format!("get {}", shown(&key));
        let get = async |store: &Store| {
            store.get_item(key.clone()).await.map_err(|error| failed(&what, &error, "try again"))
        };
        let item = self.data.client.with_store(Fallback::Silent, get).await?;
        if output.is_json() {
            let mut json = json_item(json!(Text(&key)), item.as_ref());
            json["found"] = json!(item.is_some());
            json["value"] = json!(item.as_ref().map(|item| json_bytes(&item.value, self.hex)));
            output.json(&json)?;
        }
        match item {
            None => Err(Failure::new(Code::Refused, format!("{what}: no such key"))),
            Some(_) if output.is_json() => Ok(()),
            Some(item) => {
                output.bytes(format!("{}\t{}\n", item.version, column(&item.value, self.hex)).as_bytes())
            }
        }
    }
}

impl PutWith {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let Self { put, ttl, keep_ttl, lease, if_version } = self;
        if ttl.is_none() && !keep_ttl && lease.is_none() && if_version.is_none() {
            return put.run(output, |key, value| Operation::Put { key, value }).await;
        }
        let (key, value) = (put.data.key()?, put.source.read(put.value.as_deref())?);
        let op = match (ttl, lease) {
            (Some(ttl), _) => Op::put_with_ttl(key.clone(), value, ttl),
            (_, Some(lease)) => Op::put_with_lease(key.clone(), value, lease),
            _ if keep_ttl => Op::put_keep_ttl(key.clone(), value),
            _ => Op::put(key.clone(), value),
        };
        let what = format!("put {}", shown(&key));
        let Committed { succeeded, mut results, .. } = put.data.transact(&what, op, if_version).await?;
        let version = results.pop().flatten().map(|item| item.version);
        if succeeded || output.is_json() {
            print(output, &json!({ "key": Text(&key), "done": succeeded, "version": version }), "OK")?;
        }
        if succeeded { Ok(()) } else { Err(other_version(&what)) }
    }
}

impl Put {
    pub(crate) async fn append(self, output: Output) -> Result<(), Failure> {
        self.run(output, |key, value| Operation::Append { key, value }).await
    }

    async fn run(
        self,
        output: Output,
        operation: impl FnOnce(Bytes, Bytes) -> Operation,
    ) -> Result<(), Failure> {
        let key = self.data.key()?;
        let value = self.source.read(self.value.as_deref())?;
        match self.data.run(operation(key.clone(), value)).await? {
            OperationResult::Done => print(output, &json!({ "key": Text(&key), "done": true }), "OK"),
            other => Err(unexpected(&other)),
        }
    }
}

impl Delete {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let key = self.data.key()?;
        let what = format!("delete {}", shown(&key));
        let (matches, deleted) = if self.if_version.is_some() {
            let committed = self.data.transact(&what, Op::delete(key.clone()), self.if_version).await?;
            (committed.succeeded, committed.results.iter().any(Option::is_some))
        } else {
            match self.data.run(Operation::Delete { key: key.clone() }).await? {
                OperationResult::Deleted(deleted) => (true, deleted),
                other => return Err(unexpected(&other)),
            }
        };
        if deleted || output.is_json() {
            print(output, &json!({ "key": Text(&key), "deleted": deleted }), "OK")?;
        }
        if deleted {
            return Ok(());
        }
        Err(if matches {
            Failure::new(Code::Refused, format!("{what}: no such key"))
        } else {
            other_version(&what)
        })
    }
}

impl Cas {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let key = self.data.key()?;
        let mut values = self.values.iter().map(String::as_str);
        let expected = match self.absent {
            true => None,
            false => {
                let old = values.next().ok_or_else(|| {
                    Failure::usage(
                        "missing OLD: pass the expected value, or --absent if the key must not exist",
                    )
                })?;
                Some(argument("OLD", old, self.source.hex)?)
            }
        };
        let value = self.source.read(values.next())?;
        if values.next().is_some() {
            return Err(Failure::usage("too many values: with --absent, pass only NEW"));
        }
        let must =
            if self.absent { "the key already exists" } else { "the current value does not match OLD" };
        let operation = Operation::Cas { key: key.clone(), expected, value };
        let swapped = match self.data.run(operation).await? {
            OperationResult::Swapped(swapped) => swapped,
            other => return Err(unexpected(&other)),
        };
        if swapped || output.is_json() {
            print(output, &json!({ "key": Text(&key), "swapped": swapped }), "OK")?;
        }
        if swapped {
            return Ok(());
        }
        Err(Failure::new(Code::Refused, format!("cas {}: not changed: {must}", shown(&key))))
    }
}
