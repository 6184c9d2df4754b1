//! What each signal does to a process.

use crate::kernel::abi::{Call, Result, errno};

pub(crate) const SIGNALS: usize = 64;
/// The signals that are ignored by default. All others end or stop the process.
const HARMLESS: [i32; 4] = [libc::SIGCHLD, libc::SIGCONT, libc::SIGURG, libc::SIGWINCH];

#[derive(Clone)]
pub(crate) struct Actions {
    /// For each signal, the kernel's `sigaction`: the handler, the flags, the restorer and the mask.
    all: [[u64; 4]; SIGNALS + 1],
    /// Whether they are those of process 1.
    pub(super) is_init: bool,
}

impl Default for Actions {
    fn default() -> Self {
        let mut actions = [[0; 4]; SIGNALS + 1];
        // Rust's runtime does this before `main`.
        actions[libc::SIGPIPE as usize][0] = libc::SIG_IGN as u64;
        Self { all: actions, is_init: false }
    }
}

/// What a signal does to a process.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reaction {
    Ends,
    Ignores,
    /// The address of the handler.
    Calls(usize),
}

impl Actions {
    pub fn of(&self, signal: i32) -> [u64; 4] {
        self.all[signal as usize]
    }

    pub fn ignores(&self, signal: i32) -> bool {
        let handler = self.all[signal as usize][0] as usize;
        // On Linux, `abort` in process 1 then executes an invalid instruction, which would hide the cause of the crash.
        let is_harmless = HARMLESS.contains(&signal) || (self.is_init && signal != libc::SIGABRT);
        handler == libc::SIG_IGN || (handler == libc::SIG_DFL && is_harmless)
    }

    pub fn is_set_to_ignore(&self, signal: i32) -> bool {
        self.all[signal as usize][0] as usize == libc::SIG_IGN
    }

    pub fn has_handler(&self, signal: i32) -> bool {
        !matches!(self.all[signal as usize][0] as usize, libc::SIG_DFL | libc::SIG_IGN)
    }

    pub fn has_flag(&self, signal: i32, flag: i32) -> bool {
        self.all[signal as usize][1] as i32 & flag != 0
    }

    /// Whether children that have ended are discarded without a call of `wait`.
    pub fn discards_children(&self) -> bool {
        self.is_set_to_ignore(libc::SIGCHLD) || self.has_flag(libc::SIGCHLD, libc::SA_NOCLDWAIT)
    }

    /// Removes the handlers, as `execve` does.
    pub fn reset(&mut self) {
        self.all = self.all.map(|[handler, ..]| [u64::from(handler as usize == libc::SIG_IGN), 0, 0, 0]);
    }

    pub fn deliver(&mut self, signal: i32) -> Reaction {
        let (ignores, resets) = (self.ignores(signal), self.has_flag(signal, libc::SA_RESETHAND));
        let handler = &mut self.all[signal as usize][0];
        match *handler as usize {
            _ if ignores => Reaction::Ignores,
            libc::SIG_DFL => Reaction::Ends,
            _ if resets => Reaction::Calls(std::mem::take(handler) as usize),
            handler => Reaction::Calls(handler),
        }
    }

    /// `rt_sigaction`.
    pub fn set(&mut self, call: &Call, signal: i32, new: usize, old: usize) -> Result {
        let is_fixed = matches!(signal, libc::SIGKILL | libc::SIGSTOP) && new != 0;
        let Some(action) = self.all.get_mut(signal as u32 as usize).filter(|_| signal != 0 && !is_fixed)
        else {
            return errno(libc::EINVAL);
        };
        let new = call.memory.read(new).unwrap_or(*action);
        call.memory.write(old, std::mem::replace(action, new));
        Ok(0)
    }
}
