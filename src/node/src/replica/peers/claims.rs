//! Keeps a node that has lost its data from forming a second cluster.
//!
//! A group can outgrow the member list in a node's flags, so an empty node cannot rely on that list to find its group. But the
//! group keeps connecting to the node, and each hello names the store ID that it expects. A hello that expects another store is a
//! *claim*. It is void if the sender's group has recorded the member at another address, because the sender then has a wrong list.
//!
//! - A claimed node that has no group yet never bootstraps one. It asks the claimant for admission, as after a disk replacement.
//! - A node that was unreachable may have bootstrapped a group of one. A claim fences it, but only if it comes from a leader, so a
//!   leftover member of a discarded cluster stops nobody.
//! - A group is *established* once an operator has changed its members, recovered it or unfenced it. No claim stops it.
//!
//! An old copy of a directory has the expected store ID. It can form a second cluster only if it dates from a time when its member was
//! the only voter, and is then fenced by any later member, or by a learner that has committed entries which the copy lacks.

use std::time::Duration;

use futures_util::future::join_all;

use super::copies::ask_status;
use crate::replica::context::Context;
use crate::replica::membership::rivals::Claimant;
use crate::replica::options::{Options, ms};
use eraft_base::mutants::mutate;
use eraft_base::types::{Index, NodeId};
use eraft_env::caller::Caller;
use eraft_env::names::one_dialable;
use eraft_proto::fencing::{RECOVERED, Relation};
use eraft_proto::raft::{GroupIdentity, Hello};

/// Covers a leader's wait for its next heartbeat, and the handshake of its connection.
const CONNECT_MS: u64 = 250;

/// Separates the name of a cluster from the checksum of the snapshot that it was restored from.
const RESTORED: char = '+';

/// The time within which a running group reaches a member that has started to listen.
pub(crate) fn grace_period(options: &Options) -> Duration {
    ms(options.reconnect_backoff_ms.1.saturating_add(CONNECT_MS))
}

impl Context {
    /// Acts on `hello` if it is a claim. Returns the claimant's group if this node must be fenced.
    pub(crate) async fn check_claim(&self, hello: &Hello, caller: &Caller) -> Option<GroupIdentity> {
        mutate!(self.mutants, (), FoundingClaimIgnored => return None);
        let state = &self.membership_state;
        if self.reveals_old_copy(hello, caller).await {
            return state.identities().group;
        }
        if !self.is_claim(hello, caller) || state.is_established() {
            return None;
        }
        let from = NodeId(hello.from);
        let address = one_dialable(&hello.address)?;
        let claims = &state.claims;
        claims.claimants().entry(from).or_insert(Claimant { address, is_confirmed: false });

        let within = ms(self.options.connect_timeout_ms);
        let status = ask_status(&self.surroundings, state.id(), from, address, within).await?;
        let recorded = status.members.iter().find(|member| member.id == hello.to);
        let is_confirmed =
            status.store == hello.store && recorded.is_some_and(|own| own.address == state.own_address());
        match is_confirmed {
            true => claims.claimants().insert(from, Claimant { address, is_confirmed }),
            false => claims.claimants().remove(&from),
        };
        claims.checked.notify_one();

        // A node without a group has no ID, so no group is foreign to it.
        let theirs = status.identities?.group?;
        let is_second_cluster = theirs.relation_to(state.identities().of_group()) == Relation::Foreign;
        let leads = status.leader == status.node_id;
        (is_confirmed && leads && is_second_cluster && !state.is_established()).then_some(theirs)
    }

    /// Whether this node is the only voter in its own log, and the sender of `hello` proves that this log has lost entries. Every
    /// change of members commits only once the only voter has stored it, so that voter cannot lack a peer's addition or promotion.
    async fn reveals_old_copy(&self, hello: &Hello, caller: &Caller) -> bool {
        let state = &self.membership_state;
        let from = NodeId(hello.from);
        let (store, _) = state.names();
        let own = state.identities().of_group();
        let is_of_group = own.id != 0
            && hello.identities.unwrap_or_default().of_group() == own
            && store.0 != 0
            && hello.known_store == store.0
            && caller.check_node(&self.identity.service.node_name(from)).is_ok();
        let members_without_its_vote =
            || state.members_if_sole_voter().filter(|members| !members.has_lost(from));
        if !is_of_group || self.volume.is_original() {
            return false;
        }
        let Some(members) = members_without_its_vote() else { return false };
        if !members.learners.contains(&from) {
            return true;
        }
        let Some(address) = one_dialable(&hello.address) else { return false };
        let status =
            ask_status(&self.surroundings, state.id(), from, address, ms(self.options.connect_timeout_ms))
                .await;
        let Some(status) = status.filter(|status| status.store == hello.store) else { return false };
        let is_voter = status.members.iter().any(|member| member.id == hello.from && member.role == "voter");
        // This node may have promoted the learner meanwhile.
        is_voter && members_without_its_vote().is_some()
    }

    /// Fences this node if it is the only voter, and a learner has committed more than its log, which ends at `last`. Only what the
    /// voter has stored can commit. The check must precede the election, after which new entries would hide the gap.
    pub(crate) async fn fence_if_behind_a_learner(&self, last: Index) {
        let state = &self.membership_state;
        let Some(members) = state.members_if_sole_voter() else { return };
        let own = state.identities().of_group();
        let within = ms(self.options.connect_timeout_ms);
        let statuses = members.learners.iter().filter_map(|learner| {
            let address = one_dialable(&members.records.get(learner)?.address)?;
            Some(ask_status(&self.surroundings, state.id(), *learner, address, within))
        });
        for status in join_all(statuses).await.into_iter().flatten() {
            let is_of_group = own.id != 0 && status.identities.unwrap_or_default().of_group() == own;
            if is_of_group && status.commit > last.0 {
                state.fencing.fence(own);
            }
        }
    }

    fn is_claim(&self, hello: &Hello, caller: &Caller) -> bool {
        let state = &self.membership_state;
        let (store, _) = state.names();
        let from = NodeId(hello.from);
        let expects_other_store = store.0 != 0 && hello.known_store != 0 && hello.known_store != store.0;
        // A recovery or a restore extends the group's name, and the lost directory may have been the only place that had the new one.
        let suffix = hello.cluster_id.strip_prefix(&self.identity.cluster_id);
        let has_own_name =
            suffix.is_some_and(|suffix| suffix.is_empty() || suffix.starts_with([RECOVERED, RESTORED]));
        let is_for_this_node =
            has_own_name && hello.service == self.identity.service.to_string() && hello.to == state.id().0;
        // Discovery asks the listed nodes anyway.
        let is_listed = !state.is_initialized() && self.identity.nodes.contains_key(&from);
        expects_other_store
            && is_for_this_node
            && !is_listed
            && !self.volume.is_original()
            && caller.check_node(&self.identity.service.node_name(from)).is_ok()
    }
}
