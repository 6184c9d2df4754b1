//! The files of `/proc`. They are inodes like others, which a higher subsystem fills whenever a call looks at one.

use super::contents::Contents;
use super::disk::{File, Inode, Kind, Storage};
use super::open::OpenFile;
use super::{Files, Found};
use crate::kernel::abi::{Result, Stop};
use crate::kernel::descriptors::{Device, Id};

/// The current state of a generated file.
pub(crate) enum Generated {
    /// The name and the kind of each entry. A link needs no target yet.
    Directory(Vec<(String, Kind)>),
    Regular(Vec<u8>),
    Link(Vec<u8>),
    /// A link that leads to an open file description, even one without a path.
    Descriptor(Id),
}

impl Files {
    /// Stops the call if a generated file has not been filled for it.
    #[inline]
    pub(super) fn require_current(&self, (host, inode): Found) -> Result<()> {
        let is_stale =
            self.disks[host].files[inode].storage == Storage::Generated && !self.current.contains(&inode);
        if is_stale { Err(Stop::Stale(inode)) } else { Ok(()) }
    }

    pub fn expire_generated(&mut self) {
        self.current.clear();
    }

    /// Fills a file of the calling host. `None` means that its subject no longer exists.
    pub fn fill_generated(&mut self, inode: Inode, state: Option<Generated>) {
        let (host, mut entries) = (self.host(), Vec::new());
        self.current.push(inode);
        self.inode((host, inode)).description = None;
        match state {
            Some(Generated::Directory(new)) => entries = new,
            Some(Generated::Regular(bytes)) => {
                self.inode((host, inode)).contents = Contents::durable(&bytes, bytes.len())
            }
            Some(Generated::Link(target)) => self.inode((host, inode)).kind = Kind::Link(target),
            Some(Generated::Descriptor(id)) => {
                let (target, is_device) = (self.description_path(id), self.get::<Device>(id).is_some());
                let file = self.inode((host, inode));
                (file.kind, file.description) = (Kind::Link(target), (!is_device).then_some(id));
            }
            None => {}
        }
        let (now, disk) = (self.wall_time(host), &mut self.disks[host]);
        let is_gone = |(name, child): &(&[u8], Inode)| {
            disk.files[*child].storage == Storage::Generated
                && entries.iter().all(|(other, _)| other.as_bytes() != *name)
        };
        let removals: Vec<_> =
            disk.entries(inode).filter(is_gone).map(|(name, _)| ((inode, name.to_vec()), None)).collect();
        if !removals.is_empty() {
            disk.change_names(removals, now);
        }
        for (name, kind) in entries {
            let (name, permissions) =
                ((inode, name.into_bytes()), if kind == Kind::Regular { 0o444 } else { 0o555 });
            if !disk.names.contains_key(&name) {
                disk.add_durable(name, File::new(kind, permissions, Storage::Generated, now));
            }
        }
    }

    fn description_path(&self, id: Id) -> Vec<u8> {
        let (object, number) = (self.object(id), self.object(id).inode().unwrap_or(id));
        match (self.get::<OpenFile>(id), self.get::<Device>(id), object.mode() & libc::S_IFMT) {
            (Some(open), ..) => self.path_through(open.share, (open.disk, open.inode)),
            (_, Some(device), _) => device.path().into(),
            (.., libc::S_IFIFO) => format!("pipe:[{number}]").into(),
            (.., libc::S_IFSOCK) => format!("socket:[{number}]").into(),
            _ => format!("anon_inode:[{number}]").into(),
        }
    }
}
