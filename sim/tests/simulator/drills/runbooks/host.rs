//! The process around a node in a sandbox. It reports on the node's machine, and drains the node.

use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use eraft_base::types::NodeId;
use eraft_env::BoxFuture;
use eraft_env::timers::Clock;
use eraft_node::observe::{Event, Observer};
use eraft_node::process::Drain;
use eraft_node::service::Controls;
use eraft_proto::admin::{Process, ProfileReply, Setting, Status};

/// The size of a host's disk, in bytes and in inodes.
pub(super) const DISK_SIZE: u64 = 100 << 20;

/// Changes the status of a node, to simulate a condition of its machine or another version of the product.
pub(super) type Condition = Box<dyn Fn(&mut Status) + Send>;

#[derive(Default)]
pub(super) struct Host {
    pub condition: Mutex<Option<Condition>>,
    /// `None` while the node is starting.
    pub drain: Mutex<Option<Drain>>,
    is_drained: AtomicBool,
}

impl Observer for Host {
    fn observe(&self, _: NodeId, _: &Event<'_>) {}

    fn describe(&self, status: &mut Status) {
        status.process = Some(Process {
            disk_size_bytes: DISK_SIZE,
            disk_free_bytes: DISK_SIZE,
            files_max: DISK_SIZE,
            files_free: DISK_SIZE,
            clock_ms: Clock::default().wall_ms(),
            log_level: "info".to_owned(),
            drained: self.is_drained.load(Ordering::Relaxed),
            ..Process::default()
        });
        if let Some(condition) = &*self.condition.lock() {
            condition(status);
        }
    }
}

/// A host supports only draining. The fault `ops.settings` tests the other controls.
impl Controls for Host {
    fn settings(&self) -> Vec<Setting> {
        vec![Setting { name: "log-level".to_owned(), value: Some("info".to_owned()), ..Setting::default() }]
    }

    fn set(&self, name: &str, _: &str) -> BoxFuture<Result<(), String>> {
        Box::pin(ready(Err(format!("{name} cannot be changed"))))
    }

    fn log_for(&self, _: &str, _: Duration) -> Result<(), String> {
        Err("a simulated node has no log".to_owned())
    }

    fn revert_log(&self) {}

    fn log_level(&self) -> (String, Option<Duration>) {
        ("info".to_owned(), None)
    }

    fn drain(&self, is_drained: bool) -> BoxFuture<Result<bool, String>> {
        let Some(drain) = &*self.drain.lock() else {
            return Box::pin(ready(Err("the node is starting".to_owned())));
        };
        self.is_drained.store(is_drained, Ordering::Relaxed);
        drain(is_drained)
    }

    fn profile(&self, _: u64) -> BoxFuture<ProfileReply> {
        let refused = "a simulated node has no profiler".to_owned();
        Box::pin(ready(ProfileReply { refused, ..ProfileReply::default() }))
    }
}
