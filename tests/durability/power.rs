//! Tests of a loss of power of all nodes: data that no sync covered is lost, or only a part of it is left.
//!
//! The moment of the loss is chosen after the run, from the shim's records. It may be any moment, but is more often one
//! inside a sync or beside a change to a directory. So one run under load is checked at many moments: for each, the
//! disks are restored as the loss leaves them, and the nodes start from them. The load then goes on from one of them.
//! Sometimes a `kill -9` comes in between: data that a process did not sync is not durable just because the next
//! process has found it.
//!
//! Regression: if a process exited between creating a file and fsyncing its directory, the next process
//! assumed that the file was durable, and a later power loss dropped acknowledged writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use eraft_env::random::Draw;

use super::acknowledged::acknowledgements;
use super::cluster::Cluster;
use super::cover::is_log_of_log_store;
use super::disk::{Disk, Tree, write_tree};
use super::ledger::{Fate, Ledger};
use super::records::{Call, Record};
use super::workload::{Workload, read_all, report};
use super::{alone, draws, rounds};

/// The size of a test.
struct Plan {
    nodes: u64,
    /// The number of runs under load. Each after the first begins after a loss of power.
    runs: u64,
    /// The number of moments at which each run is checked.
    moments: u64,
    /// The size of a put.
    filler_bytes: usize,
    /// A run lasts until this many operations were acknowledged, and then for a time drawn from `LOAD_MS`.
    acknowledged_min: usize,
}

/// In a group, the other nodes still have what one node loses.
const GROUP: Plan = Plan { nodes: 3, runs: 4, moments: 4, filler_bytes: FILLER_BYTES, acknowledged_min: 400 };
/// A single node has the only copy, so even the smallest loss shows.
const ALONE: Plan = Plan { nodes: 1, moments: 6, ..GROUP };
/// Every put goes to a value file, in the log and in the state.
const LARGE: Plan = Plan { runs: 2, filler_bytes: 130 << 10, acknowledged_min: 100, ..ALONE };

const WORKERS: u64 = 6;

/// Large enough that LevelDB begins new logs and writes tables within a run.
const FILLER_BYTES: usize = 24 << 10;

const LOAD_MS: (u64, u64) = (0, 500);

const ARGUMENTS: [&str; 6] =
    ["--log-bytes-max", "1MiB", "--apply-flush", "50ms", "--election-timeout", "150ms..300ms"];

/// In every other run all nodes are killed first, within this time of their start.
const EARLY_MS_MAX: u64 = 500;

/// The shim's records of each node's last process.
type Records = BTreeMap<u64, Vec<Record>>;

type Disks = BTreeMap<u64, Disk>;
type Trees = BTreeMap<u64, Tree>;

fn recorded(cluster: &Cluster) -> Records {
    cluster.ids().into_iter().map(|id| (id, cluster.records(id))).collect()
}

/// Chooses a moment for the loss of power: at or inside a call, inside a sync, at a change to names, at an
/// acknowledgement, or at the first acknowledgement after the beginning of a new log.
fn moment(records: &Records, ledger: &Ledger, draw: &mut Draw) -> u64 {
    let told: BTreeSet<u64> = acknowledgements(ledger).iter().map(|told| told.at_ns).collect();
    let kind = draw.below(5);
    if kind == 0 {
        let told: Vec<u64> = told.into_iter().collect();
        return *draw.pick(&told).expect("something was acknowledged");
    }
    let is_chosen = |record: &&Record| match (kind, &record.call) {
        (1, _) => true,
        (2, call) => matches!(call, Call::Sync { .. }),
        (3, call) => {
            matches!(call, Call::Rename { .. } | Call::Unlink { .. } | Call::Open { creates: true, .. })
        }
        (_, Call::Open { creates: true, path, .. }) => is_log_of_log_store(path),
        _ => false,
    };
    let chosen: Vec<&Record> = records.values().flatten().filter(is_chosen).collect();
    let record = draw.pick(&chosen).expect("every node opens a log and syncs it");
    let at_ns = draw.between(record.begin_ns, record.end_ns);
    match kind {
        4 => told.range(at_ns..).next().copied().unwrap_or(at_ns),
        _ => at_ns,
    }
}

/// Returns what a loss of power at `at_ns` may leave of the disks that began as `before`, and the number of files and
/// names that it removes or changes.
fn lose_power(before: &Disks, records: &Records, at_ns: u64, draw: &mut Draw) -> (Trees, usize) {
    let (mut left, mut changed) = (BTreeMap::new(), 0);
    for (id, records) in records {
        let mut disk = before[id].clone();
        records.iter().filter(|record| record.end_ns <= at_ns).for_each(|record| disk.replay(record));
        let (was, is) = (disk.now(), disk.after_power_loss(draw));
        let paths: BTreeSet<_> = was.keys().chain(is.keys()).collect();
        changed += paths.into_iter().filter(|path| was.get(*path) != is.get(*path)).count();
        left.insert(*id, is);
    }
    (left, changed)
}

fn empty(cluster: &Cluster) -> Disks {
    cluster.ids().into_iter().map(|id| (id, Disk::new(&cluster.disk(id), &Tree::new()))).collect()
}

/// Kills all nodes without a loss of power. All data is still there, but is no more durable than before.
fn kill_only(cluster: &mut Cluster, disks: &mut Disks) {
    cluster.kill_all();
    for (id, disk) in disks {
        cluster.records(*id).iter().for_each(|record| disk.replay(record));
        disk.close_all();
        // A call without a record had not returned, so it may be undone.
        write_tree(&cluster.disk(*id), &disk.now());
    }
}

fn restore(cluster: &Cluster, trees: &Trees) {
    trees.iter().for_each(|(id, tree)| write_tree(&cluster.disk(*id), tree));
}

/// The ledger at `at_ns`. Operations that were acknowledged later may be there or not. Refused ones are never there.
fn at(ledger: &Ledger, at_ns: u64) -> Ledger {
    let mut ledger = ledger.clone();
    for asked in ledger.asked.values_mut() {
        if matches!(asked.fate, Fate::Acknowledged { at_ns: told_ns } if told_ns > at_ns) {
            asked.fate = Fate::Unknown;
        }
    }
    ledger
}

#[test]
#[ignore = "slower"]
fn a_group_survives_a_loss_of_power_at_any_moment() {
    alone(survives(GROUP));
}

/// Regression: a killed process left an unsynced record in its LevelDB log, and a power loss after the
/// restart tore that record, so the store was rejected as corrupt.
#[test]
#[ignore = "nightly"]
fn a_single_node_survives_a_loss_of_power_at_any_moment() {
    alone(survives(ALONE));
}

#[test]
#[ignore = "nightly"]
fn value_files_survive_a_loss_of_power_at_any_moment() {
    alone(survives(LARGE));
}

async fn survives(plan: Plan) {
    let mut site = draws("power").site("loss", plan.nodes);
    let mut cluster = Cluster::new(plan.nodes, true, &ARGUMENTS);
    let mut disks = empty(&cluster);
    let (mut all, mut changed_in_all) = (Ledger::default(), 0);
    for run in 0..rounds(plan.runs) {
        let mut draw = site.next();
        cluster.start_all();
        let first_worker = 1 + run * WORKERS;
        let workload = Workload::start(&cluster, first_worker, WORKERS, plan.filler_bytes, None);
        if run % 2 == 1 {
            tokio::time::sleep(Duration::from_millis(draw.between(0, EARLY_MS_MAX))).await;
            kill_only(&mut cluster, &mut disks);
            cluster.start_all();
        }
        workload.progress(plan.acknowledged_min).await;
        tokio::time::sleep(Duration::from_millis(draw.between(LOAD_MS.0, LOAD_MS.1))).await;
        cluster.kill_all();
        all.asked.append(&mut workload.abandon().asked);
        let (records, before) = (recorded(&cluster), disks);
        let of_run = Ledger {
            asked: all.asked.range((first_worker, 0)..).map(|(id, asked)| (*id, asked.clone())).collect(),
        };
        let mut chosen = (Trees::new(), Ledger::default());
        for _ in 0..plan.moments {
            let mut draw = site.next();
            let at_ns = moment(&records, &of_run, &mut draw);
            let (left, changed) = lose_power(&before, &records, at_ns, &mut draw);
            let ledger = at(&all, at_ns);
            restore(&cluster, &left);
            cluster.start_all();
            cluster.all_listen();
            let found = read_all(&cluster.client(None), &ledger).await;
            cluster.kill_all();
            report(&ledger.flaws(&found));
            changed_in_all += changed;
            println!("run {run}: {} acknowledged, {changed} files and names hit", ledger.acknowledged());
            chosen = (left, ledger);
        }
        restore(&cluster, &chosen.0);
        disks = chosen.0.iter().map(|(id, tree)| (*id, Disk::new(&cluster.disk(*id), tree))).collect();
        all = chosen.1;
    }
    assert!(changed_in_all > 0, "the losses of power took something away");
}

/// Checks that the test above would find a node that does not sync its logs.
#[test]
#[ignore = "nightly"]
fn a_loss_of_power_shows_syncs_that_were_left_out() {
    alone(async {
        let mut cluster = Cluster::new(3, true, &[]);
        cluster.start_all();
        let workload = Workload::start(&cluster, 1, 2, 0, None);
        workload.progress(50).await;
        cluster.kill_all();
        let ledger = workload.abandon();
        let mut records = recorded(&cluster);
        records.values_mut().for_each(without_syncs_of_logs);
        // All unsynced data is lost. If a random part survived, a node might notice that its state is ahead of its log
        // and refuse to start, and the ledger would not be checked.
        for (id, mut disk) in empty(&cluster) {
            records[&id].iter().for_each(|record| disk.replay(record));
            write_tree(&cluster.disk(id), &disk.durable());
        }
        cluster.start_all();
        cluster.all_listen();
        let found = read_all(&cluster.client(None), &ledger).await;
        let flaws = ledger.flaws(&found);
        assert!(flaws.iter().any(|flaw| flaw.contains("lost")), "nothing is missing: {flaws:?}");
    });
}

/// Removes the syncs of the stores' logs from the records of a process.
fn without_syncs_of_logs(records: &mut Vec<Record>) {
    let mut logs = BTreeSet::new();
    records.retain(|record| match &record.call {
        Call::Open { descriptor, path, .. } => {
            logs.remove(descriptor);
            if path.extension().is_some_and(|end| end == "log") {
                logs.insert(*descriptor);
            }
            true
        }
        Call::Sync { descriptor, .. } => !logs.contains(descriptor),
        _ => true,
    });
}
