//! One run of a service.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use eraft_testbed_os::kernel::{self, Host};

use super::Service;
use crate::description::workload::Workload;
use crate::execution::request::{Attachment, Job};
use crate::execution::script::Body;
use crate::hosts::{
    Client, Driver, Excuse, Main, Node, STATICS_HINT, Shared, Supervisor, describe_exit, erased, processes,
};
use crate::lock::lock;
use crate::plan::{MS, NodeId};
use crate::recording::observer::Observer;
use crate::warnings::Id;

/// The simulated time within which the setup function must finish.
const SETUP_MAX: u64 = 60_000 * MS;
/// The oracles that a static can trigger when it outlives its process.
const STATIC_SYMPTOMS: [&str; 4] = ["panic", "exit", "recovery", "convergence"];

/// The main function of each node's host.
struct Mains(Vec<Main<Node>>);

impl Supervisor for Mains {
    const HAS_IO: bool = true;

    fn main_of(&mut self, host: Host) -> Main<Node> {
        self.0[host].clone()
    }

    fn excuse(&mut self, shared: &Shared, host: Host, status: Option<i32>, excuse: Excuse) {
        if status != Some(0) {
            let failure = format!("the node {}", describe_exit(status));
            shared.observe(|observer| match status {
                None if !shared.has_disk_error(host) => {
                    shared.warn(observer, host, Id::ShutdownCrash, &failure)
                }
                _ => shared.excuse(observer, host, &failure, excuse),
            });
        }
    }
}

/// Runs a case, and returns the observer with its results.
pub(super) fn run<W: Workload>(
    job: Job<'_>,
    service: &Service,
    client: &Main<Client<W>>,
    observer: Observer,
) -> Result<Observer, String> {
    let script = service.script.as_ref().map(|script| script.downcast_ref::<Body<W>>());
    let script =
        script.map(|it| it.ok_or("the script's workload differs from that of `clients`")).transpose()?;
    let mut driver = boot(job, service, observer)?;
    let mut sessions = driver.start_clients(client)?;
    script.map_or(Ok(()), |script| driver.run_script(script, &sessions))?;
    driver.run_plan(&mut sessions)?;
    if let Attachment::Inspection(request) = driver.attachment {
        return driver
            .inspect(request, None, |_, _| Err("only the hosts of a test file can run commands".into()));
    }
    let mut observer = driver.finish(kernel::now())?;
    lock(&sessions.clients).finish(&mut observer);
    hint_at_statics(&driver.shared, &mut observer);
    Ok(observer)
}

/// Adds the hosts, runs the setup function, and starts the nodes.
fn boot<'a>(job: Job<'a>, service: &Service, observer: Observer) -> Result<Driver<'a, Mains>, String> {
    let mut shared = Shared::new(job, observer);
    shared.shares_statics = !service.is_isolated;
    let shared = shared.register();
    let main_of = |node: NodeId| {
        let role =
            job.config.nodes.roles.iter().position(|(role, _)| shared.plan.roles.get(&node) == Some(role));
        role.map_or(&service.server, |role| &service.roles[role]).clone()
    };
    let on_host =
        |node: &NodeId| if service.is_isolated { erased(processes::stand_in) } else { main_of(*node) };
    let mains = Mains(shared.nodes.iter().map(on_host).collect());
    let child_main = || processes::node_main(&shared, main_of);
    // A node reads its executable for backtraces.
    let mounts: Vec<PathBuf> = std::env::current_exe().into_iter().collect();
    let child_main = service.is_isolated.then_some(&child_main as &dyn Fn());
    let mut driver = Driver::boot(job, shared.clone(), mains, |_, _| false, child_main)?;
    (0..shared.hosts()).for_each(|host| driver.add_host(driver.setup(host, mounts.clone())));
    service.setup.as_ref().map_or(Ok(()), |setup| driver.set_up(setup, &mounts))?;
    driver.apply_faults().map(|()| driver)
}

/// Extends the message of a failure that statics may have caused.
fn hint_at_statics(shared: &Shared, observer: &mut Observer) {
    let has_second_process =
        shared.has_restarted.load(Ordering::Relaxed) || (observer.now == 0 && shared.nodes.len() > 1);
    if let Some(violation) = &mut observer.outcome.violation
        && shared.shares_statics
        && has_second_process
        && STATIC_SYMPTOMS.contains(&violation.oracle.as_str())
    {
        violation.message.push_str(STATICS_HINT);
    }
}

impl Driver<'_, Mains> {
    /// Runs the setup function on a host of its own, and then starts the time of the plan.
    fn set_up(&mut self, setup: &Main<()>, mounts: &[PathBuf]) -> Result<(), String> {
        let (host, setup, is_done) = (
            self.kernel.add_host(kernel::HostSetup {
                names: vec!["setup".to_owned()],
                mounts: mounts.to_vec(),
                ..Default::default()
            }),
            setup.clone(),
            Arc::new(AtomicBool::new(false)),
        );
        let done = is_done.clone();
        let main = erased(move |()| {
            let (setup, done) = (setup(()), done.clone());
            async move {
                setup.await?;
                done.store(true, Ordering::Relaxed);
                kernel::interrupt();
                Ok(())
            }
        });
        self.start(host, main, ())?;
        let halt = self.kernel.run_until(SETUP_MAX);
        if !is_done.load(Ordering::Relaxed) {
            self.violate(host, "setup", "", &format!("has not finished the setup function: {halt:?}"));
        }
        self.kernel.restart_time();
        Ok(())
    }
}
