//! Tests that each check detects its condition and reports nothing in a healthy cluster.

use super::*;
use crate::status::Node;
use eraft_base::types::{GroupId, NodeId, ShardId};
use eraft_machine::ctrler::{Change, Config};
use eraft_node::replica::Service;
use eraft_proto::admin::Notice;
use eraft_proto::admin::notice::Cause;
use eraft_proto::admin::{MemberStatus, Process, ShardStatus, Status};
use eraft_proto::raft::Identities;

const ENTRIES: u64 = 100;

/// The nodes of a healthy group of `count`, whose first one leads. `change` alters their answers; without one a node is
/// offline.
pub(super) fn nodes(service: Service, count: u64, change: impl Fn(u64, &mut Option<Status>)) -> Vec<Node> {
    let first_port = match service {
        Service::Shard(group) => group.0 * 10,
        Service::Kv | Service::Ctrler => 5000,
    };
    let address = |id: u64| format!("127.0.0.1:{}", first_port + id);
    let member = |id| MemberStatus {
        id,
        address: address(id),
        role: "voter".to_owned(),
        matched: ENTRIES,
        answers: true,
        closed: false,
        slow: false,
    };
    let node = |id| {
        let process = Process { disk_free_bytes: 50, disk_size_bytes: 100, ..Process::default() };
        let mut status = Some(Status {
            node_id: id,
            role: if id == 1 { "leader" } else { "follower" }.to_owned(),
            leader: 1,
            term: 3,
            commit: ENTRIES,
            applied: ENTRIES,
            log_last: ENTRIES,
            cluster_id: "eraft".to_owned(),
            members: (1..=count).map(member).collect(),
            process: Some(process),
            ..Status::default()
        });
        change(id, &mut status);
        let answer = status.ok_or_else(|| "connection refused".to_owned());
        Node::new(service, NodeId(id), address(id).parse().unwrap(), answer, ENTRIES)
    };
    (1..=count).map(node).collect()
}

fn kv(change: impl Fn(u64, &mut Status)) -> ClusterStatus {
    gathered(nodes(Service::Kv, 3, |id, status| change(id, status.as_mut().unwrap())))
}

fn gathered(nodes: Vec<Node>) -> ClusterStatus {
    ClusterStatus { config: None, config_error: None, nodes }
}

/// A cluster with the groups 100 and 101, of which 101 has taken over shard 0. `change` alters the answers of the groups.
pub(crate) fn sharded(change: impl Fn(u64, u64, &mut Option<Status>)) -> ClusterStatus {
    let join = [100, 101]
        .map(|id| (GroupId(id), format!("127.0.0.1:{id}1,127.0.0.1:{id}2,127.0.0.1:{id}3").parse().unwrap()));
    let config = Change::Join(join.into()).apply(&Config::empty(4)).unwrap();
    let config = Change::Move { shard: ShardId(0), group: GroupId(101) }.apply(&config).unwrap();
    let mut all = nodes(Service::Ctrler, 3, |_, _| {});
    for group in [100, 101] {
        all.extend(nodes(Service::Shard(GroupId(group)), 3, |id, status| {
            status.as_mut().unwrap().config = config.num.0;
            let serving =
                |ShardId(shard)| ShardStatus { shard, state: "Serving".to_owned(), ..ShardStatus::default() };
            let mut owned: Vec<_> = config.shards_of(GroupId(group)).map(serving).collect();
            status.as_mut().unwrap().shards = owned.clone();
            change(group, id, status);
            // A test lists only the shards that it is about.
            if let Some(status) = status.as_mut().filter(|status| !status.shards.is_empty()) {
                owned.retain(|own| status.shards.iter().all(|listed| listed.shard != own.shard));
                status.shards.extend(owned);
            }
            // Unless a test says otherwise, group 100 got its shards in config 1 and group 101 in config 2.
            let shards = status.iter_mut().flat_map(|status| &mut status.shards);
            shards.filter(|shard| shard.epoch == 0).for_each(|shard| shard.epoch = group - 99);
        }));
    }
    ClusterStatus { config: Some(config), config_error: None, nodes: all }
}

/// The names of the checks that find something.
fn names(found: &ClusterStatus) -> Vec<&'static str> {
    check(found).iter().map(|finding| finding.check).collect()
}

/// The only finding of a cluster.
fn only(found: &ClusterStatus) -> Finding {
    let mut all = check(found);
    assert_eq!(all.len(), 1, "{all:?}");
    all.remove(0)
}

#[test]
fn transaction_checks_report_old_locks_slow_watchers_and_many_leases() {
    use eraft_proto::txn::Status as Txn;
    let with = |txn: Txn| kv(|_, status| status.txn = Some(txn));
    let busy =
        Txn { prepared: 9, oldest_prepared_ms: 2_500, leases: 100_000, watch_lag: 900, ..Txn::default() };
    assert_eq!(names(&with(busy)), [""; 0]);
    for (txn, check, severity) in [
        (Txn { oldest_prepared_ms: 11_000, ..busy }, "locks", Severity::Warning),
        (Txn { watch_lag: 8_000, ..busy }, "watchers", Severity::Warning),
        (Txn { watch_gaps: 1, ..busy }, "watchers", Severity::Advice),
        (Txn { leases: 900_000, ..busy }, "leases", Severity::Warning),
        (Txn { expiring_keys: 800_000, ..busy }, "leases", Severity::Advice),
    ] {
        let finding = only(&with(txn));
        assert_eq!((finding.check, finding.severity), (check, severity));
    }
}

#[test]
fn a_healthy_cluster_has_no_findings() {
    let found = sharded(|_, _, _| {});
    assert_eq!(check(&found), []);
    let verdict = Verdict::new(&found, Vec::new());
    assert_eq!((verdict.verdict, verdict.online), ("healthy", 9));
    assert_eq!(verdict.summary, "healthy: 9 of 9 nodes online, 2 groups serve 4 shards");
}

#[test]
fn a_node_that_is_down_comes_with_the_command_that_starts_it() {
    let found = sharded(|group, id, status| {
        if (group, id) == (101, 3) {
            *status = None;
        }
    });
    let finding = only(&found);
    assert_eq!((finding.check, finding.severity), ("online", Severity::Warning));
    assert_eq!(finding.what, "n3 of group 101 is offline");
    assert!(finding.why.contains("loses its quorum if one more member fails"), "{finding:?}");
    let replace = "`eraft member replace 3 --cluster 127.0.0.1:1011,127.0.0.1:1012,127.0.0.1:1013 HOST:PORT`";
    assert!(finding.remedy.contains(replace), "{finding:?}");
    let command = finding.command.unwrap();
    let start = "eraft serve shard --gid 101 --ctrlers 127.0.0.1:5001,127.0.0.1:5002,127.0.0.1:5003 --id 3 --cluster \
                 127.0.0.1:1011,127.0.0.1:1012,127.0.0.1:1013 --db ";
    assert!(command.starts_with(start), "{command}");
    assert_eq!(Verdict::new(&found, check(&found)).verdict, "warning");
}

/// Regression: `inspect` advised disaster recovery for a new group that was only waiting for a node to
/// bootstrap.
#[test]
fn a_group_without_a_majority_or_a_leader_is_critical() {
    let alone = |id: u64, status: &mut Option<Status>| match status {
        Some(status) if id == 1 => (status.role, status.leader) = ("pre-candidate".to_owned(), 0),
        _ => *status = None,
    };
    let finding = only(&gathered(nodes(Service::Kv, 3, alone)));
    assert_eq!((finding.check, finding.severity), ("majority", Severity::Critical));
    assert!(finding.what.contains("needs 2 of 3 members, and n2 and n3 are unavailable"), "{finding:?}");
    let finding = only(&kv(|_, status| (status.role, status.leader) = ("pre-candidate".to_owned(), 0)));
    assert!(finding.check == "leader" && finding.progress.is_some(), "an election may be under way");
    let new = only(&kv(|_, status| {
        let waiting =
            Status { role: "waiting".to_owned(), notice: "waits for n3".to_owned(), ..Status::default() };
        *status = waiting;
    }));
    assert_eq!((new.check, &new.why[..]), ("begun", "waits for n3"));
    // A group that never began has no data to lose, so no finding advises a recovery.
    let missing = gathered(nodes(Service::Kv, 3, |id, status| match status {
        Some(status) if id < 3 => status.role = "waiting".to_owned(),
        _ => *status = None,
    }));
    assert_eq!(names(&missing), ["begun"]);
}

/// The remedy has to be `--join`: started like a member that is down, the node would not find its id.
#[test]
fn a_member_that_was_added_and_has_not_come_is_found_once() {
    let found = gathered(nodes(Service::Kv, 4, |id, status| match status {
        Some(status) if id < 4 => status.members[3].role = "awaited".to_owned(),
        _ => *status = None,
    }));
    let finding = only(&found);
    assert!(finding.check == "awaited" && finding.remedy.contains("--join"), "{finding:?}");
}

/// An operator who is told to start or to replace a running node may do harm.
#[test]
fn a_node_that_runs_and_does_not_answer_this_command_is_not_to_be_started() {
    let found = |refusing: &[u64], silent: &[u64]| {
        let status = |id, status: &mut Option<Status>| {
            if refusing.contains(&id) || silent.contains(&id) {
                *status = None;
            }
        };
        let mut found = gathered(nodes(Service::Kv, 3, status));
        found.nodes.iter_mut().for_each(|node| node.refuses = refusing.contains(&node.id));
        found
    };
    for refusing in [&[3][..], &[2, 3], &[1, 2, 3]] {
        let finding = only(&found(refusing, &[]));
        assert_eq!((finding.check, finding.command), ("refused", None), "{refusing:?}");
    }
    assert_eq!(names(&found(&[1, 2], &[3])), ["refused", "online"], "n1 may lead");
    assert_eq!(names(&found(&[1], &[2, 3])), ["refused", "majority"]);
}

#[test]
fn members_that_are_behind_cut_off_or_unfinished_are_found() {
    let change = |role: &'static str| {
        kv(move |_, status| {
            status.members[2].role = role.to_owned();
        })
    };
    let lag = |applied| {
        let status = |id, status: &mut Option<Status>| {
            if id == 2 {
                status.as_mut().unwrap().applied = applied;
            }
        };
        only(&gathered(nodes(Service::Kv, 3, status)))
    };
    assert!(lag(90).what.contains("is stalled at entry 90, 10 behind"));
    assert_ne!(lag(90).progress, lag(91).progress, "it goes on");
    assert_eq!(names(&kv(|_, status| status.members[1].answers = false)), ["reach"]);
    assert_eq!(names(&change("awaited")), ["awaited"]);
    assert_eq!(names(&change("joining")), ["changing"]);
    assert_eq!(names(&change("learner")), ["learner", "redundancy"], "two voters are left");
    assert_eq!(names(&gathered(nodes(Service::Kv, 1, |_, _| {}))), ["redundancy"]);
}

#[test]
fn learner_that_needs_a_snapshot_has_not_caught_up() {
    let found = kv(|_, status| {
        status.log_first = 50;
        (status.members[2].role, status.members[2].matched) = ("learner".to_owned(), 0);
    });
    assert!(!names(&found).contains(&"learner"), "{:?}", names(&found));
}

#[test]
fn contradicted_member_is_not_also_reported_as_stalled() {
    let is_stalled = |cause: Cause| {
        let found = kv(|id, status| {
            if id == 3 {
                status.applied = 90;
                status.notices = vec![Notice { cause: cause.into(), text: "a notice".to_owned() }];
            }
        });
        names(&found).contains(&"lag")
    };
    assert_eq!([Cause::Replica, Cause::Contradiction].map(is_stalled), [true, false]);
}

#[test]
fn quorum_that_needs_a_member_without_disk_space_is_critical() {
    use eraft_proto::admin::{Notice, notice::Cause};
    let is_critical = |offline: u64, applied: u64| {
        let found = gathered(nodes(Service::Kv, 3, |id, status| match status {
            _ if id == offline => *status = None,
            Some(status) if id == 3 => {
                status.applied = applied;
                status.notices = vec![Notice { cause: Cause::DiskSpace.into(), text: "no space".to_owned() }];
            }
            _ => {}
        }));
        names(&found).contains(&"majority")
    };
    assert_eq!([is_critical(2, 90), is_critical(2, 100), is_critical(0, 90)], [true, false, false]);
}

#[test]
fn replicas_that_differ_are_critical() {
    let finding = only(&kv(|id, status| status.replica_hash = u64::from(id == 2)));
    assert_eq!((finding.check, finding.severity), ("diverged", Severity::Critical));
    assert!(
        finding.what.starts_with("replicas have different data")
            && finding.what.ends_with(": n1 and n3 versus n2"),
        "{finding:?}"
    );
}

#[test]
fn machines_and_processes_are_looked_at() {
    let process = |change: fn(u64, &mut Process)| {
        only(&kv(move |id, status| change(id, status.process.as_mut().unwrap())))
    };
    let disk = process(|_, process| process.disk_free_bytes = 29);
    assert_eq!((disk.check, disk.severity), ("disk", Severity::Warning));
    assert!(
        disk.what.contains("n1, n2 and n3 at 127.0.0.1 has 29 % free"),
        "one disk, one finding: {disk:?}"
    );
    assert_eq!(process(|_, process| process.disk_free_bytes = 4).severity, Severity::Critical);
    let inodes = process(|_, process| (process.files_free, process.files_max) = (9, 100));
    assert_eq!(inodes.check, "inodes");
    for finding in [disk, inodes] {
        assert!(finding.remedy.contains("outside the data directories"), "{finding:?}");
    }
    assert_eq!(
        process(|id, process| process.log_level = ["info", "trace"][usize::from(id == 2)].into()).check,
        "log_level"
    );
    assert_eq!(process(|_, process| process.leaders_of_late = 6).check, "elections");
    let certificate = |days: u64| {
        only(&kv(move |id, status| {
            let process = status.process.as_mut().unwrap();
            process.clock_ms = 100 * 86_400_000;
            process.certificate_ends_ms = process.clock_ms + if id == 1 { 0 } else { days * 86_400_000 };
        }))
    };
    assert_eq!(certificate(15).what, "a certificate of n1 has expired");
    assert_eq!(certificate(0).what, "a certificate of n1, n2 and n3 has expired");
    let versions = kv(|id, status| status.version = format!("0.{}", id / 3));
    assert_eq!(only(&versions).what, "the nodes run different versions: 0.0 (n1 and n2) and 0.1 (n3)");
    let mut clocks = kv(|_, _| {});
    for (node, ahead_ms) in clocks.nodes.iter_mut().zip([400, -700, 0]) {
        node.clock_ahead_ms = Some(ahead_ms);
    }
    assert!(only(&clocks).what.contains("n1 is 1.1 s ahead of that of n2"));
    let notice =
        only(&kv(|id, status| status.notice = if id == 1 { "look here".into() } else { String::new() }));
    assert_eq!(notice.what, "n1 reports: look here");
    assert!(notice.remedy.contains("TROUBLESHOOTING.md"), "{notice:?}");
}

#[test]
fn a_shard_that_does_not_arrive_names_the_group_that_has_it() {
    let found = |source_is_up: bool| {
        sharded(move |group, id, status| match status {
            Some(status) if group == 101 && id == 1 => {
                let state = "Pulling".to_owned();
                status.shards = vec![ShardStatus { state, bytes: 12 << 20, ..ShardStatus::default() }];
                status.process = None; // the default disk is too small for the shard
            }
            _ if group == 101 => status.iter_mut().for_each(|status| status.process = None),
            _ if group == 100 && !source_is_up => *status = None,
            Some(status) if group == 100 => {
                let state = "BePulling".to_owned();
                status.shards = vec![ShardStatus { state, bytes: 96 << 20, ..ShardStatus::default() }];
            }
            _ => {}
        })
    };
    let stuck = only(&found(true));
    assert_eq!(stuck.what, "shard 0 of group 101 is stuck in Pulling");
    assert!(stuck.severity == Severity::Critical && stuck.progress.is_some(), "{stuck:?}");
    let progress =
        "is not served until the data has arrived (12.0 MiB of 96.0 MiB copied); the source, group 100";
    assert!(stuck.why.contains(progress), "{stuck:?}");
    let all = check(&found(false));
    assert_eq!(all.iter().map(|finding| finding.check).collect::<Vec<_>>(), ["majority", "shards"]);
    assert!(all[1].why.contains("no node of the source, group 100, responds"), "{all:?}");
    assert!(all[1].command.as_ref().unwrap().contains("--gid 100") && !all[1].remedy.contains("eraft join"));
    let served = only(&sharded(|group, id, status| {
        if let Some(status) = status.as_mut().filter(|_| id == 1) {
            let state = if group == 100 { "Leaving" } else { "Pulling" }.to_owned();
            status.shards = vec![ShardStatus { state, ..ShardStatus::default() }];
        }
    }));
    assert!(served.severity == Severity::Warning && served.why.contains("still serves"), "{served:?}");
    let back = only(&sharded(|group, id, status| {
        if let Some(status) = status.as_mut().filter(|_| (group, id) == (101, 1)) {
            let states = ["Leaving", "Pulling"].map(str::to_owned);
            status.shards = states.map(|state| ShardStatus { state, ..ShardStatus::default() }).into();
        }
    }));
    assert_eq!(back.severity, Severity::Warning, "it came back before it was pulled: {back:?}");
    // A group that was to join by mistake may never have run, and its shards still wait for it.
    let mut left = found(false);
    left.config = left.config.map(|config| Change::Leave([GroupId(100)].into()).apply(&config).unwrap());
    let stuck = check(&left).into_iter().find(|finding| finding.check == "shards").unwrap();
    assert!(stuck.remedy.contains("`eraft join 100=HOST:PORT,…`"), "{stuck:?}");
}

/// Two groups of which the first one gave shard 0 to the second one, where these are its states.
fn states(there: &[&str], here: &[&str]) -> ClusterStatus {
    sharded(|group, id, status| {
        let states = if group == 100 { there } else { here };
        let shard = |state: &&str| ShardStatus { state: (*state).to_owned(), ..ShardStatus::default() };
        if let Some(status) = status.as_mut().filter(|_| id == 1) {
            status.shards = states.iter().map(shard).collect();
        }
    })
}

#[test]
fn inspect_finds_a_reused_config_number() {
    let mut found = sharded(|_, _, _| {});
    let config = found.config.as_mut().unwrap();
    *config = Config {
        num: config.num,
        ..Change::Move { shard: ShardId(0), group: GroupId(100) }.apply(config).unwrap()
    };
    assert_eq!(check(&found)[0].what, "group 100 does not hold shards that config 2 assigns to it: 0");
}

#[test]
fn inspect_names_the_consent_for_an_unconfirmed_group_but_not_for_an_outdated_one() {
    for unconfirmed in [true, false] {
        let finding = only(&sharded(|group, _, status| {
            if let (101, Some(status)) = (group, status) {
                status.unconfirmed = unconfirmed;
                status.notices.push(Notice { cause: Cause::Unconfirmed.into(), text: "it waits".to_owned() });
            }
        }));
        assert_eq!((finding.check, finding.severity), ("unconfirmed", Severity::Critical));
        let names_consent =
            finding.command.is_some_and(|it| it.starts_with("eraft member confirm --cluster "));
        assert_eq!(names_consent, unconfirmed);
    }
}

#[test]
fn inspect_shows_only_the_migration_notices_of_a_group_that_has_left() {
    for (cause, is_shown) in [(Cause::Migration, true), (Cause::NodeList, false)] {
        let mut found = sharded(|group, _, status| {
            let notice = Notice { cause: cause.into(), text: "no data".to_owned() };
            status.as_mut().unwrap().notices.extend((group == 101).then_some(notice));
        });
        found.config =
            found.config.map(|config| Change::Leave([GroupId(101)].into()).apply(&config).unwrap());
        assert_eq!(names(&found).contains(&"notice"), is_shown);
    }
}

#[test]
fn shard_that_was_handed_over_by_a_lost_config_is_critical() {
    let ahead = sharded(|group, _, status| {
        if let Some(status) = status.as_mut().filter(|_| group == 101) {
            status.config += 1;
            status.shards.clear();
        }
    });
    let finding = check(&ahead).into_iter().find(|finding| finding.check == "config").unwrap();
    assert!(finding.what.starts_with("group 101 does not serve") && finding.severity == Severity::Critical);
}

#[test]
fn shards_on_disks_that_are_older_than_they_were_are_found() {
    for there in [vec![], vec!["Deleting"]] {
        let lost = check(&states(&there, &["Pulling"])).into_iter().find(|finding| finding.check == "lost");
        let lost = lost.unwrap();
        assert_eq!(
            (&lost.what[..], lost.severity),
            ("group 101 has lost the data of shard 0", Severity::Critical)
        );
        let command = lost.command.unwrap();
        assert!(command.contains("--gid 101") && command.ends_with(" --data-lost"), "{command}");
    }
    let copy = only(&states(&["BePulling"], &["Serving"]));
    assert_eq!(copy.what, "group 100 keeps an old copy of shard 0, which another group serves");
    let served = only(&states(&["Leaving"], &["Serving"]));
    assert!(served.what.contains("still serves") && served.severity == Severity::Critical, "{served:?}");
    assert_eq!(names(&states(&["BePulling"], &["GCing"])), ["shards"], "it has yet to confirm");
    let behind = sharded(|group, id, status| match status {
        Some(status) if (group, id) == (101, 1) => {
            status.shards = vec![ShardStatus { state: "Pulling".to_owned(), ..ShardStatus::default() }];
        }
        Some(status) if group == 100 => status.config = 1,
        _ => {}
    });
    assert!(!names(&behind).contains(&"lost"), "the source may have yet to hear that it is one");
}

/// A cluster in which shard 0 went from group 100 to 101 in config 2, and then to each of `moves`. `tenures` are its
/// entries in the status of the groups, as `(group, epoch, state)`.
fn after_moves(moves: &[u64], tenures: &[(u64, u64, &str)]) -> ClusterStatus {
    let mut found = sharded(|group, _, status| {
        let status = status.as_mut().unwrap();
        status.config += moves.len() as u64;
        let own = tenures.iter().filter(|tenure| tenure.0 == group);
        let shard = |&(_, epoch, state): &(u64, u64, &str)| ShardStatus {
            epoch,
            state: state.to_owned(),
            ..ShardStatus::default()
        };
        // A move also rebalances the other shards, so both groups have those.
        let others = (1..4).map(|other| ShardStatus { shard: other, ..shard(&(group, 1, "Serving")) });
        status.shards = own.map(shard).chain(others).collect();
    });
    for to in moves {
        let change = Change::Move { shard: ShardId(0), group: GroupId(*to) };
        found.config = found.config.map(|config| change.apply(&config).unwrap());
    }
    found
}

#[test]
fn inspect_calls_a_pull_stale_if_a_later_owner_has_the_shard() {
    let served_elsewhere = after_moves(&[100], &[(101, 2, "Pulling"), (100, 3, "Serving")]);
    let served_here = after_moves(&[100, 101], &[(101, 2, "Pulling"), (101, 4, "Serving")]);
    for found in [served_elsewhere, served_here] {
        let stale = only(&found);
        assert_eq!((stale.check, stale.severity), ("stale", Severity::Warning));
        assert_eq!(stale.what, "group 101 is repeating an obsolete migration of shard 0");
        assert!(!stale.why.contains("not served") && stale.command.unwrap().ends_with(" --data-lost"));
    }
}

#[test]
fn inspect_finds_the_source_of_a_shard_that_was_reassigned_during_its_migration() {
    let found = after_moves(&[100], &[(100, 1, "BePulling"), (101, 2, "Pulling"), (100, 3, "Pulling")]);
    let [queued, pulling] = &check(&found)[..] else { panic!("{:?}", check(&found)) };
    assert_eq!(queued.remedy, "resolve the finding for group 101 first");
    assert!(pulling.why.ends_with("the source, group 100, is up"), "{pulling:?}");
}

#[test]
fn inspect_does_not_promise_progress_when_no_group_has_the_data() {
    let all = check(&after_moves(&[100], &[(101, 2, "Pulling"), (100, 3, "Pulling")]));
    assert!(all.iter().all(|finding| !finding.remedy.contains("automatically")), "{all:?}");
    assert!(
        all[1].severity == Severity::Critical && all[1].why.contains("no group that responds"),
        "{all:?}"
    );
}

#[test]
fn inspect_reports_a_lost_shard_although_its_source_holds_an_older_tenure() {
    let found = after_moves(&[100, 101], &[(100, 1, "BePulling"), (101, 4, "Pulling")]);
    assert_eq!(names(&found), ["lost"]);
}

#[test]
fn inspect_advises_stopping_a_departed_group_only_once_its_shards_have_arrived() {
    for (state, may_stop) in [("Pulling", false), ("GCing", false), ("Serving", true)] {
        let shard =
            |shard| ShardStatus { shard, state: state.to_owned(), epoch: 3, ..ShardStatus::default() };
        // Group 100 reports no shards, as it does before it has adopted a config.
        let mut found = sharded(|group, _, status| {
            let status = status.as_mut().unwrap();
            (status.config, status.shards) =
                if group == 101 { (3, (0..4).map(shard).collect()) } else { (0, vec![]) };
        });
        found.config =
            found.config.map(|config| Change::Leave([GroupId(100)].into()).apply(&config).unwrap());
        assert_eq!(names(&found).contains(&"left"), may_stop, "{state}");
    }
}

#[test]
fn a_drained_node_is_not_forgotten() {
    let finding = only(&kv(|id, status| status.process.as_mut().unwrap().drained = id == 2));
    assert_eq!((finding.check, finding.severity), ("drained", Severity::Advice));
    assert!(finding.command.unwrap().starts_with("eraft member drain 2 --end --cluster 127.0.0.1:5001,"));
}

#[test]
fn a_shard_is_to_move_if_that_evens_out_the_requests() {
    let config = sharded(|_, _, _| {}).config.unwrap();
    let owners = config.placements().map(|(shard, placed)| (placed.owner != Some(GroupId(100)), shard));
    let mut shards: Vec<_> = owners.collect();
    shards.sort(); // two of group 100, and two of group 101
    let with = |requests: [u64; 4]| {
        let of_shards = shards.iter().zip(requests).map(|((_, shard), requests)| ShardStatus {
            shard: shard.0,
            state: "Serving".to_owned(),
            requests,
            ..ShardStatus::default()
        });
        let of_shards: Vec<_> = of_shards.collect();
        check(&sharded(|group, id, status| {
            if (group, id) == (100, 1) {
                status.as_mut().unwrap().shards = of_shards.clone();
            }
        }))
    };
    for calm in [[50, 0, 0, 0], [9_000, 8_000, 9_000, 3_000], [90_000, 10, 0, 0]] {
        assert_eq!(with(calm), [], "{calm:?}");
    }
    let hot = &with([60_000, 30_000, 6_000, 0])[0];
    assert_eq!((hot.check, hot.severity), ("hot", Severity::Advice));
    assert_eq!(hot.what, "group 100 serves 1500 requests per second, but group 101 only 100");
    let command = format!("eraft move {} 101 --ctrlers 127.0.0.1:5001,", shards[1].1);
    assert!(hot.command.as_ref().unwrap().starts_with(&command), "{hot:?}");
}

#[test]
fn groups_that_are_behind_or_missing_are_found() {
    let behind = sharded(|group, _, status| status.as_mut().unwrap().config -= u64::from(group == 100));
    assert_eq!(only(&behind).what, "group 100 is at config 1, but the latest is 2");
    let mut none = gathered(nodes(Service::Ctrler, 3, |_, _| {}));
    none.config = Some(Config::empty(10));
    assert_eq!(names(&none), ["joined"]);
    (none.config, none.config_error) = (None, Some("no answer".to_owned()));
    assert_eq!(names(&none), ["config"]);
}

/// A cluster whose group 101 is at config 0 and holds nothing. `change` alters the answers further.
fn with_empty_group(change: impl Fn(u64, &mut Status)) -> ClusterStatus {
    sharded(|group, _, status| {
        let status = status.as_mut().unwrap();
        if group == 101 {
            status.config = 0;
            status.shards.clear();
        }
        change(group, status);
    })
}

fn report_stuck(group: u64, status: &mut Status) {
    let notice = Notice { cause: Cause::Migration.into(), text: "no controller responds".to_owned() };
    status.notices.extend((group == 101).then_some(notice));
}

fn critical(found: &ClusterStatus) -> Vec<Finding> {
    check(found).into_iter().filter(|finding| finding.severity == Severity::Critical).collect()
}

#[test]
fn group_without_its_data_is_critical_and_names_the_unserved_shards() {
    let mut found = with_empty_group(report_stuck);
    let [stuck] = &critical(&found)[..] else { panic!("{:?}", check(&found)) };
    assert_eq!(stuck.what, "group 101 is at config 0, but the latest is 2, and no group serves shards 0,3");
    assert_eq!((&stuck.why[..], &stuck.command), ("no controller responds", &None));

    found.nodes[6].group_had_reached = Some(ConfigNum(2));
    let [lost] = &critical(&found)[..] else { panic!("{:?}", check(&found)) };
    assert_eq!(lost.what, "group 101 runs without its data, and does not serve shards 0,3");
    assert!(lost.why.contains("had reached config 2") && !lost.remedy.contains("--ctrlers"), "{lost:?}");
    assert!(lost.command.as_ref().unwrap().ends_with(" --data-lost"), "{lost:?}");
}

#[test]
fn group_that_is_behind_is_not_critical_while_it_catches_up_or_its_shards_are_served() {
    let still_served = |group, status: &mut Status| {
        report_stuck(group, status);
        let leaving = |shard| ShardStatus { shard, state: "Leaving".to_owned(), ..ShardStatus::default() };
        status.shards.extend(if group == 100 { vec![leaving(0), leaving(3)] } else { Vec::new() });
    };
    let overloaded = |group, status: &mut Status| {
        report_stuck(group, status);
        status.user_bytes = 1;
    };
    for found in [with_empty_group(|_, _| {}), with_empty_group(still_served), with_empty_group(overloaded)] {
        assert!(names(&found).contains(&"config"));
        assert_eq!(critical(&found), []);
    }
}

/// Gives a node 1,000 bytes of data, and `usable` free bytes. The disk is so small that its percentage raises no finding.
fn on_disk(status: &mut Status, disk_id: u64, usable: u64) {
    status.bytes = 1_000;
    status.disk_reserve_bytes = Some(0);
    status.process =
        Some(Process { disk_id, disk_free_bytes: usable, disk_size_bytes: usable + 1, ..Process::default() });
}

#[test]
fn snapshot_check_warns_once_the_state_exceeds_the_usable_space() {
    let with = |usable| kv(|id, status| on_disk(status, id, if id == 3 { usable } else { 4_000 }));
    assert_eq!(check(&with(1_062)), []);
    let finding = only(&with(1_061));
    assert_eq!(finding.what, "the disk of n3 at 127.0.0.1 has too little space for a snapshot");
    assert!(finding.why.starts_with("a snapshot needs 1.0 KiB, but only"), "{finding:?}");
    let alone = gathered(nodes(Service::Kv, 1, |_, status| on_disk(status.as_mut().unwrap(), 1, 10)));
    assert_eq!(names(&alone), ["redundancy"]);
}

#[test]
fn snapshot_check_adds_up_the_groups_on_a_disk_but_not_the_members_of_one() {
    assert_eq!(check(&kv(|_, status| on_disk(status, 1, 1_062))), []);
    let with = |usable| {
        sharded(|_, id, status| on_disk(status.as_mut().unwrap(), id, if id == 2 { usable } else { 4_000 }))
    };
    assert_eq!(check(&with(2_124)), []);
    assert!(only(&with(2_123)).what.starts_with("the disk of g100/n2 and g101/n2 at"));
}

/// A cluster in which shard 0 has 500 bytes, and these states at its source and at its new owner, which has `usable` bytes.
fn moving(states: [&str; 2], usable: u64, change: impl Fn(u64, &mut Option<Status>)) -> ClusterStatus {
    sharded(|group, id, answer| {
        let status = answer.as_mut().unwrap();
        on_disk(status, group + 10 * id, if group == 101 { usable } else { 4_000 });
        let state = states[usize::from(group == 101)];
        let bytes = if state == "Pulling" { 0 } else { 500 };
        let copy = ShardStatus { state: state.to_owned(), bytes, ..ShardStatus::default() };
        status.shards = if state.is_empty() { status.shards.clone() } else { vec![copy] };
        status.bytes = if state.is_empty() { 0 } else { bytes };
        change(group, answer);
    })
}

#[test]
fn move_that_does_not_fit_comes_with_the_rollback() {
    let with = |usable| moving(["Leaving", "Pulling"], usable, |_, _| {});
    assert_eq!(names(&with(500)), ["shards"]);
    let [space, stuck] = &check(&with(499))[..] else { panic!("{:?}", check(&with(499))) };
    assert_eq!(space.what, "group 101 has too little space to receive shard 0 (500 B)");
    assert!(space.command.as_ref().unwrap().starts_with("eraft rollback 1 --ctrlers "), "{space:?}");
    assert_eq!(space.severity, Severity::Warning);
    assert_eq!(stuck.remedy, "resolve the finding about the space of group 101 first");
}

#[test]
fn group_that_a_move_has_filled_gets_the_rollback_only_if_its_source_can_take_the_shards() {
    let with = |source: fn(&mut Option<Status>)| {
        let found = moving(["", "Serving"], 4_000, |group, status| match group {
            101 => status.as_mut().unwrap().full = "the group takes only deletes".to_owned(),
            _ => source(status),
        });
        check(&found).into_iter().find(|finding| finding.check == "move_space")
    };
    let filled = with(|_| {}).unwrap();
    assert_eq!(
        (&filled.what[..], filled.severity),
        ("group 101 is full after it was given shard 0", Severity::Critical)
    );
    assert_eq!(with(|status| *status = None), None);
    assert_eq!(with(|status| status.as_mut().unwrap().quota_bytes = 499), None);
}

#[test]
fn stuck_migration_blames_a_full_receiver_even_after_the_rollback() {
    let mut found = moving(["Leaving", "Pulling"], 4_000, |group, status| {
        let notice = Notice { cause: Cause::DiskSpace.into(), text: "the disk is full".to_owned() };
        status.as_mut().unwrap().notices.extend((group == 101).then_some(notice));
    });
    let back = Change::Move { shard: ShardId(0), group: GroupId(100) };
    found.config = found.config.map(|config| back.apply(&config).unwrap());
    let stuck = check(&found).into_iter().find(|finding| finding.check == "shards").unwrap();
    assert!(stuck.remedy.starts_with("free up disk space on the nodes of group 101"), "{stuck:?}");
}

fn at_epoch(status: &mut Status, epoch: u64) {
    let group = Some(eraft_proto::raft::GroupIdentity { id: 7, epoch, nonce: epoch });
    status.identities = Some(eraft_proto::raft::Identities { group, cluster: group, log_version: 0 });
}

#[test]
fn check_reports_two_live_epochs_as_critical_with_the_steps() {
    assert_eq!(check(&kv(|_, status| at_epoch(status, 1))), []);
    let found = check(&kv(|id, status| at_epoch(status, u64::from(id == 1))));
    let [finding] = &found[..] else { panic!("{found:?}") };
    assert_eq!((finding.check, finding.severity), ("epochs", Severity::Critical));
    assert!(finding.what.contains("epoch 0 on n2 at 127.0.0.1:5002 and n3 at 127.0.0.1:5003"), "{finding:?}");
    assert!(finding.remedy.contains("keep their data directories"), "{finding:?}");
}

#[test]
fn check_reports_fenced_nodes_and_does_not_advise_another_recovery() {
    let found = check(&kv(|_, status| {
        (status.role, status.leader) = ("fenced".to_owned(), 0);
        status.fenced_by = Some(eraft_proto::raft::GroupIdentity { id: 7, epoch: 1, nonce: 1 });
    }));
    let [finding] = &found[..] else { panic!("{found:?}") };
    assert_eq!((finding.check, finding.severity), ("fenced", Severity::Critical));
    assert!(finding.remedy.contains("eraft data unfence"), "{finding:?}");
}

#[test]
fn inspect_reports_outdated_addresses_and_different_limits() {
    let mut found = sharded(|_, _, _| {});
    found.config.as_mut().unwrap().groups.insert(GroupId(100), "127.0.0.1:1001".parse().unwrap());
    assert!(
        only(&found).command.unwrap().contains("update 100=127.0.0.1:1001,127.0.0.1:1002,127.0.0.1:1003")
    );
    assert!(only(&kv(|id, status| status.has_outdated_ctrlers = id == 2)).what.contains("--ctrlers of n2"));
    assert!(
        only(&kv(|id, status| status.value_bytes_max = id.min(2)))
            .what
            .contains("--value-bytes-max: 1 (n1) and 2")
    );
}

#[test]
fn inspect_blames_the_version_of_a_silent_member_only_after_the_upgrade() {
    for (log_version, check) in [(12, "reach"), (13, "versions")] {
        let found = kv(|id, status| {
            status.version = if id == 3 { "0.1.8" } else { "0.1.9" }.to_owned();
            status.log_version_max = if id == 3 { 12 } else { 13 };
            status.identities = Some(Identities { log_version, ..Identities::default() });
            status.members[2].answers = false;
        });
        assert_eq!(names(&found), [check, "versions"]);
    }
}

#[test]
fn inspect_gives_each_notice_the_remedy_of_its_cause() {
    let notices =
        [Cause::NodeList, Cause::Quota].map(|cause| Notice { cause: cause.into(), text: "text".to_owned() });
    let findings = check(&kv(|_, status| status.notices = notices.to_vec()));
    assert!(
        findings[0].remedy.contains("--cluster 127.0.0.1:5001,") && findings[1].remedy.contains("--quota"),
        "{findings:?}"
    );
}

#[test]
fn disk_check_accepts_a_low_percentage_of_a_large_disk_with_little_data() {
    let with_data = |bytes| {
        kv(|_, status| {
            status.disk_bytes = bytes;
            status.process =
                Some(Process { disk_free_bytes: 57 << 30, disk_size_bytes: 256 << 30, ..Process::default() });
        })
    };
    assert_eq!([1 << 20, 10 << 30].map(|bytes| names(&with_data(bytes))), [vec![], vec!["disk"]]);
}
