//! The pauses of a large snapshot under each kind of client load.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use eraft_proto::raft::snapshot_frame::Content;
use madsim::time::sleep;

use super::bench::{Bench, N2, NEVER_MS, Node, filler};
use crate::drills::{Checked, between, in_case, ms, near, same};

/// With chunks of this size, the first 8 chunks fill the buffers and every 16 further ones are a burst.
const CHUNK_BYTES: usize = 512 << 10;
const WARM_UP: usize = 8;
const BURST: usize = 16;
const BURSTS: usize = 3;
const CHUNKS: usize = WARM_UP + BURSTS * BURST + 3;
/// The sender is this many chunks ahead of the receiver.
const QUEUED: usize = 2;
const REQUEST_EVERY: Duration = ms(2);
/// The error of a pause that is computed from the request rate, which whole requests measure only roughly.
const RATE_ERROR: Duration = ms(170);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Load {
    /// This many reads during each burst.
    Few(u32),
    /// Constant reads, except during the bursts that are marked.
    Reads([bool; BURSTS]),
    /// Constant writes, which would soon fill the log.
    Writes,
}

/// The receiver's view when a chunk arrives.
struct Arrival {
    at: Duration,
    log_bytes: usize,
}

/// The number of the chunk that ends a burst, counted from 0.
fn last_of(burst: usize) -> usize {
    WARM_UP + (burst + 1) * BURST - 1
}

pub(super) async fn pauses(bench: &mut Bench) -> Checked {
    let (load, chunk_time) = match bench.size(0, 7) {
        0 | 1 => (Load::Few(bench.draw.below(6) as u32), ms(2)),
        2 | 3 => (Load::Writes, ms(2)),
        kind => (
            Load::Reads([false, bench.draw.chance(0.7), bench.draw.chance(0.4)]),
            ms(if kind == 4 { 12 } else { 4 }),
        ),
    };
    bench.directory.pairs = (0..CHUNKS).map(|key| (format!("k/{key:03}").into_bytes(), vec![1])).collect();
    let log_bytes_max = if load == Load::Writes { bench.size(5_500, 7_000) } else { 1 << 30 };
    let options = &mut bench.options.replica;
    (options.snapshot_chunk_bytes_max, options.apply_flush_ms, options.log_bytes_max) =
        (1, NEVER_MS, log_bytes_max);
    let node = Arc::new(bench.start_leader().await?);
    node.disk.faults().value_bytes = Some(CHUNK_BYTES);
    let arrivals = receive(&node, load, chunk_time).await?;
    in_case((load, chunk_time), check(&arrivals, load, chunk_time, 2 * log_bytes_max))
}

/// Receives the snapshot, one chunk per `chunk_time`, while clients put `load` on the leader.
async fn receive(node: &Arc<Node>, load: Load, chunk_time: Duration) -> Result<Vec<Arrival>, String> {
    let (mut stream, _) = node.request_snapshot(N2).await?;
    let is_blocked = Arc::new(AtomicBool::new(false));
    if !matches!(load, Load::Few(_)) {
        let (node, is_blocked) = (node.clone(), is_blocked.clone());
        eraft_env::spawn(async move {
            loop {
                sleep(REQUEST_EVERY).await;
                if !is_blocked.load(Ordering::Relaxed) {
                    drop(if load == Load::Writes { node.propose(filler(68)) } else { node.read() });
                }
            }
        });
    }
    stream.want(Bytes::new(), 0);
    let mut arrivals = Vec::new();
    while let Some(Content::Chunk(_)) = stream.next(ms(5_000)).await {
        let chunk = arrivals.len();
        arrivals.push(Arrival { at: node.now(), log_bytes: node.events().core.log_bytes });
        let burst = (0..BURSTS)
            .find(|burst| (last_of(*burst) + 1 - BURST..last_of(*burst) - QUEUED).contains(&chunk));
        match load {
            Load::Few(reads) if burst.is_some() && chunk % BURST == 0 => {
                (0..reads).for_each(|_| drop(node.read()))
            }
            Load::Reads(blocks) => {
                is_blocked.store(burst.is_some_and(|burst| blocks[burst]), Ordering::Relaxed)
            }
            _ => {}
        }
        sleep(chunk_time).await;
    }
    same("the number of chunks", arrivals.len(), CHUNKS).map(|()| arrivals)
}

/// Checks the pauses against the rules in src/node/src/replica/snapshots/throttle.rs.
fn check(arrivals: &[Arrival], load: Load, chunk_time: Duration, log_capacity: usize) -> Checked {
    for (chunk, pair) in arrivals.windows(2).enumerate() {
        if (0..BURSTS).all(|burst| chunk != last_of(burst)) {
            near(&format!("the time after chunk {chunk}"), pair[1].at - pair[0].at, chunk_time)?;
        }
    }
    let (mut begun, mut lost) = (arrivals[WARM_UP - 1 - QUEUED].at, Duration::ZERO);
    for burst in 0..BURSTS {
        let (paused, resumed) = (arrivals[last_of(burst) - QUEUED].at, &arrivals[last_of(burst) + 1]);
        let (took, pause) = (paused - std::mem::replace(&mut begun, resumed.at), resumed.at - paused);
        let what = format!("the pause after burst {burst}");
        match load {
            Load::Few(reads) => near(&what, pause, (reads * ms(20)).max((QUEUED as u32 + 1) * chunk_time))?,
            // Clients lose a twentieth of their time. The first pause only measures their rate.
            Load::Reads(blocks) => {
                lost += if blocks[burst] { took } else { Duration::ZERO };
                let round = 20 * lost / burst.max(1) as u32;
                let limited = |round: Duration| {
                    round.saturating_sub(took).max(2 * took.max(ms(100))).min(ms(1_600) - took)
                };
                between(
                    &what,
                    pause,
                    limited(round.saturating_sub(RATE_ERROR)),
                    limited(round + RATE_ERROR),
                )?;
            }
            // The pause ends when the log has used the same fraction of its capacity as the snapshot has sent.
            Load::Writes => {
                let capacity = log_capacity - arrivals[0].log_bytes;
                let expected = arrivals[0].log_bytes + capacity * (last_of(burst) + 1) / CHUNKS;
                if resumed.log_bytes.abs_diff(expected) > 600 {
                    return Err(format!(
                        "{what} ends with a log of {} bytes instead of {expected}",
                        resumed.log_bytes
                    ));
                }
            }
        }
    }
    Ok(())
}
