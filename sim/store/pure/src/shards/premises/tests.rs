//! Tests of the rules, on steps that a correct cluster would not take.

use eraft_base::mutants::Mutants;
use eraft_messages::ctrler::{self as pb, change::Change as Of};
use eraft_messages::shardkv::{self as shardkv, command::Operation};

use super::controllers::Retention;
use crate::shards::cluster::Cluster;
use crate::shards::controllers::Controllers;

fn join(group: u64) -> Of {
    Of::Join(pb::Groups { groups: vec![pb::Group { group, addresses: vec![format!("group{group}:1")] }] })
}

#[test]
fn migration_must_not_finish_before_the_source_has_confirmed() {
    let mut cluster = Cluster::new(2, 1, 100, Mutants::default()).with_premises();
    for change in [join(1), join(2), Of::Move(pb::Move { shard: 0, group: 2 })] {
        cluster.change(&change).unwrap();
        for place in 0..2 {
            let adopt = cluster.next_config(place, false).unwrap().unwrap();
            cluster.enter(place, adopt).unwrap();
        }
    }
    let (shard, pull) = cluster.seen[1].group.tasks().todo.remove(0);
    let (chunk, _) = cluster.answer(0, pull.question(shard).unwrap().1, 100, None).unwrap();
    cluster.enter(1, pull.command(shard, chunk).unwrap()).unwrap();
    let wrong = cluster.enter(1, Operation::Told(shardkv::Confirmed { shard: 0, born: 3 })).unwrap_err();
    assert_eq!(wrong.0, "shard.gc", "{wrong:?}");
    let diagnosis = wrong.1.diagnosis();
    assert!(diagnosis.is_premise && !diagnosis.rule.is_empty(), "{diagnosis:?}");
    assert_eq!(diagnosis.groups, [2, 1]);
}

#[test]
fn controllers_must_execute_the_requested_change_and_retain_the_history() {
    let check = |history_configs, requested: Of| {
        let mut controllers = Controllers::new(1, 0, Mutants::default());
        let mut retention = Retention::new(history_configs);
        let before = controllers.latest().clone();
        controllers.change(join(1)).unwrap();
        controllers.note_latest().unwrap();
        let report = pb::Report { group: 1, reached: 1, holds: true, ..pb::Report::default() };
        retention.changed(&controllers, &before, &requested)?;
        controllers.report(report);
        retention.reported(&controllers, report);
        retention.check_reports()
    };
    assert_eq!(check(0, join(1)), Ok(()));
    assert_eq!(check(0, join(2)).unwrap_err().0, "ctrler.refused");
    assert_eq!(check(1, join(1)).unwrap_err().0, "ctrler.compaction");
}
