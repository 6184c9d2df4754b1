//! Waiting for children, and process groups and sessions.

use libc::*;

use super::Processes;
use crate::kernel::abi::{Call, Plain, Result, Stop, errno};
use crate::kernel::signals::Signal;
use crate::kernel::waiting::INIT;

/// The options that both `wait4` and `waitid` have.
const OPTIONS: i32 = WNOHANG | WSTOPPED | WCONTINUED | __WALL | __WCLONE | __WNOTHREAD;

impl Processes {
    /// Whether the calling thread is in this process, although the code of its host runs in programs.
    pub fn only_supervises(&self) -> bool {
        self.program().is_none() && self.populations[self.host()].ids > 0
    }

    pub(super) fn reap(&mut self, number: usize) {
        self.populations[self.network.process(number).host].programs.retain(|other| *other != number);
    }

    /// Returns the number and the status of a child that `options` selects, or `None` if the call does not wait for one.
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
        let news = |child: &usize| {
            let status = self.tasks[*child].status.or(self.tasks[*child].change)?;
            let option = if WIFSTOPPED(status) {
                WSTOPPED
            } else if WIFCONTINUED(status) {
                WCONTINUED
            } else {
                WEXITED
            };
            (options & option != 0).then_some((*child, status))
        };
        match children.iter().find_map(news) {
            _ if children.is_empty() => errno(ECHILD),
            None if options & WNOHANG == 0 => self.wait(call),
            None => Ok(None),
            Some((child, status)) => {
                if options & WNOWAIT == 0 {
                    self.tasks[child].change = None;
                    self.tasks[child].status.inspect(|_| self.reap(child));
                }
                call.memory.write(usage, rusage::zero());
                Ok(Some((child, status)))
            }
        }
    }

    pub fn wait4(&mut self, call: &Call, wanted: i32, status: usize, options: i32, usage: usize) -> Result {
        if options & !OPTIONS != 0 {
            return errno(EINVAL);
        }
        let found = self.wait_for_child(call, wanted, options | WEXITED, usage)?;
        Ok(found
            .inspect(|found| call.memory.write(status, found.1))
            .map_or(0, |(child, _)| self.process(child).id))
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
            _ if options & !(OPTIONS | WEXITED | WNOWAIT) != 0
                || options & (WEXITED | WSTOPPED | WCONTINUED) == 0 =>
            {
                return errno(EINVAL);
            }
            P_ALL => -1,
            P_PID if id > 0 => id,
            P_PGID if id >= 0 => -id,
            _ => return errno(EINVAL),
        };
        let found = self.wait_for_child(call, wanted, options, usage)?;
        call.reply(
            information,
            found.map_or([0; 32], |(child, status)| self.child_signal(child, status).information()),
        )
    }

    /// The program with an ID, or the calling process for 0.
    pub(super) fn with_id(&self, id: i32) -> Result<usize> {
        if id == 0 || id as usize == self.own_id() {
            return Ok(self.caller());
        }
        self.programs_of(self.host(), |it| self.process(it).id == id as usize).pop().ok_or(Stop::Errno(ESRCH))
    }

    pub fn parent_id(&self, number: usize) -> usize {
        let without = if self.process(number).id == INIT { 0 } else { INIT };
        self.parent(number).map_or(without, |parent| self.process(parent).id)
    }

    /// The signal for the parent of a program that has a new status for `wait4`.
    pub(super) fn child_signal(&self, number: usize, status: i32) -> Signal {
        Signal::of_child(self.sender(number), status)
    }

    pub fn getpgid(&self, id: i32) -> Result {
        Ok(self.tasks[self.with_id(id)?].group)
    }

    pub fn getsid(&self, id: i32) -> Result {
        Ok(self.tasks[self.with_id(id)?].session)
    }

    pub fn setpgid(&mut self, id: i32, group: i32) -> Result {
        let (number, session) = (self.with_id(id)?, self.task().session);
        let (id, task) = (self.process(number).id, &self.tasks[number]);
        let group =
            usize::try_from(group).map(|group| if group == 0 { id } else { group }).or(errno(EINVAL))?;
        let is_member = |it: usize| (self.tasks[it].group, self.tasks[it].session) == (group, session);
        if number != self.caller() && task.parent != self.program() {
            return errno(ESRCH);
        } else if (task.session == id && group != id)
            || task.session != session
            || (group != id && self.programs_of(self.host(), is_member).is_empty())
        {
            return errno(EPERM);
        }
        self.tasks[number].group = group;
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
