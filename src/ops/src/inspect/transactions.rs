//! Detects old transaction locks, slow prefix watches, and shards that are close to their limit of leases.

use super::finding::Finding;
use super::finding::Severity::{Advice, Warning};
use super::groups::RaftGroup;
use eraft_machine::shardkv::ShardState;
use eraft_machine::txn::{EVENTS_MAX, EXPIRING_MAX};

/// A leader ends an abandoned lock after two seconds, so an older one waits for a shard that is unavailable.
const LOCK_MS_MAX: u64 = 10_000;
/// A limit is reported once this percentage of it is used.
const USED_PERCENT_MAX: u64 = 80;

pub(super) fn check(group: &RaftGroup<'_>) -> Vec<Finding> {
    let Some((leader, txn)) = group.leader().and_then(|leader| Some((leader, leader.txn.as_ref()?))) else {
        return Vec::new();
    };
    let (name, mut all) = (group.name(), Vec::new());
    let is_near = |used: u64, limit: u64| used >= limit.saturating_mul(USED_PERCENT_MAX) / 100;
    if txn.oldest_prepared_ms >= LOCK_MS_MAX {
        let what =
            format!("a transaction has locked keys in {name} for {} s", txn.oldest_prepared_ms / 1_000);
        let why = "requests for these keys wait until the shard that decides the transaction is available";
        let remedy = "fix the unavailable group or shard, or the network between the groups; the locks then end \
                      automatically (docs/operate/TROUBLESHOOTING.md)";
        all.push(Finding::new(Warning, "locks", what, why, remedy));
    }
    let remedy = "make the watching application faster, or watch prefixes with fewer writes";
    if is_near(txn.watch_lag, EVENTS_MAX) {
        let what = format!("a prefix watch of {name} was {} events behind in the last minute", txn.watch_lag);
        let why =
            format!("a shard keeps at most {EVENTS_MAX} events, and a watch that is further behind fails");
        all.push(Finding::new(Warning, "watchers", what, why, remedy));
    } else if txn.watch_gaps > 0 {
        let what = format!(
            "prefix watches of {name} have failed with events_gone since its leader started ({} in total)",
            txn.watch_gaps
        );
        let why = "they fell too far behind, or used a cursor from before a restore or a forced recovery";
        all.push(Finding::new(Advice, "watchers", what, why, remedy));
    }
    // The status has only the group's totals, but hashing spreads leases and keys evenly over its shards.
    let shards = leader.shards.iter().filter(|shard| ShardState::is_served(&shard.state));
    let limit = EXPIRING_MAX * shards.count().max(1) as u64;
    if is_near(txn.leases.saturating_add(txn.expiring_keys), limit) {
        // The total includes keys with a lease, which do not count towards the limit.
        let severity = if is_near(txn.leases, limit) { Warning } else { Advice };
        let what = format!("{name} has {} leases and {} keys that expire", txn.leases, txn.expiring_keys);
        let why = format!("a shard rejects more than {EXPIRING_MAX} leases and keys with a time to live");
        let remedy = "revoke unused leases, use shorter times to live, or attach many keys to one lease";
        all.push(Finding::new(severity, "leases", what, why, remedy));
    }
    all
}
