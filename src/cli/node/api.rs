//! The flags of the HTTP and typed gRPC APIs.

use crate::cli::common::values::byte_count;
use eraft_machine::kv::KvLimits;
use eraft_node::service::gateway::GatewayOptions;
use eraft_node::service::gateway::http::allowed_host;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ApiArgs {
    /// Additional host names under which this process accepts plaintext HTTP requests, such as the name of a load
    /// balancer. *.example.com and * are wildcards. IP addresses, localhost and the process's own names are always
    /// accepted.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = allowed_host)]
    allowed_hosts: Vec<String>,
    /// Set by the commands that have [`ForwardedLimits`]. A node that stores keys defines the same flag itself.
    #[arg(skip)]
    pub limits: ForwardedLimits,
}

/// The limits of a process that forwards writes but stores no keys.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct ForwardedLimits {
    /// Maximum size of a value in the HTTP and typed gRPC APIs. Use the same setting as on the nodes that store the keys
    /// [default: 1MiB, at most 8MiB].
    #[arg(long, value_name = "BYTES", value_parser = value_limit)]
    value_bytes_max: Option<usize>,
}

fn value_limit(text: &str) -> Result<usize, String> {
    let limits = KvLimits { value_bytes_max: byte_count(text)?, ..KvLimits::default() };
    limits.validate().map(|()| limits.value_bytes_max).map_err(|error| error.to_string())
}

impl ApiArgs {
    pub(crate) fn options(&self) -> GatewayOptions {
        let mut options = GatewayOptions::default();
        options.allowed_hosts.clone_from(&self.allowed_hosts);
        options.value_bytes_max = self.limits.value_bytes_max.unwrap_or(options.value_bytes_max);
        options
    }
}
