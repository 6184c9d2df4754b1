//! `scan`: prints keys in order, page by page.

use bytes::Bytes;
use serde_json::json;

use crate::cli::common::client::ClientArgs;
use crate::cli::common::failure::{Failure, outcome};
use crate::cli::common::output::Output;
use crate::cli::common::target::Fallback;
use crate::cli::common::values::argument;
use crate::cli::keys::deadlines::expires_at_ms;
use crate::cli::keys::items::{column, failed, json_bytes, json_item};
use eraft_client::internal::*;
use eraft_client::store::{CallOptions, Item};
use eraft_client::{Error, Store};
use eraft_env::timers::Clock;
use eraft_proto::txn::{self as pb, Form};

/// The most pairs in one request.
const PAGE_PAIRS_MAX: u64 = 256;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Scan {
    /// List only keys with this prefix.
    #[arg(long, value_name = "TEXT", default_value = "")]
    prefix: String,
    /// Interpret the prefix as hexadecimal.
    #[arg(long)]
    key_hex: bool,
    /// Maximum number of keys to list.
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Print keys and values as hexadecimal.
    #[arg(long)]
    hex: bool,
    /// Do not transfer or print the values.
    #[arg(long)]
    keys_only: bool,
    /// Print each key's version after the key. JSON output with values always has a key's lease or expiry.
    #[arg(long)]
    versions: bool,
    #[command(flatten)]
    client: ClientArgs,
}

impl Scan {
    pub(crate) async fn run(self, output: Output) -> Result<(), Failure> {
        let prefix = argument("--prefix", &self.prefix, self.key_hex)?;
        let connection = self.client.connect(Fallback::Silent).await?;
        let (store, clock) = (Store::from(connection.client(None)), &connection.surroundings.clock);
        // `eraft import` reads this output, and would make keys permanent if it lacked their expiry.
        let exporter =
            (output.is_json() && !self.versions && !self.keys_only).then(|| connection.client(None));
        let form = match (self.versions, self.keys_only) {
            (false, false) => Form::Values,
            (false, true) => Form::Keys,
            (true, false) => Form::Items,
            (true, true) => Form::Versions,
        };
        let failed = |error| failed("scan", &error, "scan again");
        let (mut after, mut left) = (None, self.limit.unwrap_or(u64::MAX));
        while left > 0 {
            let pairs_max = usize::try_from(left.min(PAGE_PAIRS_MAX)).unwrap_or(usize::MAX);
            let (mut lines, has_more): (Vec<(Bytes, String)>, bool) = if let Some(client) = &exporter {
                let page = client.export_page(prefix.clone(), after.take(), pairs_max).await;
                let (items, has_more) = outcome("scan", page, "scan again")?;
                let line =
                    |(key, item): &(Bytes, pb::Item)| (key.clone(), self.line_with_expiry(key, item, clock));
                (items.iter().map(line).collect(), has_more)
            } else {
                let page = store
                    .page_as(form, prefix.clone(), after.take(), pairs_max, CallOptions::default())
                    .await;
                let page = page.map_err(failed)?;
                let line =
                    |(key, value): &(Bytes, Bytes)| Ok((key.clone(), self.line(key, value, output, clock)?));
                (page.pairs.iter().map(line).collect::<Result<_, Error>>().map_err(failed)?, page.more)
            };
            let is_read =
                output.part(lines.iter().map(|(_, line)| &line[..]).collect::<String>().as_bytes())?;
            left -= lines.len() as u64;
            after = lines.pop().map(|(key, _)| key);
            if !is_read || !has_more || after.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn line_with_expiry(&self, key: &Bytes, item: &pb::Item, clock: &Clock) -> String {
        let mut json =
            json!({ "key": json_bytes(key, self.hex), "value": json_bytes(&item.value, self.hex) });
        if item.lease != 0 {
            json["lease"] = format!("{:016x}", item.lease).into();
        } else if let Some(at_ms) = expires_at_ms(item.ttl_ms, clock) {
            json["ttl_ms"] = item.ttl_ms.into();
            json["expires_at_ms"] = at_ms.into();
        }
        format!("{json}\n")
    }

    fn line(&self, key: &Bytes, value: &Bytes, output: Output, clock: &Clock) -> Result<String, Error> {
        let item = self.versions.then(|| Item::decode(value.clone())).transpose()?;
        let value = (!self.keys_only).then(|| item.as_ref().map_or(value, |item| &item.value));
        if output.is_json() {
            let key = json_bytes(key, self.hex);
            let mut json = if self.versions { json_item(key, item.as_ref()) } else { json!({ "key": key }) };
            if let Some(value) = value {
                json["value"] = json_bytes(value, self.hex);
            }
            let ttl_ms = item.as_ref().and_then(|item| item.ttl).map_or(0, |ttl| ttl.as_millis() as u64);
            if let Some(at_ms) = expires_at_ms(ttl_ms, clock) {
                json["expires_at_ms"] = at_ms.into();
            }
            return Ok(format!("{json}\n"));
        }
        let version = item.as_ref().map(|item| format!("\t{}", item.version)).unwrap_or_default();
        let value = value.map(|value| format!("\t{}", column(value, self.hex))).unwrap_or_default();
        Ok(format!("{}{version}{value}\n", column(key, self.hex)))
    }
}
