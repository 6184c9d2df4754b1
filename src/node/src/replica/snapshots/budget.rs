//! Keeps an incoming snapshot from filling the disk, and collects the facts with which the driver decides on a [`Shortage`].
//!
//! An offer gives the size of the keys and values, but a store may compress them. If that size exceeds the free space, the
//! receiver therefore stores a sample, and projects the space that the rest will take.

use std::collections::BTreeMap;

use futures_util::future::join_all;

use crate::replica::context::Context;
use crate::replica::event::StateStore;
use crate::replica::membership::status::ask_status;
use crate::replica::options::ms;
use crate::replica::space::{Density, Shortage, with_overhead};
use crate::replica::stores::state::Summary;
use crate::replica::stores::{findings, pointer};
use eraft_base::mutants::mutate;
use eraft_base::types::{Index, NodeId, StoreId};
use eraft_env::names;
use eraft_proto::admin::notice::Cause;
use eraft_raft::quorum;

/// A sample is the snapshot divided by this, and at most [`SAMPLE_BYTES_MAX`].
const SAMPLE_PARTS: u64 = 16;
const SAMPLE_BYTES_MAX: u64 = 16 << 20;

/// The estimated disk space of a whole snapshot that does not fit.
pub(super) struct TooLarge(u64);

/// The disk space for one snapshot stream.
pub(super) struct Budget<'a> {
    context: &'a Context,
    summary: &'a Summary,
    /// The name of the staging store.
    staging: &'a str,
    current: StateStore,
    /// The received bytes at which the next projection is due.
    project_at: u64,
}

impl<'a> Budget<'a> {
    pub fn new(context: &'a Context, summary: &'a Summary, staging: &'a str, current: StateStore) -> Self {
        Self { context, summary, staging, current, project_at: sample_bytes(summary) }
    }

    /// The space that stays free. Even without a reserve, the store needs some to turn its write-ahead log into tables.
    fn margin_bytes(&self) -> u64 {
        self.context.condition.disk_margin().max(sample_bytes(self.summary))
    }

    /// The space that the snapshot may still take; `None` if the volume does not report its free space.
    fn available_bytes(&self) -> Option<u64> {
        let free =
            mutate!(self.context.mutants, self.context.volume.free_bytes(), RoomSnapshotUnchecked => None);
        Some(free?.saturating_sub(self.margin_bytes() + self.current.unflushed_bytes))
    }

    async fn store_bytes(&self, name: &str) -> u64 {
        self.context.volume.store_bytes(name).await.unwrap_or(0)
    }

    /// Rejects an offer without taking another sample, for as long as the last shortage persists.
    pub fn admit_offer(&self) -> Result<(), TooLarge> {
        let mut last = self.context.condition.shortage();
        if let (Some(shortage), Some(available)) = (*last, self.available_bytes()) {
            let snapshot_bytes = shortage.density().of(self.summary.content.bytes);
            if snapshot_bytes > available {
                return Err(TooLarge(snapshot_bytes));
            }
        }
        *last = None;
        Ok(())
    }

    /// Decides whether a chunk of `chunk_bytes` may be written after `received` bytes.
    pub async fn admit_chunk(&mut self, received: u64, chunk_bytes: u64) -> Result<(), TooLarge> {
        let Some(available) = self.available_bytes() else { return Ok(()) };
        let remaining = self.summary.content.bytes.saturating_sub(received);
        if chunk_bytes <= available && (remaining <= available || received < self.project_at) {
            return Ok(());
        }
        // Measuring a store takes longer as it grows.
        self.project_at = received + sample_bytes(self.summary).max(received / SAMPLE_PARTS);
        let staged = self.store_bytes(self.staging).await;
        let density = match received {
            0 => Density::measured(self.state_bytes().await, self.current.content_bytes),
            _ => Density::measured(staged, received),
        };
        let rest = density.of(remaining).max(chunk_bytes);
        if rest <= available { Ok(()) } else { Err(TooLarge(staged.saturating_add(rest))) }
    }

    /// The space that discarding the state would free.
    async fn state_bytes(&self) -> u64 {
        match self.current.content_bytes {
            0 => 0,
            _ => self.store_bytes(&pointer::store_name(self.current.number)).await,
        }
    }

    /// Deletes the partial snapshot, which must be closed, and measures the disk. Also returns the names of the obsolete stores.
    pub async fn shortage(&self, TooLarge(snapshot_bytes): TooLarge) -> (Shortage, Vec<String>) {
        let volume = &self.context.volume;
        // If this fails, the driver deletes the store later, like any partial snapshot.
        let _ = volume.remove(self.staging).await;
        let mut obsolete = volume.list().await.unwrap_or_default();
        obsolete
            .retain(|name| pointer::store_number(name).is_some_and(|number| number < self.current.number));
        // If the record is unreadable, any of the stores may be one to keep.
        let replaced = findings::read_replaced(&**volume, &obsolete, self.current.number).await;
        let replaced = replaced.unwrap_or_else(|_| obsolete.clone());
        obsolete.retain(|name| !replaced.contains(name));
        let replaced_bytes = join_all(replaced.iter().map(|name| self.store_bytes(name))).await;
        let obsolete_bytes = join_all(obsolete.iter().map(|name| self.store_bytes(name))).await;
        let (content, state_bytes) = (&self.summary.content, self.state_bytes().await);
        // The state must not be deleted for a snapshot that only seems to fit.
        let least = with_overhead(content.keys, content.bytes, state_bytes, self.current.content_bytes);
        let mut shortage = Shortage {
            content_bytes: content.bytes,
            snapshot_bytes: snapshot_bytes.max(least),
            margin_bytes: self.margin_bytes(),
            obsolete_bytes: obsolete_bytes.iter().sum(),
            replaced_bytes: replaced_bytes.iter().sum(),
            state_bytes,
            is_state_different: false, // Only the driver knows.
            free_bytes: volume.free_bytes().unwrap_or(u64::MAX),
            index: self.summary.base.position.index,
            majority_applied: Index(0),
        };
        if shortage.is_due_to_state() {
            shortage.majority_applied = mutate!(self.context.mutants, self.majority_applied().await,
                RoomMajorityAssumed => shortage.index);
        }
        (shortage, obsolete)
    }

    /// Asks the other voters up to which entry a majority has a durable state.
    ///
    /// The offer does not show that, because a member without a state still acknowledges entries. The snapshot names the voters,
    /// because this node may have missed membership changes.
    async fn majority_applied(&self) -> Index {
        let membership = &self.summary.base.membership;
        let others =
            membership.voters.union(&membership.outgoing).filter(|node| **node != self.context.identity.id);
        let answers =
            join_all(others.map(async |node| Some((*node, self.durable_applied(*node).await?)))).await;
        let applied: BTreeMap<NodeId, Index> = answers.into_iter().flatten().collect();
        quorum::committed(membership, |node| applied.get(&node).copied().unwrap_or_default())
    }

    /// The last entry in the durable state of `node`, if it answers from the data directory that the group has recorded.
    async fn durable_applied(&self, node: NodeId) -> Option<Index> {
        let Context { identity, membership_state, options, surroundings, .. } = self.context;
        let membership = &self.summary.base.membership;
        let recorded = || names::one_dialable(&membership.records.get(&node)?.address);
        let address = membership_state.way_to(node, identity.nodes.get(&node).copied().or_else(recorded)?);
        let status =
            ask_status(surroundings, identity.id, node, address, ms(options.snapshot_silence_ms) / 2).await?;
        let is_member = status.node_id == node.0
            && status.cluster_id == identity.cluster_id
            && membership.is_member_at(node, StoreId(status.store));
        let is_contradicted = status.notices.iter().any(|notice| notice.cause() == Cause::Contradiction);
        let is_sound = status.unhealthy.is_empty() && !status.is_fenced() && !is_contradicted;
        (is_member && is_sound).then_some(Index(status.durable_applied))
    }
}

fn sample_bytes(summary: &Summary) -> u64 {
    (summary.content.bytes / SAMPLE_PARTS).min(SAMPLE_BYTES_MAX)
}
