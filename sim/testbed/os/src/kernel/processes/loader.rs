//! Loads an executable and its ELF interpreter from the disk of a host.
//!
//! Linux would look for the interpreter on the real machine, and put real paths on the stack. So it only executes a stub, and
//! the program is then made to map both files itself. Its addresses thus depend neither on the version of Linux nor on where the
//! real files are.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use libc::*;

use super::execution::{Start, WORD};
use super::{Ids, Processes};
use crate::kernel::abi::{Fd, PAGE, Result, Stop, errno};
use crate::kernel::files::Found;
use crate::kernel::native::elf::Elf;
use crate::kernel::native::executable::{self, Executable, INTERPRETER_BASE, PROGRAM_BASE, STUB};
use crate::kernel::native::mirror::{CONSTANT, Mirror};
use crate::kernel::native::vdso;
use crate::{ambient, shortage};

/// The addresses at which Linux puts new mappings, starting with its own vDSO. The size of that one depends on its version.
const MAPPINGS: std::ops::Range<usize> = 0x7f00_0000_0000..0x7fff_f7ff_f000;
/// The entries of the auxiliary vector that describe the CPU, or are constants.
const INHERITED: [u64; 5] = [AT_MINSIGSTKSZ, AT_HWCAP, AT_HWCAP2, AT_PAGESZ, AT_CLKTCK];
const NO_EXECUTION: &str = "a program or the cache of images lies on a file system that is mounted with `noexec`; move it to another one";

/// An executable, with the descriptor of its real file in this process.
type Opened = (Executable, usize);

impl Processes {
    /// Fails with the error `invalid` unless the file is an executable for this CPU.
    fn open_executable(&mut self, found: Found, base: usize, invalid: i32) -> Result<Opened> {
        let descriptor = self.real_descriptor(found)?;
        let file = Elf::open(Path::new(&format!("/proc/self/fd/{descriptor}")));
        let executable = file.and_then(|file| Executable::parse(file.bytes(), base));
        Ok((executable.ok_or(Stop::Errno(invalid))?, descriptor))
    }

    /// A host without an image runs the programs of the real machine, so it gets their interpreters too.
    fn open_interpreter(&mut self, path: &[u8]) -> Result<Opened> {
        let (host, real) = (self.host(), PathBuf::from(OsStr::from_bytes(path)));
        if matches!(self.find(Fd::CWD, path, 0), Err(Stop::Errno(ENOENT)))
            && self.container(host).is_none()
            && real.is_absolute()
            && real.is_file()
        {
            self.mount(host, &[real]);
        }
        let found = self.find(Fd::CWD, path, 0)?;
        self.executable_head(found, 0)?;
        self.open_executable(found, INTERPRETER_BASE, ELIBBAD)
    }

    /// Replaces the calling program with an executable, which it has named by `path`.
    pub(super) fn load(
        &mut self,
        found: Found,
        path: &[u8],
        arguments: usize,
        environment: usize,
    ) -> Result<()> {
        let program = self.open_executable(found, PROGRAM_BASE, ENOEXEC)?;
        let interpreter =
            program.0.interpreter.as_ref().map(|path| self.open_interpreter(path)).transpose()?;
        let stub = self.stub()?;
        self.replace_memory(|it| Ok(it.execute_mirror(stub, arguments, environment)))?;
        let is_secure = self.change_credentials_for(found);
        self.traced().tracee.divert();
        let loaded = self.map_all(&program, interpreter.as_ref());
        let interpreter = interpreter.as_ref().map(|it| &it.0);
        // As on Linux, an error can no longer be returned.
        loaded
            .and_then(|()| self.build_stack(&program.0, interpreter, path, is_secure))
            .inspect_err(|_| self.end_program(self.caller(), SIGSEGV))
    }

    fn stub(&mut self) -> Result {
        let stub = &mut self.template().stub;
        if stub.is_none() {
            *stub = Mirror::new(CONSTANT).inspect(|file| file.write(0, &executable::stub()));
        }
        stub.as_ref().map(Mirror::descriptor).ok_or(Stop::Errno(ENOMEM))
    }

    fn map_all(&mut self, program: &Opened, interpreter: Option<&Opened>) -> Result<()> {
        let tracee = &mut self.traced().tracee;
        for range in [STUB, MAPPINGS] {
            tracee.execute(SYS_munmap, [range.start, range.len(), 0, 0, 0, 0]);
        }
        if program.0.has_executable_stack {
            let (page, protection) = (
                tracee.registers.rsp as usize / PAGE * PAGE,
                PROT_READ | PROT_WRITE | PROT_EXEC | PROT_GROWSDOWN,
            );
            tracee.execute(SYS_mprotect, [page, PAGE, protection as usize, 0, 0, 0]);
        }
        [program].into_iter().chain(interpreter).try_for_each(|it| self.map_segments(it))
    }

    fn map_segments(&mut self, (executable, descriptor): &Opened) -> Result<()> {
        for segment in &executable.segments {
            let (start, protection) = (segment.address, segment.protection as usize);
            let [file_end, end] =
                [segment.file_bytes, segment.bytes].map(|it| start + it.next_multiple_of(PAGE));
            let parts = [
                (start..file_end, 0, *descriptor, segment.offset),
                (file_end..end, MAP_ANONYMOUS, usize::MAX, 0),
            ];
            for (range, kind, descriptor, offset) in parts.into_iter().filter(|it| !it.0.is_empty()) {
                let flags = (MAP_PRIVATE | MAP_FIXED | kind) as usize;
                match self.map_real([range.start, range.len(), protection, flags, descriptor, offset]) {
                    error if error == -EPERM as isize => shortage::give_up(NO_EXECUTION),
                    error @ ..0 => return errno(-error as i32),
                    _ => {}
                }
            }
            if segment.bytes > segment.file_bytes && segment.protection & PROT_WRITE != 0 {
                let zeros = start + segment.file_bytes;
                self.traced().tracee.memory().write_bytes(zeros, &vec![0; file_end - zeros]);
            }
        }
        Ok(())
    }

    /// Replaces all that lies below the strings of the arguments and of the environment, and jumps to the first instruction.
    fn build_stack(
        &mut self,
        program: &Executable,
        interpreter: Option<&Executable>,
        path: &[u8],
        is_secure: bool,
    ) -> Result<()> {
        let Start { lists, vector } = self.read_start()?;
        let stub_name = vector.iter().find(|it| it[0] == AT_EXECFN).map(|it| it[1]);
        let top = lists[1..].iter().copied().find(|it| *it != 0).or(stub_name).ok_or(Stop::Errno(EFAULT))?;
        let mut random = [0; 16];
        ambient::fill(&mut random);
        let data = [&random[..], b"x86_64\0", path, b"\0"].concat();
        let data_address = (top - data.len() as u64) & !15;
        let own = [
            [AT_SYSINFO_EHDR, vdso::BASE as u64],
            [AT_PHDR, program.headers.0 as u64],
            [AT_PHENT, size_of::<Elf64_Phdr>() as u64],
            [AT_PHNUM, program.headers.1 as u64],
            [AT_BASE, interpreter.map_or(0, |it| it.bias as u64)],
            [AT_FLAGS, 0],
            [AT_ENTRY, program.entry as u64],
            [AT_SECURE, is_secure.into()],
            [AT_RANDOM, data_address],
            [AT_PLATFORM, data_address + 16],
            [AT_EXECFN, data_address + 23],
        ];
        let ([user, effective_user, _], [group, effective_group, _]) =
            (self.ids(Ids::Users), self.ids(Ids::Groups));
        let ids = [(AT_UID, user), (AT_EUID, effective_user), (AT_GID, group), (AT_EGID, effective_group)];
        let entries = own
            .into_iter()
            .chain(ids.map(|(kind, id)| [kind, id.into()]))
            .chain(vector.into_iter().filter(|it| INHERITED.contains(&it[0])));
        let vector: Vec<u8> = entries.chain([[AT_NULL, 0]]).flatten().flat_map(u64::to_ne_bytes).collect();
        let stack = (data_address as usize - vector.len() - lists.len() * WORD) & !15;
        let mut bytes: Vec<u8> =
            lists.into_iter().flat_map(u64::to_ne_bytes).chain(vector.iter().copied()).collect();
        bytes.resize(data_address as usize - stack, 0);
        bytes.extend(data);
        bytes.resize(top as usize - stack, 0);
        let tracee = &mut self.traced().tracee;
        // The stub's vector is shorter on some kernels and longer on others, so nothing of it may remain.
        let old = stack.min(tracee.registers.rsp as usize);
        tracee.memory().write_bytes(old, &[vec![0; stack - old], bytes].concat());
        (tracee.registers.rsp, tracee.registers.rip) =
            (stack as u64, interpreter.unwrap_or(program).entry as u64);
        self.task().auxiliary_vector = vector;
        Ok(())
    }
}
