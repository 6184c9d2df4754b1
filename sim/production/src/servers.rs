//! The eraft nodes of both clusters.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use eraft::env::Env;
use eraft::env::caller::Role;
use eraft::machine::kv::KvMachine;
use eraft::mutants::Mutants;
use eraft::ops::Connection;
use eraft::process::NodeBuilder;
use eraft::storage::leveldb::Sizes;
use eraft_testbed::{Error, Node, NodeId};

use crate::{FOREIGN, JOINER, PORT, endpoints, security};

pub const FOREIGN_CLUSTER: &str = "other";

/// The nodes that the operator has begun to remove. They may stop with an error.
pub static REMOVED: Mutex<BTreeSet<NodeId>> = Mutex::new(BTreeSet::new());

pub async fn run(node: Node, mutants: Mutants) -> Result<(), Error> {
    match serve(&node, mutants).await {
        Err(_) if REMOVED.lock().expect("no panic").contains(&node.id()) => node.label("removed"),
        result => result?,
    }
    Ok(())
}

async fn serve(node: &Node, mutants: Mutants) -> Result<(), Error> {
    let (id, members) = (node.id(), endpoints(node.members().iter().copied()));
    let cluster = if id == FOREIGN { FOREIGN_CLUSTER } else { eraft::ops::DEFAULT_CLUSTER_ID };
    let builder = NodeBuilder::new(cluster, KvMachine::new(Default::default(), mutants)?, node.data_dir());
    let mut builder = match id {
        FOREIGN => builder.member(1, endpoints([FOREIGN])),
        JOINER => builder.join(members).listen(node.address(PORT)),
        _ => builder.member(id, members),
    };
    if node.setting(security::SETTING.0, security::SETTING.1) {
        let name = format!("n{}", if id == FOREIGN { 1 } else { id });
        let files = security::files(Role::Peer, &name, vec![format!("n{id}")])?;
        builder = builder.client_tls(files.clone()).peer_tls(files);
    }
    let log_bytes_max = node.setting("log_bytes_max", [1 << 20, 1 << 10]);
    let builder = builder.store_sizes(Sizes { block_cache_bytes: 1 << 16, write_buffer_bytes: 1 << 16 });
    let mut starting =
        builder.replica_options(|options| options.log_bytes_max = log_bytes_max).locate().await?;
    starting.options.raft.mutants = mutants.in_process(id);
    let running = starting.start(Default::default(), async {}).await?;
    let mut stopped = std::pin::pin!(running.stopped());
    loop {
        if let Some(status) = running.handle().status().await.filter(|_| id != FOREIGN) {
            node.label(&status.role);
            node.show("term", status.term);
            node.show("commit", status.commit);
        }
        if let Ok(result) = tokio::time::timeout(Duration::from_millis(50), &mut stopped).await {
            return Ok(result?);
        }
    }
}

/// LevelDB compacts all databases of a process on one thread, which it starts on first use.
pub fn start_compaction_thread() -> Result<(), Error> {
    let (mut error, everything) = (std::ptr::null_mut(), std::ptr::null());
    // SAFETY: The path is a C string, and the database is used only if it was opened. Null bounds select all keys.
    unsafe {
        let options = leveldb_sys::leveldb_options_create();
        leveldb_sys::leveldb_options_set_create_if_missing(options, 1);
        let database = leveldb_sys::leveldb_open(options, c"/tmp/empty".as_ptr(), &raw mut error);
        if database.is_null() {
            return Err("LevelDB cannot create a database".into());
        }
        leveldb_sys::leveldb_compact_range(database, everything, 0, everything, 0);
    }
    Ok(())
}

/// eraft's resolver runs one lookup per name for the whole process. If the first one were lost in a crash, every other node
/// would wait for it.
pub async fn fill_resolver_cache() -> Result<(), Error> {
    let all = Connection::group(endpoints(1..=FOREIGN).join(",").parse()?, Env::system("setup")?);
    eraft::ops::status::gather(&all).await;
    Ok(())
}
