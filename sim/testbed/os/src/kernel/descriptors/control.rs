//! The parts of `fcntl` and `ioctl` that all kinds of descriptors share.

use libc::{EINVAL, ENOTTY, O_ASYNC, O_NONBLOCK};

use super::object::operations;
use super::{Descriptors, Id};
use crate::kernel::abi::{Call, Fd, Result, absent, errno, names, unknown, when};
use crate::kernel::layer::Layer;
use crate::kernel::signals::{SIGNALS, Signal};

const F_SETSIG: i32 = 10;
const F_GETSIG: i32 = 11;
const F_SETOWN_EX: i32 = 15;
const F_GETOWN_EX: i32 = 16;
const F_OWNER_PID: i32 = 1;
const F_SET_RW_HINT: i32 = 1_036;

/// The process that gets a signal when a description becomes ready.
#[derive(Default)]
pub(super) struct Owner {
    /// The flag `O_ASYNC`.
    is_enabled: bool,
    id: i32,
    program: Option<usize>,
    /// 0 stands for `SIGIO`.
    signal: i32,
}

impl Descriptors {
    fn owner(&mut self, id: Id) -> &mut Owner {
        self.all[id].owner.get_or_insert_default()
    }

    fn set_owner(&mut self, id: Id, process: i32) -> Result {
        let program = self.running_program(process as usize);
        if process < 0 {
            return unknown(EINVAL, "a process group as the owner");
        } else if program.is_none() && process != 0 && process as usize != self.own_id() {
            return errno(libc::ESRCH);
        }
        (self.owner(id).id, self.owner(id).program) = (process, program);
        Ok(0)
    }

    #[cold]
    pub(super) fn signal_owner(&mut self, id: Id) {
        if let Owner { is_enabled: true, program: Some(program), signal, .. } = *self.owner(id) {
            self.signal_program(program, Signal::from_kernel(if signal == 0 { libc::SIGIO } else { signal }));
        }
    }

    pub fn fcntl(&mut self, call: &Call, fd: Fd, command: i32, argument: usize) -> Result {
        let (id, value) = (self.lookup(fd)?, argument as i32);
        let is_async = self.all[id].owner.as_ref().is_some_and(|owner| owner.is_enabled);
        let name = || format!("the command {}", names::of(names::FCNTL_COMMANDS, command));
        match command {
            libc::F_DUPFD => return self.duplicate(fd, value as usize, 0),
            libc::F_DUPFD_CLOEXEC => return self.duplicate(fd, value as usize, libc::O_CLOEXEC),
            libc::F_GETFD => return Ok(usize::from(self.closes_on_exec(fd))),
            libc::F_SETFD => return self.set_close_on_exec(fd, value & libc::FD_CLOEXEC != 0),
            libc::F_GETFL => {
                return Ok((self.object(id).flags()
                    | when(self.all[id].is_nonblocking, O_NONBLOCK)
                    | when(is_async, O_ASYNC)) as usize);
            }
            libc::F_SETFL => {
                self.lookup_usable(fd)?;
                if (value & O_ASYNC != 0) != is_async && self.object(id).can_wait() {
                    self.owner(id).is_enabled = !is_async;
                }
                self.all[id].object.set_flags(value);
                self.all[id].is_nonblocking = value & O_NONBLOCK != 0;
            }
            libc::F_SETOWN => return self.set_owner(id, value),
            libc::F_GETOWN => return Ok(self.owner(id).id as usize),
            F_SETOWN_EX => match call.memory.read::<[i32; 2]>(argument)? {
                [F_OWNER_PID, process] => return self.set_owner(id, process),
                _ => return unknown(EINVAL, "a thread or a process group as the owner"),
            },
            F_GETOWN_EX => call.memory.write(argument, [F_OWNER_PID, self.owner(id).id]),
            F_SETSIG if value as usize > SIGNALS => return errno(EINVAL),
            F_SETSIG => self.owner(id).signal = value,
            F_GETSIG => return Ok(self.owner(id).signal as usize),
            libc::F_GETPIPE_SZ => return self.pipe_size(id, None),
            libc::F_SETPIPE_SZ => return self.pipe_size(id, Some(value as u32)),
            libc::F_GETLEASE => return Ok(libc::F_UNLCK as usize),
            F_SET_RW_HINT => {}
            libc::F_SETLEASE | libc::F_NOTIFY => return absent(EINVAL, name()),
            // Linux 6.1 has no other commands that a program could rely on.
            _ => return errno(EINVAL),
        }
        Ok(0)
    }
}

pub(crate) fn ioctl(kernel: &mut dyn Layer, call: &Call, fd: Fd, request: i32, argument: usize) -> Result {
    let all = kernel.get::<Descriptors>();
    let (id, code) = (all.lookup_usable(fd)?, request as u32 as libc::Ioctl);
    match code {
        libc::FIOCLEX | libc::FIONCLEX => return all.set_close_on_exec(fd, code == libc::FIOCLEX),
        libc::FIONBIO => all.all[id].is_nonblocking = call.memory.read::<i32>(argument)? != 0,
        libc::FIOASYNC => all.owner(id).is_enabled = call.memory.read::<i32>(argument)? != 0,
        _ => {
            let is_socket = all.object(id).mode() & libc::S_IFMT == libc::S_IFSOCK;
            let name = || format!("the request {}", names::of(names::IOCTL_REQUESTS, request));
            // The second byte names the driver.
            return (operations(kernel, id).ioctl)(kernel, id, call, code, argument).unwrap_or_else(|| {
                match (request >> 8) as u8 {
                    // ext4 cannot share blocks between files.
                    0x94 => errno(libc::EOPNOTSUPP),
                    // The attributes and extents of ext4 and XFS.
                    b'f' | b'X' => absent(ENOTTY, name()),
                    0x89 if is_socket => unknown(ENOTTY, name()),
                    // There is no terminal, block device or other hardware.
                    _ => errno(ENOTTY),
                }
            });
        }
    }
    Ok(0)
}
