//! Signal handlers and masks. Libraries install a handler once and remember that in a static, so all threads in this process
//! share the handlers, whatever their host. Each program has its own.

use super::Halt;
use super::calls::Call;
use super::state::{Result, State, Stop, errno};

pub(super) const SIGNALS: usize = 64;
/// The signals that are ignored by default. All others end or stop the process.
const HARMLESS: [i32; 4] = [libc::SIGCHLD, libc::SIGCONT, libc::SIGURG, libc::SIGWINCH];

/// For each signal, the kernel's `sigaction`: the handler, the flags, the restorer and the mask.
#[derive(Clone)]
pub(super) struct Actions([[u64; 4]; SIGNALS + 1]);

impl Default for Actions {
    fn default() -> Self {
        let mut actions = [[0; 4]; SIGNALS + 1];
        // Rust's runtime does this before `main`.
        actions[libc::SIGPIPE as usize][0] = libc::SIG_IGN as u64;
        Self(actions)
    }
}

/// What a signal does to a process.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reaction {
    Ends,
    Ignores,
    /// The address of the handler.
    Calls(usize),
}

impl Actions {
    pub fn ignores(&self, signal: i32) -> bool {
        let handler = self.0[signal as usize][0] as usize;
        handler == libc::SIG_IGN || (handler == libc::SIG_DFL && HARMLESS.contains(&signal))
    }

    pub fn has_handler(&self, signal: i32) -> bool {
        !matches!(self.0[signal as usize][0] as usize, libc::SIG_DFL | libc::SIG_IGN)
    }

    pub fn has_flag(&self, signal: i32, flag: i32) -> bool {
        self.0[signal as usize][1] as i32 & flag != 0
    }

    /// Whether children that have ended are discarded without a call of `wait`.
    pub fn discards_children(&self) -> bool {
        self.0[libc::SIGCHLD as usize][0] as usize == libc::SIG_IGN
            || self.has_flag(libc::SIGCHLD, libc::SA_NOCLDWAIT)
    }

    /// Removes the handlers, as `execve` does.
    pub fn reset(&mut self) {
        self.0 = self.0.map(|[handler, ..]| [u64::from(handler as usize == libc::SIG_IGN), 0, 0, 0]);
    }

    pub fn deliver(&mut self, signal: i32) -> Reaction {
        let (ignores, resets) = (self.ignores(signal), self.has_flag(signal, libc::SA_RESETHAND));
        let handler = &mut self.0[signal as usize][0];
        match *handler as usize {
            _ if ignores => Reaction::Ignores,
            libc::SIG_DFL => Reaction::Ends,
            _ if resets => Reaction::Calls(std::mem::take(handler) as usize),
            handler => Reaction::Calls(handler),
        }
    }

    /// `rt_sigaction`.
    pub fn set(&mut self, call: &Call) -> Result {
        let [signal, new, old, ..] = call.arguments;
        let is_fixed = matches!(signal as i32, libc::SIGKILL | libc::SIGSTOP) && new != 0;
        let Some(action) = self.0.get_mut(signal as u32 as usize).filter(|_| signal != 0 && !is_fixed) else {
            return errno(libc::EINVAL);
        };
        let new = call.memory.read(new).unwrap_or(*action);
        call.memory.write(old, std::mem::replace(action, new));
        Ok(0)
    }
}

impl State {
    /// `rt_sigprocmask`.
    pub fn set_mask(&mut self, call: &Call) -> Result {
        let ([how, new, old, ..], mask) = (call.arguments, self.thread().signal_mask);
        self.thread().signal_mask = match (call.memory.read::<u64>(new), how as i32) {
            (Err(_), _) => mask,
            (Ok(set), libc::SIG_BLOCK) => mask | set,
            (Ok(set), libc::SIG_UNBLOCK) => mask & !set,
            (Ok(set), libc::SIG_SETMASK) => set,
            _ => return errno(libc::EINVAL),
        };
        call.memory.write(old, mask);
        Ok(0)
    }

    /// `kill` and `tgkill`. A process can only signal itself, and a thread only itself.
    pub fn kill(&mut self, process: usize, thread: Option<usize>, signal: i32) -> Result {
        let is_own = process as u32 as usize == self.process_id(self.host())
            && thread.is_none_or(|thread| thread as u32 as usize == self.thread_id());
        match signal {
            _ if signal as usize > SIGNALS => errno(libc::EINVAL),
            libc::SIGABRT => Err(Stop::Halt(Box::new(Halt::Exited(self.host(), None)))),
            libc::SIGSTOP | libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU => Err(Stop::Unsupported),
            _ if !is_own => Err(Stop::Unsupported),
            0 => Ok(0),
            _ => self.raise(signal, 0),
        }
    }

    /// Delivers a signal to the calling thread, whose system call then returns `result`.
    pub fn raise(&mut self, signal: i32, result: isize) -> Result {
        if self.scheduler.program.is_some() {
            self.signal_own_thread(signal);
            return if result < 0 { errno(-result as i32) } else { Ok(result as usize) };
        }
        let is_blocked = self.thread().signal_mask >> (signal - 1) & 1 == 1;
        match self.actions.deliver(signal) {
            Reaction::Ignores if result < 0 => errno(-result as i32),
            Reaction::Ignores => Ok(result as usize),
            _ if is_blocked => Err(Stop::Unsupported),
            Reaction::Ends => Err(Stop::Halt(Box::new(Halt::Exited(self.host(), None)))),
            Reaction::Calls(handler) => Err(Stop::Signal(Box::new((handler, signal, result)))),
        }
    }
}
