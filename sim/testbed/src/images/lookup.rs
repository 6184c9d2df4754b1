//! Finds the image that a test names: in an archive, in the directories of `--images`, or in a container engine.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::archive::Archive;
use super::cache::Cache;
use super::config::PLATFORM;
use super::digest::Digest;
use super::error::{ImageError, Reason};
use super::manifests::{self, Listed};
use super::name::Name;
use super::{Image, engine};
use crate::warnings::Id;

const EXTENSIONS: [&str; 8] = [".tar", ".tar.gz", ".tgz", ".tar.zst", ".tzst", ".tar.xz", ".tar.bz2", ".oci"];
/// The most names that an error lists.
const LISTED_MAX: usize = 8;

/// An image and its archive.
type Found<'a> = (&'a Path, &'a Listed);

pub(super) struct Lookup {
    pub cache: Cache,
    /// Archives, and directories of archives.
    pub paths: Vec<PathBuf>,
    pub engines: Vec<String>,
    /// The images in `paths`, once they have been listed.
    pub listed: OnceCell<Vec<(PathBuf, Listed)>>,
}

fn without_extension(name: &str) -> Option<&str> {
    EXTENSIONS.iter().find_map(|it| name.strip_suffix(it))
}

/// The archive that a reference names by its path. A directory with the name of an image usually has its source code.
fn path_of(reference: &str, directory: &Path) -> Option<PathBuf> {
    let path = directory.join(reference);
    let is_file = without_extension(reference).is_some() && (!reference.contains(':') || path.is_file());
    (reference.starts_with(['.', '/']) || is_file || path.join("oci-layout").is_file()).then_some(path)
}

fn unreadable(path: &Path) -> impl FnOnce(io::Error) -> ImageError {
    move |error| Reason::Unreadable(path.display().to_string(), error).into()
}

/// Returns the only image for this platform among those that a reference can mean.
pub(super) fn choose<'a>(reference: &str, all: Vec<Found<'a>>) -> Result<Found<'a>, ImageError> {
    let (usable, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|(_, it)| it.platform == PLATFORM);
    let Some(first) = usable.first() else {
        let platforms = BTreeSet::from_iter(others.iter().map(|(_, it)| it.platform.clone()));
        return Err(Reason::Platform(reference.to_owned(), Vec::from_iter(platforms)).into());
    };
    if usable.iter().any(|(_, it)| it.id != first.1.id) {
        let describe = |(path, it): &Found<'_>| {
            format!("{} ({}) in {}", it.names.first().map_or("an image", |it| it), it.id, path.display())
        };
        let images = usable.iter().take(LISTED_MAX).map(describe).collect();
        return Err(Reason::Ambiguous(reference.to_owned(), images).into());
    }
    Ok(*first)
}

fn named<'a>(all: &'a [(PathBuf, Listed)], name: &Name) -> Vec<Found<'a>> {
    all.iter().filter(|(_, it)| it.has_name(name)).map(|(path, it)| (&**path, it)).collect()
}

impl Lookup {
    /// The images of an archive. Those of a file are remembered, because it may be large and compressed.
    fn list(&self, path: &Path) -> io::Result<Vec<Listed>> {
        let (file, name) = (path.metadata()?, path.file_name().unwrap_or_default().to_string_lossy());
        let changed = [file.ctime(), file.ctime_nsec(), file.mtime(), file.mtime_nsec()];
        let key = format!("{name} {:?} {changed:?}", [file.dev(), file.ino(), file.len()]);
        if let Some(images) = self.cache.recall(&key) {
            return Ok(images);
        }
        let images =
            manifests::list(&Archive::open(path, &self.cache)?, without_extension(&name).unwrap_or(&name))?;
        if file.is_file() {
            self.cache.remember(&key, &images);
        }
        Ok(images)
    }

    /// All images in `paths`, each with its archive.
    fn search(&self) -> Result<&[(PathBuf, Listed)], ImageError> {
        if let Some(found) = self.listed.get() {
            return Ok(found);
        }
        let mut found = Vec::new();
        for path in &self.paths {
            let mut archives = BTreeSet::from([path.clone()]);
            if !path.is_file() {
                for entry in fs::read_dir(path).map_err(unreadable(path))? {
                    archives.insert(entry.map_err(unreadable(path))?.path());
                }
                archives.retain(|it| Archive::is_at(it));
            }
            for archive in archives {
                match self.list(&archive) {
                    Ok(images) => found.extend(images.into_iter().map(|it| (archive.clone(), it))),
                    // The image may then come from another place than the user expects.
                    Err(error) => super::warn(Id::UnreadableArchive, &unreadable(&archive)(error)),
                }
            }
        }
        Ok(self.listed.get_or_init(|| found))
    }

    fn unpack(&self, reference: &str, found: Vec<Found<'_>>) -> Result<Image, ImageError> {
        let (path, image) = choose(reference, found)?;
        self.cache.add(image, &path.display().to_string(), || Archive::open(path, &self.cache))
    }

    /// Opens the image that a reference means today. See [`open`](super::open) for the arguments.
    pub fn current(
        &self,
        reference: &str,
        directory: &Path,
        build: Option<&str>,
    ) -> Result<Image, ImageError> {
        if let Some(path) = path_of(reference, directory) {
            let images = self.list(&path).map_err(unreadable(&path))?;
            return self.unpack(reference, images.iter().map(|it| (&*path, it)).collect());
        }
        let name = Name::parse(reference).ok_or_else(|| Reason::Malformed(reference.to_owned()))?;
        let all = self.search()?;
        let mut matches = [name.clone(), name.on_localhost()].into_iter().map(|it| named(all, &it));
        if let Some(found) = matches.find(|it| !it.is_empty()) {
            return self.unpack(reference, found);
        }
        let mut names =
            Vec::from_iter(BTreeSet::from_iter(all.iter().filter_map(|(_, it)| it.names.first().cloned())));
        names.sort_by_cached_key(|it| crate::spelling::distance(it, reference));
        let mut searched = vec![match names.len() {
            _ if self.paths.is_empty() && Path::new("images").is_dir() => {
                "./images is searched only with `--images images`".to_owned()
            }
            _ if self.paths.is_empty() => "`--images` is not set".to_owned(),
            0 => "`--images` has no images".to_owned(),
            1..=LISTED_MAX => format!("`--images` has {}", names.join(", ")),
            _ => format!("`--images` has {} and others", names[..LISTED_MAX].join(", ")),
        }];
        for engine in &self.engines {
            match engine::inspect(engine, &name) {
                Ok(id) => return engine::save(engine, &name, &id, &self.cache),
                Err(reason) => searched.push(reason),
            }
        }
        let directory = self.paths.iter().find(|it| it.is_dir() && !Archive::is_at(it)).cloned();
        Err(Reason::Missing { name, searched, directory, build: build.map(str::to_owned) }.into())
    }

    /// Opens the image that a reference has meant in a recorded run, whatever its name is today.
    pub fn recorded(&self, reference: &str, directory: &Path, digest: &str) -> Result<Image, ImageError> {
        let missing = || ImageError::from(Reason::MissingRecorded(reference.to_owned(), digest.to_owned()));
        let id = Digest::parse(digest).ok_or_else(missing)?;
        if let Some(image) = self.cache.load(&id) {
            return Ok(image);
        }
        if let Some(path) = path_of(reference, directory)
            && let Some(image) = self.list(&path).unwrap_or_default().iter().find(|it| it.id == id)
        {
            return self.unpack(reference, vec![(&path, image)]);
        }
        let by_id = Name::Digest(String::new(), id);
        let found = named(self.search()?, &by_id);
        if !found.is_empty() {
            return self.unpack(reference, found);
        }
        for name in [by_id].into_iter().chain(Name::parse(reference)) {
            for engine in &self.engines {
                let Ok(id) = engine::inspect(engine, &name) else { continue };
                let image = engine::save(engine, &name, &id, &self.cache)?;
                if image.digest == digest {
                    return Ok(image);
                }
            }
        }
        Err(missing())
    }
}
