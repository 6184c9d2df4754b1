//! The timeline of a history of transactions, which has findings instead of a linearization.

use crate::history::History;
use crate::model::{Class, Model};
use crate::picture::order::Partition;
use crate::picture::{Caption, data, page};
use crate::report::Report;

/// A transaction as the timeline shows it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Label {
    pub(crate) text: String,
    pub(crate) writes: bool,
}

/// A model without state, which only describes labels.
#[derive(Clone)]
struct Labels;

impl Model for Labels {
    type State = ();
    type Op = Label;
    type Ret = ();
    type Key = ();

    fn init(&self) {}

    fn step(&self, (): &(), _: &Label, _: Option<&()>) -> Option<()> {
        Some(())
    }

    fn class(&self, label: &Label, _: Option<&()>) -> Class {
        if label.writes { Class::BlindWrite } else { Class::ReadOnly }
    }

    fn describe(&self, label: &Label, _: Option<&()>) -> String {
        label.text.clone()
    }
}

/// Renders the page. `assets/findings.js` draws `isolation`.
pub(crate) fn page(
    history: &History<Label, ()>,
    report: &Report,
    caption: &Caption,
    heading: &str,
    isolation: serde_json::Value,
) -> String {
    let operations = (0..history.operations.len()).collect();
    let whole = Partition { name: "all keys".to_owned(), operations, order: Vec::new(), cut: None };
    page::page_with(
        &caption.title,
        heading,
        report,
        &data::columns(&Labels, history, report, &[whole], caption),
        Some(isolation),
    )
}
