//! Checks the rules on a simulated cluster, which is the oracle `shard.premises`.
//!
//! The mirror has one copy of each group's state, and advances it when the first replica applies an entry. A group can act on
//! another group's entry only after a replica has applied it, so the copies pass through the states of a valid schedule.

use eraft_base::mutants::Mutants;
use eraft_base::types::GroupId;
use eraft_machine::ctrler::Config;
use eraft_machine::shardkv::ShardReply;
use eraft_machine::view::Batch;
use eraft_messages::ctrler::change::Change;
use eraft_messages::shardkv::{Command, Journal, command::Operation};
use eraft_raft::{Entry, Payload};
use prost::Message as _;

use super::controllers::{check_change, check_sources};
use super::migration::{Applied, ClusterView};
use super::{READABLE, breaks};
use crate::exemptions::Exemption;
use crate::oracles::Violation;
use crate::oracles::configs::{Kept, change_of};
use crate::shards::Broken;
use crate::shards::clients::Clients;
use crate::shards::group::{Group, write};
use crate::shards::judge::Seen;
use crate::shards::violation;
use crate::shards::words::unreadable;

/// The committed state of a cluster in which no group loses or corrupts data.
#[derive(Default)]
pub struct Mirror {
    mutants: Mutants,
    groups: Vec<Seen>,
    configs: Vec<Config>,
    keys: Vec<Vec<u8>>,
    has_journal_overflow: bool,
    judged: u64,
}

impl Mirror {
    /// Creates the mirror of a new cluster whose nodes run with `mutants`.
    pub fn new(mutants: Mutants) -> Self {
        Self { mutants, ..Self::default() }
    }

    /// The number of entries that have been checked.
    pub fn judged(&self) -> u64 {
        self.judged
    }

    /// Checks the configs in `kept` that a controller has just created by applying `entry`.
    pub fn check_controller(&mut self, entry: &Entry, kept: &Kept) -> Result<(), Violation> {
        for config in kept.values().skip(self.configs.len()) {
            let change = change_of(entry).and_then(|change| change.change);
            match (self.configs.last(), &change) {
                (None, _) => self.keys = Clients::new(config.shards.len()).keys,
                // `ctrler.refused` checks the plans of an autoscaler.
                (Some(before), None | Some(Change::Reassign(_) | Change::Resize(_) | Change::Stop(_))) => {
                    check_sources(before, config).map_err(violation)?;
                }
                (Some(before), Some(change)) => {
                    check_change(before, change, config, &self.configs).map_err(violation)?
                }
            }
            self.configs.push(config.clone());
            self.judged += 1;
        }
        Ok(())
    }

    /// Checks `entry`, which has written `batch` at a replica of `group`, unless another replica has applied it before.
    pub fn check_group(&mut self, group: GroupId, entry: &Entry, batch: &Batch) -> Result<(), Violation> {
        let place = self.groups.iter().position(|seen| seen.group.id == group).unwrap_or_else(|| {
            self.groups.push(Seen::new(Group::new(group, self.mutants)));
            self.groups.len() - 1
        });
        if entry.index.0 <= self.groups[place].group.index {
            return Ok(());
        }
        self.advance(place, entry, batch).map_err(violation)
    }

    fn advance(&mut self, place: usize, entry: &Entry, batch: &Batch) -> Result<(), Broken> {
        let operation = match &entry.payload {
            Payload::Command(bytes) => {
                Command::decode(bytes.clone()).ok().and_then(|command| command.operation)
            }
            Payload::Noop | Payload::Membership(_) => None,
        };
        let seen = &mut self.groups[place];
        // Replicas do not report their replies, so the entry is executed once more.
        let executed = operation.clone().map(|operation| seen.group.dry_run(operation)).transpose();
        let reply = executed
            .map_err(|error| breaks(READABLE)(unreadable(seen.group.id, &error)))?
            .map(|(_, reply)| reply);

        seen.group.index = entry.index.0;
        write(&mut seen.group.map, batch.clone());
        let before = &std::mem::replace(&mut seen.held, seen.group.held());
        let adopted = seen.adopted;
        if let Some(ShardReply::Adopted(num)) = reply {
            seen.adopted = num;
        }
        self.has_journal_overflow |= Exemption::JournalOverflow.applies(trims_journal(batch));

        let (Some(operation), Some(reply)) = (&operation, &reply) else { return Ok(()) };
        let wrote = !batch.is_empty();
        // Unlike the scheduler's clients, these send invalid commands, and may do so before there is a config.
        let is_invalid = matches!((operation, reply), (Operation::Client(_), ShardReply::Refused(_)));
        if (is_invalid && !wrote) || self.configs.is_empty() {
            return Ok(());
        }
        self.judged += 1;
        let cluster = ClusterView {
            groups: &self.groups,
            configs: &self.configs,
            keys: &self.keys,
            has_journal_overflow: self.has_journal_overflow,
        };
        Applied { cluster, seen: &self.groups[place], operation, reply, wrote, adopted, before }.check()
    }
}

fn trims_journal(batch: &Batch) -> bool {
    let journals = batch.writes.iter().filter(|(key, _)| key.starts_with(b"m/"));
    journals
        .filter_map(|(_, value)| Journal::decode(value.as_deref()?).ok())
        .any(|journal| journal.trimmed > 0)
}
