//! Delivers the progress and the warnings of a running operation to its caller.

use std::sync::Arc;

/// A notification from a running operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event<'a> {
    /// A problem or a risk that does not stop the operation. The text may contain control characters.
    Warning(&'a str),
    /// Describes what a membership change is waiting for. Sent at most every two seconds.
    Waiting(&'a str),
    /// A stage has started or advanced. This may be sent once per key.
    Progress(Progress),
    /// A stage has ended, successfully or not.
    Finished(Stage),
}

/// A part of an operation that processes keys one by one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// Copying keys from the cluster to a backup file.
    Saving,
    /// Checking the contents of a backup against its checksums.
    Verifying,
    /// Writing the keys of a backup to the cluster.
    Restoring,
    /// Reading the keys of an import.
    Importing,
}

/// The counters of a [`Stage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// The stage that the counters belong to.
    pub stage: Stage,
    /// The number of keys processed so far.
    pub keys: u64,
    /// The number of keys that are known to exist. It grows during a save, and is 0 during an import.
    pub total_keys: u64,
    /// The total size of the keys and values that a save has received. It is 0 in other stages.
    pub received_bytes: u64,
}

/// The callback that receives the [`Event`]s of an operation. The default discards them.
#[derive(Clone)]
pub struct Reporter(Arc<dyn Fn(Event<'_>) + Send + Sync>);

impl Default for Reporter {
    fn default() -> Self {
        Self::new(|_| {})
    }
}

impl Reporter {
    /// Passes events to `callback`. The operation waits for each call, so the callback should return quickly.
    pub fn new(callback: impl Fn(Event<'_>) + Send + Sync + 'static) -> Self {
        Self(Arc::new(callback))
    }

    pub(crate) fn send(&self, event: Event<'_>) {
        (self.0)(event);
    }

    pub(crate) fn warn(&self, message: &str) {
        self.send(Event::Warning(message));
    }

    /// Starts a stage, which ends when the returned meter is dropped.
    pub(crate) fn start(&self, stage: Stage, total_keys: u64) -> Meter {
        let progress = Progress { stage, keys: 0, total_keys, received_bytes: 0 };
        self.send(Event::Progress(progress));
        Meter { reporter: self.clone(), progress }
    }
}

/// Reports the counters of a running stage.
pub(crate) struct Meter {
    reporter: Reporter,
    pub progress: Progress,
}

impl Meter {
    /// Counts `keys` more keys and reports all counters.
    pub(crate) fn advance(&mut self, keys: u64) {
        self.progress.keys += keys;
        self.reporter.send(Event::Progress(self.progress));
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.reporter.send(Event::Finished(self.progress.stage));
    }
}
