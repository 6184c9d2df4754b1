//! Takes each key's initial value from its first read, for a `kv` history whose header has `initial_from_reads`.
//!
//! A read that completes before any write of its key is invoked has returned the initial value. It is passed on as a put of that
//! value at the moment of the completion. Every later result is then checked against it.

use std::collections::{BTreeMap, BTreeSet};

use crate::models::event::{Event, EventType, FieldError};
use crate::value::Value;

#[derive(Default)]
pub(crate) struct FirstReads {
    /// The keys whose initial value is known.
    known: BTreeSet<Value>,
    /// The key of each process's pending read, if that was invoked while the initial value was unknown.
    reading: BTreeMap<u64, Value>,
}

impl FirstReads {
    /// Returns the events that replace `event`, if it completes the first read of a key that exists.
    pub(crate) fn replace(&mut self, event: &Event) -> Result<Option<[Event; 3]>, FieldError> {
        if event.kind == EventType::Invoke {
            let Some(key) = event.key.as_ref().filter(|key| !self.known.contains(*key)) else {
                return Ok(None);
            };
            if event.request()? != "get" {
                let message = format!(
                    "key {key} is written before a get of it has completed, so its initial value is unknown; \
                     with \"initial_from_reads\", each process must read a key before it first writes it"
                );
                return Err(FieldError::new("key", message));
            }
            self.reading.insert(event.process, key.clone());
            return Ok(None);
        }
        let Some(key) = self.reading.remove(&event.process) else { return Ok(None) };
        if event.kind != EventType::Ok || !self.known.insert(key.clone()) {
            return Ok(None);
        }
        event.allow(&["value"])?;
        let Some(value) = event.value_read()? else { return Ok(None) };
        let new = |kind| Event { time: event.time, ..Event::new(event.process, kind) };
        // The failure keeps `f` and `key`, so that they are still compared with the invocation.
        let withdrawn = Event { f: event.f.clone(), key: event.key.clone(), ..new(EventType::Fail) };
        let put = Event {
            f: Some("put".into()),
            key: Some(key),
            value: Some(Some(value)),
            ..new(EventType::Invoke)
        };
        Ok(Some([withdrawn, put, new(EventType::Ok)]))
    }
}
