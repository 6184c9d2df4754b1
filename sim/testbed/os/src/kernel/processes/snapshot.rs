//! A snapshot of all hosts, from which many runs continue.
//!
//! The process that has taken it, the *holder*, never runs a host again. Each run is a fork of the holder, which has the state of
//! the simulated kernel, and it replaces each program with a copy of that program's [`Image`]. Runs share the mapped files
//! with the holder, so only one exists at a time, and it begins by restoring them.

use std::io;

use super::{Next, Processes, template};
use crate::kernel::interface::Event;
use crate::kernel::native::image::{self, Image};
use crate::kernel::native::mirror::Backup;
use crate::kernel::native::tracee::{self, Tracee};
use crate::kernel::native::watchdog;

pub(crate) struct Snapshot {
    /// Each image with the number of its program, or `None` for the template.
    images: Vec<(Option<usize>, Image)>,
    backups: Vec<Backup>,
}

impl Snapshot {
    /// The CPU time that the images have spent on making copies, in nanoseconds.
    pub fn cpu_time(&self) -> u64 {
        self.images.iter().map(|(_, image)| tracee::cpu_time(image.process)).sum()
    }
}

impl Processes {
    /// The threads of a program, or that of the template.
    fn tracees(&mut self, program: Option<usize>) -> Vec<&mut Tracee> {
        let Some(program) = program else { return vec![&mut self.template().tracee] };
        let threads = &self.network.process(program).threads;
        let own = self.traced.iter_mut().enumerate().filter(|(number, _)| threads.contains(number));
        own.filter_map(|(_, traced)| Some(&mut traced.as_mut()?.tracee)).collect()
    }

    /// Makes this process a holder. Returns `None`, and changes nothing, if a program has state that a fork would not copy.
    pub fn take_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let is_running = |number: usize| self.tasks[number].status.is_none();
        let programs: Vec<usize> = self.hosts().flat_map(|host| self.programs_of(host, is_running)).collect();
        let backups = Backup::of_all_mirrors()?;
        let can_copy = |number: &usize| {
            let process = self.process(*number);
            let has_signal =
                |thread: &usize| self.traced[*thread].as_ref().is_some_and(|it| !it.sent.is_empty());
            !self.tasks[*number].shares_memory
                && !process.threads.iter().any(has_signal)
                && process.real.is_some_and(|real| image::can_copy(real, &backups))
        };
        if let Some(number) = programs.iter().copied().find(|number| !can_copy(number)) {
            let name = self.program_name(number);
            self.trace(Event::CannotCopy(name));
            return Ok(None);
        } else if !self.has_programs() {
            return Ok(None);
        }
        let mut images = Vec::new();
        for program in programs.into_iter().map(Some).chain([None]) {
            let mut threads = self.tracees(program);
            images.push((program, Image::take(&mut threads)?));
            tracee::kill(threads[0].process, threads.iter().map(|thread| thread.thread));
        }
        self.template().leave_cpu();
        Ok(Some(Snapshot { images, backups }))
    }

    /// Continues from a snapshot, in a new fork of its holder.
    pub fn restore_snapshot(&mut self, snapshot: &Snapshot) -> io::Result<()> {
        template::stay_on_this_cpu(snapshot.images.iter().map(|(_, image)| image.process));
        watchdog::start()?;
        self.template().supervisor = tracee::plain_call(libc::SYS_getpid, [0; 3]) as i32;
        snapshot.backups.iter().for_each(Backup::restore);
        for (program, image) in &snapshot.images {
            image.restore(&mut self.tracees(*program))?;
            program.iter().for_each(|number| self.adopt_copy(*number));
        }
        Ok(())
    }

    /// Replaces the real IDs of a program with those of its new threads.
    fn adopt_copy(&mut self, number: usize) {
        for thread in self.process(number).threads.clone() {
            let traced = self.traced_thread(thread);
            if let Some(Next::Execute(call)) = &mut traced.next {
                call.memory.move_to(traced.tracee.thread);
            }
            let ids = (traced.tracee.process, traced.tracee.thread);
            self.set_real_ids(thread, ids);
        }
    }
}
