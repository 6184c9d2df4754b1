//! Checks that programs written against a release still compile. `api` is the generated listing of the last release. The rest
//! of this file covers items of the first release (commit f6b3fce) that were later renamed or extended.

#[path = "released/api.rs"]
#[rustfmt::skip]
mod api;

use std::collections::HashSet;

use eraft::buggify::Point;
use eraft::mutants::Mutants;
use eraft::proto::{kv, raft, shardkv as pb};
use eraft::shardkv::{
    Chore, Chores, Errand, MigrationOptions, Reign, ShardAnswer, ShardQuery, Tenure, Tenures,
};
use eraft::types::{ConfigNum, GroupId, ShardId};

#[allow(unused_imports, reason = "they only have to be there")]
mod paths {
    use eraft::proto::shardkv::v1::{Arrived, Reign, Told};
    use eraft::replica::{link, timers};
    #[cfg(not(madsim))]
    use eraft::server;
    use eraft::shardkv::{GroupOptions, serve};
    use eraft::{ctrler, kv, node, observe, random, session, view};
}

const _: fn(&Tenures, GroupId, Mutants) -> Vec<Chore> = Tenures::chores;
const _: fn(&mut Tenures, ConfigNum) = Tenures::told;
const _: fn(&Tenure, &pb::Tenure) -> bool = |tenure, record| tenure.source_told == record.source_told;
const _: fn(&MigrationOptions) -> usize = |options| options.errands_per_source_max;
const _: (ShardQuery, fn(Chores) -> ShardAnswer) = (ShardQuery::Chores, ShardAnswer::Chores);
const _: fn(pb::Arrived) -> kv::request::Operation = kv::request::Operation::Arrived;
const _: kv::Request = kv::Request { id: 7, deadline_ms: 5_000, operation: None, shard: None };
const _: fn(pb::Told) -> pb::command::Operation = pb::command::Operation::Told;

#[test]
fn old_names_mean_what_they_meant() {
    let reign = |group, epoch| Reign { group: GroupId(group), epoch: ConfigNum(epoch) };
    let errand = Chore::Tell { by: reign(2, 5), source: reign(1, 3) }.errand(ShardId(7));
    assert_eq!(
        errand,
        Errand { source: Some(GroupId(1)), born: ConfigNum(5), shard: ShardId(7), tells: true }
    );
    assert!(matches!((Point::LostChunk, Point::RepeatedConfirm), (Point::LostPart, Point::RepeatedArrival)));
}

#[test]
fn records_can_be_kept_in_sets() {
    type Records =
        (raft::Entry, raft::HardState, raft::AppliedState, raft::SnapshotOffer, raft::SnapshotProgress);
    assert_eq!(HashSet::from([Records::default(), Records::default()]).len(), 1);
}
