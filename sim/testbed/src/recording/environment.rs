//! The inputs of a run that are not in its plan: its images, the real files that its programs have used, and the CPU's
//! features, by which programs choose their code.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use eraft_testbed_core::digest::hex;
use eraft_testbed_core::plural::count;
use serde::{Deserialize, Serialize};

use crate::secrets;

/// Only this many files with the same kind of difference are named.
const LISTED_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Environment {
    /// The XXH3 hash of each file.
    files: BTreeMap<String, String>,
    /// The digest of each image, by the name that the test gives it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<String, String>,
    /// The hash of each bind mount.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    mounts: BTreeMap<String, String>,
    /// The flags in `/proc/cpuinfo`, separated by spaces.
    cpu_features: String,
}

fn hash(path: &str) -> Option<String> {
    // A path from an artifact may name a device that never ends.
    let bytes = Path::new(path).is_file().then(|| std::fs::read(path).ok())??;
    Some(hex::text(xxhash_rust::xxh3::xxh3_64(&bytes)))
}

fn cpu_features() -> String {
    let text = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let flags = text.lines().filter_map(|line| line.split_once(':')).find(|(name, _)| name.trim() == "flags");
    flags.unwrap_or_default().1.trim().to_owned()
}

fn images() -> BTreeMap<String, String> {
    #[cfg(feature = "programs")]
    return crate::images::digests();
    #[cfg(not(feature = "programs"))]
    BTreeMap::new()
}

fn mounts() -> BTreeMap<String, String> {
    #[cfg(feature = "programs")]
    return crate::images::mounts().iter().map(|(path, hash)| (portable(path), hex::text(*hash))).collect();
    #[cfg(not(feature = "programs"))]
    BTreeMap::new()
}

/// In a test with images, the project's own files are named from the working directory, so that they match on another machine.
fn portable(path: impl AsRef<Path>) -> String {
    let (path, here) = (path.as_ref(), std::env::current_dir().ok().filter(|_| !images().is_empty()));
    let path = here.and_then(|here| path.strip_prefix(here).ok()).unwrap_or(path);
    if path.as_os_str().is_empty() { ".".to_owned() } else { path.display().to_string() }
}

impl Environment {
    /// Returns `None` for a run that has used no image and no real file.
    pub fn of(files: &[String]) -> Option<Self> {
        let files: BTreeMap<_, _> =
            files.iter().filter_map(|path| Some((portable(path), hash(path)?))).collect();
        let images = images();
        (!files.is_empty() || !images.is_empty()).then(|| {
            Self { files, images, mounts: mounts(), cpu_features: cpu_features() }
                .renamed(secrets::hidden_name)
        })
    }

    /// Puts the current values of variables back into the names of files and images.
    pub fn revealed(self) -> Self {
        self.renamed(secrets::revealed_name)
    }

    fn renamed(self, rename: fn(&str) -> String) -> Self {
        let [files, images, mounts] = [self.files, self.images, self.mounts]
            .map(|hashes| hashes.into_iter().map(|(name, hash)| (rename(&name), hash)).collect());
        Self { files, images, mounts, cpu_features: self.cpu_features }
    }

    /// Whether the test has images, and this process uses those of the recorded run.
    pub fn has_recorded_images(&self) -> bool {
        !self.images.is_empty() && self.images == images()
    }

    /// Describes the differences on this machine, where the same case has used the files `used`.
    pub fn differences(&self, used: &[String]) -> Vec<String> {
        let (used, mounts) = (Vec::from_iter(used.iter().map(portable)), mounts());
        let is_changed =
            |(path, recorded): &(&String, &String)| hash(path).is_some_and(|found| found != **recorded);
        let changed_mounts =
            self.mounts.iter().filter(|(path, hash)| mounts.get(*path).is_some_and(|it| it != *hash));
        let changed: Vec<&String> =
            self.files.iter().filter(is_changed).chain(changed_mounts).map(|(path, _)| path).collect();
        let added = used.iter().filter(|path| !self.files.contains_key(*path)).collect();
        let missing = self.files.keys().filter(|path| !Path::new(path).is_file()).collect();
        let mut differences = Vec::new();
        for (name, digest) in images() {
            differences.extend(match self.images.get(&name) {
                Some(recorded) if *recorded == digest => None,
                Some(recorded) => {
                    Some(format!("the image {name} is {digest}, but was {recorded} in the recorded run"))
                }
                None => Some(format!("the image {name} is used now, but was not in the recorded run")),
            });
        }
        for (paths, how) in [
            (changed, "has changed since the recorded run"),
            (added, "is used now, but was not in the recorded run"),
            (missing, "was used by the recorded run, but is missing"),
        ] {
            differences.extend(paths.iter().take(LISTED_MAX).map(|path| format!("{path} {how}")));
            if paths.len() > LISTED_MAX {
                differences.push(format!(
                    "the same holds for {}",
                    count((paths.len() - LISTED_MAX) as u64, "more file")
                ));
            }
        }
        let features = cpu_features();
        let [recorded, found] =
            [&self.cpu_features, &features].map(|it| it.split(' ').collect::<BTreeSet<_>>());
        for (verb, names) in [("lacks", recorded.difference(&found)), ("adds", found.difference(&recorded))] {
            let names = names.copied().collect::<Vec<_>>().join(" ");
            if !names.is_empty() {
                differences
                    .push(format!("compared with the CPU of the recorded run, this one {verb} {names}"));
            }
        }
        differences
    }
}
