//! The fault `ops.runbook`: an operator works through one procedure of the manual, including the mistakes that the product
//! must reject.
//!
//! A runbook runs on clusters of its own (`sandbox.rs`), which the run's clients and faults do not reach. It creates every
//! failure itself, so the oracle admin.runbook knows the exact result of each step: the members, keys and files afterwards,
//! the kind of an error, and the complete list of findings of `inspect`.

mod announce;
mod backup_files;
mod backup_origin;
mod backup_streams;
mod diagnosis;
mod endpoints;
mod expect;
mod forged;
mod group;
mod host;
mod leadership;
mod load;
mod lost_group;
mod members;
mod network;
mod rebalance;
mod recovery;
mod sandbox;
mod sharded;
mod stub;

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use madsim::task::JoinHandle;

use super::Order;
use crate::scenario::oracles::ADMIN_RUNBOOK;
use crate::world::World;
use expect::Checked;
use sandbox::Sandbox;

type Runbook = fn(&Sandbox) -> LocalBoxFuture<'_, Checked>;

/// Consecutive seeds take these in turn.
const RUNBOOKS: [(&str, Runbook); 18] = [
    ("bootstrap", |sandbox| Box::pin(members::bootstrap(sandbox))),
    ("change members", |sandbox| Box::pin(members::change(sandbox))),
    ("replace disks", |sandbox| Box::pin(members::repair(sandbox))),
    ("publish addresses", |sandbox| Box::pin(announce::run(sandbox))),
    ("lost disks", |sandbox| Box::pin(lost_group::empty_disk(sandbox))),
    ("transfer and drain", |sandbox| Box::pin(leadership::run(sandbox))),
    ("inspect a group", |sandbox| Box::pin(diagnosis::of_group(sandbox))),
    ("inspect shards", |sandbox| Box::pin(diagnosis::of_shards(sandbox))),
    ("forced recovery", |sandbox| Box::pin(recovery::run(sandbox))),
    ("old disks", |sandbox| Box::pin(lost_group::old_disk(sandbox))),
    ("backup files", |sandbox| Box::pin(backup_files::run(sandbox))),
    ("backup streams", |sandbox| Box::pin(backup_streams::run(sandbox))),
    ("backup of long keys", |sandbox| Box::pin(backup_streams::long_keys(sandbox))),
    ("backups of several clusters", |sandbox| Box::pin(backup_origin::of_groups(sandbox))),
    ("sharded backup", |sandbox| Box::pin(backup_origin::of_shards(sandbox))),
    ("reused group ID", |sandbox| Box::pin(lost_group::reused_id(sandbox))),
    ("endpoints", |sandbox| Box::pin(endpoints::run(sandbox))),
    ("bulk load and rebalancing", |sandbox| {
        Box::pin(async {
            load::run(sandbox).await?;
            rebalance::run(sandbox).await
        })
    }),
];

impl World {
    pub(super) async fn follow_runbook(self: Arc<Self>, order: Order) -> bool {
        self.spawn_runbook(order).await.is_ok()
    }

    /// Runbooks share their clusters between concurrent steps, so they run in a task that need not be `Send`.
    fn spawn_runbook(self: Arc<Self>, order: Order) -> JoinHandle<()> {
        madsim::task::spawn_local(async move {
            let serial = self.admin.serial();
            let (name, runbook) =
                RUNBOOKS[(self.seed.wrapping_add(serial - 1) % RUNBOOKS.len() as u64) as usize];
            self.watcher.note("world", "runbook", name);
            let sandbox = Sandbox::new(self.clone(), order.draw, serial);
            let failure = runbook(&sandbox).await.err();
            sandbox.close();
            let failure =
                failure.map(|why| self.admin.backups.anonymized(&format!("runbook \"{name}\": {why}")));
            self.check(ADMIN_RUNBOOK, failure);
        })
    }
}
