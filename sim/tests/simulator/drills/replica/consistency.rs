//! Consistency checks, with peers that report any checksum.

use bytes::Bytes;
use eraft_base::types::Index;
use eraft_machine::StateDigest;
use eraft_node::replica::Decision;
use eraft_proto::raft::Sum;
use eraft_raft::{Body, Payload};
use madsim::time::sleep;

use super::bench::{Bench, Image, N1, N2, N3, Node, content_of, filler};
use crate::drills::rig::{Kind, settle};
use crate::drills::{Checked, between, in_case, mentions, ms, same};

/// The command of the entry at which replicas are compared.
const MARKER: Bytes = Bytes::from_static(b"\0eraft: compare the replicas here");
const ELECTION_MS: u64 = 100;
const RANDOM_CASES: usize = 8;

/// What a member reports about its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Report {
    Correct,
    OtherHash,
    OtherSize,
    Corrupt,
    Computing,
    EarlierCheck,
    Unreachable,
}

impl Report {
    fn sum(self, index: u64, StateDigest { hash, keys, bytes }: StateDigest) -> Option<Sum> {
        let correct = Sum { index, hash, keys, bytes, ..Sum::default() };
        Some(match self {
            Self::Correct => correct,
            Self::OtherHash => Sum { hash: !hash, ..correct },
            Self::OtherSize => Sum { bytes: bytes + 1, ..correct },
            Self::Corrupt => Sum { damaged: true, ..correct },
            Self::Computing => Sum { index, under_way: true, ..Sum::default() },
            Self::EarlierCheck => Sum { index: index - 1, hash: !hash, ..correct },
            Self::Unreachable => return None,
        })
    }

    fn is_intact(self) -> bool {
        matches!(self, Self::Correct | Self::OtherHash | Self::OtherSize)
    }
}

/// The leader announces the checksum of a majority, and rebuilds its own state only if that differs.
pub(super) async fn leader(bench: &mut Bench) -> Checked {
    use Report::*;
    bench.set_election_ms(ELECTION_MS);
    let mut cases =
        vec![[Correct, Correct, OtherHash], [Corrupt, Correct, Correct], [Correct, OtherHash, Unreachable]];
    let reports = [Correct, OtherHash, OtherSize, Corrupt, Computing, EarlierCheck, Unreachable];
    for _ in 0..RANDOM_CASES {
        // The leader needs one peer for its quorum.
        let (own, second, third) = (bench.size(0, 2), bench.size(0, 5), bench.size(0, 6));
        cases.push([if own == 0 { Corrupt } else { Correct }, reports[second], reports[third]]);
    }
    for case in cases {
        in_case(case, compare(bench, case).await)?;
    }

    bench.set_voters(1);
    bench.directory.is_corrupt = true;
    let node = bench.start_leader().await?;
    node.handle.compare(node.deadline()).await;
    sleep(2 * node.heartbeat).await;
    mentions(
        "the notice of a single node",
        &node.status().await?.notice,
        ": the state of n1 is corrupt",
        true,
    )
}

async fn compare(bench: &mut Bench, reports: [Report; 3]) -> Checked {
    bench.directory.is_corrupt = reports[0] == Report::Corrupt;
    let (node, content) = (bench.start_leader().await?, content_of(&bench.directory.pairs));
    same("the checksum before any check", node.status().await?.compared, None)?;
    let index = node.last() + 1;
    same(
        "the start of the check",
        node.handle.compare(node.deadline()).await,
        Decision::Done((), Index(index)),
    )?;
    for (peer, report) in [(N2, reports[1]), (N3, reports[2])] {
        node.peers.script(peer, |script| {
            script.condition.sum = report.sum(index, content);
            script.set_silent(report == Report::Unreachable);
        });
    }
    let unreachable_after = ms(if reports[2] == Report::Unreachable { 2 * ELECTION_MS } else { 0 });
    sleep(unreachable_after + 3 * node.heartbeat + ms(10)).await;

    let is_shared = |report: &&Report| reports.iter().filter(|other| other == report).count() > 1;
    let majority = reports.iter().filter(|report| report.is_intact()).find(is_shared).copied();
    let status = node.status().await?;
    let compared = status.compared.unwrap_or_default();
    if majority.is_some_and(|majority| majority != reports[0]) {
        return check_rebuilt(bench, &node, index, " rebuilding").await;
    }
    same("the number of rebuilds", node.events().opened.len() - 1, 0)?;
    let flags = (compared.index, compared.under_way, compared.given_up, compared.damaged, compared.awaited);
    let expected = (index, false, false, bench.directory.is_corrupt, reports.contains(&Report::Computing));
    same("the index and the flags under_way, given_up, damaged and awaited", flags, expected)?;
    let condition = node.peers.condition_at(N2);
    same("the announced checksum", condition.agreed, majority.and_then(|report| report.sum(index, content)))?;
    if !bench.directory.is_corrupt {
        same("the checksum for the peers", condition.sum, Report::Correct.sum(index, content))?;
        same(
            "the checksum in the status",
            StateDigest { hash: compared.hash, keys: compared.keys, bytes: compared.bytes },
            content,
        )?;
    }

    let has_reported = |report: Report| report.is_intact() || report == Report::Corrupt;
    let is_waiting = reports.iter().any(|report| matches!(report, Report::Computing | Report::EarlierCheck));
    let is_undecided = majority.is_none() && !is_waiting;
    let is_repaired =
        |report: Report| majority.is_some_and(|majority| has_reported(report) && report != majority);
    mentions("the notice", &status.notice, "no replica is repaired", is_undecided)?;
    mentions("the notice", &status.notice, "is corrupt", is_undecided && reports.contains(&Report::Corrupt))?;
    mentions("the notice", &status.notice, "being replaced", reports.into_iter().any(is_repaired))?;
    for (id, report) in [N1, N2, N3].into_iter().zip(reports) {
        let is_named = is_repaired(report) || (is_undecided && has_reported(report));
        mentions("the notice", &status.notice, &id.to_string(), is_named)?;
    }
    if is_undecided && reports.contains(&Report::Corrupt) {
        let corrupt = [N1, N2, N3].into_iter().zip(reports).filter(|(_, report)| *report == Report::Corrupt);
        let names: Vec<String> = corrupt.map(|(id, _)| id.to_string()).collect();
        mentions("the notice", &status.notice, &format!("state of {} is corrupt", names.join(", ")), true)?;
    }
    node.follow().await?;
    let status = node.status().await?;
    same(
        "the notice and awaited on a former leader",
        (&status.notice[..], status.compared.unwrap_or_default().awaited),
        ("", false),
    )
}

/// Checks that the node has discarded its state once, after the check at `index`. `trust` is the end of the state pointer.
async fn check_rebuilt(bench: &Bench, node: &Node, index: u64, trust: &str) -> Checked {
    let next = bench.directory.number + 1;
    // A repair keeps only an intact state.
    let stores = if bench.directory.is_corrupt { vec![next] } else { vec![next - 1, next] };
    same("the number of rebuilds", node.events().opened.len() - 1, 1)?;
    same(
        "the pointer and the stores",
        (node.disk.pointer(), node.disk.state_stores()),
        (format!("state.{next}{trust}"), stores),
    )?;
    check_discarded(node, index).await
}

async fn check_discarded(node: &Node, index: u64) -> Checked {
    let status = node.status().await?;
    let flags = status.compared.map(|own| (own.index, own.given_up, own.damaged, own.under_way));
    same("the index and the flags given_up, damaged and under_way", flags, Some((index, true, true, false)))?;
    mentions("the notice", &status.notice, &format!("entry {index}: this node's state differed"), true)
}

async fn announce(node: &Node, agreed: Option<Sum>) {
    node.peers.script(N2, |script| script.condition.agreed = agreed);
    node.send_heartbeat().await;
}

/// A follower reads its state slowly, and rebuilds it only if its leader announces another checksum for the same entry.
pub(super) async fn follower(bench: &mut Bench) -> Checked {
    let content = content_of(&bench.directory.pairs);
    let node = bench.start_follower().await?;
    let (read_time, index) = (ms(bench.draw.between(8, 12)), node.last() + 1);
    node.disk.faults().read_time = read_time;
    let begun = node.now();
    node.commit(vec![MARKER]).await;
    // Reading takes a quarter of the time.
    let done_at = begun + 4 * (node.now() - begun - ms(1));
    node.disk.faults().read_time = ms(0);
    node.commit(vec![MARKER]).await;
    announce(&node, Report::Correct.sum(index, content)).await;
    node.sleep_until(done_at - ms(3)).await;
    let progress =
        async || Ok::<_, String>(node.status().await?.compared.map(|own| (own.index, own.under_way)));
    same("the check during its pause", progress().await?, Some((index, true)))?;
    sleep(ms(6)).await;
    same("the check after its pause", progress().await?, Some((index, false)))?;
    announce(&node, Report::EarlierCheck.sum(index, content)).await;
    node.peers.script(N3, |script| script.condition.agreed = Report::OtherHash.sum(index, content));
    node.peers.report(N3, None);
    settle().await;
    same("the rebuilds without a reason", node.events().opened.len() - 1, 0)?;

    // A snapshot that is arriving replaces the state anyway.
    let image = Image::new(bench, index + 10);
    let (stream, _) = node.offer(&image).await;
    announce(&node, Report::OtherHash.sum(index, content)).await;
    same("whether the snapshot is installed", stream.finish(&image, 0).await, true)?;
    same("the rebuilds during a snapshot", node.events().opened.len() - 1, 0)?;
    check_discarded(&node, index).await?;

    // The checksum of a state that a snapshot has replaced is obsolete.
    let node = bench.start_follower().await?;
    node.disk.faults().read_time = read_time;
    node.commit(vec![MARKER]).await;
    node.disk.faults().read_time = ms(0);
    same("whether the snapshot is installed", node.offer(&image).await.0.finish(&image, 0).await, true)?;
    sleep(10 * read_time).await;
    same("the checksum after a snapshot", node.status().await?.compared, None)?;

    // A state that differs without being corrupt may come from wrong entries, so even a complete log must not rebuild it.
    bench.directory.complete_log();
    let node = bench.start_follower().await?;
    node.commit(vec![MARKER]).await;
    announce(&node, Report::OtherHash.sum(index, content)).await;
    sleep(ms(5)).await;
    same("the applied index without a snapshot", node.status().await?.applied, 0)?;
    check_rebuilt(bench, &node, index, " rebuilding").await?;

    // The announcement may arrive before the node has its own checksum. The rebuild of a corrupt state applies the marker again.
    bench.directory.is_corrupt = true;
    let node = bench.start_follower().await?;
    announce(&node, Report::OtherHash.sum(index, content)).await;
    node.commit(vec![MARKER]).await;
    sleep(ms(5)).await;
    node.commit(Vec::new()).await;
    announce(&node, Report::OtherSize.sum(index, content)).await;
    sleep(ms(5)).await;
    same("the applied index after the rebuild", node.status().await?.applied, index)?;
    check_rebuilt(bench, &node, index, "").await?;
    rebuild_during_writes(bench, &node, &image).await
}

/// A rebuild waits until the whole log is durable. Afterwards, the node acknowledges entries and installs snapshots as usual.
async fn rebuild_during_writes(bench: &Bench, node: &Node, image: &Image) -> Checked {
    node.commit(vec![MARKER]).await;
    sleep(ms(5)).await;
    let index = node.last();
    node.peers.take_bodies(N2);
    let acknowledged = || {
        let matched = |body| if let Body::AppendAccepted { matched } = body { Some(matched.0) } else { None };
        node.peers.take_bodies(N2).into_iter().filter_map(matched).collect::<Vec<_>>()
    };
    node.disk.hold(Kind::Log);
    for _ in 0..2 {
        node.append(vec![filler(1)], 0).await;
    }
    announce(node, Report::OtherHash.sum(index, StateDigest::default())).await;
    same("the rebuilds before the log is durable", node.events().opened.len() - 1, 1)?;
    node.disk.release(Kind::Log);
    settle().await;
    same(
        "the rebuilds and acknowledgements afterwards",
        (node.events().opened.len() - 1, acknowledged()),
        (2, vec![index + 1, index + 2]),
    )?;
    node.disk.hold(Kind::Log);
    node.append(vec![filler(1)], 0).await;
    same("the acknowledgements before the next write", acknowledged(), Vec::new())?;
    node.disk.release(Kind::Log);
    same("whether a snapshot is installed", node.offer(image).await.0.finish(image, 0).await, true)?;
    // The second rebuild has replaced an intact state.
    let kept = bench.directory.number + 1;
    same("the stores", node.disk.state_stores(), vec![kept, kept + 2])
}

/// A leader starts a check after each interval, and a follower never does.
pub(super) async fn periodic(bench: &mut Bench) -> Checked {
    let interval_ms = bench.draw.between(120, 200);
    bench.options.replica.compare_every_ms = interval_ms;
    let node = bench.start_leader().await?;
    let mut times = vec![node.now()];
    sleep(3 * (ms(interval_ms) + 2 * node.heartbeat)).await;
    let is_marker = |body: &Body| matches!(body, Body::Append { entries, .. } if entries.iter().any(|entry| entry.payload == Payload::Command(MARKER)));
    let batches = node.peers.take_received(N2);
    times.extend(batches.iter().filter(|batch| batch.bodies.iter().any(is_marker)).map(|batch| batch.at));
    same("whether there were three checks", times.len() > 3, true)?;
    times.windows(2).try_for_each(|pair| {
        between(
            "the time between two checks",
            pair[1] - pair[0],
            ms(interval_ms),
            ms(interval_ms) + 2 * node.heartbeat,
        )
    })
}
