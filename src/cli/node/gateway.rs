//! `gateway`: serves the HTTP and typed gRPC APIs from a stateless process.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::cli::common::client::signals;
use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::output::Output;
use crate::cli::common::tls::{NodeTlsArgs, exposed};
use crate::cli::common::values::duration;
use crate::cli::node::api::{ApiArgs, ForwardedLimits};
use crate::cli::node::listening::listen_address;
use crate::cli::node::telemetry::TracingArgs;
use eraft_client::{ClientOptions, Discovered, Endpoints, Topology};
use eraft_env::Env;
use eraft_node::process::admin::Metrics;
use eraft_node::process::tls::{Refused, Server};
use eraft_node::process::{supervisor, surroundings};
use eraft_node::service::RateLimiter;
use eraft_node::service::gateway::Gateway;
use eraft_node::service::standalone::GatewayServer;

/// The name in the certificate that `eraft cert node gateway` issues.
pub(crate) const CERTIFICATE_NAME: &str = "gateway";

/// The interval between warnings while no endpoint answers.
const DISCOVERY_ROUND: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:
  eraft gateway --listen 127.0.0.1:8000 --endpoints 10.0.0.1:5001,10.0.0.2:5001
  eraft gateway --listen 0.0.0.0:8443 --endpoints db1:5001 \\
    --tls-cert gateway.crt --tls-key gateway.key --tls-ca ca.crt

Every node serves the same APIs on its own port, so a gateway is optional. With TLS between nodes, the gateway needs a
node certificate: `eraft cert node gateway`.
When ready, the gateway prints one line to standard output: gateway listens on 127.0.0.1:8000 …
SIGTERM or SIGINT shuts it down gracefully (exit code 0). A second signal stops it immediately (exit code 1).
Exit codes: 1 the nodes rejected the gateway, 2 the flags are invalid, 3 the address is in use.")]
pub(crate) struct GatewayArgs {
    /// Address to listen on. 0.0.0.0:PORT binds all IPv4 addresses and [::]:PORT all addresses.
    #[arg(long, value_name = "HOST:PORT", value_parser = listen_address)]
    listen: SocketAddr,
    /// Addresses of any nodes of the cluster, as HOST:PORT or a URL. The gateway waits until one of them answers.
    #[arg(long, value_name = "A,B", value_parser = endpoints)]
    endpoints: Endpoints,
    /// Expected cluster name, or the cluster_uid from `eraft status -o json`. By default, the gateway belongs to the first
    /// cluster that answers. It never uses a node of another cluster.
    #[arg(long, value_name = "NAME")]
    cluster_id: Option<String>,
    /// Per-client rate limit, in requests per second. Clients are identified by certificate, or else by IP address.
    /// Unlimited by default.
    #[arg(long, value_name = "N")]
    client_requests_max: Option<NonZeroU32>,
    /// Time for which the gateway keeps serving after SIGTERM while it fails health checks, so that load balancers stop
    /// sending requests first.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "0s")]
    shutdown_delay: Duration,
    #[command(flatten)]
    api: ApiArgs,
    #[command(flatten)]
    limits: ForwardedLimits,
    #[command(flatten)]
    tls: NodeTlsArgs,
    #[command(flatten)]
    tracing: TracingArgs,
}

fn endpoints(text: &str) -> Result<Endpoints, String> {
    text.parse::<Endpoints>().map_err(|error| error.message().to_owned())
}

impl GatewayArgs {
    pub(crate) async fn run(mut self, output: Output) -> Result<(), Failure> {
        let tls = self.tls.files()?;
        if let Some(exposure) = tls.policy().exposure_of_gateway(self.listen) {
            let address = self.listen.to_string();
            return Err(exposed(self.listen, exposure, Some((CERTIFICATE_NAME, &address))));
        }
        let credentials = tls.load()?;
        if let Some(path) = credentials.certificate_without_peer_role() {
            return Err(Failure::usage(format!(
                "TLS: {} is not a node certificate, so the nodes would reject the requests that the gateway forwards; \
                 issue one with `eraft cert node {CERTIFICATE_NAME}`",
                path.display()
            )));
        }
        let env = surroundings("gateway").map_err(|error| {
            Failure::new(
                Code::Internal,
                format!("cannot get random bytes from the operating system: {error}"),
            )
        })?;
        let env = Env { link: credentials.link(), ..env };
        if self.endpoints.requires_tls() && env.link.is_plain() {
            return Err(Failure::usage(
                "--endpoints: the URL's scheme requires TLS; pass --tls-cert, --tls-key and --tls-ca",
            ));
        }
        self.tracing.start()?;
        let mut signals = signals()?;
        let authenticator = credentials.has_tls().then(|| {
            let refused = Refused::new(Arc::new(Metrics::new(Path::new("."))));
            Arc::new(Server::with_credentials(credentials, refused)) as _
        });
        let server = GatewayServer::bind(self.listen, authenticator).await;
        let server = server.map_err(|error| Failure::new(Code::Unavailable, error.to_string()))?;
        let cluster_id = self.cluster_id.unwrap_or_default();
        let cluster = signals.end_before(find_cluster(&self.endpoints, &cluster_id, &env)).await?;
        let (kind, nodes) = match &cluster.topology {
            Topology::Single(members) => ("unsharded cluster, nodes", members),
            Topology::Sharded(ctrlers) => ("sharded cluster, controllers", ctrlers),
        };
        let line = format!("gateway listens on {} ({kind} {nodes})", self.listen);

        let clock = env.clock.clone();
        let options = ClientOptions { cluster_id, ..ClientOptions::new(Default::default()) };
        let client = cluster.client(self.endpoints, options, env, true);
        let rate_limiter = self.client_requests_max.map(|max| Arc::new(RateLimiter::new(max)));
        self.api.limits = self.limits;
        let gateway = Gateway::new(client, self.api.options(), rate_limiter);
        let delay = self.shutdown_delay;
        let shutdown = async move {
            let signal = signals.next().await;
            tracing::info!(target: "eraft::gateway", signal, "stopping");
            supervisor::stops();
            signals.end_if_late(delay);
        };
        let serving = tokio::spawn(server.serve(gateway, clock, delay, shutdown));
        supervisor::is_up(&line);
        // The gateway keeps running if standard output has no reader.
        let _ = output.line(&line);
        serving.await.map_err(|error| Failure::new(Code::Internal, error.to_string()))
    }
}

/// Waits until an endpoint answers. Fails if all of them reject the gateway.
async fn find_cluster(endpoints: &Endpoints, cluster_id: &str, env: &Env) -> Result<Discovered, Failure> {
    loop {
        match endpoints.find(cluster_id, env, DISCOVERY_ROUND, DISCOVERY_ROUND).await {
            Ok(cluster) => return Ok(cluster),
            Err(error) if error.is_retryable() => {
                tracing::warn!(target: "eraft::gateway", "waiting for the cluster: {}", error.message());
            }
            Err(error) => {
                return Err(Failure::new(Code::Refused, format!("--endpoints: {}", error.message())));
            }
        }
    }
}
