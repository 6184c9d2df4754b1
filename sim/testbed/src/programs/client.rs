//! A client that is an external program. It reads one operation per line, and prints one result per line, as JSON.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::{Arc, Mutex};

use eraft_testbed_os::kernel;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::oneshot;

use super::models::Model;
use super::outages::{Backoff, RESTART_DELAY};
use super::run::Run;
use crate::hosts::{Call, Client, Error, Rejected, Shared, spawn_thread};
use crate::lock::lock;
use crate::plan::RequestId;

/// A message quotes at most this many characters of a line.
const QUOTED_MAX: usize = 200;

/// The operations that wait for their replies. Each has one sender for each attempt that has had no reply.
pub(super) struct Waiting<T>(Mutex<BTreeMap<RequestId, Vec<oneshot::Sender<T>>>>);

impl<T> Waiting<T> {
    pub fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::default()))
    }

    pub fn add(&self, id: RequestId) -> oneshot::Receiver<T> {
        let (sender, receiver) = oneshot::channel();
        lock(&self.0).entry(id).or_default().push(sender);
        receiver
    }

    /// Passes a reply to the latest attempt. Returns false if no such operation has been sent, or if all its attempts have had a
    /// reply. One that has timed out ignores its reply.
    pub fn reply(&self, id: RequestId, reply: T) -> bool {
        let sender = lock(&self.0).get_mut(&id).and_then(Vec::pop);
        sender.map(|sender| sender.send(reply)).is_some()
    }
}

/// Fails the run because the calling host's program has broken the protocol, or has ended.
pub(super) fn violate(shared: &Shared, oracle: &str, text: &str) {
    let Some(host) = kernel::current_host() else { return };
    let message = format!("{}: {text}", shared.lane(host));
    shared.observe(|observer| observer.violate(shared.node(host), oracle, "", message));
}

pub(super) fn quote(line: &str) -> String {
    format!("`{}`", line.chars().take(QUOTED_MAX).collect::<String>())
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Ok,
    /// The operation has had no effect, and never will.
    Fail,
    #[serde(alias = "unknown")]
    Info,
}

#[derive(Deserialize)]
struct Reply {
    id: RequestId,
    #[serde(rename = "type")]
    kind: Kind,
    #[serde(default)]
    value: Value,
    error: Option<Value>,
}

/// Passes a client's `lines` to the operations that wait for them, until they end or one is invalid.
fn pass_replies(lines: impl Iterator<Item = String>, waiting: &Waiting<Reply>) -> Result<(), String> {
    for line in lines {
        let error = match serde_json::from_str::<Reply>(&line).map(|reply| waiting.reply(reply.id, reply)) {
            Ok(true) => continue,
            Ok(false) => "no operation with this ID waits for a result".to_owned(),
            Err(error) => error.to_string(),
        };
        let fix = r#"print one result such as {"id":7,"type":"ok","value":3} for each operation, and write logs to standard error"#;
        return Err(format!("cannot use the line {}: {error}; {fix}", quote(&line)));
    }
    Ok(())
}

/// The main function of a client.
pub(super) async fn run<M: Model>(client: Client<M>, run: Arc<Run>) -> Result<(), Error> {
    let table = kernel::current_host().and_then(|host| run.table(host));
    let launch =
        table.and_then(|table| table.main.clone()).ok_or("the test has no program for its clients")?;
    let (shared, waiting) = (client.shared.clone(), Waiting::<Reply>::new());
    let (mut child, input, mut lines) = launch.start_piped(&run)?;
    let input = Arc::new(Mutex::new(input));
    let (replies, current_input) = (waiting.clone(), input.clone());
    spawn_thread(Box::new(move || {
        let (host, mut backoff) = (kernel::current_host().unwrap_or_default(), Backoff::default());
        loop {
            let started_at = kernel::now();
            if let Err(text) = pass_replies(lines, &replies) {
                return violate(&run.shared, "clients", &text);
            }
            let Ok(status) = child.wait() else { return };
            if !run.fails_during_outage(kernel::now(), status) {
                return violate(&run.shared, "exit", &launch.describe_exit(&run, status));
            }
            launch.report_exit_in_outage(&run, host, status, "");
            backoff.note_exit(started_at, true);
            std::thread::sleep(RESTART_DELAY);
            while backoff.is_pending(&run) {
                std::thread::sleep(RESTART_DELAY);
            }
            match launch.start_piped(&run) {
                Ok(started) => (child, *lock(&current_input), lines) = started,
                Err(error) => return violate(&run.shared, "exit", &error.to_string()),
            }
        }
    }));
    // The program would exit at the end of its input, while other clients are still running.
    std::mem::forget(input.clone());
    let send = async move |call: Call<M>| {
        let (mut request, reply) = (M::request(&call.op), waiting.add(call.id));
        (request["id"], request["node"]) = (call.id.into(), shared.plan.name(call.node).into());
        lock(&input).send(request.to_string())?;
        let Reply { kind, value, error, .. } = reply.await?;
        let error = error.map(|error| error.as_str().map_or_else(|| error.to_string(), str::to_owned));
        if let Some(error) = &error {
            // This is the client's output, in `replay` and in the timeline.
            let _ = std::io::stderr().write_all(format!("request {}: {error}\n", call.id).as_bytes());
        }
        match kind {
            Kind::Ok => M::result(&call.op, &value).map_err(|expected| {
                let text =
                    format!("the value of {request} is {}; print {expected}", quote(&value.to_string()));
                violate(&shared, "clients", &text);
                text.into()
            }),
            Kind::Fail => Err(Rejected.into()),
            Kind::Info => Err(error.unwrap_or_else(|| "the outcome is unknown".to_owned()).into()),
        }
    };
    client.run(send).await
}
