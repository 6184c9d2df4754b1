//! Tests of what a node knows about its group.

mod model;
mod scripts;
mod world;

use std::net::SocketAddr;

use super::inputs::{Contact, Unreachable};
use super::strangers::Stranger;
use super::*;
use eraft_base::errors::ErrorCode;
use eraft_raft::{Base, Entry, MemberRecord, Payload, Position};

/// Regression: a group could elect no leader after a restart, because its newest voter was not told of its admission.
#[test]
fn committed_membership_includes_all_but_the_last_change_after_a_restart() {
    let of_size = |size| Membership::of((1..=size).map(NodeId));
    let entry = |index| Entry {
        index: Index(index),
        term: Term(1),
        payload: Payload::Membership(of_size(3 + index)),
    };
    let log = |changes| {
        Log::restore(Base { position: Position::default(), membership: of_size(3) }, (1..=changes).map(entry))
            .unwrap()
    };
    assert_eq!(*committed_membership(&log(0), Index(0)), of_size(3));
    assert_eq!(*committed_membership(&log(1), Index(0)), of_size(3));
    assert_eq!(*committed_membership(&log(2), Index(0)), of_size(4));
    assert_eq!(*committed_membership(&log(2), Index(2)), of_size(5));
}

/// The nodes of a new group have all come with empty directories, and the others remember that.
#[test]
fn notice_reports_an_empty_directory_only_for_a_member_with_another_one() {
    let nodes: BTreeMap<NodeId, SocketAddr> =
        (1..=2).map(|id| (NodeId(id), SocketAddr::from(([127, 0, 0, 1], id as u16)))).collect();
    let identity =
        Identity { cluster_id: "c".into(), service: Service::Kv, id: NodeId(2), nodes: nodes.clone() };
    let list = nodes.iter().map(|(id, address)| (*id, address.to_string())).collect();
    let founding = Bootstrap::new(NodeId(2), StoreId(2), list, Mutants::default());
    let mut core = MembershipCore::uninitialized(identity, StoreId(2), founding, false);
    let came = Stranger { store: StoreId(1), address: String::new() };
    core.strangers.note(NodeId(1), came, Moment::default());
    let mut notice = |voters: &[u64], store: u64| {
        let members = Membership {
            voters: voters.iter().copied().map(NodeId).collect(),
            records: voters
                .iter()
                .map(|id| (NodeId(*id), MemberRecord { store: StoreId(store + id), address: String::new() }))
                .collect(),
            ..Membership::default()
        };
        let committed = (members.clone(), Term(1));
        core.phase = Phase::Member(Known { members, committed });
        core.notice(Moment::default())
    };
    let is_told = |notice: String| notice.contains("n1 has connected with an empty data directory");
    assert!(is_told(notice(&[1, 2], 10)) && !is_told(notice(&[1, 2], 0)), "n1 has another directory");
    assert!(!is_told(notice(&[2], 0)), "n1 has left");
    let needs_help = |notice: String| notice.contains("eraft data recover");
    assert!(needs_help(notice(&[1, 2], 10)) && !needs_help(notice(&[1, 2, 3], 10)), "a pair has no majority");
}

fn identity(id: u64) -> Identity {
    let nodes = (1..=2).map(|id| (NodeId(id), SocketAddr::from(([127, 0, 0, 1], id as u16)))).collect();
    Identity { cluster_id: "c".into(), service: Service::Kv, id: NodeId(id), nodes }
}

/// What n2, whose data directory is 12, knows in a group of these members. Their directories are 11, 12 and so on.
pub(super) fn second_of(members: &[u64], removed: &[u64]) -> MembershipCore {
    let founding = Bootstrap::new(NodeId(2), StoreId(12), BTreeMap::new(), Mutants::default());
    let mut core = MembershipCore::uninitialized(identity(2), StoreId(12), founding, false);
    let record = |id: &u64| (NodeId(*id), MemberRecord { store: StoreId(10 + id), address: String::new() });
    let removed = removed.iter().copied().map(NodeId).collect();
    let members = Membership { removed, ..Membership::founded(members.iter().map(record).collect()) };
    core.phase = Phase::Member(Known { members: members.clone(), committed: (members, Term(1)) });
    core
}

/// The first frame of n1 on the data directory `store`. Its group has recorded `known_store` for n2.
fn first(store: u64, known_store: u64) -> pb::Hello {
    pb::Hello { store, known_store, ..identity(1).hello(NodeId(2)) }
}

/// A group got the address of another group's node into its list, and its leader was obeyed there: both had the name
/// that a cluster has by default, and nodes with the same ids.
#[test]
fn admit_rejects_a_member_of_another_group_with_the_same_name() {
    let mut core = second_of(&[1, 2], &[]);
    let mut admits = |store, known_store| core.admit(&first(store, known_store)).is_ok();
    assert!(admits(11, 12), "they know each other");
    assert!(admits(21, 12), "the disk of n1 was replaced, and this node does not know that yet");
    assert!(admits(11, 22), "n1 does not know yet that this node's disk was replaced");
    assert!(!admits(21, 22), "neither knows the other");
    assert!(admits(21, 0), "n1 began before directories were recorded");
    assert!(core.notice(Moment::default()).contains("n1 belongs to another group"));
    let mut alone = second_of(&[2], &[]); // its list is longer than its group
    assert!(alone.admit(&first(11, 12)).is_ok(), "n1 was added, and n2 does not know that yet");
    assert!(alone.admit(&first(21, 22)).is_err(), "neither knows the other");
    assert!(alone.admit(&first(21, 0)).is_err(), "the group of n1 has added an n2, which has not come yet");
}

/// The leader's list had another machine under the number of the new member, so the group lost touch with that member: a
/// learner speaks only when it is spoken to.
#[test]
fn added_member_keeps_its_added_address_despite_the_leaders_list() {
    let (mut leader, added) = (second_of(&[1, 2], &[]), "127.0.0.1:9".to_owned());
    let record = |store, address: &str| MemberRecord { store: StoreId(store), address: address.to_owned() };
    let records = [(NodeId(1), record(0, &added)), (NodeId(2), record(12, "127.0.0.1:2"))];
    let came = Stranger { store: StoreId(11), address: added.clone() };
    leader.strangers.note(NodeId(1), came, Moment::default());
    let recorded = leader.updated_records(&Membership::founded(records.into()), Moment::default(), |_| true);
    let (records, replaced) = recorded.expect("it has come");
    assert_eq!((&records[&NodeId(1)], replaced), (&record(11, &added), Some(NodeId(1))));
}

#[test]
fn replaced_member_keeps_its_recorded_address_despite_the_leaders_list() {
    let (mut leader, address) = (second_of(&[1, 2], &[]), "127.0.0.1:9".to_owned());
    let record = |store, address: &str| MemberRecord { store: StoreId(store), address: address.to_owned() };
    let records = [(NodeId(1), record(11, &address)), (NodeId(2), record(12, "127.0.0.1:2"))];
    let emptied = Stranger { store: StoreId(21), address: address.clone() };
    leader.strangers.note(NodeId(1), emptied, Moment::default());
    let recorded = leader.updated_records(&Membership::founded(records.into()), Moment::default(), |_| true);
    assert_eq!(recorded.expect("the directory is replaced").0[&NodeId(1)], record(21, &address));
}

#[test]
fn member_is_displaced_only_by_another_directory_at_its_address() {
    let (mut leader, now) = (second_of(&[1, 2], &[]), Moment::default());
    let record = MemberRecord { store: StoreId(11), address: "a:1".to_owned() };
    let members = Membership::founded([(NodeId(1), record)].into());
    for (store, address, count) in [(21, "a:1", 1), (21, "b:1", 0), (11, "a:1", 0)] {
        leader.strangers.note(NodeId(1), Stranger { store: StoreId(store), address: address.into() }, now);
        assert_eq!(leader.displaced(&members, now).len(), count, "store {store} at {address}");
    }
}

/// A node that is told so stands for no election any more, and asks its operator to delete its data.
#[test]
fn admit_reports_no_removal_to_a_member_of_another_group() {
    let mut core = second_of(&[2], &[1]);
    let mut is_told = |known_store| {
        let refused = core.admit(&first(11, known_store)).expect_err("n1 has left");
        ErrorCode::from_message(&refused.to_string()) == Some(ErrorCode::MemberRemoved)
    };
    assert!(is_told(12) && is_told(0), "it knows n2, or began before directories were recorded");
    assert!(!is_told(22), "its group knows another n2");
}

#[test]
fn may_upgrade_to_waits_for_the_log_version_of_every_member() {
    let mut core = second_of(&[1, 2], &[]);
    assert!(!core.may_upgrade_to(LogVersion::CURRENT), "n1 may run the previous release");
    let identities = Some(pb::Identities { log_version: LogVersion::PREVIOUS.0, ..Default::default() });
    let mut says = |LogVersion(log_version)| {
        core.admit(&pb::Hello { log_version, identities, ..first(11, 12) }).expect("it is a member");
        core.may_upgrade_to(LogVersion::CURRENT)
    };
    assert!(!says(LogVersion::PREVIOUS) && says(LogVersion::CURRENT));
}

/// Nothing keeps lost members that come back as a majority from serving beside the one that went on without them.
#[test]
fn notice_names_a_member_that_returns_after_a_forced_recovery() {
    let mut recovered = second_of(&[2], &[1, 3]);
    let mut is_told = |cluster_id: &str, known_store| {
        recovered.step(Contact(&pb::Hello { cluster_id: cluster_id.into(), ..first(11, known_store) }));
        recovered
            .notice(Moment::default())
            .contains("n1 belongs to the cluster that this node was recovered from")
    };
    assert!(!is_told("c", 12), "it is of the same cluster");
    assert!(!is_told("old", 0) && !is_told("old", 99), "it looks for another directory");
    assert!(is_told("old", 12));
}

/// A node lost its power before it knew its group, and was removed meanwhile. A client that was given its address alone was
/// told for ever that it does not lead.
#[test]
fn addresses_of_an_uninitialized_node_are_only_those_of_a_group_that_knows_it() {
    let founding = Bootstrap::new(NodeId(2), StoreId(12), BTreeMap::new(), Mutants::default());
    let mut waiting = MembershipCore::uninitialized(identity(2), StoreId(12), founding, false);
    let mut told = |ports: &[(u64, u16)], removed: &[u64]| {
        let record = |(id, port): &(u64, u16)| {
            (NodeId(*id), MemberRecord { store: StoreId(*id), address: format!("127.0.0.1:{port}") })
        };
        let removed = removed.iter().copied().map(NodeId).collect();
        waiting.found = Membership { removed, ..Membership::founded(ports.iter().map(record).collect()) };
        (waiting.addresses().len(), waiting.has_left())
    };
    assert_eq!(told(&[], &[]), (0, false), "it has met no group");
    assert_eq!(told(&[(1, 1), (3, 3)], &[2]), (2, true), "it was removed");
    assert_eq!(told(&[(1, 1), (2, 2), (3, 3)], &[]), (3, false), "its disk was replaced");
    assert_eq!(told(&[(1, 1), (2, 9), (3, 3)], &[]), (0, false), "that group has another n2");
    assert_eq!(told(&[(1, 1)], &[]), (0, false), "that group never had it");
}

/// Peers, including older versions, recognize these errors by their texts.
#[test]
fn rejection_texts_are_stable_and_have_their_codes() {
    let removed = Rejection::Removed(NodeId(2)).to_string();
    assert_eq!(removed, "n2 is no member of the group any more");
    assert_eq!(ErrorCode::from_message(&removed), Some(ErrorCode::MemberRemoved));
    let duplicate = Rejection::Duplicate { node: NodeId(2), address: "db2:1".to_owned() }.to_string();
    assert_eq!(duplicate, "n2 runs at db2:1 already, on the same data directory, or on a copy of it");
    assert_eq!(ErrorCode::from_message(&duplicate), Some(ErrorCode::DuplicateMember));
}

#[test]
fn address_of_finds_a_moved_member_by_its_hello_and_by_its_record() {
    const MOVED: &str = "127.0.0.1:9";
    let mut listed = second_of(&[1, 2], &[]);
    listed.admit(&pb::Hello { address: MOVED.to_owned(), ..first(11, 12) }).expect("it is a member");
    listed.step(Unreachable(NodeId(1)));
    assert_eq!(listed.address_of(NodeId(1)).as_deref(), Some(MOVED));

    let mut joined = MembershipCore { joins: true, ..second_of(&[1, 2], &[]) };
    if let Phase::Member(known) = &mut joined.phase {
        known
            .members
            .records
            .insert(NodeId(1), MemberRecord { store: StoreId(11), address: MOVED.to_owned() });
    }
    assert_eq!(joined.address_of(NodeId(1)).as_deref(), Some(MOVED));
}
