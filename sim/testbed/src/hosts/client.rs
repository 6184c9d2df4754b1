//! The clients of a service, which send the plan's operations and record their history.

use std::fmt;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Error;
use super::shared::Shared;
use crate::description::workload::Workload;
use crate::lock::lock;
use crate::plan::{NodeId, RequestId, host_name};
use crate::recording::clients::Clients;
use crate::recording::observer::Observer;

/// One attempt of an operation.
#[derive(Debug)]
#[non_exhaustive]
pub struct Call<W: Workload> {
    /// The operation's ID. A retry has the same one.
    pub id: RequestId,
    /// The request.
    pub op: W::Op,
    /// The node to send it to.
    pub node: NodeId,
    /// Whether the operation is one of the final ones, which start after the faults and the calm phase have ended.
    pub is_final: bool,
}

impl<W: Workload> Call<W> {
    /// The host name of the node with a port, such as `n2:7000`.
    pub fn endpoint(&self, port: u16) -> String {
        format!("{}:{port}", host_name(self.node))
    }
}

/// The error that says that an attempt has had no effect and never will. After any other error, the outcome is unknown.
#[derive(Clone, Copy, Debug)]
pub struct Rejected;

impl fmt::Display for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the request was rejected")
    }
}

impl std::error::Error for Rejected {}

/// One client, with its share of the plan's operations.
pub struct Client<W: Workload> {
    pub(crate) shared: Arc<Shared>,
    pub(crate) clients: Arc<Mutex<Clients<W>>>,
    /// The operations of the script. The channel is closed when the plan begins.
    pub(crate) scripted: Option<mpsc::UnboundedReceiver<RequestId>>,
    /// Its position among the clients, counted from 1.
    pub(crate) number: u64,
    pub(crate) timeout: Duration,
}

impl<W: Workload> Client<W> {
    /// The initial members of the cluster.
    pub fn members(&self) -> &[NodeId] {
        &self.shared.plan.members
    }

    /// As [`Node::setting`](crate::Node::setting). A setting with the same name has the same position on all hosts.
    #[track_caller]
    pub fn setting<T: fmt::Debug>(&self, name: &str, values: impl IntoIterator<Item = T>) -> T {
        self.shared.setting(name, values)
    }

    /// Calls `send` for each attempt of each operation, and records the results. Operations start at their planned times, so
    /// they can overlap. An attempt that exceeds [`Sim::timeout`](crate::Sim::timeout) is dropped.
    pub async fn run(
        mut self,
        send: impl AsyncFn(Call<W>) -> Result<W::Ret, Error> + 'static,
    ) -> Result<(), Error> {
        let boot = Instant::now() - Duration::from_nanos(eraft_testbed_os::kernel::now());
        let mut scripted = self.scripted.take();
        let (both, mut tasks) = (Rc::new((self, send)), Vec::new());
        let mut spawn = |id| {
            let both = both.clone();
            let task: super::runtime::Task =
                Box::pin(async move { both.0.perform_or_replace(id, &both.1).await });
            tasks.push(tokio::task::spawn_local(task));
        };
        while let Some(receiver) = &mut scripted
            && let Some(id) = receiver.recv().await
        {
            spawn(id);
        }
        let origin =
            boot + Duration::from_millis(both.0.shared.observe(|observer| observer.outcome.origin_ms));
        let operations = lock(&both.0.clients).schedule(both.0.number);
        for (id, start) in operations {
            sleep_until(origin + Duration::from_nanos(start)).await;
            let current_delay =
                || Some(lock(&both.0.clients)).filter(|it| it.is_final(id)).map_or(0, |it| it.final_delay);
            // The delay keeps growing while an outage waits for the workloads.
            let mut delay = 0;
            while delay < current_delay() {
                delay = current_delay();
                sleep_until(origin + Duration::from_nanos(start + delay)).await;
            }
            spawn(id);
        }
        for task in tasks {
            task.await?;
        }
        Ok(())
    }

    fn record<T>(&self, change: impl FnOnce(&mut Clients<W>, &mut Observer) -> T) -> T {
        self.shared.observe(|observer| change(&mut lock(&self.clients), observer))
    }

    /// A final operation that fails quickly is followed by others, until its timeout has passed.
    async fn perform_or_replace(&self, id: RequestId, send: &impl AsyncFn(Call<W>) -> Result<W::Ret, Error>) {
        let deadline = Instant::now() + self.timeout;
        let mut next = Some(id);
        while let Some(id) = next {
            self.perform(id, send).await;
            next = if Instant::now() < deadline { lock(&self.clients).replace_final(id) } else { None };
        }
    }

    async fn perform(&self, id: RequestId, send: &impl AsyncFn(Call<W>) -> Result<W::Ret, Error>) {
        let is_final = lock(&self.clients).is_final(id);
        while let Some((node, op)) = self.record(|clients, observer| clients.attempt(id, observer)) {
            let error = match timeout(self.timeout, send(Call { id, op, node, is_final })).await {
                Ok(Ok(result)) => {
                    return self.record(|clients, observer| clients.answer(id, node, result, observer));
                }
                Ok(Err(error)) => error,
                Err(_) => continue,
            };
            let text = error.to_string();
            self.record(|clients, observer| match error.is::<Rejected>() {
                true => clients.reject(id, node, observer),
                false => observer.event(node, "answer", format_args!("request {id} fails: {text}")),
            });
            let pause = lock(&self.clients).pause(id);
            sleep(Duration::from_nanos(pause)).await;
        }
    }
}
