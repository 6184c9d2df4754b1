//! `scan`: prints keys in order, page by page.

use bytes::Bytes;
use serde_json::json;

use super::client::ClientArgs;
use super::failure::Failure;
use super::items::{column, failed, json_bytes, json_item};
use super::output::Output;
use super::target::Fallback;
use super::values::argument;
use crate::client::store::{CallOptions, Item};
use crate::client::{Error, Store};
use crate::proto::txn::Form;

/// The most pairs in one request.
const PAGE_PAIRS_MAX: u64 = 256;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Scan {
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
    /// Print each key's version after the key. JSON output also has the lease and the time to live.
    #[arg(long)]
    versions: bool,
    #[command(flatten)]
    client: ClientArgs,
}

impl Scan {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let prefix = argument("--prefix", &self.prefix, self.key_hex)?;
        let store = Store::from(self.client.connect(Fallback::Silent).await?.client(None));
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
            let page =
                store.page_as(form, prefix.clone(), after.take(), pairs_max, CallOptions::default()).await;
            let page = page.map_err(failed)?;
            let lines = page.pairs.iter().map(|(key, value)| self.line(key, value, output));
            let lines = lines.collect::<Result<String, _>>().map_err(failed)?;
            let is_read = output.part(lines.as_bytes())?;
            left -= page.pairs.len() as u64;
            after = page.pairs.into_iter().next_back().map(|(key, _)| key);
            if !is_read || !page.more || after.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn line(&self, key: &Bytes, value: &Bytes, output: Output) -> Result<String, Error> {
        let item = self.versions.then(|| Item::decode(value.clone())).transpose()?;
        let value = (!self.keys_only).then(|| item.as_ref().map_or(value, |item| &item.value));
        if output.is_json() {
            let key = json_bytes(key, self.hex);
            let mut json = if self.versions { json_item(key, item.as_ref()) } else { json!({ "key": key }) };
            if let Some(value) = value {
                json["value"] = json_bytes(value, self.hex);
            }
            return Ok(format!("{json}\n"));
        }
        let version = item.as_ref().map(|item| format!("\t{}", item.version)).unwrap_or_default();
        let value = value.map(|value| format!("\t{}", column(value, self.hex))).unwrap_or_default();
        Ok(format!("{}{version}{value}\n", column(key, self.hex)))
    }
}
