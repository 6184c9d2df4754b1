//! The attributes of a process: its limits, priority and user, and the options of `prctl`.

use libc::*;

use super::Processes;
use crate::kernel::abi::{Call, Result, Stop, USER, errno, names, unknown};

/// The size of the main thread's stack on Linux.
pub(crate) const STACK_BYTES: usize = 8 << 20;
const PR_GET_AUXV: i32 = 0x4155_5856;

/// What a restart resets, and what a child process inherits.
#[derive(Clone, Default)]
pub(super) struct Attributes {
    niceness: i32,
}

impl Processes {
    /// Only the limit of descriptors can be changed. No core is ever dumped.
    pub fn prlimit(&mut self, call: &Call, resource: u32, new: usize, old: usize) -> Result {
        let caller = self.caller();
        let descriptors_max = self.descriptor_limits(caller);
        let limits = match resource {
            RLIMIT_NOFILE => *descriptors_max,
            RLIMIT_STACK => [STACK_BYTES as u64, RLIM_INFINITY],
            RLIMIT_CORE => [0, RLIM_INFINITY],
            16.. => return errno(EINVAL),
            _ => [RLIM_INFINITY; 2],
        };
        match call.memory.read::<[u64; 2]>(new).unwrap_or(limits) {
            [soft, hard] if soft > hard => return errno(EINVAL),
            [_, hard] if hard > limits[1] => return errno(EPERM),
            new if resource == RLIMIT_NOFILE => *descriptors_max = new,
            [soft, _] if soft != limits[0] && resource != RLIMIT_CORE => {
                return unknown(
                    EPERM,
                    format!("the resource {}", names::of(names::RESOURCES, resource as i32)),
                );
            }
            _ => {}
        }
        call.reply(old, limits)
    }

    pub fn getpriority(&mut self) -> Result {
        Ok((20 - self.task().attributes.niceness) as usize)
    }

    pub fn setpriority(&mut self, niceness: i32) -> Result {
        if niceness < 0 {
            return errno(EACCES);
        }
        self.task().attributes.niceness = niceness.min(19);
        Ok(0)
    }

    /// The calls that set user or group IDs. There is only one user, and -1 keeps an ID.
    pub fn set_ids(&self, ids: &[u32]) -> Result {
        if ids.iter().all(|id| matches!(*id, USER | u32::MAX)) { Ok(0) } else { errno(EPERM) }
    }

    pub fn get_ids(&self, call: &Call, addresses: [usize; 3]) -> Result {
        addresses.into_iter().for_each(|address| call.memory.write(address, USER));
        Ok(0)
    }

    pub fn prctl(&mut self, call: &Call, option: i32, first: usize, second: usize) -> Result {
        match option {
            PR_GET_NAME => call.memory.write_bytes(first, &self.own_thread().name),
            PR_SET_NAME => {
                let given = call.memory.string(first)?;
                self.own_thread().name = std::array::from_fn(|place| {
                    given.get(place).copied().filter(|_| place < 15).unwrap_or(0)
                });
            }
            PR_GET_AUXV | PR_SET_VMA if self.program().is_none() => return Err(Stop::Real),
            PR_GET_AUXV => {
                let vector = &self.task().auxiliary_vector;
                call.memory.scatter(&[(first, second)], vector);
                return Ok(vector.len());
            }
            // No core is dumped, and the layout of memory is not visible.
            PR_SET_DUMPABLE | PR_SET_VMA | PR_SET_THP_DISABLE | PR_GET_THP_DISABLE => {}
            PR_CAPBSET_READ => return errno(EINVAL),
            _ => return unknown(EINVAL, format!("the option {}", names::of(names::PRCTL_OPTIONS, option))),
        }
        Ok(0)
    }
}
