//! Passes the kernel's events to the observer.

use std::io::ErrorKind;
use std::sync::atomic::Ordering;

use eraft_testbed_os::kernel::{Event, Host, LastCall, Place};

use super::shared::Shared;
use super::{inspection, processes, wire};
use crate::lock::lock;
use crate::plan::FaultKind;
use crate::plan::events::Class;
use crate::recording::behavior::Activity;
use crate::recording::observer::Observer;
use crate::recording::outcome::Taken;
use crate::recording::output;
use crate::warnings::Id;

/// The stream of output for system calls, whose lines must not join an incomplete one of the program.
const CALLS: i32 = 3;

impl Shared {
    pub(super) fn trace(&self, event: &Event<'_>, observer: &mut Observer) {
        let (now, hosts) = (observer.now, self.hosts());
        match *event {
            Event::Output(_, stream, bytes) if stream == inspection::LABEL as i32 => {
                let output = &mut observer.outcome.attachment;
                output.extend(bytes.iter().take(inspection::OUTPUT_BYTES_MAX - output.len()));
            }
            Event::Output(host, stream, bytes) => self.note_output(observer, host, stream, bytes),
            Event::Captured(frame) => {
                if let Some(mut capture) = self.capture.as_ref().map(lock)
                    && let Ok(Err(error)) = capture.as_mut().map(|capture| capture.add(now, &frame))
                {
                    *capture = Err(error);
                }
            }
            Event::Switched { host, point, place, hold, ref call } => {
                self.note_switch(observer, host, (point, place), hold, call)
            }
            Event::Meanwhile(host, ref call) => {
                let threads = observer.drawing.iter_mut().map(|it| &mut it.threads);
                threads.for_each(|it| {
                    it.note_call(now / 1_000, self.node(host), &self.thread(call), &call.text)
                });
            }
            Event::Stopped(host, ref call) if observer.triggers.has_fired() => {
                let text = format!("is interrupted after {} has called {}", self.thread(call), call.text);
                observer.note(self.node(host), "call", &text);
            }
            Event::FileUsed(host, ref call) if observer.is_in_fault_phase() && host < self.nodes.len() => {
                let text = format!("{}: {}", self.thread(call), call.text);
                observer.drawing.iter_mut().for_each(|it| it.file_used(now, self.node(host), &text));
            }
            Event::Stopped(..)
            | Event::FileUsed(..)
            | Event::Received(_)
            | Event::Reported(..)
            | Event::Exhausted(..)
            | Event::SdkLoaded => {}
            Event::Call(host, ref line) => {
                output::write(&self.lane(host), now, CALLS, format!("{line}\n").as_bytes())
            }
            Event::Absent(ref call) => observer.warn(Id::AbsentFeature.with(call)),
            Event::Unknown(ref call) => observer.warn(Id::UnknownCall.with(call)),
            Event::DiskFull(host) => {
                self.warn(observer, host, Id::DiskFull, "the disk is full; raise `disk_size`")
            }
            Event::Written(host, bytes) => {
                self.record_data(observer, host, "write", || xxhash_rust::xxh3::xxh3_64(bytes))
            }
            Event::Ended(host, ref exit) => {
                observer.record(self.node(host), "exit", processes::describe(exit.status).as_bytes());
                self.check_exit(observer, host, exit);
            }
            Event::Changed(host, operation) => self.note_disk_operation(observer, host, operation.name()),
            // The setup host is not part of the run.
            Event::Sent(host, _) | Event::Packet { from: host, .. } | Event::Synced(host, _)
                if host >= hosts => {}
            Event::Sent(host, data) => self.note_sent(observer, host, data),
            Event::Packet { from, to, age, is_delivered, data, ports } => {
                self.note_packet(observer, (from, to), age, is_delivered, data, ports)
            }
            Event::Synced(host, duration) => self.note_sync(observer, host, duration),
            Event::Datagram { from, to, is_duplicated } => {
                for node in [self.node(from), self.node(to)].into_iter().filter(|_| from != to) {
                    observer.note_activity(node, Activity::Datagram);
                    if is_duplicated {
                        observer.fault_took_effect(FaultKind::Duplicate, node, 0);
                    }
                }
            }
            Event::LookedUp(host) => {
                observer.note_activity(self.node(host), Activity::Lookup);
                observer.fault_took_effect(FaultKind::DnsSlow, self.node(host), 0);
            }
            Event::CannotCopy(ref program) => observer.outcome.uncopyable = Some(program.clone()),
            Event::DiskError(host, kind) => {
                let fault =
                    if kind == ErrorKind::StorageFull { FaultKind::DiskFull } else { FaultKind::DiskError };
                observer.fault_took_effect(fault, self.node(host), 0);
                self.has_disk_error.fetch_or(1 << host, Ordering::Relaxed);
                observer.event(self.node(host), "disk", format_args!("disk error: {kind}"));
            }
        }
    }

    /// The output stream of a command has the number of its label.
    fn note_output(&self, observer: &mut Observer, host: Host, stream: i32, bytes: &[u8]) {
        observer.record(self.node(host), "output", bytes);
        if observer.wants_output {
            let command = lock(&self.command_names).get(&(stream as u32)).map(|name| format!("/{name}"));
            output::write(&(self.lane(host) + &command.unwrap_or_default()), observer.now, stream, bytes);
        }
    }

    fn note_sent(&self, observer: &mut Observer, host: Host, data: &[u8]) {
        observer.record_as(self.node(host), "send", data, || wire::describe(data));
        if observer.wants_events || observer.drawing.is_some() {
            observer.notice(self.node(host), Class::Send, lock(&self.kinds).note_sent(data));
        }
        observer.count_message(self.node(host), || wire::describe(data));
    }

    fn note_packet(
        &self,
        observer: &mut Observer,
        (from, to): (Host, Host),
        age: u64,
        is_delivered: bool,
        data: Option<&[u8]>,
        ports: Option<(u16, u16)>,
    ) {
        if let Some(data) = data.filter(|_| is_delivered && observer.wants_events)
            && let Some(kind) = lock(&self.kinds).of_segment(data)
        {
            observer.notice(self.node(to), Class::Receive, kind);
        }
        if let Some(drawing) = observer.drawing.as_mut().filter(|_| from != to) {
            let text = data.map_or_else(|| "RST".to_owned(), |data| lock(&self.kinds).describe(data));
            let text = text + &ports.map(|(from, to)| format!(" [port {from} → {to}]")).unwrap_or_default();
            let (times, fate) = (
                (observer.now.saturating_sub(age), observer.now),
                if is_delivered { "delivered" } else { "lost" },
            );
            drawing.message(times, &self.lane(from), &self.lane(to), fate, &text);
        }
    }

    fn note_sync(&self, observer: &mut Observer, host: Host, duration: u64) {
        observer.record(self.node(host), "sync", &[]);
        observer.note_activity(self.node(host), Activity::Sync);
        observer.fault_took_effect(FaultKind::DiskSlow, self.node(host), duration);
        self.note_disk_operation(observer, host, "sync");
        if let Some(drawing) = &mut observer.drawing {
            let began = observer.now.saturating_sub(duration) / 1_000;
            drawing.scene.begin(began, &[&self.lane(host)], "write", "sync", "fsync");
            drawing.scene.finish(observer.now / 1_000, "sync", "");
        }
    }

    fn note_disk_operation(&self, observer: &mut Observer, host: Host, operation: &str) {
        observer.note_activity(self.node(host), Activity::Write);
        observer.outcome.disk_operations = (observer.outcome.disk_operations.0 + 1, observer.now / 1_000);
        observer.notice(self.node(host), Class::Disk, operation);
    }

    /// Names a thread, and the command to which it belongs.
    fn thread(&self, LastCall { label, thread, .. }: &LastCall) -> String {
        lock(&self.command_names)
            .get(label)
            .map_or_else(|| thread.clone(), |command| format!("{thread} of {command}"))
    }

    fn note_switch(
        &self,
        observer: &mut Observer,
        host: Host,
        (point, place): (u64, Option<Place>),
        hold: u64,
        call: &LastCall,
    ) {
        let (node, faults_end) = (self.node(host), observer.fault_phase.end);
        let (began, ended) = (observer.now / 1_000, faults_end.min(observer.now + hold) / 1_000);
        let (hold_us, thread) = (hold / 1_000, self.thread(call));
        let taken = Taken {
            point,
            place,
            hold_us,
            node,
            began,
            order: observer.entries(),
            ended,
            thread,
            call: call.text.clone(),
        };
        if let Some(drawing) = &mut observer.drawing {
            drawing.threads.note_switch(observer.outcome.switches.len(), &taken);
        }
        observer.record_as(node, "switch", &point.to_le_bytes(), || taken.describe());
        observer.outcome.held[usize::from(place.is_some())] += 1;
        observer.outcome.switches.push(taken);
        observer.notice(node, Class::Switch, "");
    }
}
