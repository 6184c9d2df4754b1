//! Finds container images, and unpacks them into a cache.
//!
//! A process runs one test, and each reference means one image for as long as it lives. Its workers get the digests.

mod archive;
mod bind;
mod cache;
pub(crate) mod checksum;
mod config;
mod digest;
mod engine;
mod error;
mod layers;
mod limits;
mod lookup;
mod manifests;
mod name;
mod stream;

use std::collections::BTreeMap;
use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};

use cache::Cache;
pub(crate) use config::ImageConfig;
use digest::Digest;
use eraft_testbed_os::tree::Tree;
pub(crate) use error::ImageError;
use error::Reason;
use lookup::Lookup;

use crate::lock::lock;
use crate::secrets;
use crate::warnings::{Id, Warning};

const CACHE_VARIABLE: &str = "ERAFT_TESTBED_CACHE";
/// The default of `--images`, separated by colons.
const PATHS_VARIABLE: &str = "ERAFT_TESTBED_IMAGES";
/// The program to ask instead of [`ENGINES`], or `none`.
const ENGINE_VARIABLE: &str = "ERAFT_TESTBED_ENGINE";
const ENGINES: [&str; 2] = ["docker", "podman"];
/// The variable that gives a worker the [`Digests`] of its command, as JSON.
const DIGESTS_VARIABLE: &str = "ERAFT_TESTBED_DIGESTS";

/// The digest of the image that each reference means.
pub(crate) type Digests = BTreeMap<String, String>;

pub(crate) struct Image {
    /// The digest of its configuration, as in `sha256:…`, which Docker calls its ID.
    pub digest: String,
    pub tree: Arc<Tree>,
    pub config: ImageConfig,
}

struct State {
    lookup: Option<Lookup>,
    paths: Vec<PathBuf>,
    recorded: Digests,
    opened: BTreeMap<String, Arc<Image>>,
    mounts: BTreeMap<PathBuf, u64>,
}

static STATE: Mutex<State> = Mutex::new(State {
    lookup: None,
    paths: Vec::new(),
    recorded: BTreeMap::new(),
    opened: BTreeMap::new(),
    mounts: BTreeMap::new(),
});

/// Sets the values of `--images`.
pub(crate) fn configure(mut paths: Vec<PathBuf>) {
    if paths.is_empty() {
        let default = env::var_os(PATHS_VARIABLE).unwrap_or_default();
        paths.extend(env::split_paths(&default).filter(|it| !it.as_os_str().is_empty()));
    }
    lock(&STATE).paths = paths;
}

static WARNINGS: Mutex<Vec<Warning>> = Mutex::new(Vec::new());

fn warn(id: Id, error: &ImageError) {
    lock(&WARNINGS).push(id.with(error.to_string()));
}

/// Takes the warnings about the archives and bind mounts that were read so far.
pub(crate) fn take_warnings() -> Vec<Warning> {
    std::mem::take(&mut lock(&WARNINGS))
}

/// Makes references mean the images of a recorded run.
pub(crate) fn pin(recorded: Digests) {
    lock(&STATE).recorded = recorded;
}

/// The images that this process has opened.
pub(crate) fn digests() -> Digests {
    lock(&STATE).opened.iter().map(|(reference, image)| (reference.clone(), image.digest.clone())).collect()
}

/// The hash of each bind mount that this process has read.
pub(crate) fn mounts() -> BTreeMap<PathBuf, u64> {
    lock(&STATE).mounts.clone()
}

/// The directory of all that the testbed caches, which may not exist yet.
pub(crate) fn cache_location() -> PathBuf {
    Cache::location()
}

/// Makes a worker use the images of this process.
pub(crate) fn pass(worker: &mut Command) {
    let digests = Some(digests()).filter(|it| !it.is_empty()).and_then(|it| serde_json::to_string(&it).ok());
    worker.envs(digests.map(|text| (DIGESTS_VARIABLE, text)));
}

fn passed() -> Option<Digests> {
    serde_json::from_str(&env::var(DIGESTS_VARIABLE).ok()?).ok()
}

fn engines() -> Vec<String> {
    match env::var(ENGINE_VARIABLE).unwrap_or_default().as_str() {
        "" => ENGINES.map(str::to_owned).to_vec(),
        "none" => Vec::new(),
        program => vec![program.to_owned()],
    }
}

/// Opens an image by its name, or by the path of its archive or layout relative to `directory`. `build` is the command that
/// would build it, if a Compose file says how.
pub(crate) fn open(reference: &str, directory: &Path, build: Option<&str>) -> Result<Arc<Image>, ImageError> {
    let State { lookup, paths, recorded, opened, .. } = &mut *lock(&STATE);
    if let Some(image) = opened.get(reference) {
        return Ok(image.clone());
    }
    let lookup = match lookup {
        Some(lookup) => lookup,
        None => {
            let cache = Cache::new(&Cache::location())?;
            lookup.insert(Lookup {
                cache,
                paths: paths.clone(),
                engines: engines(),
                listed: Default::default(),
            })
        }
    };
    let pinned = recorded.get(reference).or_else(|| recorded.get(&secrets::hidden_name(reference)));
    let image = match (passed(), pinned) {
        (Some(digests), _) => {
            let image =
                digests.get(reference).and_then(|it| lookup.cache.load_unchecked(&Digest::parse(it)?));
            image.ok_or_else(|| Reason::Removed(reference.to_owned()))?
        }
        (None, Some(digest)) => lookup.recorded(reference, directory, digest)?,
        (None, None) => lookup.current(reference, directory, build)?,
    };
    Ok(opened.entry(reference.to_owned()).or_insert(Arc::new(image)).clone())
}

/// The tree of a real file or directory, for a bind mount, and a hash of it. A missing path gives an empty directory.
pub(crate) fn tree_of(path: &Path) -> Result<(Arc<Tree>, u64), ImageError> {
    let (tree, forbidden) = bind::read(path)?;
    // Only the command compares hashes, for artifacts and resumed campaigns.
    let hash = if passed().is_some() { 0 } else { bind::hash(&tree)? };
    let is_new = lock(&STATE).mounts.insert(path.to_owned(), hash).is_none();
    if is_new && !path.exists() && forbidden.is_empty() {
        warn(Id::IncompleteMount, &ImageError::from(Reason::EmptyMount(path.to_owned())));
    }
    if let Some(first) = forbidden.first().filter(|_| is_new) {
        warn(Id::IncompleteMount, &ImageError::from(Reason::Forbidden(first.clone(), forbidden.len() - 1)));
    }
    Ok((Arc::new(tree), hash))
}

/// Refuses a path for results that hosts would see through a bind mount.
pub(crate) fn check_output(path: &Path) -> Result<(), ImageError> {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolve = |above: &Path| Some(above.canonicalize().ok()?.join(absolute.strip_prefix(above).ok()?));
    let Some(real) = absolute.ancestors().find_map(resolve) else { return Ok(()) };
    let mounts = mounts();
    let mut visible =
        real.ancestors().take_while(|it| mounts.contains_key(*it) || !it.ends_with(bind::ARTIFACTS));
    match visible.find(|it| mounts.contains_key(*it)) {
        Some(mount) => Err(Reason::OutputInMount(path.to_owned(), mount.to_owned()).into()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
