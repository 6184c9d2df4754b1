//! `export`: prints keys and values as JSON Lines.

use std::num::NonZeroU64;

use bytes::Bytes;

use crate::cli::common::client::ClientArgs;
use crate::cli::common::failure::{Code, Failure, outcome};
use crate::cli::common::output::{Output, note};
use crate::cli::common::target::Fallback;
use crate::cli::common::values::argument;
use crate::cli::keys::deadlines::expires_at_ms;
use eraft_client::internal::*;
use eraft_env::timers::Clock;
use eraft_ops::import::Line;
use eraft_proto::txn::Item;

/// The maximum number of pairs per request.
const PAGE_PAIRS_MAX: usize = 1 << 10;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Export {
    /// Export only the keys that start with this prefix.
    #[arg(long, value_name = "TEXT", default_value = "")]
    prefix: String,
    /// Interpret the prefix as hexadecimal.
    #[arg(long)]
    key_hex: bool,
    #[command(flatten)]
    client: ClientArgs,
}

impl Export {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let prefix = argument("--prefix", &self.prefix, self.key_hex)?;
        let connection = self.client.connect(Fallback::Silent).await?;
        let client = connection.client(None);
        let (mut keys, mut leased) = (0, 0);
        for part in outcome("export", client.parts().await, "export again")? {
            let mut after: Option<Bytes> = None;
            loop {
                let page = client.export_part(part, prefix.clone(), after.take(), PAGE_PAIRS_MAX).await;
                let (mut items, has_more) = outcome("export", page, "export again")?;
                after = items.last().map(|(key, _)| key.clone());
                // An import could only make them permanent.
                leased += items.extract_if(.., |(_, item)| item.lease != 0).count();
                if !output.part(&lines(&items, &connection.surroundings.clock)?)? {
                    return Ok(()); // the reader closed the pipe
                }
                keys += items.len();
                if !has_more || after.is_none() {
                    break;
                }
            }
        }
        let omitted =
            if leased == 0 { String::new() } else { format!("; omitted {leased} keys with a lease") };
        note(&format!("exported {keys} keys{omitted}"));
        Ok(())
    }
}

#[derive(serde::Serialize)]
struct ExpiringLine<'a> {
    #[serde(flatten)]
    line: Line<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
}

fn lines(items: &[(Bytes, Item)], clock: &Clock) -> Result<Vec<u8>, Failure> {
    let mut lines = Vec::new();
    for (key, Item { value, ttl_ms, .. }) in items {
        let line = ExpiringLine {
            line: Line { key, value },
            ttl_ms: NonZeroU64::new(*ttl_ms),
            expires_at_ms: expires_at_ms(*ttl_ms, clock),
        };
        serde_json::to_writer(&mut lines, &line)
            .map_err(|error| Failure::new(Code::Internal, format!("export: cannot encode JSON: {error}")))?;
        lines.push(b'\n');
    }
    Ok(lines)
}
