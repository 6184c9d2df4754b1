//! Holds the threads of programs back at instructions, so that other threads run inside a window that has no system call.
//!
//! A *stretch* is what a thread executes between two system calls or holds. Each hold is described by the thread's last call and
//! a [`Place`], so a list of those repeats the holds of a run without its random breakpoints. The list is inexact for a breakpoint
//! that was armed in the middle of a stretch, which only makes that run harder to shrink.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use super::sampling::{Choice, Sampler};
use super::sites::{Binaries, Sites};
use super::{Ending, Next, Processes};
use crate::kernel::interface::{ANY_POINT, Event, Host, Place};
use crate::kernel::native::binary::Binary;
use crate::kernel::native::tracee::{Stopped, Tracee};
use crate::kernel::native::{stack, steps, vdso};
use crate::kernel::waiting::Random;

/// A run has no more random holds after this many stops and steps, which take a few seconds.
const STOPS_MAX: u64 = 200_000;
/// A description names a few of this many functions on a stack.
const FRAMES_MAX: usize = 16;
const NAMED_MAX: usize = 3;
/// The most calls of functions that are reported during one hold.
const WATCHED_MAX: u64 = 400;

/// A function's file, and an address in that file.
type Frame = (Rc<Binary>, u64);

/// The state of a run's holds.
pub(super) struct Holds {
    random: Random,
    binaries: Binaries,
    stretches: u64,
    stops: u64,
    /// The stack of each hold so far.
    stacks: Vec<Vec<Frame>>,
    /// For each process whose functions are reported, the end of its hold and the number of reports left.
    watched: BTreeMap<usize, (u64, u64)>,
}

impl Default for Holds {
    fn default() -> Self {
        let (binaries, stacks, watched) = Default::default();
        Self { random: Random(0), binaries, stretches: 0, stops: 0, stacks, watched }
    }
}

/// A thread's part of the holds.
#[derive(Default)]
pub(super) struct Stretch {
    number: u64,
    /// The point of the last call.
    point: u64,
    /// The places at which it is to be held before its next call, each with the duration.
    wanted: VecDeque<(Place, u64)>,
    is_prepared: bool,
    /// The system call that it follows, unless it follows a hold.
    call: Option<i64>,
}

/// What has become of a thread that the holds have had in their hands.
pub(super) enum Stepped {
    Continues,
    IsHeld,
    /// It has stopped for another reason.
    Stopped(Stopped),
}

impl Processes {
    /// The child of `vfork` has the breakpoints of its parent, whose other threads may add more.
    fn hold_parts(&mut self) -> (&mut Holds, &mut Sites, &mut Tracee) {
        let (task, current) = (&self.tasks[self.caller()], self.current());
        let caller = task.parent.filter(|_| task.shares_memory).unwrap_or(self.caller());
        let traced = self.traced[current].as_mut().expect("the thread belongs to a program");
        (&mut self.holds, &mut self.tasks[caller].sites, &mut traced.tracee)
    }

    /// Updates the list of the code that a thread's process has mapped.
    fn scan_sites(&mut self, thread: usize) {
        let number = self.thread(thread).process;
        let host = self.process(number).host;
        if let Some(traced) = &self.traced[thread] {
            self.tasks[number].sites.scan(&traced.tracee, &mut self.holds.binaries, (&self.network, host));
        }
    }

    pub(super) fn seed_holds(&mut self) {
        self.holds.random = self.random().at(u64::MAX);
    }

    /// Notes that the calling process may have new code, threads or shared memory.
    pub(super) fn note_mappings(&mut self, may_share: bool) {
        let sites = &mut self.task().sites;
        (sites.is_stale, sites.may_share) = (true, sites.may_share || may_share);
    }

    /// Begins the stretch after a call.
    pub(super) fn begin_stretch(&mut self, point: u64, call: i64) {
        self.holds.stretches += 1;
        let (has_held, places) = (self.task().sites.has_held, &self.switches.places);
        let point = if has_held || !places.contains_key(&ANY_POINT) { point } else { ANY_POINT };
        let wanted = places.get(&point).cloned().unwrap_or_default().into();
        self.traced().stretch =
            Stretch { number: self.holds.stretches, point, wanted, is_prepared: false, call: Some(call) };
    }

    /// Returns `None` unless random holds apply to the calling thread. Only memory that another thread can use has races.
    fn sampler(&mut self) -> Option<Sampler<'_>> {
        let holding = self.switches.holding.filter(|_| self.holds.stops < STOPS_MAX && self.may_switch())?;
        let (caller, current) = (self.caller(), self.current());
        let (has_threads, task) = (self.network.process(caller).threads.len() > 1, &mut self.tasks[caller]);
        let (sites, traced) = (&mut task.sites, self.traced[current].as_deref_mut()?);
        if sites.is_stale && (has_threads || sites.may_share) {
            sites.scan(&traced.tracee, &mut self.holds.binaries, (&self.network, self.network.host()));
        }
        let (random, tracee, loops) = (&mut self.holds.random, &traced.tracee, &mut traced.loops);
        ((has_threads || sites.has_shared_memory) && !task.shares_memory).then_some(Sampler {
            holding,
            random,
            sites,
            tracee,
            loops,
        })
    }

    /// Arms the breakpoints for the thread that is about to run.
    pub(super) fn prepare_stretch(&mut self) -> Stepped {
        let stretch = &mut self.traced().stretch;
        if stretch.number == 0 || std::mem::replace(&mut stretch.is_prepared, true) {
            return Stepped::Continues;
        }
        let (wanted, call) = (stretch.wanted.front().copied(), stretch.call);
        if self.is_watched() {
            let (_, sites, tracee) = self.hold_parts();
            std::mem::take(&mut sites.spent).into_iter().for_each(|it| _ = sites.set(tracee, it, true));
        }
        if let Some((place, hold)) = wanted.filter(|_| self.may_switch() && !self.task().shares_memory) {
            if place.address == 0 {
                return self.hold_after_steps(place, hold);
            }
            if self.task().sites.is_stale || self.task().sites.objects.is_empty() {
                self.scan_sites(self.current());
            }
            let (_, sites, tracee) = self.hold_parts();
            sites.resolve(&place).and_then(|address| sites.set(tracee, address, true));
        }
        match self.sampler().and_then(|mut sampler| sampler.prepare(call)) {
            Some((steps, hold)) => self.hold_after_steps(Place { steps, ..Place::default() }, hold),
            None => Stepped::Continues,
        }
    }

    /// Handles a `SIGTRAP`. Returns `None` unless it comes from one of these breakpoints.
    pub(super) fn reach_site(&mut self) -> Option<Stepped> {
        let (current, stretch) = (self.current(), self.traced().stretch.number);
        let (holds, sites, tracee) = self.hold_parts();
        let address = (tracee.registers.rip as usize).wrapping_sub(1);
        if !sites.all.contains_key(&address) || tracee.signal_information()[2] != libc::SI_KERNEL {
            return None;
        }
        let site = sites.set(tracee, address, false)?;
        tracee.registers.rip -= 1;
        tracee.store_registers();
        holds.stops += 1;
        let skipped = if site.reached.0 == stretch { site.reached.1 } else { 0 };
        site.hits += 1;
        site.is_shared |= *site.first.get_or_insert(current) != current;
        site.reached = (stretch, skipped + 1);
        let object = sites.object(address)?.clone();
        let place = Place { file: object.binary.id, address: object.in_file(address), skipped, steps: 0 };
        self.note_trap(libc::SIGTRAP);
        if self.hold_parts().1.all[&address].is_entry && self.is_watched() {
            self.report_function(&object.binary, place.address);
        }
        let is_due =
            self.may_switch() && !(self.traced().stretch.point == ANY_POINT && self.task().sites.has_held);
        let wanted = self.traced().stretch.wanted.front().copied().filter(|_| is_due);
        let choice = match wanted.filter(|(it, _)| (it.file, it.address) == (place.file, place.address)) {
            Some((wanted, hold)) if wanted.skipped <= skipped => Choice::Hold(wanted.steps, hold),
            Some(_) => Choice::Pass,
            None => match self.sampler().map_or(Choice::Spend, |mut sampler| sampler.choose(address)) {
                Choice::Hold(..) if self.awaits_held_thread() => Choice::Spend,
                choice => choice,
            },
        };
        let (is_random, (_, sites, tracee)) = (self.sampler().is_some(), self.hold_parts());
        sites.arm_fresh(tracee);
        match choice {
            Choice::Pass => {}
            _ if is_random && sites.all[&address].hits == 1 => sites.fresh = Some(address),
            _ => sites.spent.push(address),
        }
        Some(match choice {
            Choice::Spend => Stepped::Continues,
            Choice::Hold(steps, hold) => self.hold_after_steps(Place { steps, ..place }, hold),
            Choice::Pass => {
                let stopped = self.step_thread(1);
                let (_, sites, tracee) = self.hold_parts();
                if stopped == Ok(1) {
                    sites.set(tracee, address, true);
                }
                stopped.map_or_else(Stepped::Stopped, |_| Stepped::Continues)
            }
        })
    }

    /// Whether the calling thread has probably waited in vain for a lock that a held thread has. It must be free to ask for
    /// that lock, as Python's threads do.
    fn awaits_held_thread(&self) -> bool {
        let is_held =
            |thread: &usize| self.traced[*thread].as_ref().is_some_and(|it| it.held_until > self.now());
        self.has_just_timed_out() && self.process(self.caller()).threads.iter().any(is_held)
    }

    /// Executes up to `most` instructions, and returns their number. Returns 0 if the next one must not be stepped.
    fn step_thread(&mut self, most: u64) -> Result<u64, Stopped> {
        let (holds, sites, tracee) = self.hold_parts();
        sites.spend(tracee, tracee.registers.rip as usize);
        steps::advance(tracee, most).inspect(|count| holds.stops += count)
    }

    fn hold_after_steps(&mut self, place: Place, hold: u64) -> Stepped {
        self.traced().stretch.wanted.pop_front();
        // A read of the clock would be torn if time passed during it.
        let is_in_vdso = |it: &mut Self| it.traced().tracee.registers.rip as usize >> 32 == vdso::BASE >> 32;
        let mut steps = 0;
        while steps < place.steps || is_in_vdso(self) {
            match self.step_thread(place.steps.saturating_sub(steps).max(1)) {
                Ok(0) => break,
                Ok(count) => steps += count,
                Err(stopped) => return Stepped::Stopped(stopped),
            }
        }
        let (holds, sites, tracee) = self.hold_parts();
        sites.has_held = true;
        holds.stacks.push(stack_of(tracee, sites));
        tracee.forget_cpu_time();
        holds.stretches += 1;
        let (number, stretch) = (self.holds.stretches, &mut self.traced().stretch);
        (stretch.number, stretch.is_prepared, stretch.call) = (number, false, None);
        let (point, host, call) = (stretch.point, self.host(), self.last_call(String::new()));
        let hold = self.begin_hold(hold);
        self.trace(Event::Switched { host, point, place: Some(place), hold, call });
        self.watch_functions();
        self.continue_hold();
        self.traced().next = Some(Next::End(Ending::Continues));
        Stepped::IsHeld
    }

    /// For the timeline of a shrunk plan, puts a breakpoint on each of the program's own functions until the end of its hold.
    fn watch_functions(&mut self) {
        if !self.options.traces_files || self.switches.holding.is_some() {
            return;
        }
        let (caller, until) = (self.caller(), self.traced().held_until);
        let (holds, sites, tracee) = self.hold_parts();
        holds.watched.insert(caller, (until, WATCHED_MAX));
        while let Some(object) = sites.next_unsampled() {
            for (address, _) in object.binary.sample(u64::MAX, &mut |_| 0).into_iter().filter(|it| it.1) {
                sites
                    .set(tracee, object.in_memory(address), true)
                    .into_iter()
                    .for_each(|it| it.is_entry = true);
            }
        }
    }

    fn is_watched(&self) -> bool {
        self.holds.watched.get(&self.caller()).is_some_and(|(until, left)| self.now() <= *until && *left > 0)
    }

    fn report_function(&mut self, binary: &Binary, address: u64) {
        self.holds.watched.entry(self.network.caller()).and_modify(|(_, left)| *left -= 1);
        if binary.function(address).is_some()
            && let Some((name, true)) = binary.describe(address).pop()
        {
            let (host, call) = (self.host(), self.last_call(name));
            self.trace(Event::Meanwhile(host, call));
        }
    }

    /// Describes where each of the last `count` holds has stopped its thread.
    pub fn describe_holds(&self, count: usize) -> Vec<String> {
        self.holds.stacks.iter().rev().take(count).rev().map(|stack| describe(stack)).collect()
    }

    /// Describes where the threads of the programs with a label are.
    pub fn describe_threads(&mut self, host: Host, label: u32) -> Vec<String> {
        let mut texts = Vec::new();
        for program in self.labelled(host, label) {
            let name = self.tasks[program].started_as.clone().unwrap_or_else(|| self.program_name(program));
            for thread in self.process(program).threads.clone() {
                self.scan_sites(thread);
                let (id, sites) = (self.thread(thread).id, &self.tasks[program].sites);
                let Some(traced) = &self.traced[thread] else { continue };
                texts.push(format!("{name}[{id}] in {}", describe(&stack_of(&traced.tracee, sites))));
            }
        }
        texts
    }
}

fn stack_of(tracee: &Tracee, sites: &Sites) -> Vec<Frame> {
    let frame = |address| sites.object(address).map(|it| (it.binary.clone(), it.in_file(address)));
    let addresses = stack::walk(tracee, |address| frame(address).and_then(|(file, at)| file.rule(at)));
    addresses.take(FRAMES_MAX).map_while(frame).collect()
}

/// Names the first functions of the program's own code, after the one of a library that they have called.
fn describe(stack: &[Frame]) -> String {
    let frames: Vec<(String, bool)> = stack.iter().flat_map(|(file, at)| file.describe(*at)).collect();
    let first = frames.iter().position(|it| it.1);
    let called = first.map_or(&frames[..], |first| &frames[first.saturating_sub(1)..first]);
    let shown = called.iter().chain(frames.iter().filter(|it| it.1)).take(NAMED_MAX);
    let names: Vec<&str> = shown.map(|it| it.0.as_str()).collect();
    if names.is_empty() { "generated code".to_owned() } else { names.join(", called from ") }
}
