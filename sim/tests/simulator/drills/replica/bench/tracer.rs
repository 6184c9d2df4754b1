//! Collects the spans of the node under test. The other nodes of the run start no traces.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use eraft_env::spans::{self, Span, Tracer};

use super::Bench;

#[derive(Default)]
struct Collected {
    samples: bool,
    last_id: u64,
    spans: Vec<Span>,
}

thread_local! {
    /// The collector of each machine that is traced.
    static COLLECTORS: RefCell<BTreeMap<madsim::task::NodeId, Arc<Mutex<Collected>>>> = RefCell::default();
}

/// Runs `action` on the collector of the current machine, if it has one.
fn with_collector<T>(action: impl FnOnce(&mut Collected) -> T) -> Option<T> {
    COLLECTORS.with_borrow(|collectors| {
        // The last spans of a run may end outside of any machine, when no collector is left.
        let machine = (!collectors.is_empty()).then(madsim::plugin::node)?;
        Some(action(&mut collectors.get(&machine)?.lock()))
    })
}

struct ByMachine;

impl Tracer for ByMachine {
    fn samples(&self) -> bool {
        with_collector(|collected| collected.samples).unwrap_or(false)
    }

    fn random_id(&self) -> u64 {
        let next = |collected: &mut Collected| {
            collected.last_id += 1;
            collected.last_id
        };
        with_collector(next).unwrap_or(1)
    }

    fn record(&self, span: Span) {
        with_collector(|collected| collected.spans.push(span));
    }
}

/// Traces the machines of a bench until it is dropped.
pub struct Spans {
    collected: Arc<Mutex<Collected>>,
    machines: [madsim::task::NodeId; 2],
}

impl Spans {
    pub fn collect(bench: &Bench) -> Self {
        let collected = Arc::<Mutex<Collected>>::default();
        // The node's client service runs on the drill's machine.
        let machines = [bench.machine.id, madsim::plugin::node()];
        COLLECTORS
            .with_borrow_mut(|collectors| collectors.extend(machines.map(|id| (id, collected.clone()))));
        spans::install_for_thread(Some(&ByMachine));
        Self { collected, machines }
    }

    /// Sets whether a request without a parent span starts a trace.
    pub fn set_sampling(&self, samples: bool) {
        self.collected.lock().samples = samples;
    }

    /// Returns the spans that have ended since the last call.
    pub fn take(&self) -> Vec<Span> {
        std::mem::take(&mut self.collected.lock().spans)
    }
}

impl Drop for Spans {
    fn drop(&mut self) {
        COLLECTORS.with_borrow_mut(|collectors| {
            collectors.retain(|id, _| !self.machines.contains(id));
            if collectors.is_empty() {
                spans::install_for_thread(None);
            }
        });
    }
}
