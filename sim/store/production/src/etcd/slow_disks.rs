//! Three members whose followers have disks that are slower than etcd's request timeout. Every put must succeed all the same.

use std::future::pending;
use std::time::Duration;

use eraft_base::mutants::Mutants;
use eraft_env::link::Link;
use eraft_etcd::proto::pb::{self, kv_client::KvClient};
use eraft_etcd::server::Server;
use eraft_testbed::{Call, Client, Error, Node, RequestId, Rng, Script, Sim, Test, Workload, always};
use serde::{Deserialize, Serialize};

use super::{CLIENT_PORT, host};
use crate::{callers, setup};

/// Each fsync takes up to this long. A request of these members usually times out after 5.6 s.
const SYNC_MS_MAX: i64 = 10_000;
const PUTS_PER_MEMBER: usize = 2;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Put;

impl Workload for Put {
    type Op = Self;
    type Ret = ();

    fn generate(_: &mut Rng, _: RequestId) -> Option<Self> {
        Some(Self)
    }
}

pub fn test(name: &str, mutants: Mutants) -> Test {
    Sim::tokio(name)
        .setup(move || setup::process(mutants))
        .nodes(3, serve)
        .clients(1, async |client: Client<Put>| client.run(put).await)
        .script(slow_down_followers)
        .operations(1)
        .timeout(Duration::from_secs(90))
        .faults(["disk.slow"])
        .into()
}

fn slow_down_followers(script: &mut Script<'_, Put>) {
    let leader = script.wait_for_leader();
    let members = script.members();
    let followers: Vec<_> = members.iter().copied().filter(|member| *member != leader).collect();
    script.sleep(Duration::from_secs(1));
    script.fault("disk.slow", &followers, SYNC_MS_MAX);
    for member in members.repeat(PUTS_PER_MEMBER) {
        script.call(member, Put);
    }
    script.heal();
}

async fn serve(node: Node) -> Result<(), Error> {
    let server = Server::start(host::config(&node, false, "")?).await?;
    let leads = server.leads();
    tokio::select! {
        biased;
        () = host::observe(&node, leads) => Ok(()),
        result = server.run_until(pending::<()>()) => Ok(result?),
    }
}

async fn put(call: Call<Put>) -> Result<(), Error> {
    let channel = callers::channel(&Link, &format!("n{}:{CLIENT_PORT}", call.node)).await?;
    let result = KvClient::new(channel).put(pb::PutRequest { key: "key".into(), ..Default::default() }).await;
    always!(result.is_ok(), "a put succeeds although the disks are slow");
    Ok(result.map(drop)?)
}
