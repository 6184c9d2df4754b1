//! Decides whether a peer's messages may reach the Raft core.

use super::{Admission, Known, MembershipCore, Phase, Rejection};
use eraft_base::mutants::mutate;
use eraft_base::types::{NodeId, StoreId};
use eraft_proto::fencing::Relation;
use eraft_proto::raft::Hello;

impl MembershipCore {
    /// Admits the sender of `hello` if it belongs to this node's group, and then notes what it says about itself.
    pub(super) fn admit(&mut self, hello: &Hello) -> Result<Admission, Rejection> {
        let from = self.identity.check_group(hello).map_err(Rejection::Misaddressed)?;
        if hello.to_store != 0 && hello.to_store != self.store.0 {
            return Err(Rejection::OtherStore { from, own: self.id() });
        }
        let Phase::Member(Known { members, .. }) = &self.phase else { return Ok(Admission::Wait) };
        let store = StoreId(hello.store);
        let record = members.records.get(&from);
        // A member that this node does not know yet may lead it, or need its vote: this node's log may end before the
        // entry that added that member. A node that knows this node's data directory belongs to the same group.
        let is_of_group = hello.known_store != 0 && hello.known_store == self.store.0;
        let expects_other_store = hello.known_store != 0 && !is_of_group;
        let is_recorded = hello.store != 0 && members.store_of(from) == Some(store);
        if let Err(rejection) = self.check_identities(hello, is_of_group || is_recorded) {
            if expects_other_store {
                self.note_claim(from);
            }
            return Err(rejection);
        }
        if self.has_lost(from) {
            // A node that is told of its removal believes it until it restarts, so a node of another group must not be told.
            let rejection =
                if expects_other_store { Rejection::NotMember(from) } else { Rejection::Removed(from) };
            return Err(rejection);
        }
        let is_member = members.members().contains(&from);
        let is_listed = is_member || self.identity.nodes.contains_key(&from);
        // Of two members of a group, the one that is further in its log knows the other's data directory. If neither does,
        // the address of this node is in the list of another group by mistake, and the groups have the same name.
        let is_other = record.is_none_or(|record| record.store != StoreId(0) && record.store != store);
        // A member may know no directory of this node because it began before directories were recorded. A sender that is no
        // member and knows none is of another group, which has added a node at this address and waits for it.
        let may_be_early = hello.known_store == 0 && is_member;
        let is_foreign = mutate!(self.mutants, !may_be_early && store != StoreId(0) && is_other,
            FoundingOtherGroupHeard => false);
        if !is_of_group && (!is_listed || is_foreign) {
            if expects_other_store {
                self.note_claim(from);
            }
            return Err(Rejection::NotMember(from));
        }
        if members.store_of(from).is_none() && store != StoreId(0) {
            self.heard.insert(from, store);
        }
        self.addresses.note(hello, record, is_listed);
        self.note_versions(hello);
        let theirs = hello.identities.unwrap_or_default();
        let has_news = self.identities.merged(theirs) != self.identities || self.has_unstored_hold();
        Ok(Admission::Admit { news: has_news.then_some(theirs) })
    }

    /// A fenced node helps no peer to join or to run a group.
    pub(super) fn check_not_fenced(&self) -> Result<(), Rejection> {
        self.fenced_by.map_or(Ok(()), |by| Err(Rejection::Fenced(by)))
    }

    /// Rejects a peer of another group or of another epoch. `is_recorded` says that one of the two nodes has recorded the
    /// other's store ID, which is the only evidence while one of them has no group ID yet.
    pub(super) fn check_identities(&self, hello: &Hello, is_recorded: bool) -> Result<(), Rejection> {
        mutate!(self.mutants, (),
            FoundingOtherGroupHeard => return Ok(()),
            FencingPeerIdUnchecked => return Ok(()));
        self.check_not_fenced()?;
        self.check_version(hello)?;
        let (own, theirs) = (self.identities.group, hello.identities.unwrap_or_default().group);
        let is_same_branch =
            own.zip(theirs).is_none_or(|(own, theirs)| theirs.relation_to(own) == Relation::Same);
        let (own, theirs) = (own.unwrap_or_default(), theirs.unwrap_or_default());
        if is_same_branch && (own.id == theirs.id || is_recorded) {
            return Ok(());
        }
        Err(Rejection::OtherIdentity { from: NodeId(hello.from), theirs, own })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::second_of;
    use super::*;
    use crate::replica::log_version::LogVersion;
    use eraft_proto::raft::{GroupIdentity, Identities};

    fn identities(id: u64, epoch: u64, nonce: u64) -> Identities {
        Identities { group: Some(GroupIdentity { id, epoch, nonce }), cluster: None, log_version: 0 }
    }

    fn check(own: Identities, theirs: Identities, is_recorded: bool) -> Result<(), Rejection> {
        let mut core = second_of(&[1, 2], &[]);
        core.identities = own;
        let hello =
            Hello { identities: Some(theirs), log_version: LogVersion::CURRENT.0, ..Hello::default() };
        core.check_identities(&hello, is_recorded)
    }

    /// n2 has the store 12, and lists n1, n2 and n6. n1 and n3 are members, n4 was added and has not connected, and n7 is unknown.
    fn receiver() -> MembershipCore {
        let mut core = second_of(&[1, 2, 3, 4], &[]);
        core.identity.nodes.insert(NodeId(6), ([127, 0, 0, 1], 6).into());
        let Phase::Member(known) = &mut core.phase else { panic!("it is a member") };
        known.members.records.get_mut(&NodeId(4)).expect("it is a member").store = StoreId(0);
        core
    }

    fn hello(from: u64, store: u64, known_store: u64) -> Hello {
        Hello { from, store, known_store, ..receiver().identity.hello(NodeId(2)) }
    }

    #[test]
    fn admit_needs_evidence_that_the_sender_is_of_the_same_group() {
        for (case, hello, is_admitted) in [
            ("an unknown node knows the receiver's store", hello(7, 17, 12), true),
            ("an unknown node does not", hello(7, 17, 0), false),
            ("an unknown node has no store", hello(7, 0, 0), false),
            ("a listed node has no store", hello(6, 0, 99), true),
            ("a listed node is no member", hello(6, 16, 0), false),
            ("an unlisted member has its recorded store", hello(3, 13, 99), true),
            ("an unlisted member has another store", hello(3, 99, 99), false),
            ("an added member has any store", hello(4, 99, 99), true),
        ] {
            assert_eq!(receiver().admit(&hello).is_ok(), is_admitted, "{case}");
        }
    }

    #[test]
    fn admit_takes_any_store_of_a_member_in_a_group_without_records() {
        let mut core = receiver();
        let Phase::Member(known) = &mut core.phase else { panic!("it is a member") };
        known.members.records.clear();
        assert!(core.admit(&hello(3, 99, 99)).is_err(), "its group has records");
        assert!(core.admit(&hello(3, 99, 0)).is_ok());
        assert_eq!(core.heard, [(NodeId(3), StoreId(99))].into());
    }

    #[test]
    fn admit_rejects_a_hello_for_another_receiver() {
        let right = hello(1, 11, 12);
        assert!(receiver().admit(&Hello { to_store: 12, ..right.clone() }).is_ok());
        for wrong in [
            Hello { format_version: right.format_version + 1, ..right.clone() },
            Hello { cluster_id: "c~2".to_owned(), ..right.clone() },
            Hello { service: "ctrler".to_owned(), ..right.clone() },
            Hello { to: 3, ..right.clone() },
            Hello { from: 0, ..right.clone() },
            Hello { from: 2, ..right.clone() },
            Hello { to_store: 99, ..right.clone() },
        ] {
            assert!(receiver().admit(&wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn check_identities_rejects_another_group_and_another_epoch_even_with_a_recorded_store() {
        let own = identities(7, 1, 11);
        assert_eq!(check(own, own, false), Ok(()));
        assert_eq!(check(own, identities(7, 2, 11), false), Ok(()), "it was unfenced first");
        for other in [identities(8, 1, 11), identities(7, 0, 0), identities(7, 1, 12), identities(7, 2, 12)] {
            assert!(matches!(check(own, other, true), Err(Rejection::OtherIdentity { .. })), "{other:?}");
        }
    }

    #[test]
    fn check_identities_needs_a_recorded_store_while_only_one_side_has_an_id() {
        let (with, without) = (identities(7, 0, 0), Identities::default());
        for (own, theirs) in [(with, without), (without, with)] {
            assert!(check(own, theirs, true).is_ok() && check(own, theirs, false).is_err());
        }
        assert_eq!(check(without, without, false), Ok(()), "neither is upgraded completely");
    }
}
