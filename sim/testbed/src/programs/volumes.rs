//! Decides on which host's disk each shared volume lies.

use std::path::Path;
use std::sync::Arc;

use eraft_testbed_os::kernel::{Device, Host, Volume, VolumeSource};
use eraft_testbed_os::tree::Tree;

use super::container::Mount;
use crate::description::programs::containers::Source;

/// One host's use of a volume.
pub(super) struct Use<'a> {
    pub host: Host,
    pub mount: &'a Mount,
    /// Whether no fault hits the host.
    pub is_exempt: bool,
    /// The host's image, and whether the host waits for another one.
    pub image: &'a Arc<Tree>,
    pub is_dependent: bool,
}

impl Use<'_> {
    /// The real directory of a bind mount.
    fn directory(&self) -> Option<&Path> {
        let is_directory = self.mount.tree.as_ref()?.entries(Tree::ROOT).is_some();
        if let (Source::Bind(path), true) = (&self.mount.volume.source, is_directory) {
            Some(path)
        } else {
            None
        }
    }
}

/// The use that has the files of a volume, if hosts share it. Faults should hit them, so that is the first writer that has faults.
fn owner<'a>(all: &'a [Use<'a>], of: &Use<'_>) -> Option<&'a Use<'a>> {
    let source = &of.mount.volume.source;
    let users = all.iter().filter(|it| it.mount.volume.source == *source);
    let owner = users.min_by_key(|it| (it.mount.volume.is_read_only, it.is_exempt))?;
    let is_written = of.mount.tree.is_some() && !owner.mount.volume.is_read_only;
    (is_written || matches!(source, Source::Named(_))).then_some(owner)
}

/// Whether hosts can exchange data through a volume.
pub(super) fn are_shared(all: &[Use<'_>]) -> bool {
    all.iter().any(|it| owner(all, it).is_some_and(|owner| owner.host != it.host))
}

/// What a volume begins with. As in Docker, any image that has files at its path fills a named one.
fn contents(all: &[Use<'_>], of: &Use<'_>) -> VolumeSource {
    let source = &of.mount.volume.source;
    if let Some(tree) = &of.mount.tree {
        return VolumeSource::Tree(tree.clone(), Tree::ROOT);
    } else if let Source::Bind(path) = source
        && let Some(device) = Device::at(path)
    {
        return VolumeSource::Device(device);
    }
    let users =
        all.iter().filter(|it| matches!(source, Source::Named(_)) && it.mount.volume.source == *source);
    let directories = users.filter_map(|it| {
        let node = it.image.find(&it.mount.volume.target)?;
        // An empty directory still gives the volume its owner, which a service without root needs.
        let is_empty = it.image.entries(node)?.is_empty();
        let rank = (is_empty, is_empty && it.image.nodes[node].owner.0 == 0, it.is_dependent);
        Some((rank, VolumeSource::Tree(Arc::clone(it.image), node)))
    });
    directories.min_by_key(|(rank, _)| *rank).map_or(VolumeSource::Image, |(_, source)| source)
}

/// The volumes of a host, given the uses of all hosts.
pub(super) fn of_host(all: &[Use<'_>], host: Host) -> Vec<Volume> {
    let shared = |owner: &Use<'_>| VolumeSource::Shared(owner.host, owner.mount.volume.target.clone());
    let (own, mut volumes) = (|| all.iter().filter(|it| it.host == host), Vec::new());
    for it in own() {
        let (volume, owner) = (&it.mount.volume, owner(all, it));
        let source = match owner.filter(|owner| !std::ptr::eq(*owner, it)) {
            Some(owner) => shared(owner),
            None => contents(all, it),
        };
        volumes.push(Volume { path: volume.target.clone(), source, is_read_only: volume.is_read_only });
    }
    // A host that mounts a directory also sees what others write to the directories inside it.
    for (outer, inner) in own().flat_map(|outer| all.iter().map(move |inner| (outer, inner))) {
        let rest = inner.directory().zip(outer.directory()).and_then(|(a, b)| a.strip_prefix(b).ok());
        let path = rest.map(|rest| outer.mount.volume.target.join(rest));
        if let Some(path) = path.filter(|path| volumes.iter().all(|it| it.path != *path))
            && let Some(owner) = owner(all, inner)
        {
            volumes.push(Volume {
                path,
                source: shared(owner),
                is_read_only: outer.mount.volume.is_read_only,
            });
        }
    }
    volumes
}
