//! `profile`: reports the CPU and memory use of a running node.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;

use crate::cli::cluster::nodes::{accepted, ask_each, first_failure};
use crate::cli::common::client::Reach;
use crate::cli::common::failure::Failure;
use crate::cli::common::output::Output;
use crate::cli::common::values::Cluster;
use eraft_node::process::profile::{Heap, SECONDS_MAX, top};
use eraft_proto::admin::ProfileRequest;

/// The most functions that are listed.
const FUNCTIONS_MAX: usize = 15;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Profile {
    /// Address of the node to profile.
    #[arg(value_name = "HOST:PORT")]
    node: Cluster,
    /// Profiling duration in seconds.
    #[arg(long, value_name = "N", default_value = "10", value_parser = clap::value_parser!(u64).range(1..=SECONDS_MAX))]
    seconds: u64,
    /// Write the profile to this file in pprof format. An existing file is overwritten.
    #[arg(long, value_name = "PATH")]
    file: Option<PathBuf>,
    #[command(flatten)]
    reach: Reach,
}

impl Profile {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let around = self.reach.surroundings()?;
        let cluster_id = self.reach.cluster_id.clone().unwrap_or_default();
        let request = ProfileRequest { cluster_id, seconds: self.seconds };
        let node = self.node.nodes().into_values().take(1).collect();
        let within = Duration::from_secs(self.seconds) + self.reach.timeout;
        let mut answers = ask_each(node, within, &around, |mut node| {
            let request = request.clone();
            Box::pin(async move { accepted(node.profile(request).await?, |reply| &reply.refused) })
        })
        .await;
        let Some((_, Ok(profile))) = answers.pop_if(|(_, answer)| answer.is_ok()) else {
            return first_failure("profile", answers);
        };
        if let Some(path) = &self.file {
            let written = fs::write(path, &profile.processor);
            written.map_err(|error| Failure::from_io(format!("--file {}", path.display()), &error))?;
        }
        let functions = top(&profile.processor, FUNCTIONS_MAX).map_err(|error| {
            Failure::usage(format!("profile: cannot decode the node's response: {error}"))
        })?;
        let heap = Heap { used: profile.heap_used_bytes, free: profile.heap_free_bytes };
        if output.is_json() {
            let function = |(share, name): &(f64, String)| json!({ "share": share, "function": name });
            return output.json(&json!({
                "heap_used_bytes": heap.used,
                "heap_free_bytes": heap.free,
                "functions": functions.iter().map(function).collect::<Vec<_>>(),
            }));
        }
        if heap.used > 0 {
            output.line(&format!("memory: {heap}"))?;
        }
        if functions.is_empty() {
            return output.line("no CPU samples: the node was idle");
        }
        let row = |(share, name): (f64, String)| vec![format!("{:.1} %", 100.0 * share), name];
        output.rows(&["TIME", "FUNCTION"], functions.into_iter().map(row).collect())
    }
}
