//! `backup save`: writes a full or incremental backup.
//!
//! Each shard is read once, from the group that serves it. A shard that migrates before it has been read is requested
//! again from its new owner, and a later migration does not affect a shard that has been read. Changes are found by
//! comparing the cluster with the earlier backups, so nodes keep no backup state. Unchanged data that is already in a
//! local file, including the partial file of an interrupted save, is not transferred again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::ProgressBar;
use serde_json::json;

use super::super::client::ClientArgs;
use super::super::failure::{Code, Failure, outcome};
use super::super::output::{Output, note};
use super::super::placement::config_as_json;
use super::super::target::Target;
use super::super::values::{Cluster, duration};
use super::before::Before;
use super::chain::{self, Chain, is_in_series, name_in_series};
use super::difference::{Difference, Trouble};
use super::manifest::{Base, FORMAT, Manifest};
use super::origin::{Origin, discontinuity};
use super::reader::Backup;
use super::rest::{self, Rest};
use super::source::Source;
use super::writer::Writer;
use super::{progress_bar, size, time};
use crate::client::{Client, Which};
use crate::env::Surroundings;
use crate::proto::backup::{Opened, Range, ReadRequest};
use crate::proto::ctrler::Registry;
use crate::proto::raft::GroupIdentity;
use crate::types::GroupId;

/// The maximum number of incremental backups per chain. Each costs the next save an open file and a few hundred KiB of
/// memory.
const INCREMENTS_MAX: usize = 200;
/// A save fails after this many rounds without progress, but not before `--timeout` has elapsed.
const IDLE_ROUNDS_MAX: u32 = 5;
/// The maximum number of attempts to resume the stream of an unsharded cluster.
const RESUMED_MAX: u32 = 20;
/// The delay after a round in which no shard could be read.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, clap::Args)]
pub(in crate::cli) struct Save {
    /// A backup directory, or the name of a new file ending in .eraft.
    path: PathBuf,
    /// Save a full backup instead of only the changes since the last backup in the directory.
    #[arg(long)]
    full: bool,
    /// Save a full backup if the last full backup is older than this.
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = duration)]
    full_every: Duration,
    /// Save a full backup even though the directory holds backups of a different cluster, for example after a restore.
    #[arg(long)]
    new_cluster: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// A group and the shards to request from it. An unsharded cluster has no group ID and no shards.
struct Owner {
    group: Option<u64>,
    nodes: Vec<SocketAddr>,
    shards: Vec<u64>,
    /// Whether the group is the previous owner of the shards. It serves them until the new owner pulls them, and may
    /// have been shut down since.
    is_previous: bool,
    /// The identity that the controllers record for the group.
    recorded: Option<GroupIdentity>,
}

impl Save {
    pub(in crate::cli) async fn run(self, output: Output) -> Result<(), Failure> {
        let around = self.client.reach.surroundings()?;
        let begun = around.clock.now();
        if !self.is_directory() {
            if self.path.exists() {
                let message =
                    format!("backup: {} already exists; choose a new file name", self.path.display());
                return Err(Failure::usage(message));
            }
            let saved =
                self.save(&self.path, None, None, around.clock.wall_ms(), &around).await.map_err(plain)?;
            return report(&self.path, &saved, around.clock.now().since(begun), output);
        }
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&self.path);
        made.map_err(|error| Failure::from_io(format_args!("backup: {}", self.path.display()), &error))?;
        let _lock = chain::lock(&self.path)?;
        let mut series = chain::backups(&self.path)?;
        series.retain(|path| is_in_series(path));
        let base = series.last().and_then(|latest| Self::base(latest));
        // Any readable manifest identifies the directory's cluster, even if its chain is corrupt.
        let previous = series.iter().rev().find_map(|path| Backup::open(path).ok());
        let last_ms = previous.as_ref().map_or(0, |previous| previous.manifest.saved_ms);
        let previous = previous.as_ref().filter(|_| !self.new_cluster);
        // Keep file names in chronological order even if the clock was set back.
        let saved_ms = around.clock.wall_ms().max(last_ms + 1);
        let base = base.filter(|base| self.should_extend(base, saved_ms));
        let path = self.path.join(name_in_series(saved_ms, base.is_some()));
        let saved = match self.save(&path, base.as_ref(), previous, saved_ms, &around).await {
            Err(Trouble::Base(failure)) => {
                note(&format!("{}; saving a full backup instead", failure.message));
                let path = self.path.join(name_in_series(saved_ms, false));
                self.save(&path, None, previous, saved_ms, &around).await.map(|saved| (path, saved))
            }
            saved => saved.map(|saved| (path, saved)),
        };
        let (path, saved) = saved.map_err(plain)?;
        report(&path, &saved, around.clock.now().since(begun), output)
    }

    fn is_directory(&self) -> bool {
        self.path.is_dir() || self.path.extension().is_none_or(|extension| extension != chain::EXTENSION)
    }

    /// Opens the chain that ends at `latest`. An unusable chain is reported but must not prevent the next backup.
    fn base(latest: &Path) -> Option<Chain> {
        let opened = Chain::open(latest);
        opened.inspect_err(|failure| note(&format!("{}; saving a full backup instead", failure.message))).ok()
    }

    /// Whether the next backup should be an incremental backup on top of `base`.
    fn should_extend(&self, base: &Chain, saved_ms: u64) -> bool {
        let age = Duration::from_millis(saved_ms.saturating_sub(base.backups[0].manifest.saved_ms));
        !self.full && !self.new_cluster && age < self.full_every && base.backups.len() <= INCREMENTS_MAX
    }

    /// Saves to the new file `path`. A full backup resumes from the partial file of an interrupted save, if there is
    /// one.
    async fn save(
        &self,
        path: &Path,
        base: Option<&Chain>,
        previous: Option<&Backup>,
        saved_ms: u64,
        around: &Surroundings,
    ) -> Result<Saved, Trouble> {
        if let Some(base) = base {
            rest::remove_all(&self.path);
            return self.save_once(path, &Before::Base(base), previous, saved_ms, around).await;
        }
        for _ in 0..RESUMED_MAX {
            let rest = Rest::take(path, path != self.path);
            let before = rest.as_ref().map_or(Before::Nothing, Before::Rest);
            let saved = self.save_once(path, &before, previous, saved_ms, around).await;
            match saved {
                Err(Trouble::Halfway(reason)) => note(&format!("backup: {reason}; resuming")),
                Err(Trouble::Base(failure)) => {
                    note(&format!("{}; restarting the save from scratch", failure.message));
                    rest.into_iter().for_each(Rest::remove);
                }
                // There may not be enough disk space for both files.
                Err(Trouble::Here(failure)) if rest.is_some() && failure.code == Code::Unhealthy => {
                    note(&format!("{}; restarting the save from scratch", failure.message));
                    rest.into_iter().for_each(Rest::remove);
                }
                saved => {
                    if saved.is_ok() {
                        rest.into_iter().for_each(Rest::remove);
                    }
                    return saved;
                }
            }
        }
        let reason = "the connection failed repeatedly; run the command again to resume";
        Err(Trouble::Lost(reason.to_owned()))
    }

    async fn save_once(
        &self,
        path: &Path,
        before: &Before<'_>,
        previous: Option<&Backup>,
        saved_ms: u64,
        around: &Surroundings,
    ) -> Result<Saved, Trouble> {
        let ctrlers = match &self.client.target {
            Target::Ctrlers(ctrlers) => {
                Some(Client::new(self.client.reach.options(ctrlers.nodes()), around.clone(), None))
            }
            Target::Group(_) => None,
        };
        let shards = match &ctrlers {
            Some(ctrlers) => Some(latest(ctrlers).await?.shards.len() as u64),
            None => None,
        };
        let base = if let Before::Base(base) = before { Some(*base) } else { None };
        let known = before.ranges(shards.unwrap_or(1)).map_err(Trouble::Base)?;
        let mut writer = Writer::create(path)?;
        if base.is_none() {
            writer.keep_partial();
        }
        let bar = progress_bar(0);
        let mut copy = Copy {
            writer,
            before,
            known,
            missing: (0..shards.unwrap_or(1)).collect(),
            previous,
            origin: Origin { shards, ..Origin::default() },
            received: 0,
            bar,
        };
        let mut config = None;
        let (mut idle_rounds, mut since) = (0, around.clock.now());
        while !copy.missing.is_empty() {
            let owners = match &ctrlers {
                Some(ctrlers) => {
                    let latest = latest(ctrlers).await?;
                    let groups: Vec<GroupId> =
                        latest.groups.keys().chain(latest.left.keys()).copied().collect();
                    // After the loss of all controllers, a group's node stands in for them. It has no registry.
                    let (registry, _) =
                        ctrlers.registry(Default::default(), &groups).await.unwrap_or_default();
                    let owners = owners(&latest, &registry, &copy.missing);
                    let json = config_as_json(&latest);
                    copy.origin.config = json["config"].as_u64();
                    config = Some(json);
                    owners
                }
                None => vec![self.one_group()],
            };
            let (before, mut why) = (copy.missing.len(), None);
            for owner in owners {
                match self.copy(&mut copy, owner, around).await {
                    Err(Trouble::Lost(reason)) => why = why.or(Some(reason)),
                    done => done?,
                }
            }
            if copy.missing.len() < before {
                (idle_rounds, since) = (0, around.clock.now());
                continue;
            }
            idle_rounds += 1;
            if idle_rounds >= IDLE_ROUNDS_MAX && around.clock.now().since(since) >= self.client.reach.timeout
            {
                let why = why.unwrap_or_else(|| "they are migrating to another group".to_owned());
                let message =
                    format!("backup: cannot read {} shards: {why}; try again later", copy.missing.len());
                return Err(Failure::new(Code::Unavailable, message).into());
            }
            around.clock.sleep(PAUSE).await;
        }
        copy.bar.finish_and_clear();
        let id = around.draws.draw("backup", saved_ms, 0).bits();
        let manifest = Manifest {
            format: FORMAT,
            id: format!("{id:016x}"),
            base: base.map(|base| Base { file: base.newest().name(), id: base.newest().manifest.id.clone() }),
            saved_at: time(saved_ms),
            saved_ms,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster_id: copy.origin.cluster_name,
            identities: copy.origin.identities,
            shards,
            config,
            parts: Vec::new(),
        };
        let (manifest, file_bytes) = copy.writer.finish(manifest)?;
        Ok(Saved { manifest, file_bytes, received: copy.received })
    }

    fn one_group(&self) -> Owner {
        let nodes = match &self.client.target {
            Target::Ctrlers(cluster) | Target::Group(cluster) => cluster.nodes().into_values().collect(),
        };
        Owner { group: None, nodes, shards: Vec::new(), is_previous: false, recorded: None }
    }

    /// Copies the missing shards of one group from a single snapshot.
    async fn copy(&self, copy: &mut Copy<'_>, owner: Owner, around: &Surroundings) -> Result<(), Trouble> {
        let Owner { group, nodes, mut shards, is_previous, recorded } = owner;
        shards.retain(|shard| copy.missing.contains(shard));
        if group.is_some() && shards.is_empty() {
            return Ok(());
        }
        let cluster_id = self.client.reach.cluster_id.clone().unwrap_or_default();
        let is_wanted = |range: &&Range| group.is_none() || shards.contains(&range.shard);
        let known: Vec<Range> = copy.known.iter().filter(is_wanted).cloned().collect();
        let request = ReadRequest { cluster_id, shards, known };
        let source = match Source::open(nodes, &request, self.client.reach.timeout, around).await {
            // The group may have left the cluster, in which case its shards have a new owner.
            Err(failure) if is_previous || group.is_some() && failure.code == Code::Unavailable => {
                return Err(Trouble::Lost(failure.message));
            }
            source => source?,
        };
        if group.is_none() && source.opened.shards.is_empty() {
            let message = "backup: refused: these nodes are part of a sharded cluster; pass the addresses of its controllers with --ctrlers";
            return Err(Failure::new(Code::Refused, message).into());
        }
        let found = source.opened.identities.unwrap_or_default().of_group();
        if let Some(recorded) = recorded.filter(|recorded| !found.is_exactly(*recorded)) {
            return Err(Trouble::Lost(format!(
                "group {found} answered, but the controllers record {recorded}"
            )));
        }
        copy.check_origin(&source.opened, group)?;
        let copied = copy.shards(source, group, &request.known).await;
        if let Err(Trouble::Lost(reason)) = &copied
            && group.is_none()
            && !copy.before.is_base()
            && copy.writer.has_begun()
        {
            return Err(Trouble::Halfway(reason.clone()));
        }
        if copied.is_err() {
            copy.writer.abandon()?;
        }
        copied
    }
}

/// The state of a save in progress.
struct Copy<'a> {
    writer: Writer,
    before: &'a Before<'a>,
    /// The hashed key ranges of the local data.
    known: Vec<Range>,
    /// The shards that have not been saved yet.
    missing: BTreeSet<u64>,
    /// The backup whose history the cluster must continue.
    previous: Option<&'a Backup>,
    /// The origin of the data that has been read so far.
    origin: Origin,
    /// The total size of the keys and values received from the nodes.
    received: u64,
    bar: ProgressBar,
}

impl Copy<'_> {
    /// Records the origin of a newly opened stream, and rejects the stream if it comes from the wrong cluster.
    fn check_origin(&mut self, opened: &Opened, group: Option<u64>) -> Result<(), Failure> {
        self.origin.add(group, opened).map_err(|evidence| {
            let message = format!(
                "backup: the groups belong to different clusters ({evidence}); check their addresses with `eraft status`"
            );
            Failure::new(Code::Refused, message)
        })?;
        let Some(previous) = self.previous else { return Ok(()) };
        let Some(evidence) = discontinuity(&Origin::of(&previous.manifest), &self.origin) else {
            return Ok(());
        };
        let message = format!(
            "backup: nothing was saved: this is not the cluster that {} was saved from, or it has lost data since \
             ({evidence}); check the cluster's address, or save to another directory; if this cluster replaces the old \
             one, restore it first and then save once with --new-cluster",
            previous.path.display()
        );
        Err(Failure::new(Code::Refused, message))
    }

    /// Writes the shards streamed by `source`. `known` holds the ranges that were sent in the request.
    async fn shards(
        &mut self,
        mut source: Source,
        group: Option<u64>,
        known: &[Range],
    ) -> Result<(), Trouble> {
        self.bar.inc_length(source.opened.keys);
        for shard in source.opened.shards.clone() {
            if !self.missing.contains(&shard) {
                return Err(Trouble::Lost(format!("the node sent shard {shard}, which was not requested")));
            }
            let mut part = Difference::begin(&mut self.writer, shard, self.before);
            loop {
                let chunk = source.chunk().await.map_err(Trouble::Lost)?;
                let chunk = chunk.ok_or_else(|| Trouble::Lost("the stream ended early".to_owned()))?;
                if chunk.shard != shard || chunk.before != part.content.keys {
                    return Err(Trouble::Lost("the node sent a chunk out of sequence".to_owned()));
                }
                let before = part.content;
                for pair in chunk.pairs {
                    part.add(pair.key, pair.value.unwrap_or_default())?;
                }
                self.received += part.content.bytes - before.bytes;
                if chunk.known != 0 {
                    let place = usize::try_from(chunk.known - 1).unwrap_or(usize::MAX);
                    let range = known.get(place).filter(|range| range.shard == shard);
                    let range = range.ok_or_else(|| {
                        Trouble::Lost("the node referred to an unknown key range".to_owned())
                    })?;
                    let last = place.checked_sub(1).map(|last| &known[last]);
                    let last = last.filter(|last| last.shard == shard);
                    part.same(last.map(|last| &last.up_to), &range.up_to)?;
                }
                self.bar.inc(part.content.keys - before.keys);
                self.bar.set_message(size(self.received));
                if chunk.last {
                    break;
                }
            }
            part.end(group, source.opened.index)?;
            self.missing.remove(&shard);
        }
        Ok(())
    }
}

/// Returns the groups to ask for the shards in `missing`: first the current owners, then the previous owners.
fn owners(
    config: &crate::machine::ctrler::Config,
    registry: &Registry,
    missing: &BTreeSet<u64>,
) -> Vec<Owner> {
    let mut asked: BTreeMap<_, Vec<u64>> = BTreeMap::new();
    for (shard, placement) in config.placements().filter(|(shard, _)| missing.contains(&shard.0)) {
        let last = placement.source.map(|source| source.group);
        for (is_previous, group) in [(false, placement.owner), (true, last)] {
            if let Some(group) = group {
                asked.entry((is_previous, group)).or_default().push(shard.0);
            }
        }
    }
    let owner = |((is_previous, group), shards)| {
        let nodes = Cluster::from(config.addresses(group)?.clone()).nodes().into_values().collect();
        Some(Owner {
            group: Some(group.0),
            nodes,
            shards,
            is_previous,
            recorded: registry.of(group).current(),
        })
    };
    asked.into_iter().filter_map(owner).collect()
}

async fn latest(ctrlers: &Client) -> Result<crate::machine::ctrler::Config, Failure> {
    let found = outcome("backup: querying the controllers", ctrlers.query(Which::Latest).await, "ask")?;
    let joined = found.config.filter(|config| !config.groups.is_empty());
    joined.ok_or_else(|| {
        Failure::new(
            Code::Refused,
            "backup: refused: no group has joined the cluster, so there is no data to save",
        )
    })
}

fn plain(trouble: Trouble) -> Failure {
    match trouble {
        Trouble::Lost(reason) | Trouble::Halfway(reason) => {
            Failure::new(Code::Unavailable, format!("backup: {reason}"))
        }
        Trouble::Base(failure) | Trouble::Here(failure) => failure,
    }
}

/// A completed backup.
struct Saved {
    manifest: Manifest,
    file_bytes: u64,
    /// The total size of the keys and values received from the nodes.
    received: u64,
}

fn report(path: &Path, saved: &Saved, took: Duration, output: Output) -> Result<(), Failure> {
    let Saved { manifest, file_bytes, received } = saved;
    if output.is_json() {
        return output.json(&json!({
            "file": path, "kind": manifest.kind(), "keys": manifest.keys(), "bytes": manifest.bytes(),
            "changes": manifest.changes(), "received_bytes": received, "file_bytes": file_bytes,
            "seconds": took.as_secs_f64(),
        }));
    }
    output.line(&format!(
        "saved {}: {}, {} keys, {} changed, {} received, {} on disk, {:.1} s",
        path.display(),
        manifest.kind(),
        manifest.keys(),
        manifest.changes(),
        size(*received),
        size(*file_bytes),
        took.as_secs_f64()
    ))
}
