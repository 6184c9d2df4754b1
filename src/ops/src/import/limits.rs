//! The key and value size limits that records are checked against before they are sent.

use std::pin::pin;

use eraft_machine::kv::{KEY_BYTES_CEILING, KvLimits, VALUE_BYTES_CEILING};
use eraft_proto::admin::SettingsRequest;

use crate::Connection;
use crate::rpc::{ANSWER_MAX, ask_each};
use crate::text::byte_count;

/// The sizes of a key and a value in bytes, or upper bounds for them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sizes {
    pub key: usize,
    pub value: usize,
}

impl Sizes {
    /// No cluster can be configured to accept more than this.
    pub(super) const CEILING: Self = Self { key: KEY_BYTES_CEILING, value: VALUE_BYTES_CEILING };

    pub(super) fn max(self, other: Self) -> Self {
        Self { key: self.key.max(other.key), value: self.value.max(other.value) }
    }

    /// Describes how these sizes exceed `limits`, if they do.
    pub(super) fn excess(self, limits: Self) -> Option<String> {
        let checks = [("key", self.key, limits.key), ("value", self.value, limits.value)];
        let (what, bytes, limit) = checks.into_iter().find(|(_, bytes, limit)| bytes > limit)?;
        let can_be_raised = what == "value" && bytes <= VALUE_BYTES_CEILING;
        let fix = if can_be_raised { "raise --value-bytes-max on the nodes" } else { "shorten or remove it" };
        Some(format!("the {what} has {bytes} bytes, but at most {limit} are allowed; {fix}"))
    }
}

/// Reads the limits from the nodes that store keys. Returns the lowest, because any of these nodes may become a leader.
pub(super) async fn of_cluster(connection: &Connection) -> Result<Sizes, String> {
    let around = &connection.surroundings;
    // Reading a limit is harmless at a foreign group, which refuses the records.
    let groups = around.clock.within(ANSWER_MAX, pin!(connection.listed_groups())).await;
    let groups = groups.ok_or("the controllers did not respond")?.map_err(|error| error.message)?;
    let controllers = usize::from(connection.is_sharded);
    let nodes = groups.iter().skip(controllers).flat_map(|group| group.nodes().into_values()).collect();
    let cluster_id = connection.expected_name();
    let answers = ask_each(nodes, ANSWER_MAX, around, |mut node| {
        let request = SettingsRequest { cluster_id: cluster_id.clone(), ..SettingsRequest::default() };
        Box::pin(async move { Ok(node.settings(request).await?.into_inner().settings) })
    });
    let defaults = KvLimits::default();
    let (mut limits, mut problem) = (Vec::new(), "no node reports its limits".to_owned());
    for (node, answer) in answers.await {
        match answer {
            Ok(settings) => {
                let setting = settings.into_iter().find(|setting| setting.name == "value-bytes-max");
                limits.extend(setting.and_then(|setting| match setting.value {
                    Some(text) => byte_count(&text).ok(),
                    None => Some(defaults.value_bytes_max),
                }));
            }
            Err(failure) => problem = format!("{node}: {}", failure.message),
        }
    }
    // `eraft serve` has no setting for the key limit.
    limits.into_iter().min().map(|value| Sizes { key: defaults.key_bytes_max, value }).ok_or(problem)
}
