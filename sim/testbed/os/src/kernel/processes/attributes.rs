//! The attributes of a process: its limits and priority, and the options of `prctl`.

use std::collections::BTreeMap;

use libc::*;

use super::Processes;
use crate::kernel::abi::{Call, Result, Stop, absent, errno, names, unknown};
use crate::kernel::native::sdk_library::PR_REPORT;
use crate::kernel::signals::SIGNALS;

const PR_GET_AUXV: i32 = 0x4155_5856;
/// The options of `prctl` that only store a number: the one that sets it, the one that returns it, and its default.
const STORED: [(i32, i32, usize); 5] = [
    (PR_SET_DUMPABLE, PR_GET_DUMPABLE, 1),
    (PR_SET_NO_NEW_PRIVS, PR_GET_NO_NEW_PRIVS, 0),
    (PR_SET_THP_DISABLE, PR_GET_THP_DISABLE, 0),
    (PR_SET_TIMERSLACK, PR_GET_TIMERSLACK, 50_000),
    (PR_MCE_KILL, PR_MCE_KILL_GET, PR_MCE_KILL_DEFAULT as usize),
];
const ADDR_NO_RANDOMIZE: usize = libc::ADDR_NO_RANDOMIZE as usize;

/// What a restart resets, and what a child process inherits. None of it affects the scheduler.
#[derive(Clone, Default)]
pub(super) struct Attributes {
    pub niceness: i32,
    policy: i32,
    stored: BTreeMap<i32, usize>,
}

impl Attributes {
    pub fn forbids_new_privileges(&self) -> bool {
        self.stored.get(&PR_SET_NO_NEW_PRIVS).is_some_and(|value| *value != 0)
    }
}

impl Processes {
    /// Only the limits of descriptors and of the size of files have an effect. No core is ever dumped.
    pub fn prlimit(&mut self, call: &Call, id: i32, resource: u32, new: usize, old: usize) -> Result {
        let number = self.with_id(id)?;
        let limits = self.limits(number).0.get_mut(resource as usize).ok_or(Stop::Errno(EINVAL))?;
        match if new == 0 { *limits } else { call.memory.read(new)? } {
            [soft, hard] if soft > hard => errno(EINVAL),
            [_, hard] if hard > limits[1] => errno(EPERM),
            new => call.reply(old, std::mem::replace(limits, new)),
        }
    }

    /// The process that has a thread, or the caller for 0.
    pub(super) fn with_thread_id(&self, thread: i32) -> Result {
        match thread {
            ..0 => errno(EINVAL),
            _ if self.program().is_none() => Ok(self.caller()),
            _ => self
                .with_id(thread)
                .or_else(|_| self.thread_with_id(thread).map(|it| self.thread(it).process)),
        }
    }

    fn attributes(&mut self, thread: i32) -> Result<&mut Attributes> {
        self.with_thread_id(thread).map(|number| &mut self.tasks[number].attributes)
    }

    pub fn getpriority(&mut self, which: u32, who: i32) -> Result {
        Ok((20 - self.attributes(if which == PRIO_PROCESS { who } else { 0 })?.niceness) as usize)
    }

    /// Each thread has its own priority on Linux, so lowering it is only refused below the default.
    pub fn setpriority(&mut self, which: u32, who: i32, niceness: i32) -> Result {
        let attributes = self.attributes(if which == PRIO_PROCESS { who } else { 0 })?;
        if niceness < 0 {
            return errno(EACCES);
        }
        attributes.niceness = niceness.min(19);
        Ok(0)
    }

    pub fn sched_getscheduler(&mut self, id: i32) -> Result {
        Ok(self.attributes(id)?.policy as usize)
    }

    /// `sched_setscheduler`, or `sched_setparam` if `policy` is `None`.
    pub fn sched_setscheduler(
        &mut self,
        call: &Call,
        id: i32,
        policy: Option<i32>,
        priority: usize,
    ) -> Result {
        let attributes = self.attributes(id)?;
        match (policy.unwrap_or(attributes.policy) & !SCHED_RESET_ON_FORK, call.memory.read::<i32>(priority)?)
        {
            (policy @ (SCHED_OTHER | SCHED_BATCH | SCHED_IDLE), 0) => attributes.policy = policy,
            (SCHED_FIFO | SCHED_RR, 1..=99) => return errno(EPERM),
            _ => return errno(EINVAL),
        }
        Ok(0)
    }

    /// The lowest and the highest priority of a policy.
    pub fn priorities(&self, policy: i32) -> Result<[usize; 2]> {
        match policy {
            SCHED_FIFO | SCHED_RR => Ok([1, 99]),
            SCHED_OTHER | SCHED_BATCH | SCHED_IDLE | SCHED_DEADLINE => Ok([0; 2]),
            _ => errno(EINVAL),
        }
    }

    /// Addresses are never randomized.
    pub fn personality(&self, wanted: u32) -> Result {
        if wanted == u32::MAX || wanted as usize & !ADDR_NO_RANDOMIZE == 0 {
            Ok(ADDR_NO_RANDOMIZE)
        } else {
            errno(EINVAL)
        }
    }

    pub fn prctl(&mut self, call: &Call, option: i32, first: usize, second: usize) -> Result {
        let name = || format!("the option {}", names::of(names::PRCTL_OPTIONS, option));
        if let Some(&(setter, _, default)) = STORED.iter().find(|it| option == it.0 || option == it.1) {
            let value = self.task().attributes.stored.entry(setter).or_insert(default);
            let old = std::mem::replace(value, if option == setter { first } else { *value });
            return Ok(if option == setter { 0 } else { old });
        } else if let Some(result) = self.control_capabilities(option, first, second) {
            return result;
        }
        match option {
            PR_GET_NAME => call.memory.write_bytes(first, &self.own_thread().name),
            PR_SET_NAME => self.name_thread(&call.memory.string(first)?),
            PR_REPORT => self.report_message(&call.memory.bytes(first, second)),
            PR_GET_AUXV | PR_SET_VMA if self.program().is_none() => return Err(Stop::Real),
            PR_GET_AUXV => {
                let vector = &self.task().auxiliary_vector;
                call.memory.scatter(&[(first, second)], vector);
                return Ok(vector.len());
            }
            PR_SET_PDEATHSIG if first > SIGNALS => return errno(EINVAL),
            PR_SET_PDEATHSIG => self.task().death_signal = first as i32,
            PR_GET_PDEATHSIG => call.memory.write(first, self.task().death_signal),
            PR_SET_CHILD_SUBREAPER => self.task().is_subreaper = first != 0,
            PR_GET_CHILD_SUBREAPER => call.memory.write(first, i32::from(self.task().is_subreaper)),
            PR_GET_TID_ADDRESS => call.memory.write(first, self.own_thread().clears as u64),
            PR_GET_TSC => call.memory.write(first, PR_TSC_ENABLE),
            PR_SET_MM => return errno(EPERM),
            PR_SET_PTRACER | PR_SET_VMA | PR_TASK_PERF_EVENTS_DISABLE | PR_TASK_PERF_EVENTS_ENABLE => {}
            PR_SET_TSC => return unknown(EINVAL, name()),
            // The others depend on the CPU, on the kernel's configuration, or on a later version.
            _ => return absent(EINVAL, name()),
        }
        Ok(0)
    }

    pub(super) fn name_thread(&mut self, name: &[u8]) {
        self.own_thread().name =
            std::array::from_fn(|place| name.get(place).copied().filter(|_| place < 15).unwrap_or(0));
    }
}
