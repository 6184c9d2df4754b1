//! `export`: prints keys and values as JSON Lines.

use bytes::Bytes;

use super::client::ClientArgs;
use super::failure::{Code, Failure, outcome};
use super::output::{Output, note};
use super::target::Fallback;
use super::values::argument;
use crate::client::Page;
use crate::ops::import::Line;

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

impl Export {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let prefix = argument("--prefix", &self.prefix, self.key_hex)?;
        let client = self.client.connect(Fallback::Silent).await?.client(None);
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
