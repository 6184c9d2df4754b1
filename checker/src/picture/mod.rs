//! Visualizes a history as a self-contained HTML timeline.
//!
//! The file embeds the whole history in compressed form. Its script draws only the visible part on a canvas,
//! so a hundred thousand operations render as fast as a hundred.
//!
//! Invariants:
//! - History data is never interpreted as markup. It is either escaped or embedded as JSON, without `<`, in a
//!   non-executable script element. The script only turns it into text nodes and canvas text, and the content
//!   security policy forbids other scripts and network access.
//! - The same history, report and options produce identical output, unless a timeout is set.
//! - The linearization points shown come from an order that was replayed against the model ([`order`]).

mod data;
pub mod html;
mod intervals;
pub(crate) mod isolation;
mod order;
mod page;
mod text;

use std::collections::BTreeMap;

pub use intervals::{Interval, intervals};

use crate::check::Options;
use crate::history::History;
use crate::model::Model;
use crate::report::Report;

/// The names on a page: its title, and the file of each process. A string converts to a caption without files.
#[derive(Clone, Debug)]
pub struct Caption {
    title: String,
    files: BTreeMap<u64, String>,
}

impl Caption {
    /// Names the file of each of these processes, for a history that was merged from several files.
    #[must_use]
    pub fn with_files(self, files: impl IntoIterator<Item = (u64, String)>) -> Self {
        Self { files: files.into_iter().collect(), ..self }
    }
}

impl<T: AsRef<str> + ?Sized> From<&T> for Caption {
    fn from(title: &T) -> Self {
        Self { title: title.as_ref().to_owned(), files: BTreeMap::new() }
    }
}

/// Renders `history` and its `report` as an HTML timeline. Each partition is linearized again within the
/// limits in `options`; a partition that exceeds them is shown without linearization points.
pub fn picture<M: Model>(
    model: &M,
    history: &History<M::Op, M::Ret>,
    report: &Report,
    caption: impl Into<Caption>,
    options: &Options,
) -> String {
    let partitions = order::partitions(model, history, options);
    let caption = caption.into();
    page::page(&caption.title, report, &data::columns(model, history, report, &partitions, &caption))
}
