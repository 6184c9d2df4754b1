//! A history as a table of its operations, for the workloads that have their own check.

use std::collections::BTreeMap;

use crate::description::workload::{Event, History, Workload};
use crate::plan::RequestId;

pub(super) enum Ending<'a, Ret> {
    /// The time of the result, and the result.
    Succeeded(u64, &'a Ret),
    /// The operation has had no effect.
    Failed,
    Unknown,
}

pub(super) struct Call<'a, W: Workload> {
    pub op: &'a W::Op,
    pub began: u64,
    pub ending: Ending<'a, W::Ret>,
}

impl<'a, W: Workload> Call<'a, W> {
    pub fn result(&self) -> Option<&'a W::Ret> {
        if let Ending::Succeeded(_, ret) = self.ending { Some(ret) } else { None }
    }
}

pub(super) fn calls<W: Workload>(history: &History<W>) -> BTreeMap<RequestId, Call<'_, W>> {
    let mut calls = BTreeMap::new();
    for (id, at, event) in &history.events {
        match event {
            Event::Invoke(op) => _ = calls.insert(*id, Call { op, began: *at, ending: Ending::Unknown }),
            Event::Ok(_, ret) => {
                _ = calls.entry(*id).and_modify(|call| call.ending = Ending::Succeeded(*at, ret))
            }
            Event::Fail => _ = calls.entry(*id).and_modify(|call| call.ending = Ending::Failed),
        }
    }
    calls
}
