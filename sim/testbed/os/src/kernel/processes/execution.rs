//! `execve`: scripts, the state that a new executable loses, and the loading of executables by Linux itself.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::Processes;
use crate::ambient;
use crate::kernel::abi::{Call, Fd, PAGE, Result, Stop, Text, USER, errno, unknown};
use crate::kernel::descriptors;
use crate::kernel::files::Found;
use crate::kernel::native::executable::{Executable, PROGRAM_BASE};
use crate::kernel::native::{mirror, vdso};

pub(super) const WORD: usize = size_of::<u64>();
/// Linux reads this much of a script's first line, and follows this many interpreters.
const HEAD_BYTES: usize = 256;
const INTERPRETERS_MAX: usize = 4;

/// The words on the stack of a new executable.
pub(super) struct Start {
    /// The number of arguments, the arguments and the environment. Both lists end with zero.
    pub lists: Vec<u64>,
    /// The auxiliary vector, which follows them.
    pub vector: Vec<[u64; 2]>,
}

/// The interpreter that the head of a script names, and its argument if there is one.
fn interpreter(head: &[u8]) -> Option<Vec<Vec<u8>>> {
    let is_blank = |byte: &u8| matches!(byte, b' ' | b'\t');
    let trim = |text: &[u8]| {
        let start = text.iter().position(|byte| !is_blank(byte))?;
        Some(text[start..=text.iter().rposition(|byte| !is_blank(byte))?].to_vec())
    };
    let line = trim(head.strip_prefix(b"#!")?.split(|byte| matches!(byte, b'\n' | 0)).next()?)?;
    Some(line.splitn(2, is_blank).filter_map(trim).collect())
}

/// The path of the interpreter that `execve` needs for a script or an ELF executable with the contents `file`.
pub fn interpreter_of(file: &[u8]) -> Option<Vec<u8>> {
    match interpreter(&file[..file.len().min(HEAD_BYTES)]) {
        Some(words) => words.into_iter().next(),
        None => Executable::parse(file, PROGRAM_BASE)?.interpreter,
    }
}

impl Processes {
    /// `execveat`, and `execve`.
    pub fn execute_file(
        &mut self,
        call: &Call,
        (directory, path): (Fd, Text),
        mut arguments: usize,
        environment: usize,
        flags: i32,
    ) -> Result {
        let path = call.text(path)?;
        let mut found = self.find(directory, &path, flags)?;
        let path = match &path[..] {
            [] => format!("/dev/fd/{}", directory.0).into_bytes(),
            [b'/', ..] => path,
            _ if directory == Fd::CWD => path,
            _ => [format!("/dev/fd/{}/", directory.0).into_bytes(), path].concat(),
        };
        // A script's interpreter lies on the simulated disk too, so Linux must not look for it.
        let mut words = vec![path.clone()];
        for depth in 0.. {
            let head = self.executable_head(found, HEAD_BYTES)?;
            match interpreter(&head) {
                None if head.starts_with(b"\x7fELF") => break,
                None => return errno(libc::ENOEXEC),
                Some(_) if depth == INTERPRETERS_MAX => return errno(libc::ELOOP),
                Some(first) => words = [first, words].concat(),
            }
            found = self.find(Fd::CWD, &words[0], 0)?;
        }
        if words.len() > 1 {
            let given =
                (arguments..).step_by(WORD).map_while(|address| call.memory.read::<u64>(address).ok());
            let rest: Vec<u64> = given.take_while(|address| *address != 0).skip(1).collect();
            arguments = self.template().vdso.arguments(&words, &rest).ok_or(Stop::Errno(libc::E2BIG))?;
        }
        if self.setups[self.host()].has_own_root {
            self.load(found, &path, arguments, environment)?;
        } else {
            self.load_natively(found, arguments, environment)?;
        }
        let number = self.caller();
        *self.executable(number) = self.path_of(found);
        self.name_thread(path.rsplit(|byte| *byte == b'/').next().unwrap_or_default());
        let has_name = !words[0].starts_with(b"/dev/fd/") && !words[0].starts_with(b"/proc/");
        let name = words[0].rsplit(|byte| *byte == b'/').next().filter(|_| has_name);
        self.task().started_as = name.map(|name| String::from_utf8_lossy(name).into_owned());
        descriptors::close_on_exec(self);
        self.reset_signals();
        self.traced().lineage.is_launcher = false;
        let task = self.task();
        if let Some(parent) = task.parent.filter(|_| std::mem::take(&mut task.suspends_parent)) {
            self.wake_program(parent);
        }
        Ok(0)
    }

    /// Ends the other threads of the calling program. The calling one continues on the first real thread, with its ID.
    fn end_other_threads(&mut self) {
        let (current, Some(real)) = (self.current(), self.process(self.caller()).real) else { return };
        let threads = self.process(self.caller()).threads.clone();
        let is_first = |thread: &usize| {
            self.thread(*thread).real == Some(real) && self.thread(*thread).process == self.caller()
        };
        if let Some(first) = (0..self.traced.len()).rfind(is_first).filter(|first| *first != current) {
            let mask = self.mask(current);
            self.traced.swap(first, current);
            self.exchange_ids(first);
            self.traced().tracee.set_mask(mask);
            if !threads.contains(&first) {
                self.end_one_thread(first);
            }
        }
        for thread in threads.into_iter().filter(|thread| *thread != current) {
            let memory = self.traced().tracee.memory();
            self.release_robust_list(thread, &memory);
            self.end_one_thread(thread);
        }
    }

    /// Gives the calling program a new address space through `execute`, which makes a real `execve` and returns its result.
    pub(super) fn replace_memory(&mut self, execute: impl FnOnce(&mut Self) -> Result<isize>) -> Result<()> {
        self.end_other_threads();
        let (current, memory) = (self.current(), self.traced().tracee.memory());
        self.release_robust_list(current, &memory);
        let result = execute(self)?;
        if result < 0 {
            return errno(-result as i32);
        }
        let tracee = &mut self.traced().tracee;
        tracee.load_registers();
        if tracee.execute_at_start(libc::SYS_mmap, vdso::MAPPING) != vdso::BASE as isize {
            return unknown(libc::ENOMEM, "an executable at the address of the vDSO");
        }
        self.own_thread().clears = 0;
        let task = self.task();
        task.traps.clear();
        task.mapped.clear();
        (task.sites, task.shares_memory) = (Default::default(), false);
        Ok(())
    }

    /// Makes Linux load an executable and the real machine's interpreter, for the hosts of isolated services.
    fn load_natively(&mut self, found: Found, arguments: usize, environment: usize) -> Result<()> {
        let (source, descriptor) = (self.source_path(found), self.real_descriptor(found)?);
        self.replace_memory(|it| match &source {
            Some(source) => {
                let path = it.template().vdso.path(source.as_os_str().as_bytes());
                Ok(it.traced().tracee.execute(libc::SYS_execve, [path, arguments, environment, 0, 0, 0]))
            }
            None => match it.execute_mirror(descriptor, arguments, environment) {
                // Any mapping keeps the mirror open for writing, even one that only a snapshot still has.
                result if result == -libc::ETXTBSY as isize => {
                    let copy = it.unshared_copy(found)?;
                    Ok(it.execute_mirror(copy.descriptor(), arguments, environment))
                }
                result => Ok(result),
            },
        })?;
        for mapping in mirror::mappings(Some(self.traced().tracee.process)).unwrap_or_default() {
            if mapping.permissions == "r-xp" && mapping.path.starts_with('/') {
                let range = mapping.offset..mapping.offset + mapping.addresses.len();
                if mapping.path.starts_with("/memfd:") {
                    self.trap_instructions_of_copy(descriptor, range, mapping.addresses.start);
                } else {
                    self.trap_instructions(Path::new(&mapping.path), range, mapping.addresses.start);
                }
            }
        }
        self.rewrite_auxiliary_vector()
    }

    /// Executes a file of this process. Its path would end up on the new stack, with the real ID of this process.
    pub(super) fn execute_mirror(
        &mut self,
        descriptor: usize,
        arguments: usize,
        environment: usize,
    ) -> isize {
        let (theirs, empty) =
            (self.reopen(descriptor, libc::O_RDONLY) as usize, self.template().vdso.path(b""));
        let (tracee, flags) = (&mut self.traced().tracee, libc::AT_EMPTY_PATH as usize);
        let result = tracee.execute(libc::SYS_execveat, [theirs, empty, arguments, environment, flags, 0]);
        if result < 0 {
            tracee.execute(libc::SYS_close, [theirs, 0, 0, 0, 0, 0]);
        }
        result
    }

    pub(super) fn read_start(&mut self) -> Result<Start> {
        let (memory, stack) = (self.traced().tracee.memory(), self.traced().tracee.registers.rsp as usize);
        // Each read ends with a page, because the stack may end there too.
        let starts = std::iter::successors(Some(stack), |it| Some((it + 1).next_multiple_of(PAGE)));
        let pages = starts.map(|it| memory.bytes(it, PAGE - it % PAGE)).take_while(|it| !it.is_empty());
        let mut words = pages
            .flat_map(|it| it.as_chunks().0.iter().map(|it| u64::from_ne_bytes(*it)).collect::<Vec<_>>());
        let mut next = || words.next().ok_or(Stop::Errno(libc::EFAULT));
        let (mut lists, mut vector) = (vec![next()?], Vec::<[u64; 2]>::new());
        while lists.len() < lists[0] as usize + 3 || lists.last() != Some(&0) {
            lists.push(next()?);
        }
        while !matches!(vector.last(), Some([libc::AT_NULL, _])) {
            vector.push([next()?, next()?]);
        }
        Ok(Start { lists, vector })
    }

    /// Replaces the vDSO, the random bytes and the user on the stack of a new executable.
    fn rewrite_auxiliary_vector(&mut self) -> Result<()> {
        let Start { lists, mut vector } = self.read_start()?;
        let (memory, stack) = (self.traced().tracee.memory(), self.traced().tracee.registers.rsp as usize);
        for [kind, value] in &mut vector {
            match *kind {
                libc::AT_SYSINFO_EHDR => *value = vdso::BASE as u64,
                libc::AT_UID | libc::AT_EUID | libc::AT_GID | libc::AT_EGID => *value = USER.into(),
                libc::AT_RANDOM => {
                    let mut bytes = [0; 16];
                    ambient::fill(&mut bytes);
                    memory.write_bytes(*value as usize, &bytes);
                }
                _ => {}
            }
        }
        self.task().auxiliary_vector = vector.into_iter().flatten().flat_map(u64::to_ne_bytes).collect();
        memory.write_bytes(stack + lists.len() * WORD, &self.task().auxiliary_vector);
        Ok(())
    }
}
