//! Takes each key's initial value from its first read, for a `kv` history whose header has `initial_from_reads`.
//!
//! A read that completes before any write of its key is invoked has returned the initial value. It is passed on as a put of that
//! value at the moment of the completion. Every later result is then checked against it.
//!
//! The other pending reads of the key are invoked again after that put, because before it they would find the key missing. This
//! rules out no valid order: nothing on the key has completed and no write has been invoked, so whatever took effect earlier
//! can as well take effect, in the same order, right after the put.

use std::collections::BTreeMap;

use crate::models::event::{Event, EventType, FieldError};
use crate::models::expiring::PUT_EXPIRING;
use crate::value::Value;

/// The `f` with which the result of a get says that its value may expire.
const GET_EXPIRING: &str = "get-expiring";

/// What the reads have shown of a key's initial value.
enum Initial {
    /// The first read returned it.
    Found,
    /// The first read found the key missing. A read that it overtook may still return a value that expired in between.
    Missing {
        /// That value, once a read has returned it before any write was invoked.
        expired: Option<Value>,
        is_written: bool,
    },
}

#[derive(Default)]
pub(crate) struct FirstReads {
    /// Whether the header has `expiry`.
    has_expiry: bool,
    /// The keys whose first read has completed.
    known: BTreeMap<Value, Initial>,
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
            return self.invoke(event).map(|()| None);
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
        match (self.known.get_mut(&key), event.value_read()?) {
            (Some(Initial::Missing { expired: Some(expired), .. }), Some(value)) if *expired == value => {
                Ok(Some(vec![withdrawn]))
            }
            (Some(Initial::Missing { expired: expired @ None, is_written }), Some(value)) if expires => {
                // After a write, the value need not be the initial one, so it cannot be held against other reads.
                *expired = (!*is_written).then_some(value);
                Ok(Some(vec![withdrawn]))
            }
            (Some(_), _) => ordinary(),
            (None, None) => {
                self.known.insert(key, Initial::Missing { expired: None, is_written: false });
                ordinary()
            }
            (None, Some(value)) => {
                self.known.insert(key.clone(), Initial::Found);
                let put = Event {
                    f: Some(if expires { PUT_EXPIRING } else { "put" }.into()),
                    key: Some(key.clone()),
                    value: Some(Some(value)),
                    ..new(EventType::Invoke)
                };
                let mut events = vec![withdrawn, put, new(EventType::Ok)];
                for (&process, _) in self.reading.iter().filter(|(_, read)| **read == key) {
                    let get =
                        |kind| Event { process, f: Some("get".into()), key: Some(key.clone()), ..new(kind) };
                    events.extend([get(EventType::Fail), get(EventType::Invoke)]);
                }
                Ok(Some(events))
            }
        }
    }

    fn invoke(&mut self, event: &Event) -> Result<(), FieldError> {
        let Some(key) = &event.key else { return Ok(()) };
        let is_read = event.request()? == "get";
        match self.known.get_mut(key) {
            Some(Initial::Found) => {}
            Some(Initial::Missing { is_written, .. }) => *is_written |= !is_read,
            None if is_read => {
                self.reading.insert(event.process, key.clone());
            }
            None => {
                let message = format!(
                    "key {key} is written before a get of it has completed, so its initial value is unknown; \
                     with \"initial_from_reads\", each process must read a key before it first writes it"
                );
                return Err(FieldError::new("key", message));
            }
        }
        Ok(())
    }
}
