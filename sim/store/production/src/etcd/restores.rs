//! Three members that are saved and restored again and again, with correct clocks.
//!
//! A restore loses writes, so the model of the other scenario does not apply. Instead, each put must get a higher revision than all
//! that were acknowledged before it, and the last cluster must have the keys of its snapshot.

use std::collections::BTreeMap;
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use eraft_base::mutants::Mutants;
use eraft_env::link::Link;
use eraft_etcd::proto::pb::{self, kv_client::KvClient, maintenance_client::MaintenanceClient};
use eraft_etcd::server::{self, RestoreOptions, Server};
use eraft_testbed::{
    Call, Client, Error, Node, NodeId, RequestId, Rng, Sim, Test, Workload, always, oracles, sometimes,
};
use futures_util::TryStreamExt as _;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::operations::everything;
use super::{CLIENT_PORT, host};
use crate::{callers, lock, setup};

const POLL: Duration = Duration::from_millis(50);
const REQUEST_MAX: Duration = Duration::from_secs(1);

/// What the operator knows.
#[derive(Default)]
struct Incident {
    saved: Option<Vec<u8>>,
    /// The snapshots that have been restored, in order. Their number is the cluster's generation.
    restored: Vec<Vec<u8>>,
    /// The generation for which each host has stopped its previous member.
    reached: BTreeMap<NodeId, usize>,
    restored_keys: usize,
    highest_revision: i64,
}

static INCIDENT: LazyLock<Mutex<Incident>> = LazyLock::new(Mutex::default);

fn generation() -> usize {
    lock(&INCIDENT).restored.len()
}

/// What follows a successful put.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Sequel {
    Nothing,
    Save,
    Restore,
}

impl Workload for Sequel {
    type Op = Self;
    type Ret = ();

    fn generate(rng: &mut Rng, _: RequestId) -> Option<Self> {
        Some(rng.pick(&[Self::Nothing, Self::Save, Self::Restore, Self::Restore]))
    }
}

pub fn test(name: &str, mutants: Mutants) -> Test {
    Sim::tokio(name)
        .setup(move || setup::process(mutants))
        .nodes(3, serve)
        .clients(1, async |client: Client<Sequel>| client.run(perform).await)
        .fault_phase(Duration::from_secs(8))
        .operations(80)
        .timeout(Duration::from_secs(8))
        .faults(["node.*", "net.*", "disk.*"])
        .check(oracles::recovers_within(Duration::from_secs(6)))
        .into()
}

async fn serve(node: Node) -> Result<(), Error> {
    host::report_through(&node);
    loop {
        let own = generation();
        lock(&INCIDENT).reached.insert(node.id(), own);
        // The manual has all old members stop first.
        if lock(&INCIDENT).reached.values().any(|other| *other < own) {
            sleep(POLL).await;
            continue;
        }
        let directory = node.data_dir().join(own.to_string());
        let is_restored = ["seed", "member.json"].iter().any(|file| directory.join(file).exists());
        if own > 0 && !is_restored {
            let snapshot = lock(&INCIDENT).restored[own - 1].clone();
            let file = node.data_dir().join("snapshot");
            std::fs::write(&file, snapshot)?;
            // A fault may have separated the member from its leader while it saved the snapshot.
            let options = RestoreOptions { allows_stale: true, ..RestoreOptions::default() };
            let keys = server::restore(&file, &directory, options, None)?;
            lock(&INCIDENT).restored_keys = keys;
        }
        let server =
            Server::start(host::config(&node, false, &format!("--data-dir {}", directory.display()))?)
                .await?;
        let superseded = async {
            while generation() == own {
                sleep(POLL).await;
            }
        };
        server.run_until(superseded).await?;
    }
}

async fn perform(call: Call<Sequel>) -> Result<(), Error> {
    let began_in = generation();
    let channel =
        timeout(REQUEST_MAX, callers::channel(&Link, &format!("n{}:{CLIENT_PORT}", call.node))).await??;
    let mut kv = KvClient::new(channel.clone());
    let known = lock(&INCIDENT).highest_revision;
    let put = kv.put(pb::PutRequest { key: call.id.to_string().into(), ..Default::default() });
    let revision = timeout(REQUEST_MAX, put).await??.get_ref().header.unwrap_or_default().revision;
    if revision <= known {
        host::violate((
            "revisions",
            format!("a put gets revision {revision} after {known} was acknowledged"),
        ));
    }
    let highest = lock(&INCIDENT).highest_revision.max(revision);
    lock(&INCIDENT).highest_revision = highest;
    match call.op {
        _ if call.is_final => {
            let (key, range_end) = everything();
            let kvs =
                kv.range(pb::RangeRequest { key, range_end, ..Default::default() }).await?.into_inner().kvs;
            // Each put of this cluster has added one key, and the restore has left a gap below their revisions.
            let restored = kvs.iter().filter(|kv| kv.mod_revision < revision - kvs.len() as i64).count();
            let expected = lock(&INCIDENT).restored_keys;
            always!(restored == expected, "a restored etcd cluster has the keys of its snapshot");
            sometimes!(began_in > 2, "an etcd cluster is restored three times");
        }
        Sequel::Save => {
            let blobs = MaintenanceClient::new(channel).snapshot(pb::SnapshotRequest {}).await?.into_inner();
            let snapshot = blobs.map_ok(|response| response.blob.to_vec()).try_concat().await?;
            lock(&INCIDENT).saved = Some(snapshot);
        }
        Sequel::Restore if generation() == began_in => {
            let Incident { saved, restored, .. } = &mut *lock(&INCIDENT);
            restored.extend(saved.clone());
        }
        Sequel::Restore | Sequel::Nothing => {}
    }
    Ok(())
}
