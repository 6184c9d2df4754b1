//! Waiting for children, and process groups and sessions.

use libc::*;

use super::Processes;
use crate::kernel::abi::{Call, Plain, Result, Stop, errno};
use crate::kernel::signals::Signal;

impl Processes {
    pub(super) fn reap(&mut self, number: usize) {
        self.populations[self.network.process(number).host].programs.retain(|other| *other != number);
    }

    /// Returns the ID and the status of a child that has ended, or `None` if the call does not wait for one.
    fn wait_for_child(
        &mut self,
        call: &Call,
        wanted: i32,
        options: i32,
        usage: usize,
    ) -> Result<Option<(usize, i32)>> {
        let is_wanted =
            |child: usize| self.tasks[child].parent == self.program() && self.is_selected(child, wanted);
        let children = self.programs_of(self.host(), is_wanted);
        match children.iter().find_map(|child| Some((*child, self.tasks[*child].status?))) {
            _ if children.is_empty() => errno(ECHILD),
            None if options & WNOHANG == 0 => self.wait(call),
            None => Ok(None),
            Some((child, status)) => {
                if options & WNOWAIT == 0 {
                    self.reap(child);
                }
                call.memory.write(usage, rusage::zero());
                Ok(Some((self.process(child).id, status)))
            }
        }
    }

    pub fn wait4(&mut self, call: &Call, wanted: i32, status: usize, options: i32, usage: usize) -> Result {
        let found = self.wait_for_child(call, wanted, options, usage)?;
        Ok(found.inspect(|found| call.memory.write(status, found.1)).map_or(0, |(id, _)| id))
    }

    pub fn waitid(
        &mut self,
        call: &Call,
        (kind, id): (u32, i32),
        information: usize,
        options: i32,
        usage: usize,
    ) -> Result {
        let wanted = match kind {
            P_ALL => -1,
            P_PID => id,
            P_PGID => id.wrapping_neg(),
            _ => return errno(EINVAL),
        };
        let found = self.wait_for_child(call, wanted, options, usage)?;
        call.reply(
            information,
            found.map_or([0; 32], |(id, status)| Signal::of_child(id, status).information()),
        )
    }

    /// The program with an ID, or the calling process for 0.
    fn with_id(&self, id: i32) -> Result<usize> {
        if id == 0 || id as usize == self.own_id() {
            return Ok(self.caller());
        }
        self.programs_of(self.host(), |it| self.process(it).id == id as usize).pop().ok_or(Stop::Errno(ESRCH))
    }

    pub fn getppid(&self) -> Result {
        Ok(self.parent(self.caller()).map_or(1, |parent| self.process(parent).id))
    }

    pub fn getpgid(&self, id: i32) -> Result {
        Ok(self.tasks[self.with_id(id)?].group)
    }

    pub fn getsid(&self, id: i32) -> Result {
        Ok(self.tasks[self.with_id(id)?].session)
    }

    pub fn setpgid(&mut self, id: i32, group: i32) -> Result {
        let number = self.with_id(id)?;
        self.tasks[number].group = if group == 0 { self.process(number).id } else { group as usize };
        Ok(0)
    }

    pub fn setsid(&mut self) -> Result {
        let (id, task) = (self.own_id(), self.task());
        if task.group == id {
            return errno(EPERM);
        }
        (task.session, task.group) = (id, id);
        Ok(id)
    }
}
