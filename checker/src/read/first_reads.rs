//! Takes each key's initial value from its first read, for a `kv` history whose header has `initial_from_reads`.
//!
//! A read that completes before any write of its key is invoked has returned the initial value. It is passed on as a put of that
//! value at the moment of the completion. Every later result is then checked against it.

use std::collections::BTreeMap;

use crate::models::event::{Event, EventType, FieldError};
use crate::models::expiring::PUT_EXPIRING;
use crate::value::Value;

/// The `f` with which the result of a get says that its value may expire.
const GET_EXPIRING: &str = "get-expiring";

#[derive(Default)]
pub(crate) struct FirstReads {
    /// Whether the header has `expiry`.
    has_expiry: bool,
    /// The keys whose initial value is known, and whether they existed.
    known: BTreeMap<Value, bool>,
    /// The key of each process's pending read, if that was invoked while the initial value was unknown.
    reading: BTreeMap<u64, Value>,
}

impl FirstReads {
    pub(crate) fn with_expiry() -> FirstReads {
        FirstReads { has_expiry: true, ..FirstReads::default() }
    }

    /// Returns the events that replace `event`, if it completes the first read of a key that exists, or has an expiring value.
    pub(crate) fn replace(&mut self, event: &Event) -> Result<Option<Vec<Event>>, FieldError> {
        if event.kind == EventType::Invoke {
            let Some(key) = event.key.as_ref().filter(|key| !self.known.contains_key(*key)) else {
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
        let key = self.reading.remove(&event.process);
        if event.kind != EventType::Ok {
            return Ok(None);
        }
        let expires = self.has_expiry && event.f.as_deref() == Some(GET_EXPIRING);
        let f = || if expires { Some("get".into()) } else { event.f.clone() };
        let ordinary = || Ok(expires.then(|| vec![Event { f: f(), ..event.clone() }]));
        let Some(key) = key else { return ordinary() };
        event.allow(&["value"])?;
        let new = |kind| Event { time: event.time, ..Event::new(event.process, kind) };
        // The failure keeps `f` and `key`, so that they are still compared with the invocation.
        let withdrawn = Event { f: f(), key: event.key.clone(), ..new(EventType::Fail) };
        match (self.known.get(&key), event.value_read()?) {
            // The value may have expired before the read that overtook this one.
            (Some(false), Some(_)) if expires => Ok(Some(vec![withdrawn])),
            (Some(_), _) => ordinary(),
            (None, None) => {
                self.known.insert(key, false);
                ordinary()
            }
            (None, Some(value)) => {
                self.known.insert(key.clone(), true);
                let put = Event {
                    f: Some(if expires { PUT_EXPIRING } else { "put" }.into()),
                    key: Some(key),
                    value: Some(Some(value)),
                    ..new(EventType::Invoke)
                };
                Ok(Some(vec![withdrawn, put, new(EventType::Ok)]))
            }
        }
    }
}
