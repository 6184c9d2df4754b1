//! `execve`. Linux loads the executable, and the simulated kernel then replaces what would differ between runs.

use std::os::unix::ffi::{OsStrExt, OsStringExt};

use super::Processes;
use crate::ambient;
use crate::kernel::abi::{Call, Fd, Result, Stop, Text, USER, errno, unknown};
use crate::kernel::descriptors::{self, EXECUTABLE_LINK};
use crate::kernel::files::SEARCH;
use crate::kernel::native::vdso;

const WORD: usize = size_of::<u64>();

impl Processes {
    pub fn execve(&mut self, call: &Call, path: Text, arguments: usize, environment: usize) -> Result {
        let (current, number) = (self.current(), self.caller());
        let path = Some(call.text(path)?).filter(|path| path != EXECUTABLE_LINK.as_bytes());
        let path = path.unwrap_or_else(|| self.executable(number).clone());
        let found = self.find(Fd::CWD, &path, 0)?;
        self.permit(found, SEARCH)?;
        // Linux cannot load a file of the simulated disk, which therefore behaves as if it were mounted with `noexec`.
        let source = self.source_path(found).ok_or(Stop::Errno(libc::EACCES))?;
        let tracee = &self.traced().tracee;
        if tracee.thread != tracee.process || self.process(number).threads != [current] {
            return unknown(libc::EAGAIN, "other threads");
        }
        self.source(found)?;
        let path = self.template().vdso.path(source.as_os_str().as_bytes());
        let tracee = &mut self.traced().tracee;
        let result = tracee.execute(libc::SYS_execve, [path, arguments, environment, 0, 0, 0]);
        if result < 0 {
            return errno(-result as i32);
        }
        tracee.load_registers();
        if tracee.execute_at_start(libc::SYS_mmap, vdso::MAPPING) != vdso::BASE as isize {
            return unknown(libc::ENOMEM, "an executable at the address of the vDSO");
        }
        // For a script, this is its interpreter.
        let executable = std::fs::read_link(format!("/proc/{}/exe", tracee.process)).unwrap_or(source);
        let auxiliary_vector = self.rewrite_auxiliary_vector()?;
        descriptors::close_on_exec(self);
        self.own_thread().clears = 0;
        let _ = self.open_source(&executable);
        *self.executable(number) = executable.into_os_string().into_vec();
        self.actions().reset();
        let task = self.task();
        task.auxiliary_vector = auxiliary_vector;
        task.mapped.clear();
        if let Some(parent) = task.parent.filter(|_| std::mem::take(&mut task.suspends_parent)) {
            self.wake_program(parent);
        }
        Ok(0)
    }

    /// Replaces the vDSO, the random bytes and the user on the stack of a new executable. Returns the whole vector.
    fn rewrite_auxiliary_vector(&mut self) -> Result<Vec<u8>> {
        let (memory, stack) = (self.traced().tracee.memory(), self.traced().tracee.registers.rsp as usize);
        // The vector follows the number of arguments, the arguments and the environment. Both lists end with zero.
        let mut start = stack + (memory.read::<u64>(stack)? as usize + 2) * WORD;
        while memory.read::<u64>(start)? != 0 {
            start += WORD;
        }
        let (start, mut vector) = (start + WORD, Vec::new());
        loop {
            let [kind, mut value]: [u64; 2] = memory.read(start + vector.len())?;
            match kind {
                libc::AT_SYSINFO_EHDR => value = vdso::BASE as u64,
                libc::AT_UID | libc::AT_EUID | libc::AT_GID | libc::AT_EGID => value = USER.into(),
                libc::AT_RANDOM => {
                    let mut bytes = [0; 16];
                    ambient::fill(&mut bytes);
                    memory.write_bytes(value as usize, &bytes);
                }
                _ => {}
            }
            vector.extend([kind, value].map(u64::to_ne_bytes).concat());
            if kind == libc::AT_NULL {
                memory.write_bytes(start, &vector);
                return Ok(vector);
            }
        }
    }
}
