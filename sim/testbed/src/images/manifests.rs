//! Lists the images of an archive. An OCI layout has `index.json`, `docker save` writes `manifest.json`, and since Docker 25 it
//! writes both. In Skopeo's `dir` format, `manifest.json` is the manifest of one image.
//!
//! The types of oci-spec are not used, because they reject the `null` that Go programs write for an empty list, and its
//! configuration lacks Docker's `Healthcheck` and `Shell`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::archive::Archive;
use super::config::{Document, PLATFORM};
use super::digest::Digest;
use super::error::{invalid, within};
use super::limits::exceeded;
use super::name::Name;

const MANIFESTS_MAX: usize = 10_000;
const NESTING_MAX: usize = 8;
const CONFIG_TYPES: [&str; 2] =
    ["application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json"];
/// The platform of attestations.
const UNKNOWN: &str = "unknown/unknown";

/// A member of an archive, and its digest if the archive states one.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Blob {
    pub member: String,
    pub digest: Option<Digest>,
}

/// An image in an archive.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Listed {
    pub names: Vec<String>,
    /// The digest of its configuration.
    pub id: Digest,
    /// The digests of its manifests, and of the indexes above them.
    pub parents: BTreeSet<Digest>,
    pub platform: String,
    pub config: Blob,
    pub layers: Vec<Blob>,
}

impl Listed {
    pub fn has_name(&self, name: &Name) -> bool {
        match name {
            Name::Tag(..) => self.names.iter().any(|it| Name::parse(it).as_ref() == Some(name)),
            Name::Digest(_, digest) => self.id == *digest || self.parents.contains(digest),
        }
    }
}

/// An entry of the `manifest.json` of `docker save`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Option<Vec<String>>,
}

/// An index, or the manifest of an image.
#[derive(Deserialize)]
struct Manifest {
    manifests: Option<Vec<Descriptor>>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor {
    media_type: Option<String>,
    digest: Digest,
    annotations: Option<BTreeMap<String, String>>,
    platform: Option<Platform>,
}

#[derive(Deserialize)]
struct Platform {
    variant: Option<String>,
}

impl Descriptor {
    fn annotation(&self, key: &str) -> Option<&String> {
        self.annotations.as_ref()?.get(key)
    }

    /// The OCI annotation may hold a whole name, or only a tag of the repository after which the archive is named.
    fn names(&self, stem: &str) -> Vec<String> {
        match ["io.containerd.image.name", "org.opencontainers.image.ref.name"]
            .map(|key| self.annotation(key))
        {
            [Some(name), _] => vec![name.clone()],
            [_, Some(name)] if name.contains([':', '/']) => vec![name.clone()],
            [_, Some(word)] => vec![format!("{stem}:{word}"), word.clone()],
            _ => Vec::new(),
        }
    }
}

fn parse<T: DeserializeOwned>(member: &str, bytes: &[u8]) -> io::Result<T> {
    serde_json::from_slice(bytes).map_err(|error| invalid(format!("{member} is malformed: {error}")))
}

impl Blob {
    /// Reads and verifies a small blob.
    pub fn read(&self, archive: &Archive) -> io::Result<Vec<u8>> {
        let bytes =
            archive.read(&self.member)?.ok_or_else(|| invalid(format!("{} is missing", self.member)))?;
        self.digest.iter().try_for_each(|it| it.verify(&Digest::of(&bytes))).map_err(within(&self.member))?;
        Ok(bytes)
    }
}

struct Lister<'a> {
    archive: &'a Archive,
    /// The directory of the blobs.
    prefix: &'static str,
    visits: usize,
}

impl Lister<'_> {
    fn blob(&self, descriptor: &Descriptor) -> Blob {
        let member = format!("{}{}", self.prefix, descriptor.digest.hex());
        Blob { member, digest: Some(descriptor.digest.clone()) }
    }

    fn count_visit(&mut self) -> io::Result<()> {
        self.visits += 1;
        if self.visits > MANIFESTS_MAX { Err(exceeded(format!("{MANIFESTS_MAX} manifests"))) } else { Ok(()) }
    }

    fn image(&self, config: Blob, layers: Vec<Blob>) -> io::Result<Listed> {
        let bytes = config.read(self.archive)?;
        let (id, platform) = (Digest::of(&bytes), Document::parse(&bytes)?.platform());
        let config = Blob { digest: Some(id.clone()), ..config };
        Ok(Listed { names: Vec::new(), id, parents: BTreeSet::new(), platform, config, layers })
    }

    fn saved(&mut self, saved: Saved) -> io::Result<Listed> {
        self.count_visit()?;
        let stated =
            Digest::parse(saved.config.rsplit('/').next().unwrap_or_default().trim_end_matches(".json"));
        let layer = |member: String| Blob {
            digest: member.strip_prefix(self.prefix).and_then(Digest::parse),
            member,
        };
        let layers = saved.layers.into_iter().flatten().map(layer).collect();
        let image = self.image(Blob { member: saved.config, digest: stated }, layers)?;
        Ok(Listed { names: saved.repo_tags.unwrap_or_default(), ..image })
    }

    /// An index lists all platforms, even if only one has been saved, so a missing manifest is not an error.
    fn follow(&mut self, descriptor: &Descriptor, depth: usize) -> io::Result<Vec<Listed>> {
        self.count_visit()?;
        let mut blob = self.blob(descriptor);
        if self.prefix.is_empty() {
            blob.member += ".manifest.json";
        }
        let is_attestation = descriptor.annotation("vnd.docker.reference.type").is_some();
        if is_attestation || self.archive.member(&blob.member)?.is_none() {
            return Ok(Vec::new());
        }
        self.images(&blob.member, &blob.read(self.archive)?, depth)
    }

    /// The images of a manifest or an index. Of those for this platform, the first with the lowest CPU level is chosen.
    fn images(&mut self, member: &str, bytes: &[u8], depth: usize) -> io::Result<Vec<Listed>> {
        if depth > NESTING_MAX {
            return Err(exceeded(format!("{NESTING_MAX} nested indexes")));
        }
        let (manifest, mut images): (Manifest, _) = (parse(member, bytes)?, Vec::new());
        let mut children = manifest.manifests.unwrap_or_default();
        children.sort_by_key(|it| it.platform.as_ref().and_then(|it| it.variant.clone()));
        for child in &children {
            images.extend(self.follow(child, depth + 1)?);
        }
        let is_image = |it: &Descriptor| it.media_type.as_deref().is_none_or(|it| CONFIG_TYPES.contains(&it));
        if let Some(config) = manifest.config.filter(is_image).map(|it| self.blob(&it))
            && (depth == 0 || self.archive.member(&config.member)?.is_some())
        {
            images.push(
                self.image(config, manifest.layers.iter().flatten().map(|it| self.blob(it)).collect())?,
            );
        }
        if let Some(place) = images.iter().position(|it| it.platform == PLATFORM) {
            images = vec![images.swap_remove(place)];
        }
        images.iter_mut().for_each(|it| it.parents.extend([Digest::of(bytes)]));
        Ok(images)
    }
}

/// `stem` is the archive's file name without extensions. It names the images that have no other name.
pub(super) fn list(archive: &Archive, stem: &str) -> io::Result<Vec<Listed>> {
    let (mut lister, mut found) = (Lister { archive, prefix: "blobs/sha256/", visits: 0 }, Vec::new());
    let (manifest, index) = (archive.read("manifest.json")?, archive.read("index.json")?);
    match &manifest {
        Some(bytes) if bytes.trim_ascii_start().starts_with(b"{") => {
            found = Lister { prefix: "", ..lister }.images("manifest.json", bytes, 0)?;
        }
        Some(bytes) => {
            for saved in parse::<Option<Vec<Saved>>>("manifest.json", bytes)?.into_iter().flatten() {
                found.push(lister.saved(saved)?);
            }
        }
        None if index.is_none() => return Err(invalid("it has neither index.json nor manifest.json")),
        None => {}
    }
    let index: Option<Manifest> = index.map(|bytes| parse("index.json", &bytes)).transpose()?;
    for descriptor in index.and_then(|it| it.manifests).into_iter().flatten() {
        let images = lister.follow(&descriptor, 0)?.into_iter();
        found.extend(images.map(|image| Listed { names: descriptor.names(stem), ..image }));
    }
    let mut images = Vec::<Listed>::new();
    for image in found.into_iter().filter(|it| it.platform != UNKNOWN) {
        match images.iter_mut().find(|it| it.id == image.id) {
            Some(same) => {
                same.names.extend(image.names);
                same.parents.extend(image.parents);
            }
            None => images.push(image),
        }
    }
    if images.is_empty() {
        return Err(invalid("it contains no complete image"));
    }
    if images.iter().all(|it| it.names.is_empty()) {
        images.iter_mut().for_each(|it| it.names.push(stem.to_owned()));
    }
    Ok(images)
}
