//! The breakpoints in one address space. Each is a byte `int3` in the program's private copy of its code.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use crate::kernel::files::Files;
use crate::kernel::interface::{Host, Place};
use crate::kernel::native::binary::Binary;
use crate::kernel::native::mirror;
use crate::kernel::native::tracee::Tracee;
use crate::kernel::native::{BREAKPOINT, vdso};

const WORD: usize = size_of::<u64>();

/// The files with code, by their device and inode. `None` stands for one that cannot be read.
pub(super) type Binaries = BTreeMap<(usize, usize), Option<Rc<Binary>>>;

/// The code of a file in a program's memory.
#[derive(Clone)]
pub(super) struct Object {
    pub binary: Rc<Binary>,
    addresses: Range<usize>,
    /// The difference between an address in memory and that in the file's headers.
    bias: usize,
}

impl Object {
    pub fn in_file(&self, address: usize) -> u64 {
        address.wrapping_sub(self.bias) as u64
    }

    pub fn in_memory(&self, address: u64) -> usize {
        self.bias.wrapping_add(address as usize)
    }
}

/// An instruction that has had a breakpoint.
#[derive(Clone, Default)]
pub(super) struct Site {
    pub is_armed: bool,
    /// Whether it is the first instruction of a function.
    pub is_entry: bool,
    /// Whether it returns to generated code.
    pub is_exit: bool,
    /// Whether a thread has reached it twice in one stretch.
    pub is_in_loop: bool,
    /// How promising a hold is here, apart from the threads that reach it.
    pub score: u64,
    /// The number of times that threads have stopped there.
    pub hits: u64,
    /// The first thread that has reached it, and whether another one has too.
    pub first: Option<usize>,
    pub is_shared: bool,
    /// The number of times that threads still pass it, if one is then held.
    pub passes: Option<u64>,
    /// The last stretch of a thread that has reached it, and how often it has.
    pub reached: (u64, u64),
}

#[derive(Clone, Default)]
pub(super) struct Sites {
    /// Whether the mappings may have changed since [`Self::scan`].
    pub is_stale: bool,
    /// Whether the process has forked, or has mapped a file for sharing.
    pub may_share: bool,
    /// Whether another process may write its memory.
    pub has_shared_memory: bool,
    /// Whether it has the output of a just-in-time compiler.
    pub has_generated_code: bool,
    pub has_held: bool,
    pub objects: Vec<Object>,
    /// The number of objects whose functions have been sampled.
    sampled: usize,
    pub all: BTreeMap<usize, Site>,
    /// The number of the program's own functions that have been sampled.
    pub functions: u64,
    /// The site that has just been reached for the first time. The next stop arms it again, which saves a step.
    pub fresh: Option<usize>,
    /// The sites that have been reached repeatedly, and are not armed.
    pub spent: Vec<usize>,
}

impl Sites {
    pub fn scan(&mut self, tracee: &Tracee, binaries: &mut Binaries, (files, host): (&Files, Host)) {
        self.is_stale = false;
        let mappings = mirror::mappings(Some(tracee.process)).unwrap_or_default();
        for mapping in mappings.into_iter().filter(|it| it.addresses.start != vdso::BASE) {
            let (start, permissions) = (mapping.addresses.start, &mapping.permissions[..]);
            self.has_shared_memory |= permissions == "rw-s";
            if permissions != "r-xp" || !mapping.path.starts_with('/') {
                self.has_generated_code |= permissions.contains('x') && !mapping.path.starts_with('[');
            } else if let Some(binary) = binaries.entry(mapping.file).or_insert_with(|| {
                Binary::open(tracee.process, &mapping, &files.mapped_path(host, &mapping.path)).map(Rc::new)
            }) && !self.object(start).is_some_and(|it| Rc::ptr_eq(&it.binary, binary))
                && let Some(address) =
                    binary.address_of(mapping.offset..mapping.offset + mapping.addresses.len())
            {
                let bias = start.wrapping_sub(address as usize);
                self.objects.push(Object { binary: binary.clone(), addresses: mapping.addresses, bias });
            }
        }
    }

    pub fn next_unsampled(&mut self) -> Option<Object> {
        self.objects.get(self.sampled).cloned().inspect(|_| self.sampled += 1)
    }

    /// A later library may have replaced one that was unloaded.
    pub fn object(&self, address: usize) -> Option<&Object> {
        self.objects.iter().rfind(|it| it.addresses.contains(&address))
    }

    pub fn is_generated(&self, address: usize) -> bool {
        self.has_generated_code && self.object(address).is_none()
    }

    /// The address of a place, unless the program has changed so that no instruction begins there.
    pub fn resolve(&self, place: &Place) -> Option<usize> {
        let object = self.objects.iter().rfind(|it| it.binary.id == place.file)?;
        let address = object.in_memory(place.address);
        let is_valid = || object.binary.instructions(place.address).iter().any(|it| it.0 == place.address);
        (self.all.contains_key(&address) || is_valid()).then_some(address)
    }

    /// Sets or removes a breakpoint. `munmap` is not traced, so nothing changes unless the memory still has the file's code.
    pub fn set(&mut self, tracee: &Tracee, address: usize, is_armed: bool) -> Option<&mut Site> {
        let (object, start) = (self.object(address)?, address - address % WORD);
        let original = *object.binary.bytes_from(object.in_file(start))?.first_chunk::<WORD>()?;
        let (mut word, place) = (tracee.read_code(start), address % WORD);
        let is_intact = |at: usize| word[at] == original[at] || word[at] == BREAKPOINT;
        let is_intact = (0..WORD).all(is_intact);
        let is_known = self.all.contains_key(&address);
        let is_usable = match is_armed {
            true => is_intact && original[place] != BREAKPOINT && (is_known || word[place] != BREAKPOINT),
            false => is_known && word[place] == BREAKPOINT,
        };
        if !is_usable {
            return None;
        }
        word[place] = if is_armed { BREAKPOINT } else { original[place] };
        tracee.write_code(start, word);
        let site = self.all.entry(address).or_default();
        site.is_armed = is_armed;
        Some(site)
    }

    pub fn arm_fresh(&mut self, tracee: &Tracee) {
        self.fresh.take().and_then(|address| self.set(tracee, address, true));
    }

    /// Removes a breakpoint that a thread is about to execute.
    pub fn spend(&mut self, tracee: &Tracee, address: usize) {
        if self.all.get(&address).is_some_and(|it| it.is_armed) && self.set(tracee, address, false).is_some()
        {
            self.spent.push(address);
        }
    }
}
