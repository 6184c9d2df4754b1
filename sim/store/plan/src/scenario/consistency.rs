//! The rules that relate the settings of a scenario to each other.

use super::error::Invalid;
use super::file::{ClusterSettings, File, OperatorsSettings, WorkloadSettings};
use super::reader::Section;
use super::setting::Setting;

/// The most machines in one group.
const NODES_MAX: u64 = 9;
/// The most operations of one client.
const OPERATIONS_MAX: u64 = 100_000;

pub(super) fn check_cluster(cluster: &ClusterSettings) -> Result<(), Invalid> {
    let fail = |key, message: &str| Err(Invalid::at(&["cluster", key], message));
    cluster.check()?;
    let heartbeat = cluster.heartbeat_ms.high();
    let timeout = &cluster.election_timeout_ms;
    if heartbeat * 2 > timeout.low() {
        let message = format!(
            "{heartbeat} ms is more than half of the shortest election_timeout_ms ({} ms): followers would call \
             elections under a healthy leader",
            timeout.low()
        );
        return fail("heartbeat_ms", &message);
    }
    if let Some(max) = cluster.election_timeout_max_ms.filter(|max| max.0 < timeout.high()) {
        let message = format!("{} ms is below election_timeout_ms ({} ms)", max.0, timeout.high());
        return fail("election_timeout_max_ms", &message);
    }
    for (key, number) in [("ctrlers", &cluster.ctrlers), ("groups", &cluster.groups)] {
        if number.low() == 0 && number.high() > 0 {
            return fail(key, "the range starts at 0; it must be always 0 or always positive");
        }
    }
    let largest = cluster.largest();
    if largest.groups > 0 && largest.ctrlers == 0 {
        return fail("groups", "groups that serve shards need `ctrlers`");
    }
    if largest.spares > 0 && largest.ctrlers > 0 && largest.groups == 0 {
        return fail("spares", "controllers do not change their members, and there is no other group");
    }
    if largest.spares > 0 && largest.nodes + largest.spares > NODES_MAX {
        return fail("spares", &format!("`nodes` plus `spares` exceeds {NODES_MAX} machines"));
    }
    Ok(())
}

/// Checks the other tables of settings, and sets the defaults that depend on further keys. `root` shows which keys were written.
pub(super) fn complete(file: &mut File, root: &Section<'_>, has_steps: bool) -> Result<(), Invalid> {
    let File { cluster, workload, operators, network, disk, phases, .. } = file;
    let is_written = |table, key| root.open(table).is_some_and(|table| table.has(key));
    [workload.check(), operators.check(), network.check(), disk.check(), phases.check()]
        .into_iter()
        .collect::<Result<(), _>>()?;
    for (key, number) in
        [("nodes", &cluster.nodes), ("ctrlers", &cluster.ctrlers), ("groups", &cluster.groups)]
    {
        if has_steps && number.low() != number.high() {
            return Err(Invalid::at(
                &["cluster", key],
                format!("a scenario with steps has a fixed number of {key}"),
            ));
        }
    }
    if cluster.ctrlers.high() > 0 && cluster.groups.high() == 0 {
        if root.has("workload") {
            let message = "controllers store no keys: set `groups`, or use only [operators]";
            return Err(Invalid::at(&["workload", "clients"], message));
        }
        workload.clients = Setting::Fixed(0);
    }
    check_workload(workload)?;
    if let Some(rate) = workload.arrivals_per_second.filter(|_| !is_written("workload", "operations")) {
        let each = rate.0 / workload.clients.low().max(1) as f64 * phases.safety_ms.high() as f64 / 1e3;
        let ample =
            ample_operations(each).map_err(|why| Invalid::at(&["workload", "arrivals_per_second"], why))?;
        workload.operations = Setting::Fixed(ample);
    }
    if cluster.groups.low() > 0 && is_written("operators", "names") {
        return Err(Invalid::at(&["operators", "names"], "not allowed when the cluster has `groups`"));
    }
    check_operators(operators, cluster)?;
    let end_ms = phases.safety_ms.low();
    if !has_steps && phases.measure_from_ms.is_some_and(|from| from.0 >= end_ms) {
        let message = format!(
            "is too late: measurements end with the fault phase, at {end_ms} ms (`phases.safety_ms`)"
        );
        return Err(Invalid::at(&["phases", "measure_from_ms"], message));
    }
    Ok(())
}

fn check_workload(workload: &WorkloadSettings) -> Result<(), Invalid> {
    let WorkloadSettings { get, put, append, delete, cas, .. } = workload;
    if [get, put, append, delete, cas].iter().all(|weight| weight.low() == 0) {
        let message =
            "the weights of get, put, append, delete and cas can all be 0; at least one must be positive";
        return Err(Invalid::at(&["workload", "get"], message));
    }
    let clients = workload.clients.high();
    let own_keys = workload.own_keys.high();
    let keys = workload.keys.low();
    if clients * own_keys > keys {
        let message = format!("{clients} clients with {own_keys} keys each need more than {keys} keys");
        return Err(Invalid::at(&["workload", "own_keys"], message));
    }
    Ok(())
}

fn check_operators(operators: &OperatorsSettings, cluster: &ClusterSettings) -> Result<(), Invalid> {
    let OperatorsSettings { joins, leaves, moves, unpins, rollbacks, queries, .. } = operators;
    if cluster.ctrlers.low() == 0 && operators.operators.high() > 0 {
        return Err(Invalid::at(
            &["operators", "operators"],
            "operators need controllers, but `cluster.ctrlers` is 0",
        ));
    }
    if [joins, leaves, moves, unpins, rollbacks, queries].iter().all(|weight| weight.low() == 0) {
        return Err(Invalid::at(
            &["operators", "joins"],
            "the weights can all be 0; at least one must be positive",
        ));
    }
    Ok(())
}

/// The operations that last an open-loop client through a fault phase in which it starts `mean` of them on average.
fn ample_operations(mean: f64) -> Result<u64, String> {
    // The number of arrivals has a Poisson distribution, whose variance is its mean.
    let ample = (mean + 6.0 * mean.sqrt() + 10.0) as u64;
    if ample > OPERATIONS_MAX {
        return Err(format!(
            "each client would need {ample} operations, but can have {OPERATIONS_MAX}; add clients, or lower the rate or phases.safety_ms"
        ));
    }
    Ok(ample)
}
