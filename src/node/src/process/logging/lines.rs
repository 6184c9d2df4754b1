//! Adds the node ID, group and term to the log lines of a process that runs a node.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use tracing::{Event, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use crate::replica::Service;
use eraft_base::types::NodeId;

/// The node that this process runs.
struct NodeLabels {
    node: String,
    group: String,
}

static LABELS: OnceLock<NodeLabels> = OnceLock::new();
static TERM: AtomicU64 = AtomicU64::new(0);

/// Includes the given node and its group in all subsequent log lines.
pub fn name_node(node: NodeId, service: Service) {
    let group = match service {
        Service::Shard(group) => group.to_string(),
        Service::Kv | Service::Ctrler => service.to_string(),
    };
    let _ = LABELS.set(NodeLabels { node: node.to_string(), group });
}

/// Returns the node and the group that were passed to [`name_node`].
pub(in crate::process) fn node_labels() -> Option<(&'static str, &'static str)> {
    LABELS.get().map(|labels| (labels.node.as_str(), labels.group.as_str()))
}

/// Includes `term` in all subsequent log lines.
pub(super) fn name_term(term: u64) {
    TERM.store(term, Ordering::Relaxed);
}

/// Formats the fields of a text log line with control characters escaped. Fields can hold text from clients and peers.
pub(super) struct EscapedFields;

impl<'w> FormatFields<'w> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&eraft_base::untrusted::escaped(&text))
    }
}

/// Adds the node, its group and its term to the lines of `inner`.
pub(super) struct OfNode<F> {
    pub inner: F,
    pub is_json: bool,
}

impl<S, N, F> FormatEvent<S, N> for OfNode<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = String::new();
        self.inner.format_event(context, Writer::new(&mut line), event)?;
        let line = line.trim_end();
        let Some(NodeLabels { node, group }) = LABELS.get() else { return writeln!(writer, "{line}") };
        let term = TERM.load(Ordering::Relaxed);
        if self.is_json {
            let (node, group) = (serde_json::json!(node), serde_json::json!(group));
            let line = line.strip_suffix('}').unwrap_or(line);
            return writeln!(writer, "{line},\"node\":{node},\"group\":{group},\"term\":{term}}}");
        }
        writer.write_str(line)?;
        let names = event.metadata().fields();
        for (name, value) in [("node", node), ("group", group), ("term", &term.to_string())] {
            if names.field(name).is_none() {
                write!(writer, " {name}={value}")?;
            }
        }
        writer.write_char('\n')
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn escaped_fields_keeps_an_event_on_one_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt().with_ansi(false).fmt_fields(EscapedFields);
        let log = log.with_writer(Arc::new(file.reopen().unwrap())).finish();
        tracing::subscriber::with_default(log, || tracing::error!(peer = %"a\u{1b}\r\nb", "rejected"));
        let text = std::fs::read_to_string(file.path()).unwrap();
        assert!(text.ends_with("rejected peer=a\\u{1b}\\r\\nb\n"), "{text:?}");
    }
}
