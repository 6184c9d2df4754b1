//! Tests of `Store` against node processes, which can be suspended and can use TLS.

use std::time::Duration;

use eraft_client::{Error, ErrorCode, Store};
use eraft_node::process::tls::{self, Files, Own};
use tokio::runtime::Runtime;

use crate::support::{
    PATIENCE, Server, Single, addresses, eraft, free_ports, run, serve, wait_for, wait_until,
};

#[test]
#[ignore = "slow"]
fn store_separates_unknown_outcomes_from_operations_that_were_not_executed() {
    let (directory, runtime) = (tempfile::tempdir().unwrap(), Runtime::new().unwrap());
    let node = Single::start(directory.path());
    let builder = Store::builder([addresses(node.port, 1)]).timeout(Duration::from_secs(2));
    let store = runtime.block_on(builder.connect_timeout(PATIENCE).connect()).unwrap();
    wait_until(|| runtime.block_on(store.put("a", "1")));

    node.server.signal(libc::SIGSTOP);
    let error = wait_for("the node is suspended", || runtime.block_on(store.put("a", "2")).err());
    assert!(matches!(error, Error::Unknown { .. }), "{error}");
    assert_eq!((error.code(), error.is_retryable()), (ErrorCode::OutcomeUnknown, false));

    drop(node);
    // The failed read also ensures that the client has noticed the closed connection.
    for error in
        [runtime.block_on(store.get("a")).unwrap_err(), runtime.block_on(store.put("a", "3")).unwrap_err()]
    {
        assert!(matches!(error, Error::NotExecuted { is_retryable: true, .. }), "{error}");
    }
    let (mut scan, mut watch) = (store.scan(""), store.watch("a"));
    runtime.block_on(async {
        let (pair, value) = tokio::join!(scan.next(), watch.next());
        assert!(pair.unwrap().unwrap_err().is_retryable() && value.unwrap().unwrap_err().is_retryable());
        assert_eq!((scan.next().await, watch.next().await), (None, None), "a stream ends after an error");
    });
}

#[test]
#[ignore = "slow"]
fn store_and_endpoints_use_mutual_tls() {
    let (directory, address) = (tempfile::tempdir().unwrap(), addresses(free_ports(1), 1));
    let file = |name: &str| directory.path().join(name);
    for cert in [&["ca"][..], &["node", "n1"], &["client", "app"]] {
        assert_eq!(run(eraft().arg("cert").args(cert).arg("--out").arg(directory.path())).code, Some(0));
    }
    let variables = |name: &str| {
        let (cert, key) = (file(&format!("{name}.crt")), file(&format!("{name}.key")));
        [("ERAFT_TLS_CA", file("ca.crt")), ("ERAFT_TLS_CERT", cert), ("ERAFT_TLS_KEY", key)]
    };
    let _node = Server::start(serve(1, &address, &file("db")).envs(variables("n1")));

    let url = format!("https://{address}");
    let own = Own { certificate: file("app.crt"), key: file("app.key") };
    let link = |own| tls::client(Files { own, ca: Some(file("ca.crt")) }).unwrap();
    Runtime::new().unwrap().block_on(async {
        let store = Store::builder([&url]).tls(link(Some(own))).timeout(PATIENCE).connect().await.unwrap();
        store.put("a", "1").await.unwrap();
        for (builder, code) in [
            (Store::builder([&address]), ErrorCode::TlsRequired),
            (Store::builder([&address]).tls(link(None)), ErrorCode::TlsFailed),
        ] {
            let error = builder.connect().await.unwrap_err();
            assert_eq!((error.code(), error.is_retryable()), (code, false), "{error}");
        }
    });
    run(eraft().args(["get", "a", "--endpoints", &url]).envs(variables("app"))).printed("1");
    run(eraft().args(["get", "a", "--endpoints", &url])).failed(2, &["requires TLS", "--tls-ca"]);
    run(eraft().args(["get", "a", "--endpoints", &address])).failed(1, &["requires TLS"]);
}
