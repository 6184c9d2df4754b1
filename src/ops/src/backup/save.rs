//! Saves a full or incremental backup.
//!
//! Each shard is read once, from the group that serves it. A shard that migrates before it has been read is requested
//! again from its new owner, and a later migration does not affect a shard that has been read. Changes are found by
//! comparing the cluster with the earlier backups, so nodes keep no backup state. Unchanged data that is already in a
//! local file, including the partial file of an interrupted save, is not transferred again.
//!
//! A cluster that has run a transaction across shards needs a stricter procedure, which opens all snapshots before it reads
//! the first one. `cut.rs` explains why that suffices.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;

use super::before::Before;
use super::chain::{self, Chain, is_in_series, name_in_series};
use super::cut::{Cut, Hold};
use super::difference::{Difference, Trouble};
use super::frames::Compression;
use super::manifest::{Base, FORMAT, Manifest};
use super::origin::{Origin, discontinuity};
use super::reader::Backup;
use super::rest::{self, Rest};
use super::source::Source;
use super::time;
use super::writer::Writer;
use crate::ConnectionExt as _;
use crate::config_json::config_as_json;
use crate::error::{Error, ErrorKind, outcome};
use crate::foreign::check_listed;
use crate::report::Meter;
use crate::text::shard_list;
use crate::{Cluster, Connection, Reporter, Stage, rpc};
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::{GroupId, ShardId};
use eraft_client::internal::*;
use eraft_client::{Client, Which};
use eraft_env::park;
use eraft_env::timers::Moment;
use eraft_machine::txn::LOG_VERSION_QUEUES;
use eraft_node::replica::Service;
use eraft_proto::backup::{Opened, Pair, Range, ReadRequest};
use eraft_proto::ctrler::{Registration, Registry};

/// The maximum number of incremental backups per chain. Each costs the next save an open file and a few hundred KiB of
/// memory.
const INCREMENTS_MAX: usize = 200;
/// A save fails after this many rounds without progress, but not before the request timeout has elapsed.
const IDLE_ROUNDS_MAX: u32 = 5;
/// The maximum number of attempts to resume the stream of an unsharded cluster.
const RESUMED_MAX: u32 = 20;
/// The maximum number of times that an incremental backup starts again because of transactions.
const RESTARTS_MAX: u32 = 5;
/// The delay after a round in which no shard could be read.
const PAUSE: Duration = Duration::from_millis(500);
/// The difference up to which the clocks of two saves count as equal.
pub(super) const CLOCK_SKEW_MAX_MS: u64 = 60_000;

/// The options of [`save`]. All but `compression` apply only to a save into a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(madsim), non_exhaustive)]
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

/// The time of a save.
#[derive(Clone, Copy)]
struct Date {
    /// Later than that of the previous backup, because it decides which backup `restore` takes for the latest.
    saved_ms: u64,
    /// The time on this machine's clock.
    clock_ms: u64,
}

impl Date {
    fn new(clock_ms: u64, previous: Option<&Backup>) -> Self {
        let earliest_ms = previous.map_or(0, |previous| previous.manifest.saved_ms + 1);
        Self { saved_ms: clock_ms.max(earliest_ms), clock_ms }
    }

    fn is_ahead_of_clock(self) -> bool {
        self.saved_ms > self.clock_ms + CLOCK_SKEW_MAX_MS
    }
}

/// A group and the shards to request from it. An unsharded cluster has no group ID and no shards.
#[derive(Clone)]
struct Owner {
    group: Option<u64>,
    nodes: Vec<SocketAddr>,
    shards: Vec<u64>,
    /// Whether the group is the previous owner of the shards. It serves them until the new owner pulls them, and may
    /// have been shut down since.
    is_previous: bool,
    /// The identity that the controllers record for the group.
    recorded: Registration,
}

/// An open snapshot of some shards of one group.
struct Snapshot {
    owner: Owner,
    /// The key ranges that were sent in the request.
    known: Vec<Range>,
    source: Source,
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
            return self
                .save(self.path, None, None, Date::new(around.clock.wall_ms(), None))
                .await
                .map_err(plain);
        }
        let made = DirBuilder::new().recursive(true).mode(0o700).create(self.path);
        made.map_err(|error| Error::from_io(format_args!("backup: {}", self.path.display()), &error))?;
        let _lock = chain::lock(self.path)?;
        let mut series = chain::backups(self.path)?;
        series.retain(|path| is_in_series(path));
        let base = series.last().and_then(|latest| self.base(latest));
        // Any readable manifest identifies the directory's cluster, even if its chain is corrupt.
        let previous = series.iter().rev().find_map(|path| Backup::open(path).ok());
        let date = Date::new(around.clock.wall_ms(), previous.as_ref());
        if date.is_ahead_of_clock() {
            self.reporter.warn(&format!(
                "backup: the clock shows {}, but the latest backup in {} is dated in the future, so this one gets the date {}; \
                 correct the clock or, if it is right, continue in a new directory",
                time(date.clock_ms),
                self.path.display(),
                time(date.saved_ms)
            ));
        }
        let previous = previous.as_ref().filter(|_| !self.options.new_cluster);
        let base = base.filter(|base| self.should_extend(base, date.clock_ms));
        let path = self.path.join(name_in_series(date.saved_ms, base.is_some()));
        let saved = match self.save(&path, base.as_ref(), previous, date).await {
            Err(Trouble::Base(failure)) => {
                self.reporter.warn(&format!("{}; saving a full backup instead", failure.message));
                let path = self.path.join(name_in_series(date.saved_ms, false));
                self.save(&path, None, previous, date).await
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
    fn should_extend(&self, base: &Chain, now_ms: u64) -> bool {
        let full_ms = base.backups[0].manifest.taken_ms(now_ms);
        let is_age_known = full_ms <= now_ms + CLOCK_SKEW_MAX_MS;
        let age = Duration::from_millis(now_ms.saturating_sub(full_ms));
        !self.options.full
            && is_age_known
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
        date: Date,
    ) -> Result<Saved, Trouble> {
        if let Some(base) = base {
            rest::remove_all(self.path);
            return self.save_once(path, &Before::Base(base), previous, date).await;
        }
        for _ in 0..RESUMED_MAX {
            let rest = Rest::take(path, path != self.path);
            let before = rest.as_ref().map_or(Before::Nothing, Before::Rest);
            let saved = self.save_once(path, &before, previous, date).await;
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
        date: Date,
    ) -> Result<Saved, Trouble> {
        let ctrlers = self.connection.ctrlers();
        let shards = match &ctrlers {
            Some(ctrlers) => Some(latest(ctrlers).await?.shards.len() as u64),
            None => None,
        };
        let known = before.ranges(shards.unwrap_or(1)).map_err(Trouble::Base)?;
        for restarts in 0..=RESTARTS_MAX {
            let mut writer = Writer::create(path)?;
            writer.compression = self.options.compression;
            if !before.is_base() {
                writer.keep_partial();
            }
            let mut copy = Copy {
                writer,
                before,
                known: &known,
                missing: (0..shards.unwrap_or(1)).collect(),
                previous,
                origin: Origin { shards, ..Origin::default() },
                config: None,
                cut: Cut::default(),
                key_version_max: 0,
                omitted_keys: 0,
                omitted_by_old_nodes: false,
                meter: self.reporter.start(Stage::Saving, 0),
            };
            if restarts > 0 {
                self.copy_cut(&mut copy, ctrlers.as_ref()).await?;
            }
            match self.copy_missing(&mut copy, ctrlers.as_ref()).await {
                Ok(()) => return self.finish(copy, path, date),
                Err(Trouble::Split) if restarts > 0 && !before.is_base() => {
                    return Err(Trouble::Halfway("the stream of a group failed".to_owned()));
                }
                Err(Trouble::Split) => {}
                Err(trouble) => return Err(trouble),
            }
        }
        Err(Trouble::Split)
    }

    /// Returns the groups to ask for the missing shards, and records the configuration that names them.
    async fn owners(&self, copy: &mut Copy<'_>, ctrlers: Option<&Client>) -> Result<Vec<Owner>, Error> {
        let Some(ctrlers) = ctrlers else { return Ok(vec![self.one_group()]) };
        let latest = latest(ctrlers).await?;
        let groups: Vec<GroupId> = latest.groups.keys().chain(latest.left.keys()).copied().collect();
        // After the loss of all controllers, a group's node stands in for them. It has no registry.
        let (registry, _) = ctrlers.registry(Default::default(), &groups).await.unwrap_or_default();
        let json = config_as_json(&latest);
        copy.origin.config = json["config"].as_u64();
        copy.config = Some(json);
        self.connection.before_action.reached().await;
        Ok(owners(&latest, &registry, &copy.missing))
    }

    /// Copies all shards from snapshots that have the same transactions. The shards of a stream that fails stay missing.
    async fn copy_cut(&self, copy: &mut Copy<'_>, ctrlers: Option<&Client>) -> Result<(), Trouble> {
        let clock = &self.connection.surroundings.clock;
        let (mut rounds, since) = (0, clock.now());
        let snapshots = loop {
            let owners = self.owners(copy, ctrlers).await?;
            let why = match self.open_cut(copy, owners).await {
                Err(Trouble::Lost(why)) => why,
                snapshots => break snapshots?,
            };
            rounds += 1;
            // A round can delay transactions for seconds, so a slow one is not repeated as often as a quick one.
            let waited = clock.now().since(since);
            if waited >= self.connection.timeout * if rounds >= IDLE_ROUNDS_MAX { 1 } else { 2 } {
                let message = format!(
                    "backup: cannot open snapshots of all groups between two transactions: {why}; check `eraft inspect` \
                     and try again, or increase --timeout"
                );
                return Err(Error::new(ErrorKind::Unavailable, message).into());
            }
            clock.sleep(PAUSE).await;
        };
        for snapshot in snapshots {
            match copy.snapshot(snapshot).await {
                Err(Trouble::Lost(_)) => {}
                done => done?,
            }
        }
        Ok(())
    }

    /// Makes one attempt to open snapshots of all shards that have the same transactions, and sets `copy.cut` to them.
    async fn open_cut(&self, copy: &mut Copy<'_>, owners: Vec<Owner>) -> Result<Vec<Snapshot>, Trouble> {
        let hold = Hold::new(self.connection, copy.missing.len() as u64);
        let snapshots = match hold.begin().await {
            Ok(()) => {
                park!(self.connection.surroundings.buggify, ParkBackupBarrierSet);
                self.open_all(owners, copy.missing.clone(), copy.known).await
            }
            Err(why) => Err(Trouble::Lost(why)),
        };
        let (answers, snapshots) = (hold.end().await, snapshots?);
        copy.cut = Cut::of(snapshots.iter().map(|snapshot| &snapshot.source.opened));
        answers.confirm(&copy.cut).map_err(Trouble::Lost)?;
        if !snapshots.iter().all(|snapshot| copy.cut.matches(&snapshot.source.opened)) {
            return Err(Trouble::Lost("a transaction started in the meantime".to_owned()));
        }
        Ok(snapshots)
    }

    /// Concurrently opens snapshots that have each shard in `missing` once.
    async fn open_all(
        &self,
        owners: Vec<Owner>,
        mut missing: BTreeSet<u64>,
        known: &[Range],
    ) -> Result<Vec<Snapshot>, Trouble> {
        let (mut snapshots, mut why) = (Vec::new(), None);
        for is_previous in [false, true] {
            let asked = owners.iter().filter(|owner| owner.is_previous == is_previous);
            let opening: Vec<_> =
                asked.map(|owner| self.open(owner.clone(), &missing, known, true)).collect();
            for snapshot in join_all(opening).await {
                match snapshot {
                    Ok(Some(snapshot)) => {
                        missing.retain(|shard| !snapshot.source.opened.shards.contains(shard));
                        snapshots.push(snapshot);
                    }
                    Ok(None) => {}
                    Err(Trouble::Lost(reason)) => why = why.or(Some(reason)),
                    Err(trouble) => return Err(trouble),
                }
            }
        }
        match missing.first() {
            Some(_) => Err(Trouble::Lost(why.unwrap_or_else(|| unserved(&missing)))),
            None => Ok(snapshots),
        }
    }

    /// Copies the missing shards, one group after another.
    async fn copy_missing(&self, copy: &mut Copy<'_>, ctrlers: Option<&Client>) -> Result<(), Trouble> {
        let around = &self.connection.surroundings;
        let (mut idle_rounds, mut since) = (0, around.clock.now());
        while !copy.missing.is_empty() {
            let (before, mut why) = (copy.missing.len(), None);
            for owner in self.owners(copy, ctrlers).await? {
                let copied = match self.open(owner, &copy.missing, copy.known, false).await {
                    Ok(Some(snapshot)) => copy.snapshot(snapshot).await,
                    other => other.map(drop),
                };
                park!(around.buggify, ParkBackupGroupCopied);
                match copied {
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
                let why = why.unwrap_or_else(|| unserved(&copy.missing));
                let message = format!(
                    "backup: cannot read {} shards: {why}; run `eraft inspect` to find the cause, and then try again",
                    copy.missing.len()
                );
                return Err(Error::new(ErrorKind::Unavailable, message).into());
            }
            around.clock.sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Writes the manifest, and gives the file its final name.
    fn finish(&self, copy: Copy<'_>, path: &Path, date: Date) -> Result<Saved, Trouble> {
        let saved_ms = date.saved_ms;
        let around = &self.connection.surroundings;
        let base = if let Before::Base(base) = copy.before { Some(*base) } else { None };
        let id = around.draws.own_site("backup", saved_ms).next().bits();
        let manifest = Manifest {
            format: FORMAT,
            id: format!("{id:016x}"),
            base: base.map(|base| Base { file: base.newest().name(), id: base.newest().manifest.id.clone() }),
            saved_at: time(saved_ms),
            saved_ms,
            local_clock_ms: date.is_ahead_of_clock().then_some(date.clock_ms),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster_id: copy.origin.cluster_name,
            identities: copy.origin.identities,
            shards: copy.origin.shards,
            config: copy.config,
            key_version_max: copy.key_version_max,
            omitted_keys: copy.omitted_keys,
            omitted_by_old_nodes: copy.omitted_by_old_nodes,
            parts: Vec::new(),
        };
        let (manifest, file_bytes) = copy.writer.finish(manifest)?;
        let (received_bytes, elapsed) =
            (copy.meter.progress.received_bytes, around.clock.now().since(self.begun));
        Ok(Saved { path: path.to_owned(), manifest, file_bytes, received_bytes, elapsed })
    }

    fn one_group(&self) -> Owner {
        let nodes = self.connection.addresses();
        Owner {
            group: None,
            nodes,
            shards: Vec::new(),
            is_previous: false,
            recorded: Registration::default(),
        }
    }

    /// Opens a snapshot of the `missing` shards of one group, if there are any. With `waits`, it need not be read soon.
    async fn open(
        &self,
        owner: Owner,
        missing: &BTreeSet<u64>,
        known: &[Range],
        waits: bool,
    ) -> Result<Option<Snapshot>, Trouble> {
        let Owner { group, nodes, mut shards, is_previous, recorded } = owner.clone();
        shards.retain(|shard| missing.contains(shard));
        if group.is_some() && shards.is_empty() {
            return Ok(None);
        }
        if group.is_some() {
            check_listed(self.connection, nodes.clone()).await?;
        }
        let cluster_id = self.connection.expected_name();
        let is_wanted = |range: &&Range| group.is_none() || shards.contains(&range.shard);
        let known: Vec<Range> = known.iter().filter(is_wanted).cloned().collect();
        let request = ReadRequest { cluster_id, shards, known, waits, keeps_deadlines: true };
        let source = match Source::open(
            nodes.clone(),
            recorded,
            &request,
            self.connection.timeout,
            &self.connection.surroundings,
        )
        .await
        {
            // The group may have left the cluster, in which case its shards have a new owner.
            Err(failure) if is_previous || group.is_some() && failure.kind == ErrorKind::Unavailable => {
                return Err(Trouble::Lost(failure.message));
            }
            source => source?,
        };
        if group.is_none() && source.opened.shards.is_empty() {
            return Err(self.explain_no_keys(&nodes).await.into());
        }
        Ok(Some(Snapshot { owner, known: request.known, source }))
    }

    /// Returns the error for nodes that were expected to form an unsharded store, but offer no keys.
    async fn explain_no_keys(&self, nodes: &[SocketAddr]) -> Error {
        let ask = |node: &SocketAddr| rpc::ask(*node, rpc::ANSWER_MAX, &self.connection.surroundings);
        let status = join_all(nodes.iter().map(ask)).await.into_iter().find_map(Result::ok);
        let cause = match status {
            Some(status) if status.service == Service::Kv.to_string() => {
                "these nodes run a custom state machine, and backups support only the key-value store; \
                 save the state through the application's own queries"
            }
            Some(_) => {
                "these nodes are part of a sharded cluster; pass the addresses of its controllers with --ctrlers"
            }
            None => {
                "these nodes offer no keys, and do not report their status; check them with `eraft status`"
            }
        };
        Error::new(ErrorKind::Refused, format!("backup: refused: {cause}"))
    }
}

/// The state of a save in progress.
struct Copy<'a> {
    writer: Writer,
    before: &'a Before<'a>,
    /// The hashed key ranges of the local data.
    known: &'a [Range],
    /// The shards that have not been saved yet.
    missing: BTreeSet<u64>,
    /// The backup whose history the cluster must continue.
    previous: Option<&'a Backup>,
    /// The origin of the data that has been read so far.
    origin: Origin,
    /// The controllers' latest configuration.
    config: Option<serde_json::Value>,
    /// The transactions that every snapshot must have.
    cut: Cut,
    key_version_max: u64,
    omitted_keys: u64,
    omitted_by_old_nodes: bool,
    meter: Meter,
}

impl Copy<'_> {
    /// Copies the shards of one snapshot.
    async fn snapshot(&mut self, Snapshot { owner, known, source }: Snapshot) -> Result<(), Trouble> {
        self.check_origin(&source.opened, owner.group)?;
        if !mutate!(Mutants::of_process(), self.cut.matches(&source.opened), BackupSplitsTransaction => true)
        {
            return Err(Trouble::Split);
        }
        let versions = source.opened.activities.iter().map(|activity| activity.version);
        self.key_version_max = versions.fold(self.key_version_max, u64::max);
        let copied = self.shards(source, owner.group, &known).await;
        if let Err(Trouble::Lost(reason)) = &copied
            && owner.group.is_none()
            && !self.before.is_base()
            && self.writer.has_begun()
        {
            return Err(Trouble::Halfway(reason.clone()));
        }
        if copied.is_err() {
            self.writer.abandon()?;
        }
        copied
    }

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
        for (nth, shard) in source.opened.shards.clone().into_iter().enumerate() {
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
                    part.add(Pair { value: Some(pair.value.unwrap_or_default()), ..pair })?;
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
                self.meter.advance(part.content.keys - before.keys + chunk.omitted);
                if chunk.last {
                    self.omitted_keys += chunk.omitted;
                    // The release that introduced this log version was the first to send expiring keys.
                    let log_version = source.opened.identities.unwrap_or_default().log_version;
                    self.omitted_by_old_nodes |= chunk.omitted > 0 && log_version < LOG_VERSION_QUEUES;
                    break;
                }
            }
            let clock_ms = source.opened.activities.get(nth).map_or(0, |activity| activity.clock_ms);
            part.end(group, source.opened.index, (clock_ms, source.opened_ms))?;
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
        Some(Owner { group: Some(group.0), nodes, shards, is_previous, recorded: registry.of(group) })
    };
    asked.into_iter().filter_map(owner).collect()
}

/// Describes shards that neither their owners nor their previous owners offer. They may be migrating, or a group may lack its data.
fn unserved(shards: &BTreeSet<u64>) -> String {
    format!("no group serves {}", shard_list(shards.iter().copied().map(ShardId)))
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
        Trouble::Split => Error::new(
            ErrorKind::Unavailable,
            "backup: the streams of the groups failed repeatedly while transactions were running; try again later",
        ),
        Trouble::Base(failure) | Trouble::Here(failure) => failure,
    }
}
