//! Adds the node ID, group and term to the log lines of a process that runs a node.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use crate::replica::Service;
use crate::types::NodeId;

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

/// Includes `term` in all subsequent log lines.
pub(super) fn name_term(term: u64) {
    TERM.store(term, Ordering::Relaxed);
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
        // An error message from another component may span several lines.
        writer.write_str(&line.replace('\n', " "))?;
        let names = event.metadata().fields();
        for (name, value) in [("node", node), ("group", group), ("term", &term.to_string())] {
            if names.field(name).is_none() {
                write!(writer, " {name}={value}")?;
            }
        }
        writer.write_char('\n')
    }
}
