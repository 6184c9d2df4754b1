//! Sends the same seeded requests to etcd 3.5 and to three members, and compares the answers.
//!
//! Each seed starts with empty stores. Without etcd 3.5 on the `PATH`, the first seed is compared with a recording.
//! These variables require etcd 3.5:
//!
//! - `DIFFERENTIAL_REQUESTS`: the number of requests, which is rounded up to whole seeds.
//! - `DIFFERENTIAL_SEED`: the first seed.
//! - `DIFFERENTIAL_RECORD`: replaces the recording, which a change of the generator outdates.

mod client;
mod generator;
mod mask;
mod reference;
mod session;
mod watches;

use std::collections::BTreeMap;
use std::io::Write as _;

use futures_util::StreamExt as _;

use self::generator::{REQUEST_BYTES_MAX, REQUESTS_PER_SEED};
use self::reference::Etcd;
use self::session::Exchange;
use super::cluster::Cluster;

/// Seeds run concurrently, because etcd serves watches of past revisions only every 100 ms.
const CONCURRENT_SEEDS: usize = 4;

fn variable(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name} must be a number, but is {value:?}")))
}

/// Unlike `eprintln!`, this is also shown if the test passes.
fn announce(text: &str) {
    let _ = writeln!(std::io::stderr(), "differential test: {text}");
}

fn flags() -> String {
    format!("--max-request-bytes={REQUEST_BYTES_MAX}")
}

async fn run_on_eraft(seed: u64) -> Vec<Exchange> {
    let mut cluster = Cluster::started(3, &flags()).await;
    let exchanges = session::run(seed, (0..3).map(|member| cluster.client_url(member)).collect()).await;
    for member in 0..3 {
        cluster.stop(member).await;
    }
    exchanges
}

async fn run_on_etcd(seed: u64) -> Vec<Exchange> {
    let etcd = Etcd::start(&flags(), seed).await;
    session::run(seed, vec![etcd.url.clone()]).await
}

/// Describes the first difference. Later requests depend on earlier answers, so they are not comparable.
fn difference(seed: u64, etcd: &[Exchange], eraft: &[Exchange]) -> Option<String> {
    let (index, (theirs, ours)) = etcd.iter().zip(eraft).enumerate().find(|(_, (a, b))| a != b)?;
    let Exchange { call, request, answer } = ours;
    Some(format!(
        "seed {seed}, exchange {index}: {call} {request}\n etcd: {}\neraft: {answer}",
        theirs.answer
    ))
}

/// Returns the exchanges on which both servers agree.
async fn compare(seed: u64) -> Result<Vec<Exchange>, String> {
    let (etcd, eraft) = tokio::join!(run_on_etcd(seed), run_on_eraft(seed));
    let Some(found) = difference(seed, &etcd, &eraft) else { return Ok(etcd) };
    // etcd starts a watch before it stores the watch's options, so the first events can lack `prev_kv`. Only etcd is run again.
    if run_on_etcd(seed).await != eraft {
        return Err(found);
    }
    announce(&format!(
        "etcd answered differently in two runs, and the second agrees with eraft-etcd: {found}"
    ));
    Ok(eraft)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_equal_those_of_etcd() {
    let (requests, first) = (variable("DIFFERENTIAL_REQUESTS"), variable("DIFFERENTIAL_SEED"));
    let records = std::env::var_os("DIFFERENTIAL_RECORD").is_some();
    let Some(version) = reference::installed_version() else {
        assert!(requests.or(first).is_none() && !records, "a live run needs etcd 3.5 on the PATH");
        announce("etcd 3.5 is not on the PATH, so the answers are compared with a recording of it");
        return reference::compare_with_recording(&run_on_eraft(reference::RECORDED_SEED).await);
    };
    if records {
        reference::record(&version, &run_on_etcd(reference::RECORDED_SEED).await);
    }
    let first = first.unwrap_or(reference::RECORDED_SEED);
    let seeds = first..first + requests.unwrap_or(1).div_ceil(REQUESTS_PER_SEED);
    let mut runs = futures_util::stream::iter(seeds.clone()).map(compare).buffered(CONCURRENT_SEEDS);
    let (mut calls, mut failures) = (BTreeMap::<String, u64>::new(), 0);
    while let Some(run) = runs.next().await {
        match run {
            Ok(exchanges) => exchanges.into_iter().for_each(|it| *calls.entry(it.call).or_default() += 1),
            Err(found) => {
                announce(&found);
                failures += 1;
            }
        }
    }
    assert_eq!(failures, 0, "seeds with a difference; repeat one with DIFFERENTIAL_SEED");
    announce(&format!("seeds {seeds:?} agree with etcd {version} on {calls:?}"));
}
