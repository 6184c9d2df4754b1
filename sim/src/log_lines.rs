//! Turns the log events of a simulated run into lines with the run's time and the names that reports use.

use std::fmt::Debug;
use std::time::Duration;

use eraft_sim_oracles::observer::logs::{ACTIVITY, SUBJECT};
use eraft_sim_plan::scenario::places;
use madsim::time::TimeHandle;
use tracing::field::Field;
use tracing::{Event, Metadata, Subscriber, span};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

/// The name of the simulator itself, as in traces.
pub(crate) const WORLD: &str = "world";

/// One event of the log.
pub(crate) struct LogLine {
    pub at: Duration,
    /// The machine on which the line is logged, unless the line names another subject.
    pub subject: String,
    /// The one of a client's concurrent activities that has logged the line.
    pub activity: Option<String>,
    pub metadata: &'static Metadata<'static>,
    /// The message and the fields.
    pub text: String,
}

/// A layer that hands each line to its function.
pub(crate) struct LogLines<F>(pub F);

/// The name of a simulated machine, kept in the span that encloses all of its tasks.
struct Machine(String);

/// The name of an activity, kept in its span.
struct Activity(String);

impl<S: Subscriber + for<'a> LookupSpan<'a>, F: Fn(LogLine) + 'static> Layer<S> for LogLines<F> {
    fn on_new_span(&self, attributes: &span::Attributes<'_>, id: &span::Id, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        attributes.record(&mut |field: &Field, value: &dyn Debug| match (span.name(), field.name()) {
            ("node", "name") if unquoted(value) != "madsim-main" => {
                span.extensions_mut().replace(Machine(unquoted(value)));
            }
            (ACTIVITY, "name") => _ = span.extensions_mut().replace(Activity(unquoted(value))),
            _ => {}
        });
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let spans = || context.event_scope(event).into_iter().flatten();
        let machine = spans().find_map(|span| span.extensions().get::<Machine>().map(|it| it.0.clone()));
        let activity = spans().find_map(|span| span.extensions().get::<Activity>().map(|it| it.0.clone()));
        let mut subject = machine.unwrap_or_else(|| WORLD.to_owned());
        let mut words = Vec::new();
        event.record(&mut |field: &Field, value: &dyn Debug| match field.name() {
            SUBJECT => subject = unquoted(value),
            "message" => words.insert(0, format!("{value:?}")),
            "node" if places::renamed(&unquoted(value)) == subject => {}
            field => words.push(format!("{field}={value:?}")),
        });
        let at = TimeHandle::try_current().map(|time| time.elapsed()).unwrap_or_default();
        let text = places::renamed(words.join(" ").trim_end());
        self.0(LogLine { at, subject, activity, metadata: event.metadata(), text });
    }
}

fn unquoted(value: &dyn Debug) -> String {
    format!("{value:?}").trim_matches('"').to_owned()
}
