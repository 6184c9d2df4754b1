//! `data verify` and `data dump`: read a stopped node's data without modifying it.

use std::path::PathBuf;

use bytesize::ByteSize;
use prost::Message as _;
use serde_json::{Value, json};

use crate::cli::common::client::signals;
use crate::cli::common::failure::{Code, Failure, from_directory};
use crate::cli::common::output::{Output, note};
use crate::cli::common::values::to_hex;
use crate::cli::offline::stored_keys::{DETAILS, Records};
use eraft_base::mutants::Mutants;
use eraft_base::types::{GroupId, NodeId};
use eraft_machine::ctrler::{CtrlerLimits, CtrlerMachine};
use eraft_machine::kv::{KvLimits, KvMachine, LimitError};
use eraft_machine::shardkv::ShardMachine;
use eraft_node::process::panics::exit_now;
use eraft_node::replica::inspect::Inspection;
use eraft_node::service::node::{NodeError, inspect};
use eraft_proto::fencing::ETCD_CLUSTER_PREFIX;
use eraft_proto::kv::command::Operation;
use eraft_proto::kv::mutation::Operation as Mutation;
use eraft_proto::raft::Identity;
use eraft_proto::{kv, shardkv};
use eraft_raft::{Entry, Payload};
use eraft_storage::StorageError;
use eraft_storage::leveldb::LevelDbVolume;
use eraft_storage::leveldb::copy::Copy;

/// The start of the commands that replicas propose for themselves. They write no key.
const REPLICA_COMMAND: &[u8] = b"\0eraft: ";

/// The data directory of a stopped node.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Stopped {
    /// The data directory of the stopped node: DIR/n1, DIR/ctrler/n1 or DIR/g100/n1.
    #[arg(value_name = "DIRECTORY")]
    directory: PathBuf,
}

/// The arguments of `data dump`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Dump {
    #[command(flatten)]
    stopped: Stopped,
    /// Print the keys of a state that a repair has replaced, such as state.0. `eraft data verify` lists them.
    #[arg(long, value_name = "NAME")]
    store: Option<String>,
}

impl Dump {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        // Notices show the store with its parent directory, and a shell completes it with a slash.
        let store = self.store.as_deref().and_then(|path| path.trim_end_matches('/').rsplit('/').next());
        self.stopped.dump(store, output).await
    }
}

/// A data directory that was opened through a scratch copy.
struct Opened {
    identity: Identity,
    found: Inspection,
    copy: Copy,
}

impl Stopped {
    /// Opens the directory. Its keys are read from the replaced `store`, if there is one of that name.
    async fn open(&self, store: Option<&str>) -> Result<Opened, Failure> {
        let directory = &self.directory;
        if !directory.is_dir() {
            return Err(Failure::usage(format!("{}: no such directory", directory.display())));
        }
        let mut signals = signals()?;
        let copy = Copy::of(directory).map_err(|error| match error {
            StorageError::InUse { .. } => from_directory(&error.into(), directory),
            StorageError::Io { ref reason, .. } if reason.contains("Permission denied") => Failure::usage(
                format!("{}: {error}; run this command as the user that runs the node", directory.display()),
            ),
            error => Failure::usage(format!(
                "{}: cannot create a scratch copy: {error}; set TMPDIR to a writable directory with enough free space",
                directory.display()
            )),
        })?;
        // The copy may be on the data volume, where nothing else would clean it up after an interruption.
        let scratch = copy.path().to_owned();
        tokio::spawn(async move {
            let signal = signals.next().await;
            let _ = std::fs::remove_dir_all(scratch);
            exit_now(128 + signal);
        });
        let opening = async {
            let volume = LevelDbVolume::open(copy.path())?;
            let (identity, mut found) = inspect(&volume).await?;
            if let Some(store) = store.filter(|store| found.replaced().iter().any(|it| it == store)) {
                found.select(&volume, store).await;
            }
            Ok::<_, NodeError>((identity, found))
        };
        match opening.await {
            Ok((identity, found)) => Ok(Opened { identity, found, copy }),
            Err(error) => {
                let code = if let NodeError::Identity(_) = error { Code::Usage } else { Code::Unhealthy };
                let message = format!("{}: {error}", directory.display());
                Err(Failure::new(code, self.in_place(&copy, &message)))
            }
        }
    }

    /// Replaces the path of the scratch copy in `message` with the path of the original.
    fn in_place(&self, copy: &Copy, message: &str) -> String {
        message.replace(&copy.path().display().to_string(), &self.directory.display().to_string())
    }

    pub(crate) async fn verify(self, output: Output) -> Result<(), Failure> {
        let Opened { identity, found, copy } = self.open(None).await?;
        let (wrong, known) = found.verify();
        let told = |list: Vec<String>| -> Vec<String> {
            list.iter().map(|message| self.in_place(&copy, message)).collect()
        };
        let (wrong, known) = (told(wrong), told(known));
        let log = found.log.as_ref().ok().map(|found| {
            let (first, last) = (found.log.first_index().0, found.log.last());
            json!({ "first": first, "last": last.index.0, "last_term": last.term.0, "term": found.hard.term.0 })
        });
        let state = found.summary().map(|summary| {
            let content = summary.content;
            json!({
                "applied": summary.base.position.index.0, "keys": content.keys, "bytes": content.bytes,
                "replica_hash": format!("{:016x}", content.hash),
            })
        });
        if output.is_json() {
            output.json(&json!({
                "node": identity.node_id, "cluster_id": identity.cluster_id, "service": identity.service,
                "log": log, "state": state, "notices": known, "damage": wrong,
            }))?;
        } else {
            known.iter().for_each(|known| note(known));
        }
        if !wrong.is_empty() {
            let message = format!("data verify: {}: {}", self.directory.display(), wrong.join("; "));
            return Err(Failure::new(Code::Unhealthy, message));
        }
        if output.is_json() {
            return Ok(());
        }
        let (log, state) = (log.unwrap_or_default(), found.summary());
        let (applied, content) =
            state.map(|state| (state.base.position.index, state.content)).unwrap_or_default();
        output.line(&format!(
            "OK: {} of cluster {:?}: the log has entries {} to {}; the state is applied up to entry {applied} and has {} keys, {}",
            NodeId(identity.node_id),
            identity.cluster_id,
            log["first"],
            log["last"],
            content.keys,
            ByteSize(content.bytes),
        ))
    }

    async fn dump(self, store: Option<&str>, output: Output) -> Result<(), Failure> {
        let Opened { identity, mut found, copy } = self.open(store).await?;
        if let Some(store) = store.filter(|store| !found.replaced().iter().any(|it| it == store)) {
            let advice = match found.replaced() {
                [] => "it has none, so omit --store".to_owned(),
                stores => format!("use {}", stores.join(" or ")),
            };
            let directory = self.directory.display();
            return Err(Failure::usage(format!(
                "--store {store:?}: {directory} has no such replaced state; {advice}"
            )));
        }
        let damaged = |error: &dyn std::fmt::Display| {
            let message = format!("data dump: {}: {error}", self.directory.display());
            Failure::new(Code::Unhealthy, self.in_place(&copy, &message))
        };
        let node = json!({
            "what": "node", "node": identity.node_id, "cluster_id": identity.cluster_id, "service": identity.service,
        });
        let mut lines = vec![node];
        if let Ok(found) = &found.log {
            let (hard, base) = (found.hard, found.log.base());
            lines.push(json!({
                "what": "vote", "term": hard.term.0, "vote": hard.vote.map(|node| node.0), "log_begins_after": base.index.0,
            }));
            let members = found.log.membership();
            for id in members.members() {
                let address = members.records.get(&id).map(|record| record.address.clone());
                lines.push(json!({
                    "what": "member", "id": id.0, "address": address, "votes": members.is_voter(id),
                }));
            }
            lines.extend(
                found
                    .log
                    .range(found.log.first_index(), found.log.last().index)
                    .map(|found| entry(&identity.service, found)),
            );
        }
        if !print(output, &lines)? {
            return Ok(());
        }
        // The keys are worth rescuing even if they are incomplete, so this failure is reported after them.
        let replayed = replay(&identity, &mut found).map_err(|Failure { code, message }| {
            let message =
                format!("data dump: {}: the keys are incomplete: {message}", self.directory.display());
            Failure::new(code, self.in_place(&copy, &message))
        });
        let (records, mut after) = (found.view().map(|view| Records::of(view, &identity.service)), None);
        while let Some(records) = &records {
            let pairs = found.pairs(after.as_deref()).map_err(|error| damaged(&error))?;
            let Some((last, _)) = pairs.last() else { break };
            after = Some(last.clone());
            let pair = |(key, value): &(Vec<u8>, Vec<u8>)| records.line(key, value);
            if !print(output, &pairs.iter().map(pair).collect::<Vec<_>>())? {
                return Ok(());
            }
        }
        match &found.log {
            Err(error) => Err(damaged(error)),
            Ok(_) if found.has_pairs() => replayed,
            Ok(_) => Err(damaged(&"the state cannot be read; run `eraft data verify` for details")),
        }
    }
}

/// Applies the log entries that the stored state lacks, as after a crash. They may hold acknowledged writes.
fn replay(identity: &Identity, found: &mut Inspection) -> Result<(), Failure> {
    let Some(commands) = found.unapplied() else {
        let message = "the log does not continue the state; dump another member, or run `eraft data verify` for details";
        return Err(Failure::new(Code::Refused, message));
    };
    let mut of_machine = commands.iter().filter(|(_, command)| !command.starts_with(REPLICA_COMMAND));
    let is_etcd = identity.cluster_id.starts_with(ETCD_CLUSTER_PREFIX);
    if of_machine.clone().next().is_none() {
        return Ok(());
    }
    if is_etcd || !of_machine.all(|(_, command)| is_known(&identity.service, command)) {
        let message = format!(
            "the log has {} later commands that this program cannot apply; run `eraft data recover` on a copy of the directory, and \
             start the node's own program on that copy at an unused address",
            commands.len()
        );
        return Err(Failure::new(Code::Refused, message));
    }
    // Commands carry their own limits.
    let (limits, mutants) = (KvLimits::default(), Mutants::default());
    let invalid = |error: LimitError| Failure::new(Code::Internal, error.to_string());
    let group = identity.service.strip_prefix("shard ").and_then(|group| group.parse().ok());
    let replayed = match group {
        Some(group) => {
            found.replay(&ShardMachine::new(GroupId(group), limits, mutants).map_err(invalid)?, &commands)
        }
        None if identity.service == "ctrler" => {
            found.replay(&CtrlerMachine::new(CtrlerLimits::default(), mutants), &commands)
        }
        None => found.replay(&KvMachine::new(limits, mutants).map_err(invalid)?, &commands),
    };
    replayed.map_err(|error| Failure::new(Code::Unhealthy, format!("cannot apply the log: {error}")))
}

/// Whether `command` is for this release's own state machine of `service`, and not for an application's.
fn is_known(service: &str, command: &[u8]) -> bool {
    if service.starts_with("shard") {
        return shardkv::Command::decode(command).is_ok_and(|command| command.operation.is_some());
    }
    match kv::Command::decode(command).ok().and_then(|command| command.operation) {
        Some(Operation::Execute(execute)) => {
            !matches!(execute.mutation.and_then(|it| it.operation), None | Some(Mutation::Application(_)))
        }
        other => other.is_some(),
    }
}

fn entry(service: &str, entry: &Entry) -> Value {
    let (kind, content) = match &entry.payload {
        Payload::Noop => ("begins a term", Value::Null),
        Payload::Command(command) => match does(service, command) {
            Some(text) => ("command", json!(text)),
            None => ("command", json!({ "hex": to_hex(command) })),
        },
        Payload::Membership(members) => {
            ("members", members.members().iter().map(|node| node.0).collect::<Vec<_>>().into())
        }
    };
    json!({ "what": "entry", "index": entry.index.0, "term": entry.term.0, "kind": kind, "content": content })
}

/// Describes a client command. Returns `None` for other commands.
fn does(service: &str, command: &[u8]) -> Option<String> {
    let decoded = match service.starts_with("shard") {
        false => kv::Command::decode(command).ok()?,
        true => match shardkv::Command::decode(command).ok()?.operation? {
            shardkv::command::Operation::Client(client) => kv::Command::decode(client.command).ok()?,
            _ => return None,
        },
    };
    let (does, key) = match decoded.operation? {
        Operation::OpenSession(_) => return Some("open a session".to_owned()),
        Operation::CloseSession(_) => return Some("close a session".to_owned()),
        Operation::Expire(_) => return Some("expire idempotency records".to_owned()),
        Operation::Step(step) => return Some(eraft_machine::txn::words_of(&step).to_owned()),
        Operation::Report(_) | Operation::Advertise(_) => return None,
        Operation::Execute(execute) => match execute.mutation?.operation? {
            Mutation::Put(put) => ("put", put.key),
            Mutation::PutBatch(batch) => return Some(format!("put {} keys", batch.puts.len())),
            Mutation::Step(step) => return Some(eraft_machine::txn::words_of(&step).to_owned()),
            Mutation::Append(append) => ("append", append.key),
            Mutation::Delete(delete) => ("delete", delete.key),
            Mutation::Cas(cas) => ("cas", cas.key),
            Mutation::Write(write) => match write.kind() {
                kv::WriteKind::WritePut => ("conditional or idempotent put", write.key),
                kv::WriteKind::WriteAppend => ("conditional or idempotent append", write.key),
                kv::WriteKind::WriteDelete => ("conditional or idempotent delete", write.key),
            },
            Mutation::Change(_) | Mutation::Application(_) => return None,
        },
    };
    Some(format!("{does} {}", key.escape_ascii()))
}

/// Prints one line for each value. Returns false if standard output was closed.
fn print(output: Output, lines: &[Value]) -> Result<bool, Failure> {
    let mut text = String::new();
    for line in lines {
        if output.is_json() {
            text += &line.to_string();
        } else {
            text += line["what"].as_str().unwrap_or_default();
            let mut fields =
                Vec::from_iter(line.as_object().into_iter().flatten().filter(|(name, _)| *name != "what"));
            fields.sort_by_key(|(name, _)| DETAILS.iter().position(|detail| detail == name));
            for (name, value) in fields {
                text += &format!("\t{name}={value}");
            }
        }
        text.push('\n');
    }
    output.part(text.as_bytes())
}
