//! A simulated machine, which runs one process at a time.

use std::net::SocketAddr;

use eraft_env::BoxFuture;
use madsim::runtime::Handle;
use madsim::task::{JoinHandle, NodeId};

use super::settle;

#[derive(Clone, Copy)]
pub struct Machine {
    pub id: NodeId,
    /// The address on which its process listens.
    pub address: SocketAddr,
}

impl Machine {
    /// Ends the machine's process, if it has one, and starts another.
    pub fn run<T: Send + 'static>(self, main: BoxFuture<T>) -> JoinHandle<T> {
        Handle::current().restart(self.id);
        self.spawn(main)
    }

    /// Adds a task to the running process.
    pub fn spawn<T: Send + 'static>(self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        Handle::current().get_node(self.id).expect("machines are never removed").spawn(task)
    }

    /// Kills the process, and waits until its stores are closed.
    pub async fn kill(self) {
        Handle::current().kill(self.id);
        // A killed task is dropped only when it would run next.
        settle().await;
    }

    pub fn pause(self) {
        Handle::current().pause(self.id);
    }

    pub fn resume(self) {
        Handle::current().resume(self.id);
    }
}
