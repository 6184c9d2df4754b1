//! `export`: prints keys and values as JSON Lines.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::{Serialize, Serializer};

use super::client::ClientArgs;
use super::failure::{Code, Failure, outcome};
use super::output::{Output, note};
use super::values::argument;
use crate::client::Page;

/// The maximum number of pairs per request.
const PAGE_PAIRS_MAX: usize = 1 << 10;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Export {
    /// Export only the keys that start with this prefix.
    #[arg(long, value_name = "TEXT", default_value = "")]
    prefix: String,
    /// Interpret the prefix as hexadecimal.
    #[arg(long)]
    key_hex: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// One line of output.
#[derive(Serialize)]
pub(super) struct Line<'a> {
    #[serde(serialize_with = "text")]
    pub key: &'a [u8],
    #[serde(serialize_with = "text")]
    pub value: &'a [u8],
}

/// Serializes valid UTF-8 as a string and other bytes as `{"base64":"/wA="}`, so the two forms cannot be confused.
fn text<S: Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    match std::str::from_utf8(bytes) {
        Ok(text) => serializer.serialize_str(text),
        Err(_) => serializer.collect_map([("base64", BASE64.encode(bytes))]),
    }
}

impl Export {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let prefix = argument("--prefix", &self.prefix, self.key_hex)?;
        let client = self.client.client(None)?;
        let mut keys = 0;
        for part in outcome("export", client.parts().await, "export again")? {
            let mut after: Option<Bytes> = None;
            loop {
                let page = client.scan_part(part, prefix.clone(), after.take(), PAGE_PAIRS_MAX).await;
                let page = outcome("export", page, "export again")?;
                if !output.part(&lines(&page)?)? {
                    return Ok(()); // the reader closed the pipe
                }
                keys += page.pairs.len();
                after = page.pairs.into_iter().next_back().map(|(key, _)| key);
                if !page.more || after.is_none() {
                    break;
                }
            }
        }
        note(&format!("exported {keys} keys"));
        Ok(())
    }
}

fn lines(page: &Page) -> Result<Vec<u8>, Failure> {
    let mut lines = Vec::new();
    for (key, value) in &page.pairs {
        let written = serde_json::to_writer(&mut lines, &Line { key, value });
        written
            .map_err(|error| Failure::new(Code::Internal, format!("export: cannot encode JSON: {error}")))?;
        lines.push(b'\n');
    }
    Ok(lines)
}
