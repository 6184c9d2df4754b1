//! A frozen copy of a program, from which any number of further copies continue.
//!
//! `fork` copies the memory, the descriptors and the signal handlers of a process, but only one thread. The others are created
//! again from their saved state. An image is not traced while it waits, so that the process of each run can become its tracer.

use std::io;

use libc::{SYS_prctl, SYS_sigaltstack, stack_t, user_regs_struct};

use super::mirror::{Backup, may_change};
use super::tracee::{self, THREAD_FLAGS, Tracee};
use super::vdso::SCRATCH;

/// What Linux keeps for a thread besides its memory.
struct Context {
    registers: user_regs_struct,
    vector_registers: Vec<u8>,
    mask: u64,
    signal_stack: stack_t,
}

pub(crate) struct Image {
    pub process: i32,
    threads: Vec<Context>,
}

/// Whether a fork of a process has all of its memory, and shares only what `backups` can restore.
pub(crate) fn can_copy(process: i32, backups: &[Backup]) -> bool {
    let Ok(text) = std::fs::read(format!("/proc/{process}/smaps")) else { return false };
    let mut mirror = None;
    String::from_utf8_lossy(&text).lines().all(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            // `MADV_DONTFORK` and `MADV_WIPEONFORK`.
            ["VmFlags:", ..] if words.contains(&"dc") || words.contains(&"wf") => return false,
            ["VmFlags:", ..] => return mirror.take().unwrap_or(!words.contains(&"sh")),
            // Restoring a file discards the changed pages of its private mappings.
            [_, permissions, _, _, inode, path, ..] if may_change(path) => {
                let is_known = backups.iter().any(|backup| inode.parse() == Ok(backup.inode));
                mirror = Some(is_known && permissions.ends_with('s'));
            }
            _ => {}
        }
        true
    })
}

impl Image {
    /// Copies the process that has these threads. They cannot continue afterwards.
    pub fn take(threads: &mut [&mut Tracee]) -> io::Result<Self> {
        let context = |thread: &mut &mut Tracee| {
            let (vector_registers, mask) = (thread.vector_registers(), tracee::mask(thread.thread));
            let registers = thread.registers;
            thread.divert();
            thread.execute(SYS_sigaltstack, [0, SCRATCH, 0, 0, 0, 0]);
            let signal_stack =
                thread.memory().read(SCRATCH).map_err(|_| io::Error::other("a program has died"))?;
            Ok(Context { registers, vector_registers, mask, signal_stack })
        };
        let contexts = threads.iter_mut().map(context).collect::<io::Result<_>>()?;
        let mut image = threads[0].fork(0, 0, 0).map_err(io::Error::from_raw_os_error)?;
        let holder = tracee::plain_call(libc::SYS_getpid, [0; 3]) as usize;
        image.execute(SYS_prctl, [libc::PR_SET_PDEATHSIG as usize, libc::SIGKILL as usize, 0, 0, 0, 0]);
        // Yama otherwise lets a process trace only its descendants, and a run is the image's sibling.
        image.execute(SYS_prctl, [libc::PR_SET_PTRACER as usize, holder, 0, 0, 0, 0]);
        image.set_mask(u64::MAX);
        let process = image.process;
        image.park();
        Ok(Self { process, threads: contexts })
    }

    /// Makes `threads`, which [`Self::take`] has got, refer to those of a new copy.
    pub fn restore(&self, threads: &mut [&mut Tracee]) -> io::Result<()> {
        let mut image = Tracee::unpark(self.process)?;
        let mut copies = vec![image.fork(0, 0, 0).map_err(io::Error::from_raw_os_error)?];
        image.park();
        for _ in 1..threads.len() {
            let copy = copies[0].fork(THREAD_FLAGS, 0, 0).map_err(io::Error::from_raw_os_error)?;
            copies.push(copy);
        }
        for ((thread, mut copy), context) in threads.iter_mut().zip(copies).zip(&self.threads) {
            copy.memory().write(SCRATCH, context.signal_stack);
            copy.execute(SYS_sigaltstack, [SCRATCH, 0, 0, 0, 0, 0]);
            copy.enter_call();
            copy.registers = context.registers;
            copy.store_registers();
            copy.set_vector_registers(&context.vector_registers);
            copy.set_mask(context.mask);
            **thread = copy;
        }
        Ok(())
    }
}
