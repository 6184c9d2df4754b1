//! Checks of hosts and processes: disk space, certificates, clocks, log levels and versions.

use std::collections::BTreeMap;

use bytesize::ByteSize;

use super::finding::Finding;
use super::finding::Severity::{Advice, Critical, Warning};
use super::groups::listed;
use crate::status::{Node, usable_bytes};
use eraft_proto::admin::Process;

/// Warning thresholds for free disk space and free inodes.
const FREE_PERCENT_MIN: u64 = 30;
const FILES_FREE_PERCENT_MIN: u64 = 10;
/// Below this much free disk space, the finding is critical.
const FREE_PERCENT_CRITICAL: u64 = 5;
/// No percentage is reported while this much is free besides twice the nodes' data, which a snapshot and a compaction may need.
const AMPLE_BYTES: u64 = 10 << 30;
/// Certificates that expire within this many days are reported.
const CERTIFICATE_DAYS_MIN: u64 = 14;
const DAY_MS: u64 = 24 * 3600 * 1000;
/// Greater clock skew makes logs hard to correlate and can expire sessions early.
const CLOCKS_APART_MS_MAX: i64 = 1_000;

pub(super) fn check(nodes: &[Node]) -> Vec<Finding> {
    let mut found = disks(nodes);
    found.extend(certificates(nodes));
    found.extend(clocks(nodes));
    found.extend(log_levels(nodes));
    found.extend(versions(nodes));
    found
}

fn processes(nodes: &[Node]) -> impl Iterator<Item = (&Node, &Process)> {
    nodes.iter().filter_map(|node| Some((node, node.status()?.process.as_ref()?)))
}

fn percent(part: u64, whole: u64) -> u64 {
    u64::try_from(u128::from(part) * 100 / u128::from(whole.max(1))).unwrap_or(u64::MAX)
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> String {
    listed(nodes.into_iter().map(Node::name))
}

/// Reports file systems that are low on space or inodes. Nodes that do not identify theirs are assumed to share one
/// if they have the same host and disk size.
fn disks(nodes: &[Node]) -> Vec<Finding> {
    let mut disks: BTreeMap<_, Vec<(&Node, &Process)>> = BTreeMap::new();
    for (node, process) in processes(nodes).filter(|(_, process)| process.disk_size_bytes > 0) {
        disks
            .entry((node.host(), process.disk_size_bytes, process.disk_id))
            .or_default()
            .push((node, process));
    }
    let mut found = Vec::new();
    for ((host, size, _), on_it) in disks {
        let names = names(on_it.iter().map(|(node, _)| *node));
        let remedy = "enlarge the disk or free up space outside the data directories; a node exits when its disk is full, without \
                      losing data";
        let free = on_it.iter().map(|(_, process)| process.disk_free_bytes).min().unwrap_or_default();
        let free_percent = percent(free, size);
        let statuses = || on_it.iter().filter_map(|(node, process)| Some((node.status()?, *process)));
        let usable =
            statuses().map(|(status, process)| usable_bytes(status, process)).min().unwrap_or_default();
        let stored = statuses().map(|(status, _)| status.disk_bytes).fold(0, u64::saturating_add);
        let is_ample = usable >= stored.saturating_mul(2).saturating_add(AMPLE_BYTES);
        if free_percent < FREE_PERCENT_MIN && !is_ample {
            let severity = if free_percent < FREE_PERCENT_CRITICAL { Critical } else { Warning };
            let what = format!("the disk of {names} at {host} has {free_percent} % free");
            let why = format!(
                "{} of {} is free; below {FREE_PERCENT_MIN} % there is little headroom for logs and snapshots",
                ByteSize(free),
                ByteSize(size)
            );
            found.push(Finding::new(severity, "disk", what, why, remedy));
        }
        let files = on_it.iter().filter(|(_, process)| process.files_max > 0);
        let files_percent = files.map(|(_, process)| percent(process.files_free, process.files_max)).min();
        if let Some(percent) = files_percent.filter(|percent| *percent < FILES_FREE_PERCENT_MIN) {
            let what = format!("the file system of {names} at {host} has {percent} % of its inodes free");
            let why = "no file can be created once the inodes run out, regardless of free space";
            let remedy = "enlarge the file system, or remove unneeded files outside the data directories";
            found.push(Finding::new(Warning, "inodes", what, why, remedy));
        }
    }
    found
}

/// Reports the certificates that expire next, in one finding because a cluster's are often issued together.
fn certificates(nodes: &[Node]) -> Option<Finding> {
    let ends = processes(nodes).filter(|(_, process)| process.certificate_ends_ms > 0);
    let days = ends.map(|(node, process)| {
        (process.certificate_ends_ms.saturating_sub(process.clock_ms).div_ceil(DAY_MS), node)
    });
    let days: Vec<(u64, &Node)> = days.filter(|(days, _)| *days <= CERTIFICATE_DAYS_MIN).collect();
    let first = days.iter().map(|(days, _)| *days).min()?;
    let next = names(days.iter().filter(|(days, _)| *days == first).map(|(_, node)| *node));
    let (severity, when) = match first {
        0 => (Critical, "has expired".to_owned()),
        1 => (Warning, "expires within a day".to_owned()),
        days => (Warning, format!("expires within {days} days")),
    };
    let what = format!("a certificate of {next} {when}");
    let why = "after expiry new connections fail, including those between nodes; open ones keep working, so the outage may \
               only appear after a restart";
    let remedy = "replace the certificate and key files; nodes reload them without a restart (docs/operate/SECURITY.md)";
    Some(Finding::new(severity, "certificate", what, why, remedy))
}

fn clocks(nodes: &[Node]) -> Option<Finding> {
    let clocks = nodes.iter().filter_map(|node| Some((node.clock_ahead_ms?, node)));
    let (behind, ahead) = (clocks.clone().min_by_key(|(by, _)| *by)?, clocks.max_by_key(|(by, _)| *by)?);
    let apart_ms = ahead.0 - behind.0;
    (apart_ms > CLOCKS_APART_MS_MAX).then(|| {
        let what = format!(
            "the clock of {} is {:.1} s ahead of that of {}",
            ahead.1.name(),
            apart_ms as f64 / 1e3,
            behind.1.name()
        );
        let why = "data is safe, but logs are hard to correlate and idle client sessions may expire early";
        Finding::new(
            Warning,
            "clocks",
            what,
            why,
            "check that NTP is running and synchronized on these hosts",
        )
        .if_lasting("")
    })
}

fn log_levels(nodes: &[Node]) -> Option<Finding> {
    let is_detailed = |process: &Process| ["debug", "trace"].contains(&process.log_level.as_str());
    let detailed: Vec<&Node> =
        processes(nodes).filter(|(_, process)| is_detailed(process)).map(|(node, _)| node).collect();
    (!detailed.is_empty()).then(|| {
        let log = if detailed.len() == 1 { "logs" } else { "log" };
        let what = format!("{} {log} at debug or trace level", names(detailed));
        let why = "verbose logging slows a node down and fills its disk";
        Finding::new(
            Warning,
            "log_level",
            what,
            why,
            "return to --log-level info when you have finished debugging",
        )
    })
}

fn versions(nodes: &[Node]) -> Option<Finding> {
    let mut versions: BTreeMap<&str, Vec<&Node>> = BTreeMap::new();
    for (node, status) in nodes.iter().filter_map(|node| Some((node, node.status()?))) {
        versions.entry(&status.version).or_default().push(node);
    }
    (versions.len() > 1).then(|| {
        let each = versions.into_iter().map(|(version, nodes)| format!("{version} ({})", names(nodes)));
        let what = format!("the nodes run different versions: {}", listed(each));
        let why = "mixed versions are intended only for the duration of a rolling upgrade";
        Finding::new(Advice, "versions", what, why, "upgrade the remaining nodes one at a time")
    })
}
