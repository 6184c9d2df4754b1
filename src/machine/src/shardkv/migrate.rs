//! The migration state of one shard in one group: the group's tenures, and how the shard's data is received and handed
//! over. This module is pure.
//!
//! Successive configs assign a shard to different groups. Each ownership period is a **tenure**, identified by the
//! group and by its epoch, which is the config that started it ([`TenureId`]). A [`Tenure`] is a group's record of one
//! of its own tenures. The tenures of a shard form a queue: each but the last has a successor, which pulls the data
//! once its predecessor has all of it.
//!
//! ```text
//!            last chunk inserted       source has confirmed
//!   Pulling ──────────────────▶ GCing ──────────────────▶ Serving
//!      │                          │                          │
//!      │ a later config gives the shard to another group      │
//!      │                          ▼                          ▼
//!      │                       Leaving ◀─────────────────────┘
//!      │                          │ the other group asks for the last changes
//!      ▼                          ▼
//!   Pulling ──────────────────▶ BePulling ──── confirm ───▶ Deleting ──▶ forgotten
//! ```
//!
//! In `Leaving` the shard is still served; in `BePulling` its data is frozen. `Leaving` is skipped if a member of the
//! group may not support it, or if the shard has no next owner. Commands print the state names, so all but `Leaving`
//! match eRaft's.
//!
//! A shard may be assigned back while it is `Leaving`. A new tenure is then `Pulling` alongside the old one, which
//! keeps serving until the intermediate owner starts to pull, because that group may never run. If the shard is
//! assigned to a third group, clients find the first one through the previous config. After one more assignment they
//! cannot, so that config freezes the data. A tenure that has ended before its live copy (`live/`) is complete goes from
//! `Pulling` to `Leaving`.
//!
//! Invariants:
//! - a tenure is served only if its data is complete and not frozen. Groups adopt configs in order, and a tenure's data
//!   is complete only after its source's data was frozen, so at most one tenure of a shard is served, in one group;
//! - a tenure's successor is set once and never changes; only the successor gets its data;
//! - data is frozen from a log entry until the confirmation. Every replica that has applied that entry holds the same
//!   data and may send it, and no other replica does. The entry is either the config that ends the tenure or is
//!   triggered by a request of the successor;
//! - data is deleted only after the confirmation, and a tenure's record is removed only when all its data is deleted
//!   and its own source has confirmed, so no copy is leaked;
//! - shards are independent: an unavailable source delays only its own shards (eRaft adopted no further config until
//!   every shard was in place: B33), and the order of shards does not matter (B32).

use std::collections::BTreeMap;

use crate::ctrler::{Config, Placement, Source};
use crate::{ContentDelta, StateDigest};
use eraft_base::addresses::Addresses;
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::{ConfigNum, GroupId, ShardId};

/// Identifies a tenure: one period in which a group owns a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TenureId {
    /// The group.
    pub group: GroupId,
    /// The config that assigned the shard to the group. This is [`Tenure::epoch`] for a source and [`Tenure::born`] for
    /// a successor.
    pub epoch: ConfigNum,
}

impl From<Source> for TenureId {
    fn from(source: Source) -> Self {
        Self { group: source.group, epoch: source.epoch }
    }
}

/// A group's record of one of its tenures.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Tenure {
    /// The data epoch: the config that brought the shard's data to this group. It is part of the keys of that data.
    pub born: ConfigNum,
    /// The config that began the tenure. It is later than `born` if the shard had no owner for a while and came back to
    /// the group that had its data.
    pub epoch: ConfigNum,
    /// The tenure that the data comes from; `None` if the shard began empty.
    pub source: Option<TenureId>,
    /// The addresses of the source, kept until the source has confirmed. They are stored here because a config drops a
    /// departed group once the shard has moved to a third group, while the second may still be pulling from the first.
    pub source_at: Option<Addresses>,
    /// The migration stage of the data in this group.
    pub stage: Stage,
    /// The successor, if there is one.
    pub next: Next,
    /// True once the source has confirmed that the data is here, and from the start if there is no source.
    pub source_told: bool,
    /// The checksum and size of the data in this group.
    pub content: StateDigest,
    /// The number of pairs that are users' keys and not sessions.
    pub user_keys: u64,
    /// The offset between the shard's positions, which continue across owners, and this group's log indexes.
    pub offset: i64,
    /// The shard's position when it was frozen.
    pub frozen: u64,
    /// The last deleted key, while the data is being deleted. The next step resumes after this key, so that it does not
    /// scan the tombstones of earlier steps.
    pub deleted_to: Vec<u8>,
}

/// The migration stage of a tenure's data.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Stage {
    /// The data is being pulled, and has been received up to this key, or up to this opaque cursor of a live copy.
    Pulling(Vec<u8>),
    /// All of the data is here. Once the tenure has ended, it is frozen.
    Here,
    /// All of the data is here. The tenure has ended and its successor has not had it frozen, so the shard is served.
    Leaving,
    /// The successor has the data, and the copy here is being deleted.
    Deleting,
}

/// The successor of a tenure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Next {
    /// The tenure has not ended.
    Stays,
    /// The tenure has ended, and no group owns the shard.
    Nobody,
    /// The tenure has ended, and this tenure succeeds it.
    Group(TenureId),
}

/// The state of a shard as operators see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ShardState {
    /// The data is being pulled, and the shard is not served yet.
    Pulling,
    /// The shard is served, but the source has not confirmed the handover and still has a copy.
    GCing,
    /// The shard is served.
    Serving,
    /// The shard was assigned to another group, and is served here until that group has copied most of it.
    Leaving,
    /// The data is frozen until the next owner has it.
    BePulling,
    /// The next owner has the data, and the copy here is being deleted.
    Deleting,
}

impl ShardState {
    /// The name of the state in output.
    pub fn name(self) -> &'static str {
        match self {
            ShardState::Pulling => "Pulling",
            ShardState::GCing => "GCing",
            ShardState::Serving => "Serving",
            ShardState::Leaving => "Leaving",
            ShardState::BePulling => "BePulling",
            ShardState::Deleting => "Deleting",
        }
    }

    /// Whether a group serves a shard whose state has this [`name`](Self::name) in its status.
    pub fn is_served(name: &str) -> bool {
        [Self::GCing, Self::Serving, Self::Leaving].map(Self::name).contains(&name)
    }
}

impl Tenure {
    fn new(epoch: ConfigNum, source: Option<TenureId>) -> Self {
        let stage = if source.is_some() { Stage::Pulling(Vec::new()) } else { Stage::Here };
        Self {
            born: epoch,
            epoch,
            source,
            source_at: None,
            stage,
            next: Next::Stays,
            source_told: source.is_none(),
            content: StateDigest::default(),
            user_keys: 0,
            offset: 0,
            frozen: 0,
            deleted_to: Vec::new(),
        }
    }

    /// The state of this tenure.
    pub fn state(&self) -> ShardState {
        match (&self.stage, &self.next) {
            (Stage::Pulling(_), _) => ShardState::Pulling,
            (Stage::Deleting, _) => ShardState::Deleting,
            (Stage::Leaving, _) => ShardState::Leaving,
            (Stage::Here, Next::Stays) if self.source_told => ShardState::Serving,
            (Stage::Here, Next::Stays) => ShardState::GCing,
            (Stage::Here, _) => ShardState::BePulling,
        }
    }

    /// The shard's position at `index` of this group's log.
    pub fn position(&self, index: u64) -> u64 {
        index.saturating_add_signed(self.offset)
    }

    /// Freezes the data at `index` of this group's log, if the shard is leaving.
    fn freeze(&mut self, index: u64) {
        if self.stage == Stage::Leaving {
            self.frozen = self.position(index);
            self.stage = Stage::Here;
        }
    }

    /// Whether the tenure has a successor, and clients that use `placement` can find it at group `me`. They try the
    /// owner, the previous owner, and the group from which the previous owner is still pulling.
    pub(super) fn is_reachable(&self, me: GroupId, placement: &Placement) -> bool {
        let (Next::Group(next), Some(owner)) = (self.next, placement.owner) else { return false };
        owner == me || placement.source.is_some_and(|source| source.group == me || next == source.into())
    }

    /// True if nothing of the tenure's data is left here or at its source, so that it can be forgotten.
    fn can_be_forgotten(&self) -> bool {
        self.stage == Stage::Deleting && self.source_told && self.content == StateDigest::default()
    }
}

/// The reason why a shard is not served by this group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NotServed {
    /// The shard belongs to another group, as far as this group knows.
    Elsewhere,
    /// The shard belongs to this group, but not all of its data is here yet.
    NotArrived,
}

/// A chunk without its pairs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkSummary<'a> {
    /// The key after which the chunk starts. All earlier keys must already have been inserted.
    pub after: &'a [u8],
    /// The last key of the chunk, if it has pairs.
    pub last: Option<&'a [u8]>,
    /// The change that the chunk's pairs make to the shard's digest.
    pub adds: ContentDelta,
    /// Set in the last chunk: the digest and the position of the whole shard at the source.
    pub whole: Option<(StateDigest, u64)>,
}

/// All tenures of one shard in one group, keyed by data epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Tenures(pub BTreeMap<ConfigNum, Tenure>);

impl Tenures {
    /// The latest tenure.
    pub fn last(&self) -> Option<&Tenure> {
        self.0.values().next_back()
    }

    /// The tenure that began at `epoch`.
    pub fn of_epoch(&self, epoch: ConfigNum) -> Option<&Tenure> {
        self.0.values().find(|tenure| tenure.epoch == epoch)
    }

    /// The tenure that serves requests, or why there is none. `writes` is true for a request that writes.
    #[cfg_attr(not(feature = "mutants"), expect(unused_variables, reason = "only a mutant reads `writes`"))]
    pub fn served(&self, writes: bool, mutants: Mutants) -> Result<&Tenure, NotServed> {
        // A leaving tenure goes first: any later tenure is still waiting for its data.
        if let Some(leaving) = self.0.values().find(|tenure| tenure.stage == Stage::Leaving) {
            return Ok(leaving);
        }
        let last = self.last().ok_or(NotServed::Elsewhere)?;
        match (&last.stage, &last.next) {
            (Stage::Here, Next::Stays) => Ok(last),
            (Stage::Pulling(_), Next::Stays) => mutate!(mutants, Err(NotServed::NotArrived),
                ShardkvServeBeforeArrival => Ok(last)),
            _ => mutate!(mutants, Err(NotServed::Elsewhere),
                ShardkvWriteWhileBePulling if writes && last.stage == Stage::Here => Ok(last)),
        }
    }

    /// Applies the shard's placement in config `num`, at log index `index`. Returns an error if the placement
    /// contradicts the earlier configs, which means that the group has missed some of them.
    pub fn adopt(
        &mut self,
        shard: ShardId,
        me: GroupId,
        num: ConfigNum,
        placement: &Placement,
        index: u64,
    ) -> Result<(), String> {
        let mine = placement.owner == Some(me);
        let source = placement.source.map(TenureId::from);
        let Some(last) = self.0.values_mut().next_back().filter(|last| !matches!(last.next, Next::Group(_)))
        else {
            // The group has no data of the shard that is not already promised to another tenure. Clients look for what is
            // served at the owner and at the group before it.
            if !mine && source.is_none_or(|source| source.group != me) {
                self.freeze_all(index);
            }
            if mine && placement.epoch != num {
                return Err(format!(
                    "config {num} says that this group has owned shard {shard} since config {}, but the \
                     group has no record of that",
                    placement.epoch
                ));
            }
            if mine {
                self.0.insert(num, Tenure::new(num, source));
            }
            return Ok(());
        };
        let before = Some(TenureId { group: me, epoch: last.epoch });
        let next = match placement.owner {
            Some(_) if mine && placement.epoch == last.epoch => Next::Stays,
            Some(_) if mine && source == before => {
                last.epoch = placement.epoch; // no other group owned the shard in between, so the data is still here
                Next::Stays
            }
            Some(group) if !mine && source == before => {
                Next::Group(TenureId { group, epoch: placement.epoch })
            }
            None if source == before => Next::Nobody,
            _ => {
                return Err(format!(
                    "config {num} contradicts this group's record that it has owned shard {shard} since \
                     config {}",
                    last.epoch
                ));
            }
        };
        if last.next == Next::Stays && next != Next::Stays {
            last.frozen = last.position(index);
        }
        last.next = next;
        Ok(())
    }

    /// Called after a config is adopted. Keeps serving the shard if it was served `before` and has a new owner. The new
    /// owner's first pull [freezes](Self::freeze) the shard.
    pub fn serve_until_pulled(&mut self, before: &Self) {
        let served = before.last().filter(|last| last.stage == Stage::Here && last.next == Next::Stays);
        if let Some(tenure) = served.and_then(|served| self.0.get_mut(&served.born))
            && matches!(tenure.next, Next::Group(_))
        {
            tenure.stage = Stage::Leaving;
        }
    }

    /// Called after a config is adopted. Undoes the freeze of a tenure that was leaving `before`, if clients can still
    /// find it.
    pub(super) fn serve_while_reachable(&mut self, before: &Self, me: GroupId, placement: &Placement) {
        for old in
            before.0.values().filter(|old| old.stage == Stage::Leaving && old.is_reachable(me, placement))
        {
            self.0.insert(old.born, old.clone());
        }
    }

    /// The config to report with a refusal, at a group that has adopted `adopted`. While the group is still pulling a
    /// shard that has been reassigned, this is the last config in which it was the owner. Clients then know that the
    /// group has not handed the shard over yet.
    pub(super) fn reported_config(&self, adopted: ConfigNum) -> ConfigNum {
        match self.last() {
            Some(Tenure { stage: Stage::Pulling(_), next: Next::Group(next), .. }) => {
                ConfigNum(next.epoch.0.saturating_sub(1))
            }
            _ => adopted,
        }
    }

    /// Freezes the data of the tenure that began at `epoch`, at `index` of the log, because `by` begins to pull it. If it
    /// is frozen already, or gone, nothing changes.
    pub fn freeze(&mut self, epoch: ConfigNum, by: TenureId, index: u64) -> Result<(), String> {
        let leaving = |tenure: &&mut Tenure| tenure.epoch == epoch && tenure.stage == Stage::Leaving;
        match self.0.values_mut().find(leaving) {
            Some(tenure) if tenure.next != Next::Group(by) => Err(format!(
                "cannot hand over the shard: the source group, its owner since config {epoch}, records \
                 the next owner as {:?}, but the request came from {by:?}",
                tenure.next
            )),
            Some(tenure) => {
                tenure.freeze(index);
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Freezes the data of every tenure that is leaving, at `index` of the log.
    fn freeze_all(&mut self, index: u64) {
        self.0.values_mut().for_each(|tenure| tenure.freeze(index));
    }

    /// Remembers the addresses that `config` has for the sources.
    pub fn locate(&mut self, config: &Config) {
        for tenure in self.0.values_mut().filter(|tenure| !tenure.source_told) {
            let known = tenure.source.and_then(|source| config.addresses(source.group));
            if let Some(addresses) = known.filter(|known| tenure.source_at.as_ref() != Some(known)) {
                tenure.source_at = Some(addresses.clone());
            }
        }
    }

    /// The addresses of the sources that have not confirmed yet.
    pub fn addresses(&self) -> impl Iterator<Item = (GroupId, Addresses)> {
        self.0.values().filter_map(|tenure| Some((tenure.source?.group, tenure.source_at.clone()?)))
    }

    /// True if a later config may still affect this shard here: it is served, being pulled, or to be pulled by another
    /// group. Data that is being deleted belongs to another group already.
    pub fn holds(&self) -> bool {
        self.0.values().any(|tenure| tenure.stage != Stage::Deleting)
    }

    /// Inserts a chunk into the tenure `born`, at log index `index`. Returns whether to write the chunk's pairs, which
    /// is false for a duplicate or late chunk that does not continue the received data. Returns an error if this is the
    /// last chunk and the checksum of the whole shard differs from the source's.
    pub fn insert(
        &mut self,
        born: ConfigNum,
        chunk: &ChunkSummary<'_>,
        index: u64,
        mutants: Mutants,
    ) -> Result<bool, String> {
        let Some(tenure) = self.0.get_mut(&born) else { return Ok(false) };
        let Stage::Pulling(after) = &mut tenure.stage else { return Ok(false) };
        if after != chunk.after {
            return Ok(false);
        }
        let content = tenure.content.after(chunk.adds);
        if let Some((whole, _)) = chunk.whole
            && mutate!(mutants, whole != content, ShardkvSessionsNotMoved => false)
        {
            return Err(format!(
                "checksum mismatch: the received data ({} keys, {} bytes) differs from the source group's \
                 data ({} keys, {} bytes)",
                content.keys, content.bytes, whole.keys, whole.bytes
            ));
        }
        tenure.content = content;
        if let Some(last) = chunk.last {
            *after = last.to_vec();
        }
        if let Some((_, position)) = chunk.whole {
            // A log is never so long that the difference between two positions overflows.
            tenure.offset = position.cast_signed().wrapping_sub(index.cast_signed());
            tenure.frozen = position;
            tenure.stage = Stage::Here;
            // An earlier tenure was frozen long ago, unless a group between has lost the data and had to begin without.
            self.freeze_all(index);
        }
        Ok(true)
    }

    /// Confirms that `by` has all data of the tenure that began at `epoch`, so that the copy here may be deleted.
    /// Returns `Ok` if it is confirmed, by this call or an earlier one.
    pub fn confirm(&mut self, epoch: ConfigNum, by: TenureId, adopted: ConfigNum) -> Result<(), String> {
        let Some(tenure) = self.0.values_mut().find(|tenure| tenure.epoch == epoch) else {
            // The tenure was forgotten after a confirmation. But no group can have pulled it from here under a later
            // config than the adopted one.
            return if by.epoch <= adopted {
                Ok(())
            } else {
                Err(format!("the source group has not applied config {} yet", by.epoch))
            };
        };
        match (&tenure.stage, tenure.next) {
            (Stage::Here | Stage::Deleting, Next::Group(next)) if next == by => {
                tenure.stage = Stage::Deleting;
                self.forget();
                Ok(())
            }
            (_, next) => Err(format!(
                "cannot confirm the handover to {by:?}: the source group's copy from config {epoch} is in \
                 state {}, and its recorded next owner is {next:?}",
                tenure.state().name()
            )),
        }
    }

    /// Notes that the source of the tenure `born` has confirmed that the data is here.
    pub fn confirmed(&mut self, born: ConfigNum) {
        if let Some(tenure) = self.0.get_mut(&born)
            && !matches!(tenure.stage, Stage::Pulling(_))
        {
            tenure.source_told = true;
            tenure.source_at = None;
            self.forget();
        }
    }

    /// Records that part of the handed-over data of epoch `born` was deleted, up to the key `last` if any key was
    /// deleted. `content` is the digest of the remaining data.
    pub fn deleted(&mut self, born: ConfigNum, last: Option<Vec<u8>>, content: StateDigest) {
        if let Some(tenure) = self.0.get_mut(&born) {
            tenure.content = content;
            tenure.deleted_to = last.unwrap_or_default();
            self.forget();
        }
    }

    fn forget(&mut self) {
        self.0.retain(|_, tenure| !tenure.can_be_forgotten());
    }
}
