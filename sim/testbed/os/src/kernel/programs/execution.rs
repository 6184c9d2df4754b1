//! `execve`. Linux loads the executable, and the simulated kernel then replaces what would differ between runs.

use std::os::unix::ffi::{OsStrExt, OsStringExt};

use super::vdso;
use crate::ambient;
use crate::kernel::calls::Call;
use crate::kernel::disk::Kind;
use crate::kernel::paths::SEARCH;
use crate::kernel::process::USER;
use crate::kernel::real::EXECUTABLE_LINK;
use crate::kernel::state::{Result, State, Stop, errno};

const WORD: usize = size_of::<u64>();

impl State {
    pub(super) fn execute_file(&mut self, call: &Call) -> Result {
        let ([path, arguments, environment, ..], current) = (call.arguments, self.scheduler.current);
        let path = Some(call.memory.string(path)?).filter(|path| path != EXECUTABLE_LINK.as_bytes());
        let path = path.unwrap_or_else(|| self.program().executable.clone());
        let found = self.find(libc::AT_FDCWD as usize, &path, 0)?;
        self.permit(found, SEARCH)?;
        // Linux cannot load a file of the simulated disk, which therefore behaves as if it were mounted with `noexec`.
        let file = self.inode(found);
        let source =
            file.source.clone().filter(|_| file.kind == Kind::Regular).ok_or(Stop::Errno(libc::EACCES))?;
        let tracee = &self.traced().tracee;
        if tracee.thread != tracee.process || self.program().threads != [current] {
            return Err(Stop::Unsupported);
        }
        self.source(found)?;
        let path = self.programs.template().vdso.path(source.as_os_str().as_bytes());
        let tracee = &mut self.traced().tracee;
        let result = tracee.execute(libc::SYS_execve, [path, arguments, environment, 0, 0, 0]);
        if result < 0 {
            return errno(-result as i32);
        }
        tracee.load_registers();
        if tracee.execute_at_start(libc::SYS_mmap, vdso::MAPPING) != vdso::BASE as isize {
            return Err(Stop::Unsupported);
        }
        // For a script, this is its interpreter.
        let executable = std::fs::read_link(format!("/proc/{}/exe", tracee.process)).unwrap_or(source);
        let auxiliary_vector = self.rewrite_auxiliary_vector()?;
        for descriptor in 0..self.table().len() {
            if let Some((_, true)) = self.table()[descriptor] {
                self.close(descriptor)?;
            }
        }
        self.thread().clears = 0;
        let _ = self.programs.open_source(&executable);
        let program = self.program();
        (program.executable, program.auxiliary_vector) =
            (executable.into_os_string().into_vec(), auxiliary_vector);
        program.actions.reset();
        program.mapped.clear();
        if let Some(parent) = program.parent.filter(|_| std::mem::take(&mut program.suspends_parent)) {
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
