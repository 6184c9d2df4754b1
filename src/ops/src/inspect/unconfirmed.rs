//! Diagnoses the members of a shard group that serve no keys after a restart, because their config is not confirmed or is outdated.

use eraft_proto::admin::Status;
use eraft_proto::admin::notice::Cause;

use super::finding::Finding;
use super::finding::Severity::{Critical, Warning};
use super::groups::RaftGroup;

fn notice(status: &Status) -> Option<&str> {
    status
        .notices
        .iter()
        .find(|notice| notice.cause() == Cause::Unconfirmed)
        .map(|notice| notice.text.as_str())
}

pub(super) fn check(group: &RaftGroup<'_>) -> Option<Finding> {
    let waiting: Vec<u64> =
        group.answers().filter(|(_, it)| it.unconfirmed).map(|(node, _)| node.id).collect();
    let finding = if let Some(why) = group.leader().filter(|leader| !leader.unconfirmed).and_then(notice) {
        let what = format!("{} serves no keys, because its shard config is outdated", group.name());
        let remedy = "start the controllers; see docs/operate/RECOVERY.md#the-disks-of-a-whole-group-are-old";
        Finding::new(Critical, "unconfirmed", what, why, remedy)
    } else if waiting.is_empty() {
        return None;
    } else {
        let (severity, subject) = match group.answers().all(|(_, status)| status.unconfirmed) {
            true => (Critical, group.name()),
            false => (Warning, group.of(&waiting)),
        };
        let what = format!("the controllers have not confirmed the shard config of {subject}");
        let why = "a node serves no keys after a restart until the controllers or a member that kept running rule out that its group \
                   was restored from older disks";
        let remedy = "start the controllers, or correct --ctrlers. If that is impossible, the command below lets the group serve without \
                      them. On older disks, the group then loses the writes to shards that it has handed over; see \
                      docs/operate/TROUBLESHOOTING.md#a-restarted-group-waits-for-the-controllers";
        Finding::new(severity, "unconfirmed", what, why, remedy).command(group.member(&["confirm"]))
    };
    Some(finding.if_lasting(group.name()))
}
