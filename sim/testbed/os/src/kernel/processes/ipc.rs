//! The keys, IDs and permissions that the kinds of System V IPC share.

use std::collections::BTreeMap;

use libc::{EACCES, EEXIST, EINVAL, ENOENT, EPERM, IPC_CREAT, IPC_EXCL, IPC_PRIVATE, ipc_perm};

use super::{Ids, Processes};
use crate::kernel::abi::{Plain, Result, Stop, errno};

pub(super) const READ: i32 = 0o4;
pub(super) const WRITE: i32 = 0o2;

/// The process that uses an object.
pub(super) struct Accessor {
    user: u32,
    /// The effective group comes first.
    groups: Vec<u32>,
    /// Whether modes apply. Only a host with an image has several users.
    is_checked: bool,
}

impl Processes {
    pub(super) fn accessor(&self) -> Accessor {
        let groups =
            [&self.ids(Ids::Groups)[1..2], &self.credentials(self.caller()).supplementary[..]].concat();
        Accessor { user: self.ids(Ids::Users)[1], groups, is_checked: self.container(self.host()).is_some() }
    }
}

pub(super) struct Entry<T> {
    pub key: i32,
    mode: u16,
    /// The user and the group of its owner, and those of its creator.
    ids: [u32; 4],
    /// The number of bytes or of semaphores.
    pub size: usize,
    pub object: T,
}

impl<T> Entry<T> {
    pub fn permissions(&self) -> ipc_perm {
        let mut it = ipc_perm::zero();
        (it.__key, it.mode, [it.uid, it.gid, it.cuid, it.cgid]) = (self.key, self.mode, self.ids);
        it
    }

    /// `wanted` has the bits of a mode, for any class of users. Root in a container lacks the capability to override them.
    pub fn permit(&self, accessor: &Accessor, wanted: i32) -> Result<()> {
        let [user, group, creator, creator_group] = self.ids;
        let is_member = [group, creator_group].iter().any(|it| accessor.groups.contains(it));
        let shift = if [user, creator].contains(&accessor.user) { 6 } else { 3 * u16::from(is_member) };
        let missing = (wanted >> 6 | wanted >> 3 | wanted) & 7 & !i32::from(self.mode >> shift);
        if accessor.is_checked && missing != 0 { errno(EACCES) } else { Ok(()) }
    }

    pub fn require_owner(&self, accessor: &Accessor) -> Result<()> {
        if [self.ids[0], self.ids[2]].contains(&accessor.user) { Ok(()) } else { errno(EPERM) }
    }

    /// `IPC_SET`.
    pub fn set_permissions(&mut self, accessor: &Accessor, new: ipc_perm) {
        self.mode = new.mode & 0o777;
        if accessor.is_checked {
            (self.ids[0], self.ids[1]) = (new.uid, new.gid);
        }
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
    pub fn lookup(
        &self,
        accessor: &Accessor,
        key: i32,
        size: usize,
        size_max: usize,
        flags: i32,
    ) -> Result<Option<usize>> {
        match self.entries.iter().find(|(_, entry)| entry.key == key && key != IPC_PRIVATE) {
            Some(_) if flags & (IPC_CREAT | IPC_EXCL) == IPC_CREAT | IPC_EXCL => errno(EEXIST),
            Some((_, entry)) if size > entry.size => errno(EINVAL),
            Some((id, entry)) => entry.permit(accessor, flags & 0o777).and(Ok(Some(*id as usize))),
            None if key != IPC_PRIVATE && flags & IPC_CREAT == 0 => errno(ENOENT),
            None if size == 0 || size > size_max => errno(EINVAL),
            None => Ok(None),
        }
    }

    pub fn add(&mut self, creator: &Accessor, key: i32, size: usize, flags: i32, object: T) -> usize {
        self.created += 1;
        let ids = [creator.user, creator.groups[0], creator.user, creator.groups[0]];
        self.entries.insert(self.created, Entry { key, mode: flags as u16 & 0o777, ids, size, object });
        self.created as usize
    }

    pub fn get(&mut self, id: i32) -> Result<&mut Entry<T>> {
        self.entries.get_mut(&id).ok_or(Stop::Errno(EINVAL))
    }
}
