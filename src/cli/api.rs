//! The flags of the HTTP and typed gRPC APIs.

use crate::service::gateway::GatewayOptions;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct ApiArgs {
    /// Additional host names under which this process accepts plaintext HTTP requests, such as the name of a load
    /// balancer. IP addresses, localhost and the process's own names are always accepted.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    allowed_hosts: Vec<String>,
}

impl ApiArgs {
    pub(super) fn options(&self) -> GatewayOptions {
        let mut options = GatewayOptions::default();
        options.allowed_hosts.clone_from(&self.allowed_hosts);
        options
    }
}
