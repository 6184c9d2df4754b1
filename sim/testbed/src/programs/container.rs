//! Combines an image with the keys of its table, as a container engine combines it with the options of `run`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use eraft_testbed_os::kernel::Device;
use eraft_testbed_os::tree::Tree;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::lookup::SYSTEM_PATH;
use super::users::{self, User};
use crate::description::programs::containers::{self, Source, Volume};
use crate::description::programs::{Hosts, Invalid, Place, ProgramTest};
use crate::images::{self, Image, ImageError};

/// The longest time before the first health check and between two of them. Docker's default during a start period is the same.
const HEALTH_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Docker's default.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(30);
const ACCOUNTS_BYTES_MAX: u64 = 16 << 20;

/// A volume of a table. The path of a bind mount is absolute, and comes with its files.
pub(super) struct Mount {
    pub volume: Volume,
    pub tree: Option<Arc<Tree>>,
}

pub(super) struct Container {
    pub image: Arc<Image>,
    /// A hash of the image and of the bind mounts.
    pub digest: u64,
    pub mounts: Vec<Mount>,
    tmpfs: Vec<PathBuf>,
    pub user: User,
    pub directory: PathBuf,
    pub environment: Vec<(String, String)>,
    /// The words of the main program and of the health check. Either may be empty.
    pub main: Vec<String>,
    pub healthcheck: Vec<String>,
    pub health_interval: Duration,
    pub health_timeout: Duration,
    /// The time after which Docker would call it unhealthy.
    pub start_time: Duration,
    pub stop_signal: i32,
}

/// Finds a path in the innermost bind mount that has it, or else in the image.
fn find<'a>(image: &'a Image, mounts: &'a [Mount], path: &Path) -> Option<(&'a Tree, usize)> {
    let inside = |it: &'a Mount| Some((&**it.tree.as_ref()?, path.strip_prefix(&it.volume.target).ok()?));
    let innermost = mounts.iter().filter_map(inside).min_by_key(|(_, rest)| rest.as_os_str().len());
    let (tree, rest) = innermost.unwrap_or((&image.tree, path));
    Some((tree, tree.find(rest)?))
}

fn open_image(hosts: &Hosts, reference: &str, directory: &Path) -> Result<Arc<Image>, ImageError> {
    images::open(reference, directory, hosts.service.as_ref().and_then(|it| it.build.as_deref()))
}

/// Opens all images of a test, so that one attempt names each that is missing. The error has the place of the first.
pub(super) fn open_images(test: &ProgramTest, directory: &Path) -> Result<(), Invalid> {
    let (mut tried, mut first) = (BTreeSet::new(), None::<Invalid>);
    for (place, hosts) in test.tables() {
        let Some(reference) = hosts.image.as_deref().filter(|it| tried.insert(it.to_string())) else {
            continue;
        };
        let Err(error) = open_image(hosts, reference, directory) else { continue };
        match &mut first {
            Some(first) => first.message += &format!("; also {error}"),
            None => first = Some(place.then("image").invalid(error.to_string())),
        }
    }
    first.map_or(Ok(()), Err)
}

/// Like Docker, refuses to mount a directory on a file of the image, or a file on a directory.
fn check_kinds(image: &Tree, target: &Path, files: &Tree, real: &Path) -> Result<(), String> {
    let kind = |tree: &Tree, node: usize| if tree.entries(node).is_some() { "directory" } else { "file" };
    let Some(wanted) = image.find(target).map(|node| kind(image, node)) else { return Ok(()) };
    if kind(files, Tree::ROOT) == wanted {
        return Ok(());
    }
    let (target, real) = (target.display(), real.display());
    Err(format!(
        "{target} is a {wanted} in the image, but there is no {wanted} {real}; correct one of the paths"
    ))
}

impl Container {
    /// Returns `None` for a table without an image. Relative real paths begin in `directory`.
    pub fn new(hosts: &Hosts, place: &Place, directory: &Path) -> Result<Option<Self>, Invalid> {
        let Some(reference) = &hosts.image else { return Ok(None) };
        let image = open_image(hosts, reference, directory)
            .map_err(|error| place.then("image").invalid(error.to_string()))?;
        let (config, mut digest, mut mounts) = (&image.config, xxh3_64(image.digest.as_bytes()), Vec::new());
        for (number, mut volume) in hosts.volumes.iter().cloned().enumerate() {
            let mut tree = None;
            if let Source::Bind(path) = &mut volume.source
                && Device::at(path).is_none()
            {
                let real = directory.join(&*path);
                *path = real.canonicalize().or_else(|_| std::path::absolute(&real)).unwrap_or(real);
                let (files, hash) = images::tree_of(path)
                    .map_err(|error| place.then("volumes").then(number).invalid(error.to_string()))?;
                let mut targets = hosts.volumes.iter().map(|it| &it.target).chain(&hosts.tmpfs);
                if !targets.any(|it| volume.target.parent().is_some_and(|parent| parent.starts_with(it))) {
                    check_kinds(&image.tree, &volume.target, &files, path)
                        .map_err(|text| place.then("volumes").then(number).invalid(text))?;
                }
                (tree, digest) = (Some(files), xxh3_64_with_seed(&hash.to_le_bytes(), digest));
            }
            mounts.push(Mount { volume, tree });
        }
        for target in config.volumes.iter().map(|it| Path::new("/").join(it)) {
            if !hosts.tmpfs.contains(&target) && mounts.iter().all(|it| it.volume.target != target) {
                let volume = Volume { source: Source::Anonymous, target, is_read_only: false };
                mounts.push(Mount { volume, tree: None });
            }
        }

        let [passwd, groups] = ["/etc/passwd", "/etc/group"].map(|path| {
            let source = find(&image, &mounts, path.as_ref()).and_then(|(tree, node)| tree.source(node));
            let source = source.filter(|it| it.metadata().is_ok_and(|it| it.len() <= ACCOUNTS_BYTES_MAX));
            String::from_utf8_lossy(&source.and_then(|it| std::fs::read(it).ok()).unwrap_or_default())
                .into_owned()
        });
        let mut user = users::resolve(hosts.user.as_ref().unwrap_or(&config.user), &passwd, &groups)
            .map_err(|name| {
                let text =
                    format!("the image {reference} has no user or group `{name}`; set `user` to numeric IDs");
                place.then("user").invalid(text)
            })?;
        for name in &hosts.group_add {
            let text = format!("the image {reference} has no group `{name}`; use a numeric ID");
            let added = users::resolve(&format!(":{name}"), "", &groups).ok();
            let group = added.ok_or_else(|| place.then("group_add").invalid(text))?.group;
            user.groups.extend((!user.groups.contains(&group)).then_some(group));
        }
        let signal = hosts.stop_signal.as_ref().unwrap_or(&config.stop_signal);
        let stop_signal = containers::stop_signal(if signal.is_empty() { "TERM" } else { signal })
            .ok_or_else(|| {
                place
                    .then("stop_signal")
                    .invalid(format!("`{signal}` is not a signal; set `stop_signal` to SIGTERM, for example"))
            })?;

        // The image's command consists of arguments for its own entrypoint.
        let entrypoint = hosts.entrypoint.as_ref().map_or(&config.entrypoint, |it| &it.0);
        let entrypoint = if *entrypoint == [""] { &[][..] } else { entrypoint };
        let default = if hosts.entrypoint.is_some() { &[][..] } else { &config.command };
        let main = [entrypoint, hosts.command.as_ref().map_or(default, |it| &it.0)].concat();
        let defaults = [("PATH".to_owned(), SYSTEM_PATH.to_owned()), ("HOME".to_owned(), user.home.clone())];
        let interval = hosts.health_interval.map(|it| it.0).or(config.health.interval);
        let timeout = hosts.health_timeout.map(|it| it.0);
        let schedule = hosts.service.as_ref().map(|it| it.health).unwrap_or_default().or(config.health);
        Ok(Some(Self {
            digest,
            mounts,
            tmpfs: hosts.tmpfs.clone(),
            user,
            directory: Path::new("/").join(hosts.working_dir.as_ref().unwrap_or(&config.directory)),
            environment: [&defaults[..], &config.environment].concat(),
            main,
            healthcheck: hosts.healthcheck.as_ref().map_or(&config.healthcheck, |it| &it.0).clone(),
            health_interval: interval.unwrap_or(HEALTH_INTERVAL_MAX).min(HEALTH_INTERVAL_MAX),
            health_timeout: timeout.or(config.health_timeout).unwrap_or(HEALTH_TIMEOUT),
            start_time: schedule
                .with_timeout(timeout.or(config.health_timeout).unwrap_or_default())
                .start_time(),
            stop_signal,
            image,
        }))
    }

    pub fn find(&self, path: &Path) -> Option<(&Tree, usize)> {
        find(&self.image, &self.mounts, path)
    }

    /// Whether the working directory must be created.
    pub fn lacks_directory(&self) -> bool {
        self.find(&self.directory).is_none()
            && !self.tmpfs.contains(&self.directory)
            && self.mounts.iter().all(|it| it.volume.target != self.directory)
    }

    /// The paths in a directory, including those at which something is mounted.
    pub fn list(&self, directory: &Path) -> BTreeSet<PathBuf> {
        let entries = self.find(directory).and_then(|(tree, node)| tree.entries(node)).into_iter().flatten();
        let paths = entries.map(|(name, _)| directory.join(&*String::from_utf8_lossy(name)));
        let below =
            |it: &Mount| Some(directory.join(it.volume.target.strip_prefix(directory).ok()?.iter().next()?));
        paths.chain(self.mounts.iter().filter_map(below)).collect()
    }
}
