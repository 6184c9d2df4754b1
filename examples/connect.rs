//! Connects to a running cluster, such as that of `eraft up`: `cargo run --example connect -- 127.0.0.1:5001`.

#[cfg(not(madsim))]
#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    run(&std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:5001".to_owned())).await
}

/// docs/develop/APPLICATIONS.md shows the body of this function.
#[cfg(not(madsim))]
pub(crate) async fn run(address: &str) -> Result<(), Box<dyn std::error::Error>> {
    let store = eraft::client::connect([address]).await?;
    store.put("stock", "3").await?;
    assert!(store.compare_and_set("stock", "3", "2").await?);
    assert_eq!(store.get("stock").await?, Some("2".into()));
    Ok(())
}

/// The simulation build compiles every example, but cannot connect to a real cluster.
#[cfg(madsim)]
fn main() {}
