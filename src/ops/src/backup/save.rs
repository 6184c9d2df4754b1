//! Saves a full or incremental backup.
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

use super::before::Before;
use super::chain::{self, Chain, is_in_series, name_in_series};
use super::difference::{Difference, Trouble};
use super::frames::Compression;
use super::manifest::{Base, FORMAT, Manifest};
use super::origin::{Origin, discontinuity};
use super::reader::Backup;
use super::rest::{self, Rest};
use super::source::Source;
use super::time;
use super::writer::Writer;
use crate::config_json::config_as_json;
use crate::error::{Error, ErrorKind, outcome};
use crate::report::Meter;
use crate::{Cluster, Connection, Reporter, Stage};
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::GroupId;
use eraft_client::{Client, Which};
use eraft_env::timers::Moment;
use eraft_proto::backup::{Opened, Range, ReadRequest};
use eraft_proto::ctrler::Registry;
use eraft_proto::raft::GroupIdentity;

/// The maximum number of incremental backups per chain. Each costs the next save an open file and a few hundred KiB of
/// memory.
const INCREMENTS_MAX: usize = 200;
/// A save fails after this many rounds without progress, but not before the request timeout has elapsed.
const IDLE_ROUNDS_MAX: u32 = 5;
/// The maximum number of attempts to resume the stream of an unsharded cluster.
const RESUMED_MAX: u32 = 20;
/// The delay after a round in which no shard could be read.
const PAUSE: Duration = Duration::from_millis(500);

/// The options of [`save`]. All but `compression` apply only to a save into a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SaveOptions {
    /// Whether to save a full backup even if an incremental backup is possible.
    pub full: bool,
    /// A full backup is saved if the last full backup is older than this. The default is 7 days.
    pub full_every: Duration,
    /// Whether to save a full backup even though the directory holds backups of a different cluster.
    pub new_cluster: bool,
    /// The compression of the new file.
    pub compression: Compression,
}

impl Default for SaveOptions {
    fn default() -> Self {
        Self {
            full: false,
            full_every: Duration::from_secs(7 * 24 * 3600),
            new_cluster: false,
            compression: Compression::default(),
        }
    }
}

/// The result of [`save`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Saved {
    /// The new backup file.
    pub path: PathBuf,
    /// The description of the file's contents.
    pub manifest: Manifest,
    /// The size of the file.
    pub file_bytes: u64,
    /// The total size of the keys and values received from the nodes.
    pub received_bytes: u64,
    /// The duration of the save.
    pub elapsed: Duration,
}

/// Backs up a running cluster. The backup contains every write that was acknowledged before the call.
///
/// If `path` ends in `.eraft`, it names a new file for a standalone full backup. Otherwise it is a backup directory,
/// which is created if necessary. After the first backup in a directory, only changes are saved.
pub async fn save(
    connection: &Connection,
    path: &Path,
    options: &SaveOptions,
    reporter: &Reporter,
) -> Result<Saved, Error> {
    Save { connection, path, options, reporter, begun: connection.surroundings.clock.now() }.run().await
}

/// The arguments and the start time of one call to [`save`].
struct Save<'a> {
    connection: &'a Connection,
    path: &'a Path,
    options: &'a SaveOptions,
    reporter: &'a Reporter,
    begun: Moment,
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

impl Save<'_> {
    async fn run(self) -> Result<Saved, Error> {
        let around = &self.connection.surroundings;
        if !self.is_directory() {
            if self.path.exists() {
                let message =
                    format!("backup: {} already exists; choose a new file name", self.path.display());
                return Err(Error::invalid_input(message));
            }
            return self.save(self.path, None, None, around.clock.wall_ms()).await.map_err(plain);
        }
        let made = DirBuilder::new().recursive(true).mode(0o700).create(self.path);
        made.map_err(|error| Error::from_io(format_args!("backup: {}", self.path.display()), &error))?;
        let _lock = chain::lock(self.path)?;
        let mut series = chain::backups(self.path)?;
        series.retain(|path| is_in_series(path));
        let base = series.last().and_then(|latest| self.base(latest));
        // Any readable manifest identifies the directory's cluster, even if its chain is corrupt.
        let previous = series.iter().rev().find_map(|path| Backup::open(path).ok());
        let last_ms = previous.as_ref().map_or(0, |previous| previous.manifest.saved_ms);
        let previous = previous.as_ref().filter(|_| !self.options.new_cluster);
        // Keep file names in chronological order even if the clock was set back.
        let saved_ms = around.clock.wall_ms().max(last_ms + 1);
        let base = base.filter(|base| self.should_extend(base, saved_ms));
        let path = self.path.join(name_in_series(saved_ms, base.is_some()));
        let saved = match self.save(&path, base.as_ref(), previous, saved_ms).await {
            Err(Trouble::Base(failure)) => {
                self.reporter.warn(&format!("{}; saving a full backup instead", failure.message));
                let path = self.path.join(name_in_series(saved_ms, false));
                self.save(&path, None, previous, saved_ms).await
            }
            saved => saved,
        };
        saved.map_err(plain)
    }

    fn is_directory(&self) -> bool {
        self.path.is_dir() || self.path.extension().is_none_or(|extension| extension != chain::EXTENSION)
    }

    /// Opens the chain that ends at `latest`. An unusable chain is reported but must not prevent the next backup.
    fn base(&self, latest: &Path) -> Option<Chain> {
        let opened = Chain::open(latest);
        opened
            .inspect_err(|failure| {
                self.reporter.warn(&format!("{}; saving a full backup instead", failure.message))
            })
            .ok()
    }

    /// Whether the next backup should be an incremental backup on top of `base`.
    fn should_extend(&self, base: &Chain, saved_ms: u64) -> bool {
        let age = Duration::from_millis(saved_ms.saturating_sub(base.backups[0].manifest.saved_ms));
        !self.options.full
            && !self.options.new_cluster
            && age < self.options.full_every
            && base.backups.len() <= INCREMENTS_MAX
    }

    /// Saves to the new file `path`. A full backup resumes from the partial file of an interrupted save, if there is
    /// one.
    async fn save(
        &self,
        path: &Path,
        base: Option<&Chain>,
        previous: Option<&Backup>,
        saved_ms: u64,
    ) -> Result<Saved, Trouble> {
        if let Some(base) = base {
            rest::remove_all(self.path);
            return self.save_once(path, &Before::Base(base), previous, saved_ms).await;
        }
        for _ in 0..RESUMED_MAX {
            let rest = Rest::take(path, path != self.path);
            let before = rest.as_ref().map_or(Before::Nothing, Before::Rest);
            let saved = self.save_once(path, &before, previous, saved_ms).await;
            match saved {
                Err(Trouble::Halfway(reason)) => self.reporter.warn(&format!("backup: {reason}; resuming")),
                Err(Trouble::Base(failure)) => {
                    self.reporter.warn(&format!("{}; restarting the save from scratch", failure.message));
                    rest.into_iter().for_each(Rest::remove);
                }
                // There may not be enough disk space for both files.
                Err(Trouble::Here(failure)) if rest.is_some() && failure.kind == ErrorKind::WriteFailed => {
                    self.reporter.warn(&format!("{}; restarting the save from scratch", failure.message));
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
    ) -> Result<Saved, Trouble> {
        let (around, ctrlers) = (&self.connection.surroundings, self.connection.ctrlers());
        let shards = match &ctrlers {
            Some(ctrlers) => Some(latest(ctrlers).await?.shards.len() as u64),
            None => None,
        };
        let base = if let Before::Base(base) = before { Some(*base) } else { None };
        let known = before.ranges(shards.unwrap_or(1)).map_err(Trouble::Base)?;
        let mut writer = Writer::create(path)?;
        writer.compression = self.options.compression;
        if base.is_none() {
            writer.keep_partial();
        }
        let mut copy = Copy {
            writer,
            before,
            known,
            missing: (0..shards.unwrap_or(1)).collect(),
            previous,
            origin: Origin { shards, ..Origin::default() },
            meter: self.reporter.start(Stage::Saving, 0),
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
                match self.copy(&mut copy, owner).await {
                    Err(Trouble::Lost(reason)) => why = why.or(Some(reason)),
                    done => done?,
                }
            }
            if copy.missing.len() < before {
                (idle_rounds, since) = (0, around.clock.now());
                continue;
            }
            idle_rounds += 1;
            if idle_rounds >= IDLE_ROUNDS_MAX && around.clock.now().since(since) >= self.connection.timeout {
                let why = why.unwrap_or_else(|| "they are migrating to another group".to_owned());
                let message =
                    format!("backup: cannot read {} shards: {why}; try again later", copy.missing.len());
                return Err(Error::new(ErrorKind::Unavailable, message).into());
            }
            around.clock.sleep(PAUSE).await;
        }
        let id = around.draws.own_site("backup", saved_ms).next().bits();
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
        let (received_bytes, elapsed) =
            (copy.meter.progress.received_bytes, around.clock.now().since(self.begun));
        Ok(Saved { path: path.to_owned(), manifest, file_bytes, received_bytes, elapsed })
    }

    fn one_group(&self) -> Owner {
        let nodes = self.connection.addresses();
        Owner { group: None, nodes, shards: Vec::new(), is_previous: false, recorded: None }
    }

    /// Copies the missing shards of one group from a single snapshot.
    async fn copy(&self, copy: &mut Copy<'_>, owner: Owner) -> Result<(), Trouble> {
        let Owner { group, nodes, mut shards, is_previous, recorded } = owner;
        shards.retain(|shard| copy.missing.contains(shard));
        if group.is_some() && shards.is_empty() {
            return Ok(());
        }
        let cluster_id = self.connection.expected_name();
        let is_wanted = |range: &&Range| group.is_none() || shards.contains(&range.shard);
        let known: Vec<Range> = copy.known.iter().filter(is_wanted).cloned().collect();
        let request = ReadRequest { cluster_id, shards, known };
        let source =
            match Source::open(nodes, &request, self.connection.timeout, &self.connection.surroundings).await
            {
                // The group may have left the cluster, in which case its shards have a new owner.
                Err(failure) if is_previous || group.is_some() && failure.kind == ErrorKind::Unavailable => {
                    return Err(Trouble::Lost(failure.message));
                }
                source => source?,
            };
        if group.is_none() && source.opened.shards.is_empty() {
            let message = "backup: refused: these nodes are part of a sharded cluster; pass the addresses of its controllers with --ctrlers";
            return Err(Error::new(ErrorKind::Refused, message).into());
        }
        let found = source.opened.identities.unwrap_or_default().of_group();
        if let Some(recorded) = recorded.filter(|recorded| !found.is_exactly(*recorded)) {
            return Err(Trouble::Lost(format!(
                "the responding group has the identity {found}, but the controllers record {recorded}"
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
    meter: Meter,
}

impl Copy<'_> {
    /// Records the origin of a newly opened stream, and rejects the stream if it comes from the wrong cluster.
    fn check_origin(&mut self, opened: &Opened, group: Option<u64>) -> Result<(), Error> {
        self.origin.add(group, opened).map_err(|evidence| {
            let message = format!(
                "backup: the groups belong to different clusters ({evidence}); check their addresses with `eraft status`"
            );
            Error::new(ErrorKind::Refused, message)
        })?;
        let Some(previous) = self.previous else { return Ok(()) };
        mutate!(Mutants::of_process(), (), BackupBuildsOnOtherCluster => return Ok(()));
        let Some(evidence) = discontinuity(&Origin::of(&previous.manifest), &self.origin) else {
            return Ok(());
        };
        let message = format!(
            "backup: nothing was saved: this is not the cluster that {} was saved from, or it has lost data since \
             ({evidence}); check the cluster's address, or save to another directory; if this cluster replaces the old \
             one, restore it first and then save once with --new-cluster",
            previous.path.display()
        );
        Err(Error::new(ErrorKind::Refused, message))
    }

    /// Writes the shards streamed by `source`. `known` holds the ranges that were sent in the request.
    async fn shards(
        &mut self,
        mut source: Source,
        group: Option<u64>,
        known: &[Range],
    ) -> Result<(), Trouble> {
        self.meter.progress.total_keys += source.opened.keys;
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
                self.meter.progress.received_bytes += part.content.bytes - before.bytes;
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
                self.meter.advance(part.content.keys - before.keys);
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
    config: &eraft_machine::ctrler::Config,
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

async fn latest(ctrlers: &Client) -> Result<eraft_machine::ctrler::Config, Error> {
    let found = outcome("backup: querying the controllers", ctrlers.query(Which::Latest).await, "ask")?;
    let joined = found.config.filter(|config| !config.groups.is_empty());
    joined.ok_or_else(|| {
        Error::new(
            ErrorKind::Refused,
            "backup: refused: no group has joined the cluster, so there is no data to save",
        )
    })
}

fn plain(trouble: Trouble) -> Error {
    match trouble {
        Trouble::Lost(reason) | Trouble::Halfway(reason) => {
            Error::new(ErrorKind::Unavailable, format!("backup: {reason}"))
        }
        Trouble::Base(failure) | Trouble::Here(failure) => failure,
    }
}
