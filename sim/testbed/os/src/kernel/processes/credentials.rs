//! The users, groups and capabilities of a process, as credentials(7) and capabilities(7) describe them.
//!
//! Linux keeps them for each thread, and libc repeats each change in all threads. Here they belong to the process, so the
//! repetitions change nothing.

use libc::*;

use super::Processes;
use crate::kernel::abi::{Call, Plain, Result, Text, errno};
use crate::kernel::files::{Capabilities, Found};

pub(super) const CAP_KILL: u64 = 1 << 5;
const CAP_SETGID: u64 = 1 << 6;
const CAP_SETUID: u64 = 1 << 7;
const CAP_SETPCAP: u64 = 1 << 8;
const CAP_SYS_CHROOT: u64 = 1 << 18;
/// The capabilities of Linux 6.1, and those that Docker gives to a container.
const ALL: u64 = (1 << 41) - 1;
const OF_CONTAINER: u64 = 0xa804_25fb;
const CAPABILITY_VERSIONS: [u32; 3] = [0x1998_0330, 0x2007_1026, 0x2008_0522];
const GROUPS_MAX: usize = 65_536;
/// The argument that leaves an ID as it is.
const KEEP: u32 = u32::MAX;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ids {
    Users,
    Groups,
}

impl Capabilities {
    /// Applies a change of the user IDs.
    fn follow_users(&mut self, old: [u32; 3], new: [u32; 3]) {
        if self.secure_bits & SECBIT_NO_SETUID_FIXUP != 0 {
            return;
        } else if old.contains(&0) && !new.contains(&0) {
            self.ambient = 0;
            if self.secure_bits & SECBIT_KEEP_CAPS == 0 {
                (self.permitted, self.effective) = (0, 0);
            }
        }
        if (old[1] == 0) != (new[1] == 0) {
            self.effective = if new[1] == 0 { self.permitted } else { 0 };
        }
    }

    /// Applies an `execve`, after which the process has these real and effective users.
    fn follow_execution(&mut self, [real, effective, _]: [u32; 3], changes_ids: bool) {
        let counts_root = self.secure_bits & SECBIT_NOROOT == 0;
        let of_root = if counts_root && (real == 0 || effective == 0) {
            ALL & !self.dropped | self.inheritable
        } else {
            0
        };
        self.ambient = if changes_ids { 0 } else { self.ambient };
        self.permitted = of_root | self.ambient;
        self.effective = if effective == 0 { self.permitted } else { self.ambient };
        self.secure_bits &= !SECBIT_KEEP_CAPS;
    }
}

impl Processes {
    /// Gives a new program the rights of root in a container.
    pub(super) fn make_root(&mut self, number: usize) {
        let credentials = self.credentials_mut(number);
        (credentials.users, credentials.groups) = ([0; 3], [0; 3]);
        let (effective, permitted, dropped) = (OF_CONTAINER, OF_CONTAINER, ALL & !OF_CONTAINER);
        credentials.capabilities = Capabilities { effective, permitted, dropped, ..Capabilities::default() };
    }

    fn own_capabilities(&mut self) -> &mut Capabilities {
        let number = self.caller();
        &mut self.credentials_mut(number).capabilities
    }

    /// The real, the effective and the saved ID of the calling process.
    pub fn ids(&self, kind: Ids) -> [u32; 3] {
        let credentials = self.credentials(self.caller());
        if kind == Ids::Users { credentials.users } else { credentials.groups }
    }

    fn may_set_any(&self, kind: Ids) -> bool {
        self.is_capable(if kind == Ids::Users { CAP_SETUID } else { CAP_SETGID })
    }

    pub fn get_ids(&self, call: &Call, kind: Ids, addresses: [usize; 3]) -> Result {
        addresses.into_iter().zip(self.ids(kind)).for_each(|(address, id)| call.memory.write(address, id));
        Ok(0)
    }

    /// `setresuid` and `setresgid`.
    pub fn set_ids(&mut self, kind: Ids, wanted: [u32; 3]) -> Result {
        let (old, number) = (self.ids(kind), self.caller());
        let new = [0, 1, 2].map(|place| if wanted[place] == KEEP { old[place] } else { wanted[place] });
        if !self.may_set_any(kind) && new.iter().any(|id| !old.contains(id)) {
            return errno(EPERM);
        } else if kind == Ids::Users {
            self.credentials_mut(number).users = new;
            self.own_capabilities().follow_users(old, new);
        } else {
            self.credentials_mut(number).groups = new;
        }
        if new[1] != old[1] {
            self.task().death_signal = 0;
        }
        Ok(0)
    }

    /// `setuid` and `setgid`.
    pub fn set_id(&mut self, kind: Ids, id: u32) -> Result {
        let [real, _, saved] = self.ids(kind);
        match id {
            KEEP => errno(EINVAL),
            _ if self.may_set_any(kind) => self.set_ids(kind, [id; 3]),
            _ if id == real || id == saved => self.set_ids(kind, [KEEP, id, KEEP]),
            _ => errno(EPERM),
        }
    }

    /// `setreuid` and `setregid`.
    pub fn set_two_ids(&mut self, kind: Ids, real: u32, effective: u32) -> Result {
        let old = self.ids(kind);
        if !self.may_set_any(kind) && ![KEEP, old[0], old[1]].contains(&real) {
            return errno(EPERM);
        }
        let saves = real != KEEP || ![KEEP, old[0]].contains(&effective);
        let effective = if effective == KEEP { old[1] } else { effective };
        self.set_ids(kind, [real, effective, if saves { effective } else { KEEP }])
    }

    pub fn getgroups(&self, call: &Call, size: i32, list: usize) -> Result {
        let groups = &self.credentials(self.caller()).supplementary;
        if size < 0 || (1..groups.len()).contains(&(size as usize)) {
            return errno(EINVAL);
        } else if size > 0 {
            call.memory.write_bytes(list, &groups.iter().flat_map(|it| it.bytes()).collect::<Vec<_>>());
        }
        Ok(groups.len())
    }

    pub fn setgroups(&mut self, call: &Call, size: i32, list: usize) -> Result {
        if !self.is_capable(CAP_SETGID) {
            return errno(EPERM);
        } else if size as usize > GROUPS_MAX {
            return errno(EINVAL);
        }
        let read = |place| call.memory.read(list.wrapping_add(place * size_of::<u32>()));
        let (mut groups, number) =
            ((0..size as usize).map(read).collect::<Result<Vec<u32>>>()?, self.caller());
        groups.sort_unstable();
        self.credentials_mut(number).supplementary = groups;
        Ok(0)
    }

    /// Applies the set-user-ID and set-group-ID bits of a new executable. Returns whether it must distrust its environment.
    pub(super) fn change_credentials_for(&mut self, found: Found) -> bool {
        let ((user, group), number) = (self.owner(found), self.caller());
        let mode = if self.task().attributes.forbids_new_privileges() { 0 } else { self.permissions(found) };
        let (credentials, mut is_secure) = (self.credentials_mut(number), false);
        for (ids, bits, owner) in
            [(&mut credentials.users, S_ISUID, user), (&mut credentials.groups, S_ISGID | S_IXGRP, group)]
        {
            let effective = if mode & bits == bits { owner } else { ids[1] };
            *ids = [ids[0], effective, effective];
            is_secure |= effective != ids[0];
        }
        let users = credentials.users;
        self.own_capabilities().follow_execution(users, is_secure);
        is_secure
    }

    /// `capget` and `capset`.
    pub fn capabilities(&mut self, call: &Call, header: usize, data: usize, sets: bool) -> Result {
        let [version, id] = call.memory.read::<[u32; 2]>(header)?;
        let Some(halves) =
            CAPABILITY_VERSIONS.iter().position(|it| *it == version).map(|place| 1 + place.min(1))
        else {
            call.memory.write(header, CAPABILITY_VERSIONS[2]);
            return if data == 0 && !sets { Ok(0) } else { errno(EINVAL) };
        };
        let number = if data == 0 { self.caller() } else { self.with_thread_id(id as i32)? };
        let (old, mut new) = (self.credentials(number).capabilities, [0; 3]);
        for half in 0..halves {
            let (address, shift) = (data.wrapping_add(half * size_of::<[u32; 3]>()), 32 * half);
            if sets {
                let words = call.memory.read::<[u32; 3]>(address)?;
                new = [0, 1, 2].map(|place| new[place] | u64::from(words[place]) << shift & ALL);
            } else if data != 0 {
                call.memory.write(
                    address,
                    [old.effective, old.permitted, old.inheritable].map(|it| (it >> shift) as u32),
                );
            }
        }
        if !sets {
            return Ok(0);
        }
        let [effective, permitted, inheritable] = new;
        let addable = !old.dropped & if self.is_capable(CAP_SETPCAP) { ALL } else { old.permitted };
        let excess =
            effective & !permitted | permitted & !old.permitted | inheritable & !(old.inheritable | addable);
        if number != self.caller() || excess != 0 {
            return errno(EPERM);
        }
        let ambient = old.ambient & permitted & inheritable;
        *self.own_capabilities() = Capabilities { effective, permitted, inheritable, ambient, ..old };
        Ok(0)
    }

    /// The options of `prctl` that concern capabilities. Returns `None` for any other one.
    pub(super) fn control_capabilities(
        &mut self,
        option: i32,
        first: usize,
        second: usize,
    ) -> Option<Result> {
        let (may_restrict, it) = (self.is_capable(CAP_SETPCAP), self.own_capabilities());
        let number = if option == PR_CAP_AMBIENT { second } else { first };
        let bit = if number < u64::BITS as usize { 1 << number & ALL } else { 0 };
        match (option, first as i32) {
            (PR_CAPBSET_DROP | PR_SET_SECUREBITS, _) if !may_restrict => return Some(errno(EPERM)),
            (PR_CAPBSET_READ | PR_CAPBSET_DROP | PR_CAP_AMBIENT, _) if bit == 0 => {
                return Some(errno(EINVAL));
            }
            (PR_CAPBSET_READ, _) => return Some(Ok((it.dropped & bit == 0).into())),
            (PR_CAPBSET_DROP, _) => it.dropped |= bit,
            (PR_GET_SECUREBITS, _) => return Some(Ok(it.secure_bits as usize)),
            (PR_SET_SECUREBITS, bits) => it.secure_bits = bits & (SECURE_ALL_BITS | SECURE_ALL_LOCKS),
            (PR_GET_KEEPCAPS, _) => return Some(Ok((it.secure_bits & SECBIT_KEEP_CAPS != 0).into())),
            (PR_SET_KEEPCAPS, 0) => it.secure_bits &= !SECBIT_KEEP_CAPS,
            (PR_SET_KEEPCAPS, 1) => it.secure_bits |= SECBIT_KEEP_CAPS,
            (PR_CAP_AMBIENT, PR_CAP_AMBIENT_IS_SET) => return Some(Ok((it.ambient & bit != 0).into())),
            (PR_CAP_AMBIENT, PR_CAP_AMBIENT_RAISE) if it.permitted & it.inheritable & bit == 0 => {
                return Some(errno(EPERM));
            }
            (PR_CAP_AMBIENT, PR_CAP_AMBIENT_RAISE) => it.ambient |= bit,
            (PR_CAP_AMBIENT, PR_CAP_AMBIENT_LOWER) => it.ambient &= !bit,
            (PR_CAP_AMBIENT, PR_CAP_AMBIENT_CLEAR_ALL) => it.ambient = 0,
            (PR_CAP_AMBIENT | PR_SET_KEEPCAPS, _) => return Some(errno(EINVAL)),
            _ => return None,
        }
        Some(Ok(0))
    }

    pub fn chroot(&mut self, call: &Call, path: Text) -> Result {
        if self.is_capable(CAP_SYS_CHROOT) { self.change_root(&call.text(path)?) } else { errno(EPERM) }
    }

    /// The lines of `/proc/PID/status` about users and groups, and those about capabilities.
    pub(super) fn describe_credentials(&self, number: usize) -> [String; 2] {
        let (credentials, it) = (self.credentials(number), self.credentials(number).capabilities);
        let [users, groups] = [credentials.users, credentials.groups]
            .map(|[real, effective, saved]| format!("{real}\t{effective}\t{saved}\t{effective}"));
        let supplementary: String = credentials.supplementary.iter().map(|id| format!("{id} ")).collect();
        let is_refined = self.setups[self.process(number).host].has_own_root;
        let sets = [
            ("Inh", it.inheritable),
            ("Prm", it.permitted),
            ("Eff", it.effective),
            ("Bnd", ALL & !it.dropped),
            ("Amb", it.ambient),
        ];
        let sets = sets.iter().filter(|(name, _)| is_refined || *name == "Eff");
        [
            format!("Uid:\t{users}\nGid:\t{groups}\nGroups:\t{supplementary}\n"),
            sets.map(|(name, set)| format!("Cap{name}:\t{set:016x}\n")).collect(),
        ]
    }
}
