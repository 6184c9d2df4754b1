//! The node of the storage test, which performs each step on the store and on the model.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use eraft_base::mutants::Mutants;
use eraft_machine::view::{View, ViewError};
use eraft_storage::leveldb::{self, Compression, LevelDbVolume, Sizes};
use eraft_storage::{Store, Volume as _};
use eraft_testbed::{Error, Node};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::goals::{Goal, Progress};
use super::initial;
use super::model::{Keys, Model, Step};
use crate::PORT;

/// The label of a node that accepts steps.
pub const READY: &str = "ready";
/// An idle node closes its views after this time, because the compactor polls while one is open.
const IDLE_MAX: Duration = Duration::from_millis(500);
const STORE: &str = "state";
/// LevelDB compacts a table of 2 MiB once 128 reads have passed it.
const HOT_READS: usize = 150;

pub async fn serve(node: Node, mutants: Mutants) -> Result<(), Error> {
    mutants.activate_in_process();
    leveldb::use_small_value_files();
    // These remove old versions before LevelDB's own compactions meet them, so most runs have them only after the faults.
    if node.setting("frequent_compactions", [false, false, true]) {
        leveldb::use_frequent_compactions();
    }
    let empty = Model::new(node.setting("key_bytes", [12_000, 6_000]));
    if node.restarts() == 0 {
        initial::create(&directory(&node), &empty, node.setting("initial_snapshot", [false, true]))?;
    }
    let listener = TcpListener::bind(node.address(PORT)).await?;
    node.label(READY);
    let mut running: Option<Subject> = None;
    loop {
        let Ok(accepted) = tokio::time::timeout(IDLE_MAX, listener.accept()).await else {
            leveldb::use_frequent_compactions();
            running.iter_mut().for_each(Subject::close_views);
            continue;
        };
        let (mut stream, _) = accepted?;
        let mut request = Vec::new();
        // The client may have given up on this attempt.
        let _ = stream.read_to_end(&mut request).await;
        let steps: Vec<Step> = serde_json::from_slice(&request).unwrap_or_default();
        let Some((last, acknowledged)) = steps.split_last() else { continue };
        let mut subject = match running.take() {
            Some(subject) => subject,
            None => Subject::recover(&node, empty.clone(), acknowledged, *last).await?,
        };
        if subject.steps == acknowledged.len() {
            subject = subject.perform(*last).await?;
        }
        let _ = stream.write_all(&serde_json::to_vec(&subject.reached)?).await;
        running = Some(subject);
    }
}

fn directory(node: &Node) -> PathBuf {
    node.data_dir().join("stores").join(STORE)
}

async fn open(node: &Node, compresses: bool) -> Result<Arc<dyn Store>, Error> {
    let write_buffer_bytes = node.setting("write_buffer_bytes", [256 << 10, 64 << 10, 2 << 20]);
    let sizes = Sizes { block_cache_bytes: 1 << 20, write_buffer_bytes };
    let compression = if compresses { Compression::Lz4 } else { Compression::None };
    Ok(LevelDbVolume::open_compressed(&node.data_dir(), sizes, move |_| compression)?.open(STORE).await?)
}

/// An open view, with the contents that it must keep.
struct OpenView {
    view: Arc<dyn View + Send + Sync>,
    model: Model,
    /// The number of compactions before the first deletion under this view.
    deleted_after: Option<usize>,
}

struct Subject {
    node: Node,
    store: Arc<dyn Store>,
    compresses: bool,
    model: Model,
    views: BTreeMap<u64, OpenView>,
    /// The number of steps that are done.
    steps: usize,
    progress: Progress,
    reached: BTreeSet<Goal>,
}

impl Subject {
    /// Opens the store after a restart, which may have interrupted the step `last`.
    async fn recover(
        node: &Node,
        mut model: Model,
        acknowledged: &[Step],
        last: Step,
    ) -> Result<Self, Error> {
        initial::STEPS.iter().chain(acknowledged).for_each(|step| model.apply(*step));
        let compresses = node.restarts() % 2 == 1;
        let store = open(node, compresses).await?;
        if let Some(difference) = model.compare_pages(&*store, Keys::ALL)? {
            model.apply(last);
            if model.compare_pages(&*store, Keys::ALL)?.is_some() {
                node.violate("model", format!("after a restart, {difference}"));
            }
        }
        // The first restart follows the script's power loss.
        let reached = BTreeSet::from_iter((node.restarts() > 0).then_some(Goal::PowerLoss));
        Ok(Self {
            node: node.clone(),
            store,
            compresses,
            model,
            views: BTreeMap::new(),
            steps: acknowledged.len(),
            progress: Progress::of(directory(node)),
            reached,
        })
    }

    async fn perform(mut self, step: Step) -> Result<Self, Error> {
        match step {
            Step::Put(_, value) => {
                self.write(step).await?;
                let is_compressed = self.compresses && value.is_compressible && value.bytes >= 1_000;
                self.reached.extend(is_compressed.then_some(Goal::CompressedValue));
            }
            Step::Delete(_) => {
                self.write(step).await?;
                for open in self.views.values_mut() {
                    open.deleted_after.get_or_insert(self.progress.compactions);
                }
            }
            Step::Read(keys) => {
                self.report("the store", self.model.compare_reads(&*self.store, keys));
                for OpenView { view, model, .. } in self.views.values() {
                    self.report("a view", model.compare_reads(&**view, keys));
                }
            }
            Step::HotRead(key) => {
                let key = self.model.key(key);
                for _level in 0..3 {
                    (0..HOT_READS).try_for_each(|_| self.store.get(&key[..3]).map(drop))?;
                    tokio::time::sleep(Duration::from_millis(8)).await;
                }
            }
            Step::Check => self.check(),
            Step::OpenView(number) => {
                let open =
                    OpenView { view: self.store.snapshot()?, model: self.model.clone(), deleted_after: None };
                self.views.entry(number).or_insert(open);
            }
            Step::CloseViews => self.close_views(),
            Step::Reopen { compresses } => {
                self.close_views();
                // The next open would repair a key that has returned.
                self.check();
                drop(self.store);
                self.store = open(&self.node, compresses).await?;
                self.compresses = compresses;
                self.progress = Progress::of(directory(&self.node));
                self.reached.insert(Goal::Reopening);
            }
        }
        self.steps += 1;
        self.reached.extend(self.progress.update()?);
        Ok(self)
    }

    async fn write(&mut self, step: Step) -> Result<(), Error> {
        self.store.write(self.model.batch(step)).await?;
        self.model.apply(step);
        Ok(())
    }

    fn check(&self) {
        self.report("the store", self.model.compare_pages(&*self.store, Keys::ALL));
    }

    fn close_views(&mut self) {
        for OpenView { view, model, deleted_after } in std::mem::take(&mut self.views).into_values() {
            self.report("a view", model.compare_pages(&*view, Keys::ALL));
            let is_long = deleted_after.is_some_and(|before| self.progress.compactions > before);
            self.reached.extend(is_long.then_some(Goal::LongView));
        }
    }

    /// No fault makes a read fail, so an error is a violation too.
    fn report(&self, place: &str, compared: Result<Option<String>, ViewError>) {
        if let Some(difference) = compared.unwrap_or_else(|error| Some(error.to_string())) {
            self.node.violate("model", format!("in {place}, {difference}"));
        }
    }
}
