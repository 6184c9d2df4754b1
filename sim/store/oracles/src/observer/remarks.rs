//! Events that only explain a run. They do not enter its digest, so adding or rewording one changes no run.

use std::fmt::Display;

use eraft_sim_plan::scene::Scene;
use eraft_sim_pure::timeline::{INJECTED_FAULT, REMARK};

use super::{Watcher, logs};

/// A fault that is not in the plan, from its start.
#[must_use = "without `end`, the fault is shown until its phase ends"]
pub struct InjectedFault<'a> {
    watcher: &'a Watcher,
    name: String,
}

impl InjectedFault<'_> {
    /// Records that the fault has been undone.
    pub fn end(self) {
        self.watcher.draw(|scene, at| scene.finish(at, &self.name, ""));
    }
}

impl Watcher {
    fn draw(&self, add: impl FnOnce(&mut Scene, u64)) {
        let at_ns = self.now_ns();
        let state = self.lock();
        let is_in_run = state.violation.is_none() && !state.is_closed && at_ns < state.cutoff_ns;
        if let Some(stage) = state.stage.as_ref().filter(|_| is_in_run) {
            add(&mut stage.lock(), at_ns / 1_000);
        }
    }

    /// Records a choice that the plan leaves to the run, as the sentence "`subject` `predicate`".
    pub fn remark(&self, subject: &str, predicate: impl Display) {
        let predicate = predicate.to_string();
        logs::note(subject, REMARK, &predicate);
        self.draw(|scene, at| scene.happened(at, subject, REMARK, &predicate, 0, (0, 0)));
    }

    /// Records that a workload starts a fault of its own, so that it is shown like a planned one.
    pub fn inject(&self, subject: &str, predicate: &str) -> InjectedFault<'_> {
        let name = format!("{subject} {predicate}");
        logs::note(subject, INJECTED_FAULT, predicate);
        self.draw(|scene, at| scene.begin(at, &[subject], INJECTED_FAULT, &name, &name));
        InjectedFault { watcher: self, name }
    }

    /// Records that the operation which `client` invokes on `key` at `time_ns` of the history is only a model of a `call`.
    pub fn stands_for(&self, client: u64, key: &[u8], time_ns: u64, call: &'static str) {
        self.lock().real_calls.push(RealCall {
            client,
            key: String::from_utf8_lossy(key).into_owned(),
            time_ns,
            call,
        });
    }

    /// The calls that the history has in another form.
    pub fn real_calls(&self) -> Vec<RealCall> {
        std::mem::take(&mut self.lock().real_calls)
    }
}

/// A call that the history records as a plain operation on one key.
pub struct RealCall {
    /// The number of the client.
    pub client: u64,
    /// The key of the operation.
    pub key: String,
    /// The time of the operation's invocation in the history.
    pub time_ns: u64,
    /// The words that precede the operation in a verdict, such as `transaction with`.
    pub call: &'static str,
}
