//! Explains to clients and operators why a shard node serves no keys after its start.

use eraft_machine::shardkv::Wait;

/// Describes the `wait` of the node at `address`.
pub(super) fn explain(wait: Wait, address: &str) -> String {
    match wait {
        Wait::Confirmation => format!(
            "this node has restarted, and serves no keys until the controllers or a member that kept running confirm its shard \
             config; start the controllers. If they cannot be started and the group's disks are its latest ones, run `eraft member \
             confirm --cluster {address}`"
        ),
        Wait::Config(config) => format!(
            "this node serves no keys until it has applied shard config {config}, which its group has reached before. If this \
             persists, the group runs on older disks; start it on its latest ones, or let it fetch that config from the controllers. \
             `eraft member confirm --cluster {address}` allows only a backup"
        ),
    }
}
