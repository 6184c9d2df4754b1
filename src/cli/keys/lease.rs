//! The `lease` commands.

use std::time::Duration;

use serde_json::json;

use crate::cli::common::client::{ClientArgs, signals};
use crate::cli::common::failure::Failure;
use crate::cli::common::output::Output;
use crate::cli::common::target::Fallback;
use crate::cli::keys::items::{failed, lease_id, ttl};
use crate::cli::keys::single::print;
use eraft_client::Store;
use eraft_client::store::LeaseId;

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum Lease {
    /// Create a lease and print its ID.
    #[command(after_help = "Examples:
  LEASE=$(eraft lease grant 10s)
  eraft put services/web/1 10.0.0.7:8080 --lease $LEASE
  eraft lease keep-alive $LEASE

The lease ends, and its keys are deleted, once it has not been renewed for TTL.")]
    Grant(Grant),
    /// Restart the time to live of a lease once; exit code 1 if the lease has ended.
    #[command(after_help = "Examples:
  eraft lease renew $LEASE")]
    Renew(Existing),
    /// Keep renewing a lease until Ctrl-C.
    #[command(after_help = "Examples:
  eraft lease keep-alive $LEASE &

The lease is renewed three times per time to live. It is not revoked when the command stops.
Exit codes: 0 stopped by a signal, 1 the lease has ended, 3 the lease could not be renewed in time and may end.")]
    KeepAlive(Existing),
    /// End a lease and delete its keys.
    #[command(after_help = "Examples:
  eraft lease revoke $LEASE

The command also succeeds if the lease has already ended.")]
    Revoke(Existing),
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Grant {
    /// The time to live, such as 10s or 5m.
    #[arg(value_parser = ttl)]
    ttl: Duration,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Existing {
    /// The ID that `eraft lease grant` printed.
    #[arg(value_parser = lease_id)]
    lease: LeaseId,
    #[command(flatten)]
    client: ClientArgs,
}

impl Lease {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let (Self::Grant(Grant { client, .. })
        | Self::Renew(Existing { client, .. })
        | Self::KeepAlive(Existing { client, .. })
        | Self::Revoke(Existing { client, .. })) = &self;
        client.with_store(Fallback::Announced, async |store| self.execute(store, output).await).await
    }

    async fn execute(&self, store: &Store, output: Output) -> Result<(), Failure> {
        let describe =
            |lease: LeaseId, ttl: Duration| json!({ "lease": lease.to_string(), "ttl_ms": ttl.as_millis() });
        match *self {
            Self::Grant(Grant { ttl, .. }) => {
                let retry = "an unused lease may exist until it expires; it is safe to try again";
                let lease = store.grant(ttl).await.map_err(|error| failed("lease grant", &error, retry))?;
                print(output, &describe(lease, ttl), &lease.to_string())
            }
            Self::Renew(Existing { lease, .. }) => {
                let ttl =
                    store.renew(lease).await.map_err(|error| failed("lease renew", &error, "try again"))?;
                print(output, &describe(lease, ttl), "OK")
            }
            Self::KeepAlive(Existing { lease, .. }) => {
                let mut signals = signals()?;
                tokio::select! {
                    biased;
                    _ = signals.next() => Ok(()),
                    error = store.keep_alive(lease) => Err(failed("lease keep-alive", &error, "try again")),
                }
            }
            Self::Revoke(Existing { lease, .. }) => {
                store.revoke(lease).await.map_err(|error| failed("lease revoke", &error, "try again"))?;
                print(output, &json!({ "lease": lease.to_string(), "done": true }), "OK")
            }
        }
    }
}
