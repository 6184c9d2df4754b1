//! Restores a backup into a new single-node cluster, to find out what the backup contains.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use eraft_base::types::NodeId;
use eraft_client::store::{Op, Transaction};
use eraft_client::{Client, ClientOptions, Store};
use eraft_env::Env;
use eraft_env::buggify::Buggify;
use eraft_env::link::Party;
use eraft_env::random::Draw;
use eraft_machine::kv::USER_PREFIX;
use eraft_node::observe::{Event, Observer};
use eraft_node::replica::{Identity, Service};
use eraft_ops::ConnectionExt as _;
use eraft_ops::backup::{Restore, RestoreOptions};
use eraft_ops::{Cluster, Connection, ErrorKind, Reporter};
use eraft_sim_cluster::buggify::ParkingOnly;
use eraft_sim_oracles::observer::transactions::Applied;
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::VERSION_RISES;
use eraft_sim_pure::statement;
use eraft_storage::memory::MemoryVolume;
use madsim::time::sleep;
use parking_lot::Mutex;

use super::Admin;
use super::journal::{Pairs, Stored};
use super::partial_restore::{self, Backup, Destination, Writes};
use super::{OPERATOR, ensure, while_operator};

/// The name of the new cluster.
const CLUSTER: &str = "restored";

/// The number of keys that a second restore into it is checked on.
const CHECKED_KEYS: usize = 4;

impl Admin {
    /// Returns the keys of a cluster into which the backup at `path` has been restored. Then restores a part of its `known` latest file
    /// into the same cluster.
    pub(super) async fn restored(
        &self,
        path: &Path,
        known: &Backup<'_>,
        draw: &mut Draw,
    ) -> Result<Pairs, Statement> {
        let has_versions = self.world.plans(ActionKind::ClientTransactions);
        let highest = has_versions.then(|| self.world.watcher.applied(Applied::highest_version));
        self.restored_above(highest, path, Some(known), draw).await
    }

    /// Restores the run's first backup, after the cluster has been through all faults and has issued one more version.
    pub(super) async fn restore_first_backup(&self, draw: &mut Draw) -> Result<(), Statement> {
        let path = self.backups.first();
        if !path.exists() {
            return Ok(());
        }
        let store = Store::from(self.connect_to_cluster().client(None));
        // A full group or one of an earlier release refuses this write.
        let Ok(version) = next_version(&store).await else { return Ok(()) };
        self.restored_above(Some(version), &path, None, draw).await.map(drop)
    }

    /// Like [`Self::restored`], and checks that the new cluster's versions are above `highest`.
    async fn restored_above(
        &self,
        highest: Option<u64>,
        path: &Path,
        known: Option<&Backup<'_>>,
        draw: &mut Draw,
    ) -> Result<Pairs, Statement> {
        let identity = Identity {
            cluster_id: CLUSTER.to_owned(),
            service: Service::Kv,
            id: NodeId(1),
            nodes: Default::default(),
        };
        let contents = Arc::new(Contents::default());
        let node = self.start_isolated(identity, || Arc::new(MemoryVolume::default()), contents.clone());
        let nodes =
            Cluster::numbered([(NodeId(1), node.address.to_string())].into()).expect("it is an address");
        // Nothing else lets a batch overtake an earlier one, because the new cluster has no faults.
        let buggify = Buggify::new(Arc::new(ParkingOnly(self.world.points.clone())), Party::Client(OPERATOR));
        let mut connection = Connection::group(nodes, Env { buggify, ..self.isolated_surroundings() });
        connection.set_mutants(self.world.mutants);
        let writes = &|| contents.writes.load(Ordering::Relaxed);
        let result = restore(path, &connection, writes, draw).await;
        let mut result = result.map(|()| contents.pairs.lock().clone());
        if result.is_ok()
            && let Some(highest) = highest
        {
            self.check_restored_versions(node.address, highest).await;
        }
        if let (Ok(_), Some(backup)) = (&result, known.filter(|_| draw.chance(0.6))) {
            let mut keys = Vec::from_iter(backup.pairs.keys().cloned());
            draw.shuffle(&mut keys);
            keys.sort_by_key(|key| backup.pairs[key].ttl_ms() == 0);
            keys.truncate(CHECKED_KEYS);
            keys.push("new".into());
            let destination =
                Destination { connection, keys, shard_of: &|_| None, spares_others: false, writes };
            let violation = self.restore_partly(backup, &destination, draw).await;
            result = violation
                .unwrap_or_else(|error| Some(format!("a second restore fails: {error}").into()))
                .map_or(result, Err);
        }
        self.world.handle.kill(node.machine);
        result
    }

    /// version.rises: the restored cluster at `address` does not reuse versions, not even those of writes that its backup lacks.
    async fn check_restored_versions(&self, address: SocketAddr, highest: u64) {
        sleep(Duration::from_millis(1)).await;
        let options = ClientOptions {
            cluster_id: CLUSTER.to_owned(),
            ..ClientOptions::new([(NodeId(1), address)].into())
        };
        let store = Store::from(Client::new(options, self.isolated_surroundings(), None));
        let wrong = match next_version(&store).await {
            Ok(version) if version > highest => None,
            Ok(version) => Some(statement!(
                "the first write to the new cluster gets version {actual}, although the original cluster has already \
                 issued version {highest}; a restore must not reuse versions",
                actual = version
            )),
            Err(error) => Some(statement!("the first write to the new cluster fails: {error}")),
        };
        self.world.verify(
            VERSION_RISES,
            wrong.map(|what| while_operator("restores a backup into a new cluster", what)),
        );
    }
}

/// Writes a key, and returns its version.
async fn next_version(store: &Store) -> Result<u64, eraft_client::Error> {
    let mut written = store.transact(Transaction::new().then(Op::put("b/probe", ""))).await?;
    Ok(written.results.pop().flatten().map_or(0, |item| item.version))
}

async fn restore(
    path: &Path,
    connection: &Connection,
    writes: Writes<'_>,
    draw: &mut Draw,
) -> Result<(), Statement> {
    let (reporter, mut fresh) = (Reporter::default(), RestoreOptions::default());
    // The new cluster then shows the exact time that each key has in the backup, even if that time has run out since.
    fresh.deadlines = eraft_ops::loader::Deadlines::Restart;
    let restored = partial_restore::run(connection, path, &fresh, writes, draw).await?;
    restored.map_err(|error| format!("the backup cannot be restored: {error}"))?;
    let again = Restore::prepare(connection, path, &fresh, &reporter).await.err().map(|error| error.kind);
    let is_empty = connection.client(None).scan("".into(), None, 1).await.into_result()?.pairs.is_empty();
    ensure(is_empty || again == Some(ErrorKind::Refused), || {
        "a restore accepted a cluster that has keys".to_owned()
    })
}

/// Tracks the user keys of the new cluster.
#[derive(Default)]
struct Contents {
    pairs: Mutex<Pairs>,
    writes: AtomicUsize,
}

impl Observer for Contents {
    fn observe(&self, _: NodeId, event: &Event<'_>) {
        let Event::Applied { batch, .. } = event else { return };
        let mut pairs = self.pairs.lock();
        for (key, value) in &batch.writes {
            // A restore deletes nothing, but its keys may expire before it ends.
            if let (Some(key), Some(value)) = (key.strip_prefix(USER_PREFIX), value) {
                self.writes.fetch_add(1, Ordering::Relaxed);
                pairs.insert(Bytes::copy_from_slice(key), Stored::in_batch(batch, key, value));
            }
        }
    }
}
