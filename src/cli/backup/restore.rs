//! `backup restore`: loads a backup into a cluster.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::json;

use super::super::client::{ClientArgs, signals};
use super::super::failure::{Code, Failure, outcome};
use super::super::loader::Loader;
use super::super::nodes::ask_each;
use super::super::output::{Output, command_line, note};
use super::super::status::ANSWER_MAX;
use super::super::target::Target;
use super::super::values::shown;
use super::chain::{self, Chain, State};
use super::origin::{Origin, discontinuity};
use super::reader::Backup;
use super::{keep, progress_bar, size};
use crate::machine::ctrler::Config;
use crate::proto::admin::StatusRequest;
use crate::types::ShardId;

/// The maximum number of shards loaded concurrently. Loading several keeps all groups of the new cluster busy.
const SHARDS_AT_ONCE_MAX: usize = 8;
/// The maximum number of open file cursors. Each uses a few hundred KiB of memory.
const PLACES_MAX: usize = 256;

#[derive(Clone, Debug, clap::Args)]
pub(in crate::cli) struct Restore {
    /// A backup file, or a directory to restore the latest backup from.
    path: PathBuf,
    /// Restore into a cluster that already has keys. Keys in the backup are overwritten, and other keys are kept.
    #[arg(long)]
    into_existing: bool,
    /// Skip the first N keys, to resume an interrupted restore of the same backup.
    #[arg(long, value_name = "N", default_value = "0")]
    skip: u64,
    /// Restore only the keys of this shard, after it has lost its data. May be repeated.
    #[arg(long = "shard", value_name = "SHARD", requires = "into_existing", conflicts_with = "skip")]
    shards: Vec<u64>,
    #[command(flatten)]
    client: ClientArgs,
}

impl Restore {
    pub(in crate::cli) async fn run(self, output: Output) -> Result<(), Failure> {
        let chain = Chain::open(&chain::newest(&self.path)?)?;
        let manifest = &chain.newest().manifest;
        if self.skip > manifest.keys() {
            let message =
                format!("restore: --skip {}: the backup has only {} keys", self.skip, manifest.keys());
            return Err(Failure::usage(message));
        }
        keep::verify(&chain)?;
        if self.path.is_dir() {
            self.check_latest(chain.newest())?;
        }
        let mut loader = Loader::new(&self.client)?;
        self.check_destination(&loader, &manifest.cluster_id).await?;
        let config = self.config(&loader).await?;
        let is_wanted =
            |key: &Bytes| config.as_ref().is_none_or(|config| self.shards.contains(&config.shard_of(key).0));
        let mut signals = signals()?;
        let bar = progress_bar(manifest.keys());
        bar.set_position(self.skip);
        let skip = usize::try_from(self.skip).unwrap_or(usize::MAX);
        let mut bytes = 0;
        let loading = async {
            // `Iterator::skip` would discard read errors along with the skipped keys.
            for (number, pair) in Interleaved::new(&chain).enumerate() {
                let (key, value) = pair?;
                if number < skip {
                    continue;
                }
                if is_wanted(&key) {
                    bytes += (key.len() + value.len()) as u64;
                    loader.put(key, value, String::new()).await?;
                }
                bar.inc(1);
            }
            loader.finish().await
        };
        let loaded = tokio::select! {
            biased;
            _ = signals.next() => Err(Failure::new(Code::Unknown, "interrupted")),
            loaded = loading => loaded,
        };
        bar.finish_and_clear();
        let written = self.skip + loader.written_in_order();
        if let Err(failure) = loaded {
            let path = command_line([&*chain.newest().path.to_string_lossy()]);
            // Keys after the failed one may already have been written.
            let how = if written == 0 || config.is_some() {
                let shards = self.shards.iter().map(|shard| format!(" --shard {shard}"));
                "--into-existing".to_owned() + &shards.collect::<String>()
            } else {
                format!("--skip {written}")
            };
            let message = format!(
                "restore: {}; {}; to resume, run: eraft backup restore {path} {how}",
                failure.message,
                loader.progress()
            );
            return Err(Failure::new(failure.code, message));
        }
        loader.close().await;
        let file = &chain.newest().path;
        if output.is_json() {
            // The totals include the keys of the run that this one resumes.
            let bytes = if config.is_none() { manifest.bytes() } else { bytes };
            return output
                .json(&json!({ "file": file, "keys": written, "bytes": bytes, "skipped": self.skip }));
        }
        let skipped =
            if self.skip == 0 { String::new() } else { format!("; skipped the first {}", self.skip) };
        output.line(&format!(
            "restored {} keys, {}, from {}{skipped}",
            loader.written(),
            size(bytes),
            file.display()
        ))
    }

    /// Checks that `latest`, the latest backup in the directory, does not hide the backup that the user probably wants.
    fn check_latest(&self, latest: &Backup) -> Result<(), Failure> {
        let paths = chain::backups(&self.path)?;
        let mut earlier = paths.iter().rev().filter_map(|path| Backup::open(path).ok());
        let Some(earlier) = earlier.find(|backup| backup.path != latest.path && backup.manifest.keys() > 0)
        else {
            return Ok(());
        };
        let is_empty = latest.manifest.keys() == 0;
        let evidence = discontinuity(&Origin::of(&earlier.manifest), &Origin::of(&latest.manifest));
        let problem = match &evidence {
            Some(evidence) => {
                format!("has {} keys and is from a different cluster ({evidence})", latest.manifest.keys())
            }
            None if is_empty => "has no keys".to_owned(),
            None => return Ok(()),
        };
        let message = format!(
            "restore: the latest backup, {}, {problem}; to restore the {} keys of the earlier backup, run: {}",
            latest.path.display(),
            earlier.manifest.keys(),
            command_line(["eraft", "backup", "restore", &earlier.path.to_string_lossy()])
        );
        if is_empty && evidence.is_some() {
            return Err(Failure::new(Code::Refused, message));
        }
        note(&message);
        Ok(())
    }

    /// Checks that the cluster is empty for a new restore, and not empty for a resumed one.
    async fn check_destination(&self, loader: &Loader, saved_name: &str) -> Result<(), Failure> {
        if self.into_existing && self.skip == 0 {
            return Ok(());
        }
        let found = loader.client().scan("".into(), None, 1).await;
        let is_empty = outcome("restore", found, "scan")?.pairs.is_empty();
        let message = match (is_empty, self.skip) {
            (true, 0) => return self.compare_names(saved_name).await,
            (false, 1..) => return Ok(()),
            (true, 1..) => {
                "restore: refused: --skip resumes an interrupted restore, but the cluster has no keys; run the command \
                 without --skip"
            }
            (false, 0) => {
                "restore: refused: the cluster has keys; restore into an empty cluster, or add --into-existing to \
                 overwrite the keys that are also in the backup"
            }
        };
        Err(Failure::new(Code::Refused, message))
    }

    /// Returns the configuration that maps keys to the shards given with `--shard`, or `None` without that flag.
    async fn config(&self, loader: &Loader) -> Result<Option<Arc<Config>>, Failure> {
        if self.shards.is_empty() {
            return Ok(None);
        }
        let config = outcome("restore --shard", loader.client().config().await, "ask")?;
        match self.shards.iter().find(|shard| config.placement(ShardId(**shard)).is_none()) {
            Some(shard) => {
                let last = config.shards.len() - 1;
                Err(Failure::usage(format!(
                    "--shard {shard}: no such shard; the cluster has shards 0 to {last}"
                )))
            }
            None => Ok(Some(config)),
        }
    }

    /// Warns if the destination cluster has the same name as the `saved` cluster.
    async fn compare_names(&self, saved: &str) -> Result<(), Failure> {
        let (Target::Ctrlers(nodes) | Target::Group(nodes)) = &self.client.target;
        let (nodes, around) = (nodes.nodes().into_values().collect(), self.client.reach.surroundings()?);
        let names = ask_each(nodes, ANSWER_MAX, &around, |mut node| {
            Box::pin(async move { Ok(node.get_status(StatusRequest {}).await?.into_inner().cluster_id) })
        });
        let names = names.await;
        if names.iter().any(|(_, name)| name.as_ref().is_ok_and(|name| name == saved)) {
            note(&format!(
                "the new cluster has the same name as the backed-up cluster, {}, so it will accept the old cluster's nodes \
                 and clients; give it a different --cluster-id if any of them may return",
                shown(saved.as_bytes())
            ));
        }
        Ok(())
    }
}

/// Returns the number of shards to load concurrently for a chain of `files` files. This determines the key order that
/// `--skip` relies on.
fn shards_at_once(files: usize) -> usize {
    (PLACES_MAX / files).clamp(1, SHARDS_AT_ONCE_MAX)
}

/// Iterates over the pairs of all shards, alternating between several shards in a deterministic order.
struct Interleaved<'a> {
    chain: &'a Chain,
    shards: Box<dyn Iterator<Item = u64>>,
    open: Vec<State>,
    turn: usize,
}

impl<'a> Interleaved<'a> {
    fn new(chain: &'a Chain) -> Self {
        Self { chain, shards: Box::new(chain.shards()), open: Vec::new(), turn: 0 }
    }
}

impl Iterator for Interleaved<'_> {
    type Item = <State as Iterator>::Item;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            while self.open.len() < shards_at_once(self.chain.backups.len())
                && let Some(shard) = self.shards.next()
            {
                self.open.push(self.chain.state(shard));
            }
            if self.open.is_empty() {
                return None;
            }
            self.turn = (self.turn + 1) % self.open.len();
            match self.open[self.turn].next() {
                Some(pair) => return Some(pair),
                None => drop(self.open.remove(self.turn)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_increments_need_no_more_memory() {
        assert_eq!([1, 32, 64, 201, 1_000].map(shards_at_once), [8, 8, 4, 1, 1]);
    }
}
