//! Files that have no name and are only in memory: `memfd`, and the segments of System V shared memory.

use libc::{
    EINVAL, EPERM, F_SEAL_FUTURE_WRITE, F_SEAL_GROW, F_SEAL_SEAL, F_SEAL_SHRINK, F_SEAL_WRITE,
    MFD_ALLOW_SEALING, MFD_CLOEXEC,
};

use super::disk::{File, Kind, Storage};
use super::{Files, Found};
use crate::kernel::abi::{Fd, Result, absent, errno, when};

/// The seals that forbid writes.
pub(super) const WRITE_SEALS: i32 = F_SEAL_WRITE | F_SEAL_FUTURE_WRITE;

impl File {
    pub fn check_seals(&self, forbidding: i32) -> Result<()> {
        if self.seals.unwrap_or(0) & forbidding == 0 { Ok(()) } else { errno(EPERM) }
    }
}

impl Files {
    /// The caller must [release](Self::release_file) it.
    pub fn create_in_memory(&mut self, length: usize) -> Found {
        let host = self.host();
        let mut file =
            File { holds: 1, ..File::new(Kind::Regular, 0o777, Storage::Memory, self.wall_time(host)) };
        file.owner = self.own_ids();
        file.contents.resize(length);
        self.disks[host].files.push(file);
        (host, self.disks[host].files.len() - 1)
    }

    pub fn release_file(&mut self, (host, inode): Found) {
        self.disks[host].release(inode);
    }

    pub fn memfd_create(&mut self, flags: u32) -> Result {
        if flags & libc::MFD_HUGETLB != 0 {
            return absent(EINVAL, "the flag MFD_HUGETLB");
        } else if flags & !(MFD_CLOEXEC | MFD_ALLOW_SEALING) != 0 {
            return errno(EINVAL);
        }
        self.check_room(1)?;
        let found = self.create_in_memory(0);
        self.inode(found).seals = Some(when(flags & MFD_ALLOW_SEALING == 0, F_SEAL_SEAL));
        let result = self.open_inode(found, libc::O_RDWR | when(flags & MFD_CLOEXEC != 0, libc::O_CLOEXEC));
        self.release_file(found);
        result
    }

    /// `F_GET_SEALS`, or `F_ADD_SEALS` with its argument.
    pub(super) fn seals(&mut self, fd: Fd, added: Option<i32>) -> Result {
        let (open, file) = self.file(self.lookup_usable(fd)?)?;
        match (added, &mut file.seals) {
            (Some(_), _) if !open.is_writable() => errno(EPERM),
            (Some(added), _) if added & !(F_SEAL_SEAL | F_SEAL_SHRINK | F_SEAL_GROW | WRITE_SEALS) != 0 => {
                errno(EINVAL)
            }
            (_, None) => errno(EINVAL),
            (None, Some(seals)) => Ok(*seals as usize),
            (Some(_), Some(seals)) if *seals & F_SEAL_SEAL != 0 => errno(EPERM),
            (Some(added), Some(seals)) => {
                *seals |= added;
                Ok(0)
            }
        }
    }
}
