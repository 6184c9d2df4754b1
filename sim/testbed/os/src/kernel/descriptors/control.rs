//! The parts of `fcntl` and `ioctl` that all kinds of descriptors share.

use libc::{EINVAL, ENOTTY, O_NONBLOCK};

use super::Descriptors;
use super::object::operations;
use crate::kernel::abi::{Call, Fd, Result, errno, names, unknown, when};
use crate::kernel::layer::Layer;

impl Descriptors {
    pub fn fcntl(&mut self, fd: Fd, command: i32, argument: usize) -> Result {
        let (id, value) = (self.lookup(fd)?, argument as i32);
        match command {
            libc::F_DUPFD => self.duplicate(fd, value as usize, 0),
            libc::F_DUPFD_CLOEXEC => self.duplicate(fd, value as usize, libc::O_CLOEXEC),
            libc::F_GETFD => Ok(usize::from(self.closes_on_exec(fd))),
            libc::F_SETFD => self.set_close_on_exec(fd, value & libc::FD_CLOEXEC != 0),
            libc::F_GETFL => {
                Ok((self.object(id).flags() | when(self.all[id].is_nonblocking, O_NONBLOCK)) as usize)
            }
            libc::F_SETFL => {
                self.lookup_usable(fd)?;
                if value & (libc::O_ASYNC | libc::O_DIRECT) != 0 && self.object(id).can_wait() {
                    return unknown(EINVAL, "the flag O_ASYNC or O_DIRECT");
                }
                self.all[id].object.set_flags(value);
                self.all[id].is_nonblocking = value & O_NONBLOCK != 0;
                Ok(0)
            }
            _ => unknown(EINVAL, format!("the command {}", names::of(names::FCNTL_COMMANDS, command))),
        }
    }
}

pub(crate) fn ioctl(kernel: &mut dyn Layer, call: &Call, fd: Fd, request: i32, argument: usize) -> Result {
    let all = kernel.get::<Descriptors>();
    let id = all.lookup_usable(fd)?;
    match request as u32 as libc::Ioctl {
        libc::TCGETS | libc::TCGETS2 | libc::TIOCGWINSZ | libc::TIOCGPGRP => errno(ENOTTY),
        // ext4 cannot share blocks between files.
        libc::FICLONE => errno(libc::EOPNOTSUPP),
        request @ (libc::FIOCLEX | libc::FIONCLEX) => all.set_close_on_exec(fd, request == libc::FIOCLEX),
        libc::FIONBIO => {
            all.all[id].is_nonblocking = call.memory.read::<i32>(argument)? != 0;
            Ok(0)
        }
        other => (operations(kernel, id).ioctl)(kernel, id, call, other, argument).unwrap_or_else(|| {
            unknown(ENOTTY, format!("the request {}", names::of(names::IOCTL_REQUESTS, request)))
        }),
    }
}
