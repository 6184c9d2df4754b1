//! The state of the machines' services.

use std::sync::Arc;

use super::changes::ChangeLogs;
use super::records::RecordBytes;
use super::shardkv::LiveMigration;
use super::txn;
use crate::service::pipeline::requests::Pipeline;
use eraft_client::Client;

/// The pipeline of a node. Each service adds the methods that answer its requests.
pub(crate) type NodePipeline = Pipeline<MachineServices>;

#[derive(Clone, Default)]
pub(crate) struct MachineServices {
    /// The addresses of the controllers that the group follows, if there are any.
    pub ctrlers: Arc<[String]>,
    /// A client of these controllers, which verify both sides of a migration.
    pub ctrlers_client: Option<Arc<Client>>,
    pub records: Arc<RecordBytes>,
    /// `None` unless the logs observe the replica.
    pub change_logs: Option<Arc<ChangeLogs>>,
    pub monitor: Arc<txn::Monitor>,
    /// Shared with the node's migration worker.
    pub live_migration: Arc<LiveMigration>,
}
