//! System V shared memory. A segment is a file in memory, and the real mappings tell which programs have attached it.

use libc::*;

use super::Processes;
use super::ipc::{READ, Registry, WRITE};
use super::system::MEMORY_BYTES;
use crate::kernel::abi::{Call, PAGE, Plain, Result, absent, errno, names, unknown, when};
use crate::kernel::files::Found;
use crate::kernel::interface::Host;
use crate::kernel::native::mirror::{self, Mapping};

pub(super) struct Segment {
    file: Found,
    creator: usize,
    /// Whether it is destroyed once no program has attached it.
    is_removed: bool,
}

impl Processes {
    /// The segments of the calling host.
    fn segments(&mut self) -> &mut Registry<Segment> {
        &mut self.populations[self.network.host()].segments
    }

    /// The mappings of a segment's file in a program.
    fn mappings_of(&self, program: usize, file: Found) -> Vec<Mapping> {
        let path = format!("/memfd:{}", self.mirror_name(file));
        let real = self.process(program).threads.first().and_then(|thread| self.thread(*thread).real);
        real.and_then(|real| mirror::mappings(Some(real)))
            .into_iter()
            .flatten()
            .filter(|it| it.path == path)
            .collect()
    }

    fn attachments(&self, file: Found) -> usize {
        self.populations[file.0]
            .programs
            .iter()
            .flat_map(|it| self.mappings_of(*it, file))
            .filter(|it| it.offset == 0)
            .count()
    }

    fn destroy_removed_segments(&mut self) {
        let entries = self.populations[self.host()].segments.entries.iter();
        let unused = entries.filter(|(_, it)| it.object.is_removed && self.attachments(it.object.file) == 0);
        for (id, file) in unused.map(|(id, it)| (*id, it.object.file)).collect::<Vec<_>>() {
            self.segments().entries.remove(&id);
            self.release_file(file);
        }
    }

    pub(super) fn discard_segments(&mut self, host: Host) {
        let entries = std::mem::take(&mut self.populations[host].segments).entries;
        entries.into_values().for_each(|entry| self.release_file(entry.object.file));
    }

    pub fn shmget(&mut self, key: i32, size: usize, flags: i32) -> Result {
        self.destroy_removed_segments();
        let accessor = self.accessor();
        if let Some(id) = self.segments().lookup(&accessor, key, size, MEMORY_BYTES as usize, flags)? {
            return Ok(id);
        } else if flags & SHM_HUGETLB != 0 {
            return absent(ENOMEM, "the flag SHM_HUGETLB");
        }
        let segment = Segment {
            file: self.create_in_memory(size.next_multiple_of(PAGE)),
            creator: self.own_id(),
            is_removed: false,
        };
        Ok(self.segments().add(&accessor, key, size, flags, segment))
    }

    pub fn shmat(&mut self, id: i32, address: usize, flags: i32) -> Result {
        self.destroy_removed_segments();
        let (accessor, entry) = (self.accessor(), self.segments().get(id)?);
        entry.permit(&accessor, READ | when(flags & SHM_RDONLY == 0, WRITE))?;
        let (file, size) = (entry.object.file, entry.size);
        let address = if flags & SHM_RND != 0 { address / PAGE * PAGE } else { address };
        let protection =
            PROT_READ | when(flags & SHM_RDONLY == 0, PROT_WRITE) | when(flags & SHM_EXEC != 0, PROT_EXEC);
        let placement =
            when(address != 0, if flags & SHM_REMAP != 0 { MAP_FIXED } else { MAP_FIXED_NOREPLACE });
        let descriptor = self.real_descriptor(file)?;
        match self.map_real([
            address,
            size,
            protection as usize,
            (MAP_SHARED | placement) as usize,
            descriptor,
            0,
        ]) {
            error @ ..0 => errno(if error == -ENOMEM as isize { ENOMEM } else { EINVAL }),
            address => Ok(address as usize),
        }
    }

    pub fn shmdt(&mut self, address: usize) -> Result {
        let is_attached = |file| {
            self.mappings_of(self.caller(), file)
                .iter()
                .any(|it| (it.addresses.start, it.offset) == (address, 0))
        };
        let mut entries = self.populations[self.host()].segments.entries.values();
        let Some(size) = entries.find(|it| is_attached(it.object.file)).map(|it| it.size) else {
            return errno(EINVAL);
        };
        self.traced().tracee.execute(SYS_munmap, [address, size, 0, 0, 0, 0]);
        self.destroy_removed_segments();
        Ok(0)
    }

    pub fn shmctl(&mut self, call: &Call, id: i32, command: i32, address: usize) -> Result {
        self.destroy_removed_segments();
        if !matches!(command, IPC_STAT | IPC_SET | IPC_RMID | SHM_LOCK | SHM_UNLOCK) {
            return unknown(EINVAL, format!("the command {}", names::of(names::SEGMENT_COMMANDS, command)));
        }
        let (accessor, entry) = (self.accessor(), self.segments().get(id)?);
        if command == IPC_STAT { entry.permit(&accessor, READ) } else { entry.require_owner(&accessor) }?;
        match command {
            IPC_STAT => {
                let (mut status, file) = (shmid_ds::zero(), entry.object.file);
                (status.shm_perm, status.shm_segsz, status.shm_cpid) =
                    (entry.permissions(), entry.size, entry.object.creator as i32);
                status.shm_nattch = self.attachments(file) as u64;
                call.memory.write(address, status);
            }
            IPC_SET => entry.set_permissions(&accessor, call.memory.read(address)?),
            IPC_RMID => (entry.key, entry.object.is_removed) = (IPC_PRIVATE, true),
            _ => {}
        }
        Ok(0)
    }
}
