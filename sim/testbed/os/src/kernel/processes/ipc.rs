//! The keys, IDs and permissions that the kinds of System V IPC share.

use std::collections::BTreeMap;

use libc::{EEXIST, EINVAL, ENOENT, IPC_CREAT, IPC_EXCL, IPC_PRIVATE, ipc_perm};

use crate::kernel::abi::{Plain, Result, Stop, USER, errno};

pub(super) struct Entry<T> {
    pub key: i32,
    pub mode: u16,
    /// The number of bytes or of semaphores.
    pub size: usize,
    pub object: T,
}

impl<T> Entry<T> {
    pub fn permissions(&self) -> ipc_perm {
        let mut it = ipc_perm::zero();
        (it.__key, it.mode, [it.uid, it.gid, it.cuid, it.cgid]) = (self.key, self.mode, [USER; 4]);
        it
    }
}

pub(super) struct Registry<T> {
    pub entries: BTreeMap<i32, Entry<T>>,
    created: i32,
}

impl<T> Default for Registry<T> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), created: 0 }
    }
}

impl<T> Registry<T> {
    /// The first half of `shmget` and `semget`. Returns the ID of an existing object, or `None` if one must be added.
    pub fn lookup(&self, key: i32, size: usize, size_max: usize, flags: i32) -> Result<Option<usize>> {
        match self.entries.iter().find(|(_, entry)| entry.key == key && key != IPC_PRIVATE) {
            Some(_) if flags & (IPC_CREAT | IPC_EXCL) == IPC_CREAT | IPC_EXCL => errno(EEXIST),
            Some((_, entry)) if size > entry.size => errno(EINVAL),
            Some((id, _)) => Ok(Some(*id as usize)),
            None if key != IPC_PRIVATE && flags & IPC_CREAT == 0 => errno(ENOENT),
            None if size == 0 || size > size_max => errno(EINVAL),
            None => Ok(None),
        }
    }

    pub fn add(&mut self, key: i32, size: usize, flags: i32, object: T) -> usize {
        self.created += 1;
        self.entries.insert(self.created, Entry { key, mode: flags as u16 & 0o777, size, object });
        self.created as usize
    }

    pub fn get(&mut self, id: i32) -> Result<&mut Entry<T>> {
        self.entries.get_mut(&id).ok_or(Stop::Errno(EINVAL))
    }
}
