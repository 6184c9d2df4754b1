//! Operating a cluster from a program. `cargo run --example backup` starts two clusters in this process, imports keys into the first,
//! saves a backup of it, and restores the backup into the second.

#[cfg(not(madsim))]
#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn std::error::Error>> {
    use eraft::client::Outcome;
    use eraft::ops::backup::{self, Restore, RestoreOptions, SaveOptions};
    use eraft::ops::import::{self, ImportOptions, Input};
    use eraft::ops::{Event, Reporter};

    let (source, destination) = (start_cluster().await?, start_cluster().await?);
    let reporter = Reporter::new(|event| {
        if let Event::Progress(progress) = event {
            println!("{:?}: {} keys", progress.stage, progress.keys);
        }
    });

    // Input::file reads the output of `eraft export` from a file.
    let lines = r#"{"key":"stock/apples","value":"3"}
                   {"key":"stock/pears","value":"5"}"#;
    let input = Input::reader("the stock", lines.as_bytes());
    assert_eq!(import::import(&source, input, &ImportOptions::default(), &reporter).await?.written, 2);

    // The first save into a directory is a full backup, and later ones are incremental.
    let directory = tempfile::tempdir()?;
    backup::save(&source, directory.path(), &SaveOptions::default(), &reporter).await?;
    assert!(backup::verify(directory.path(), &reporter)?.errors.is_empty());

    // `prepare` checks the backup and the destination, and writes nothing.
    let restore =
        Restore::prepare(&destination, directory.path(), &RestoreOptions::default(), &reporter).await?;
    assert_eq!(restore.run().await?.keys, 2);

    let client = destination.client(None);
    assert_eq!(client.get("stock/pears".into()).await, Outcome::Ok(Some("5".into())));
    client.close().await;
    Ok(())
}

/// Starts a cluster of one node. For a running cluster, parse its addresses instead: `"db1:5001,db2:5001,db3:5001".parse()?`.
#[cfg(not(madsim))]
async fn start_cluster() -> Result<eraft::ops::Connection, Box<dyn std::error::Error>> {
    let nodes = eraft::process::serve_in_memory(eraft::machine::kv::KvMachine::default(), 1).await?;
    let addresses = nodes.into_iter().map(|(id, address)| (id, address.to_string())).collect();
    // A sharded cluster needs `Connection::sharded` and the addresses of its controllers.
    Ok(eraft::ops::Connection::group(
        eraft::ops::Cluster::numbered(addresses)?,
        eraft::env::Env::system("example")?,
    ))
}

/// The simulation build compiles every example, but lacks the `ops` module.
#[cfg(madsim)]
fn main() {}
