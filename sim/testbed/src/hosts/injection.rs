//! Applies the faults, switches and actions of a plan to the hosts.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use eraft_testbed_os::kernel::{
    self, Conditions, DiskEffect, DiskFault, Hold, Host, Link, Switches, Termination, TornWrite,
};

use super::node::Identity;
use super::{Driver, Node, Supervisor, wire};
use crate::execution::faults::{self, Step};
use crate::plan::{FaultKind, InWrite, MS, NodeId, Switch};
use crate::recording::observer::Observer;

impl<S: Supervisor> Driver<'_, S> {
    /// Makes the plan's switches apply from the time `start` to the end of the fault phase.
    pub(crate) fn switch_from(&mut self, start: u64) {
        let (plan, origin_ms) = (self.plan, self.shared.observe(|observer| observer.outcome.origin_ms));
        let (mut listed, mut places) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        for Switch { point, place, hold_us } in &plan.switches {
            match place {
                Some(place) => places.entry(*point).or_default().push((*place, hold_us * 1_000)),
                None => _ = listed.insert(*point, hold_us * 1_000),
            }
        }
        self.kernel.set_switches(Switches {
            hosts: if plan.has_switches() { self.processes.len() } else { 0 },
            period: start..(origin_ms + plan.fault_phase_ms) * MS,
            listed,
            places,
            holding: plan.holding,
            one_in: plan.switching.map_or(0, |it| it.one_in),
            hold_max: plan.switching.map_or(0, |it| it.hold_us_max * 1_000),
            scope: plan.switching.map(|it| it.calls).unwrap_or_default(),
        });
    }

    pub(crate) fn step(&mut self, step: Step) -> Result<(), String> {
        match step {
            Step::Start(place) => self.start_fault(place, None)?,
            Step::Triggered(place, source) => self.start_fault(place, Some(source))?,
            Step::End(place) => {
                self.shared.observe(|observer| self.faults.end(place, observer));
                self.kernel.release(place);
            }
            Step::CheckConvergence => self.shared.observe(Observer::check_convergence),
            Step::Action(place) => {
                let action = &self.plan.actions[place];
                let node =
                    self.supervisor.performer(action, self.shared.observe(|observer| observer.actor()));
                self.perform(node, &action.name, action.subject);
            }
        }
        self.apply_faults()
    }

    fn start_fault(&mut self, place: usize, source: Option<NodeId>) -> Result<(), String> {
        let kind = self.shared.observe(|observer| self.faults.start(place, source, observer));
        if let Some((id, takes_copies, nodes, messages)) = self.faults.holds().find(|hold| hold.0 == place) {
            let (shared, nodes, messages) = (self.shared.clone(), nodes.to_vec(), messages.clone());
            let filter = move |from, to, data: &[u8]| {
                messages.include(&nodes, (shared.node(from), shared.node(to)), wire::kind(data))
            };
            self.kernel.hold(Hold { id, takes_copies, filter: Box::new(filter) });
        }
        if let Some((kind, InWrite { skipped, position }, nodes)) = self.faults.in_write(place) {
            let effect =
                if kind == FaultKind::Kill { DiskEffect::Tear } else { DiskEffect::Fill }(position as usize);
            for host in (0..self.processes.len()).filter(|host| nodes.contains(&self.shared.node(*host))) {
                self.kernel.add_disk_fault(DiskFault { id: place, host, skipped, effect });
            }
        }
        if kind == Some(FaultKind::Terminate) { self.terminate() } else { Ok(()) }
    }

    /// Lets the kill that has torn a write take effect.
    pub(super) fn kill_in_write(&mut self, TornWrite { id, host, path, stored, wanted }: TornWrite) {
        let (node, text) =
            (self.shared.node(host), format!("has written only {stored} of {wanted} bytes to {path}"));
        self.shared.observe(|observer| self.faults.strike(id, node, observer));
        self.shared.observe(|observer| observer.note(node, "lost", &text));
    }

    /// Applies a `process.kill`, if one is due and the host has a process for it.
    fn kill_child(&mut self, host: Host, node: NodeId) {
        if let Some(place) = self.faults.awaits_child(node)
            && let Some(child) = self.supervisor.kill_child(&mut self.kernel, host)
        {
            self.shared.observe(|observer| self.faults.strike(place, node, observer));
            self.shared
                .observe(|observer| observer.note(node, "fault", &format!("loses {child}, to SIGKILL")));
        }
    }

    pub(crate) fn perform(&mut self, node: NodeId, name: &str, subject: NodeId) {
        let host = self.shared.nodes.iter().position(|other| *other == node);
        if let Some(actions) = host.and_then(|host| self.processes[host].actions.as_ref()) {
            self.shared.observe(|observer| observer.action(node, name, subject));
            let _ = actions.send((name.to_owned(), subject));
        }
    }

    /// The running nodes for which `SIGTERM` is due.
    fn to_terminate(&self) -> Vec<Host> {
        let is_due = |host: &Host| {
            self.faults.has(FaultKind::Terminate, self.shared.node(*host))
                && self.processes[*host].actions.is_some()
                && !self.shared.is_terminating(*host)
        };
        (0..self.processes.len()).filter(is_due).collect()
    }

    /// Sends `SIGTERM` for the fault that has just begun. A handler runs only once, because its statics inform all nodes.
    fn terminate(&mut self) -> Result<(), String> {
        let is_paused = |host: &Host| self.faults.has(FaultKind::Pause, self.shared.node(*host));
        let Some(host) = self.to_terminate().into_iter().min_by_key(is_paused) else { return Ok(()) };
        let failed = |error| format!("cannot send a signal: {error}");
        match self.kernel.terminate(host).map_err(failed)? {
            Termination::Ends => return Ok(()),
            Termination::Handled => self.faults.spread_last(),
            Termination::Sent => {
                for other in self.to_terminate().into_iter().filter(|other| *other != host) {
                    self.kernel.terminate(other).map_err(failed)?;
                }
            }
            _ => {}
        }
        for host in self.to_terminate() {
            self.shared.is_terminating.fetch_or(1 << host, Ordering::Relaxed);
            self.shared.observe(|observer| {
                observer.event(self.shared.node(host), "note", format_args!("receives SIGTERM"))
            });
        }
        Ok(())
    }

    /// Brings the hosts and links into the condition that the active faults require.
    pub(crate) fn apply_faults(&mut self) -> Result<(), String> {
        let nodes = self.shared.nodes.clone();
        let halts_at_change = self.config.halts_in_calls();
        self.kernel.set_backoff(self.faults.backs_off(kernel::now()));
        for (host, node) in nodes.iter().copied().enumerate() {
            let amount = |kind| self.faults.amount(kind, node).map_or(0, i64::unsigned_abs);
            let conditions = Conditions {
                is_paused: self.faults.has(FaultKind::Pause, node),
                clock: Some(self.faults.clock(node)).filter(|clock| *clock != (100, 0)),
                halts_at_sync: self.faults.has(FaultKind::CrashAtSync, node),
                halts_at_change,
                is_disk_full: self.faults.has(FaultKind::DiskFull, node),
                disk_error_percent: amount(FaultKind::DiskError),
                sync_delay: amount(FaultKind::DiskSlow) * MS,
                lookup_delay: amount(FaultKind::DnsSlow) * MS,
            };
            self.kernel.set_conditions(host, conditions);
            for other in 0..self.shared.hosts() {
                self.apply_link_faults(host, other);
                self.apply_link_faults(other, host);
            }
            self.kill_child(host, node);
            let (has_sigterm, is_terminating) =
                (self.faults.has(FaultKind::Terminate, node), self.shared.is_terminating(host));
            let has_exited =
                self.processes[host].restart_at > kernel::now() || (has_sigterm && !is_terminating);
            let is_down = self.faults.is_down(node) || has_exited;
            // A node that exceeds its grace period is killed and restarted immediately.
            if is_down || (is_terminating && !has_sigterm) {
                self.stop_node(host, node, has_exited);
            }
            if !is_down && self.processes[host].actions.is_none() {
                self.start_node(host, node)?;
            }
        }
        Ok(())
    }

    fn apply_link_faults(&mut self, from: Host, to: Host) {
        let faults::Link { is_blocked, is_reset, latency, loss_percent, duplicate_percent, .. } =
            self.faults.link(self.shared.node(from), self.shared.node(to));
        self.kernel.set_link(
            from,
            to,
            Link { is_blocked, is_reset, latency, loss_percent, duplicate_percent },
        );
    }

    fn stop_node(&mut self, host: Host, node: NodeId, has_exited: bool) {
        let (process, has_no_power) = (&mut self.processes[host], self.faults.has_no_power(node));
        let loses_power = has_no_power && !std::mem::replace(&mut process.has_lost_power, true);
        let undone = if loses_power { self.kernel.cut_power(host) } else { Vec::new() };
        self.end_process(host, node, has_exited);
        for change in undone {
            self.shared
                .observe(|observer| observer.note(node, "lost", &format!("loses the unsynced {change}")));
        }
    }

    fn end_process(&mut self, host: Host, node: NodeId, has_exited: bool) {
        let (process, has_no_power) = (&mut self.processes[host], self.faults.has_no_power(node));
        let Some(actions) = process.actions.take() else { return };
        // Dropping the sender would wake a task of the stopped process.
        std::mem::forget(actions);
        self.supervisor.stop(host);
        if !has_no_power {
            self.kernel.kill(host);
        }
        if self.faults.has(FaultKind::Move, node) {
            self.kernel.change_address(host);
        }
        self.shared.is_terminating.fetch_and(!(1 << host), Ordering::Relaxed);
        let how = if has_no_power {
            "loses power"
        } else if has_exited {
            "has exited"
        } else {
            "is killed"
        };
        self.shared.observe(|observer| observer.node_stopped(node, how));
    }

    fn start_node(&mut self, host: Host, node: NodeId) -> Result<(), String> {
        let process = &mut self.processes[host];
        let (handle, sender) = Node::new(self.shared.clone(), Identity::new(host, process.starts));
        self.shared.has_restarted.fetch_or(process.starts > 0, Ordering::Relaxed);
        (process.starts, process.actions, process.has_lost_power) = (process.starts + 1, Some(sender), false);
        let main = self.supervisor.main_of(host);
        self.shared.has_disk_error.fetch_and(!(1 << host), Ordering::Relaxed);
        self.shared.observe(|observer| observer.node_started(node));
        self.start(host, main, handle)
    }
}
