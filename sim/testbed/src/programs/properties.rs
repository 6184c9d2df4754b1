//! Passes what programs state to the oracles, the timeline and the search.

use eraft_checker::internal::text;
use eraft_testbed_os::kernel::Host;

use super::run::Run;
use super::statements::{FILE, Statement};
use crate::lock::lock;
use crate::plan::events::Class;
use crate::recording::observer::{Observer, WORLD};
use crate::recording::property::{Claim, PROPERTIES_MAX, Property};
use crate::warnings::Id;

/// The oracle of a property that has failed, and that of a line that cannot be used.
const PROPERTY: &str = "property";
const FORMAT: &str = "property_line";

impl Run {
    pub fn read_statements(&self, observer: &mut Observer, host: Host, description: usize, bytes: &[u8]) {
        observer.record(self.shared.node(host), "statement", bytes);
        let statements = lock(&self.statements).add(host, description, bytes);
        match statements {
            Ok(statements) => {
                statements.into_iter().for_each(|statement| self.apply(observer, host, statement))
            }
            Err(error) => observer.violate(
                self.shared.node(host),
                FORMAT,
                "",
                format!("{}: {error}", self.shared.lane(host)),
            ),
        }
    }

    /// At the end of a run, reads the lines that lack only their line feed.
    pub fn read_last_statements(&self, observer: &mut Observer) {
        let open = lock(&self.statements).open();
        for (host, description) in open {
            self.read_statements(observer, host, description, &[]);
        }
    }

    fn apply(&self, observer: &mut Observer, host: Host, statement: Statement) {
        let (node, lane, now) = (self.shared.node(host), self.shared.lane(host), observer.now);
        match statement {
            _ if observer.has_failed() => {}
            Statement::Property { name, .. }
                if observer.outcome.properties.len() >= PROPERTIES_MAX
                    && !observer.outcome.properties.contains_key(&name) =>
            {
                let fix = "give each a constant `message`, and put values into `details`";
                observer.violate(
                    node,
                    FORMAT,
                    "",
                    format!("{lane}: `{name}` exceeds the limit of {PROPERTIES_MAX} properties; {fix}"),
                );
            }
            Statement::Property { name, claim, location, is_true, details } => {
                let place = if location.is_empty() { location.clone() } else { format!(", at {location}") };
                let property =
                    observer.outcome.properties.entry(name.clone()).or_insert(Property::new(claim, location));
                let (Some(is_true), is_first) = (is_true, property.true_in == 0) else { return };
                let is_empty = details.is_null() || details.as_object().is_some_and(|it| it.is_empty());
                let details =
                    || if is_empty { String::new() } else { text::message(&format!(", with {details}")) };
                property.evaluate(is_true);
                if !is_true && claim != Claim::Sometimes {
                    property.claim = claim;
                    let how = if claim == Claim::Unreachable { "is reached" } else { "is false" };
                    observer.violate(
                        node,
                        PROPERTY,
                        &name,
                        format!("`{name}` {how} on {lane}{place}{}", details()),
                    );
                } else if is_true {
                    // The search knows only nodes, so a client's properties count as those of the first one.
                    observer.notice(
                        if node == WORLD { self.shared.node(0) } else { node },
                        Class::Assertion,
                        &name,
                    );
                    if let Some(drawing) = observer.drawing.as_mut().filter(|_| is_first) {
                        drawing.event(now, node, "property", &format!("reaches `{name}`{}", details()));
                    }
                }
            }
            Statement::Event(text) => {
                observer.drawing.iter_mut().for_each(|it| it.event(now, node, "output", &text))
            }
            Statement::Ignored(key) => self.shared.warn(
                observer,
                host,
                Id::SdkMessage,
                &format!("the key `{}` in {FILE} is ignored", text::message(&key)),
            ),
            Statement::Diagnostic(key, message) => {
                let text = format!("the SDK reports `{key}`: {}", text::message(&message));
                self.shared.warn(observer, host, Id::SdkMessage, &text)
            }
            Statement::Version => observer.outcome.uses_sdk = true,
            Statement::SetupComplete => {
                lock(&self.inbox).is_setup_complete = true;
                lock(&self.inbox).has_news = true;
            }
            Statement::StopFaults(duration) => {
                observer.note(node, "note", &format!("stops all faults for {duration:?}"));
                lock(&self.inbox).quiet_until = Some(now + duration.as_nanos() as u64);
                lock(&self.inbox).has_news = true;
            }
        }
    }
}
