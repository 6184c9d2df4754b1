//! Tests of certificates that are limited to reading or to key prefixes, with real processes.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use eraft_client::store::Store;
use eraft_env::LinkExt as _;
use eraft_launcher::without_settings;
use eraft_node::process::tls::{Files, Own};
use eraft_proto::kv::{self as pb, done, kv_client::KvClient, reply, request};
use prost::Message as _;

use crate::gateway::gateway;
use crate::http::{connect_tls, with_tls};
use crate::support::{PATIENCE, Said, Server, addresses, eraft, free_ports, run, serve, serve_as};

/// The words of every denial by a limited certificate.
const DENIED: &str = "may only";

/// A directory with certificates, and the port of the node to which commands connect.
struct Cluster {
    directory: tempfile::TempDir,
    port: u16,
}

impl Cluster {
    fn new(port: u16) -> Self {
        let cluster = Self { directory: tempfile::tempdir().unwrap(), port };
        for arguments in [
            "ca",
            "node n1 ctrler/n1 g100/n1 g101/n1",
            "node gateway",
            "client admin --operator",
            "client full",
            "client report --read-only",
            "client shop --write-prefix shop/ --read-prefix config/",
        ] {
            let issued = cluster.cert(arguments);
            assert_eq!(issued.code, Some(0), "{issued:?}");
        }
        cluster
    }

    fn certs(&self) -> PathBuf {
        self.directory.path().join("certs")
    }

    fn cert(&self, arguments: &str) -> Said {
        run(eraft().arg("cert").args(arguments.split(' ')).arg("--out").arg(self.certs()))
    }

    fn start(&self, mut command: Command, name: &str) -> Server {
        Server::start(with_tls(&mut command, &self.certs(), name)).0
    }

    fn start_single(&self) -> Server {
        self.start(serve(1, &addresses(self.port, 1), self.directory.path()), "n1")
    }

    /// Starts a controller, and two groups on the next ports.
    fn start_sharded(&self) -> Vec<Server> {
        let (ctrlers, db) = (addresses(self.port, 1), self.directory.path());
        let mut servers = vec![self.start(serve_as("ctrler", 1, &ctrlers, db), "n1")];
        let mut join = "join".to_owned();
        for (group, port) in [("100", self.port + 1), ("101", self.port + 2)] {
            let mut node = serve_as("shard", 1, &addresses(port, 1), db);
            node.args(["--gid", group, "--ctrlers", &ctrlers]);
            servers.push(self.start(node, "n1"));
            join += &format!(" {group}={}", addresses(port, 1));
        }
        self.succeeds("admin", &join);
        servers
    }

    /// The command `line` with the certificate `name`. The timeout is so long that a test would notice a retried denial.
    fn command(&self, name: &str, line: &str) -> Command {
        let mut command = eraft();
        let file = |ending| self.certs().join(format!("{name}.{ending}"));
        command
            .args(line.split(' '))
            .env("ERAFT_ENDPOINTS", addresses(self.port, 1))
            .env("ERAFT_TIMEOUT", "10m");
        command.env("ERAFT_TLS_CERT", file("crt")).env("ERAFT_TLS_KEY", file("key"));
        command.env("ERAFT_TLS_CA", self.certs().join("ca.crt"));
        command
    }

    fn ask(&self, name: &str, line: &str) -> Said {
        run(&mut self.command(name, line))
    }

    #[track_caller]
    fn succeeds(&self, name: &str, line: &str) -> String {
        let said = self.ask(name, line);
        assert_eq!(said.code, Some(0), "{name}: {line}: {said:?}");
        said.text().trim().to_owned()
    }

    /// Writes keys that `shop` may not change. Returns the lease of one that it may read.
    fn write_foreign_keys(&self) -> String {
        let lease = self.succeeds("full", "lease grant 1h");
        self.succeeds("full", &format!("put config/leader one --lease {lease}"));
        self.succeeds("full", "put secret/key hidden");
        lease
    }

    fn assert_foreign_keys_unchanged(&self) {
        let all = self.succeeds("report", "scan");
        let foreign: Vec<&str> = all.lines().filter(|line| !line.starts_with("shop/")).collect();
        assert_eq!(foreign, ["config/leader\tone", "secret/key\thidden"]);
    }

    fn files(&self, name: &str) -> Files {
        let file = |ending| self.certs().join(format!("{name}.{ending}"));
        Files {
            own: Some(Own { certificate: file("crt"), key: file("key") }),
            ca: Some(self.certs().join("ca.crt")),
        }
    }
}

#[test]
fn cert_client_prints_the_limits_and_rejects_ambiguous_ones() {
    let cluster = Cluster::new(0);
    let issued = cluster.cert("client a --read-only --read-prefix x/");
    assert!(issued.text().ends_with("a may only read the keys that start with \"x/\"\n"), "{issued:?}");
    for (flags, words) in [
        ("--write-prefix=", "the prefix is empty"),
        ("--write-prefix app/*", "not a pattern"),
        ("--read-only --write-prefix app/", "cannot be used with"),
        ("--operator --read-only", "cannot be used with"),
        (&format!("--read-prefix {}", "x".repeat(20_000)), "use fewer or shorter prefixes"),
    ] {
        let said = cluster.cert(&format!("client b {flags}"));
        assert!(said.code == Some(2) && said.err.contains(words), "{said:?}");
        assert!(!cluster.certs().join("b.key").exists());
    }
}

#[test]
#[ignore = "slow"]
fn limited_commands_reach_only_their_keys_in_a_sharded_cluster() {
    let cluster = Cluster::new(free_ports(3));
    let _servers = cluster.start_sharded();
    let foreign = cluster.write_foreign_keys();

    let (mut watch, _) = Server::start(&mut cluster.command("shop", "watch --prefix shop/ --show-cursor"));
    let own = cluster.succeeds("shop", "lease grant 1h");
    // So many keys are in several shards.
    let puts: String = (0..8).map(|number| format!(" put shop/{number} v")).collect();
    let gets: String = (0..8).map(|number| format!(" get shop/{number}")).collect();
    for line in [
        "put shop/a 1",
        "get config/leader",
        "scan --prefix shop/",
        &format!("txn if exists config/leader then{puts}"),
        &format!("put shop/leased 1 --lease {own}"),
        &format!("lease renew {own}"),
        &format!("lease revoke {own}"),
        "lock shop/lock -- true",
        "status",
    ] {
        cluster.succeeds("shop", line);
    }
    assert_eq!(cluster.ask("shop", "get shop/leased").code, Some(1), "the revocation has deleted the key");
    let event = std::iter::repeat_with(|| watch.line()).find(|line| !line.starts_with("cursor")).unwrap();
    assert!(event.starts_with("put\tshop/"), "{event}");
    cluster.succeeds("report", &format!("txn get secret/key{gets}"));

    let of_both = [
        "put config/leader 2",
        "append secret/key 2",
        "delete config/leader",
        "delete-prefix config/",
        "txn put shop/never 1 put secret/key 2",
        "txn if exists shop/a then get shop/a else delete config/leader",
        &format!("lease revoke {foreign}"),
        &format!("lease renew {foreign}"),
        &format!("lease keep-alive {foreign}"),
        &format!("put shop/never 1 --lease {foreign}"),
        "lock secret/lock -- true",
    ];
    let of_shop = [
        "get secret/key",
        "get shop",
        "scan",
        "scan --prefix sho",
        "delete-prefix --dry-run secret/",
        "export",
        "watch --prefix secret/",
        "txn if value secret/key hidden then get shop/a",
    ];
    let of_report = ["put shop/never 1", "lease grant 1h", "delete-prefix shop/"];
    for (name, lines) in
        [("shop", &of_both[..]), ("report", &of_both), ("shop", &of_shop), ("report", &of_report)]
    {
        for line in lines {
            cluster.ask(name, line).failed(1, &[name, DENIED]);
        }
    }
    let backup = format!("backup save {}", cluster.directory.path().join("backup").display());
    for line in ["compare", "move 0 101", &backup] {
        cluster.ask("report", line).failed(1, &["role operator", "has a limited certificate"]);
    }

    cluster.succeeds("admin", &backup);
    let restore = |flags: &str| format!("{} --into-existing {flags}", backup.replacen("save", "restore", 1));
    cluster.succeeds("shop", "put shop/a 2");
    cluster.ask("shop", &restore("--dry-run")).failed(1, &["cannot raise key versions"]);
    cluster
        .ask("shop", &restore("--prefix shop/ --prefix secret/"))
        .failed(1, &["may only", "nothing was written"]);
    assert_eq!(cluster.succeeds("shop", "get shop/a"), "2");
    cluster.succeeds("shop", &restore("--prefix shop/"));
    assert_eq!(cluster.succeeds("shop", "get shop/a"), "1");

    assert_eq!(cluster.ask("full", "get shop/never").code, Some(1));
    cluster.succeeds("shop", "delete-prefix shop/");
    assert_eq!(cluster.succeeds("full", "scan --prefix shop/"), "");
    cluster.assert_foreign_keys_unchanged();
}

#[test]
#[ignore = "slow"]
fn limited_http_requests_reach_only_their_keys_at_a_node_and_at_a_gateway() {
    let cluster = Cluster::new(free_ports(4));
    let _servers = cluster.start_sharded();
    let front = cluster.port + 3;
    let _gateway = cluster.start(gateway(front, cluster.port), "gateway");
    let foreign = cluster.write_foreign_keys();

    // The controller stores no keys, so it forwards every request.
    for port in [cluster.port, cluster.port + 1, front] {
        let call = |name, request: &str, body| {
            connect_tls(port, &cluster.certs(), name, &[]).call(request, &[], body)
        };
        call("shop", "PUT /v1/kv/shop/a", "1").is(204, "");
        call("shop", "GET /v1/kv/config/leader?wait=1s", "").is(200, "one");
        call("report", "GET /v1/kv/secret/key", "").is(200, "hidden");
        let granted = call("shop", "POST /v1/leases?ttl=1h&key=shop/lock", "").json();
        let own = granted["lease"].as_str().unwrap();
        assert!(call("shop", &format!("POST /v1/locks/shop/lock?lease={own}"), "").json()["token"].is_u64());
        call("shop", &format!("PUT /v1/kv/shop/leased?lease={own}"), "1").is(204, "");
        // A lease of the gateway also works on a client stream.
        cluster.succeeds("shop", &format!("lease renew {own}"));
        call("report", &format!("DELETE /v1/leases/{own}"), "").is_problem(403, "permission_denied");
        call("shop", &format!("DELETE /v1/leases/{own}"), "").is(204, "");
        for request in ["GET /v1/watch?prefix=shop/", "DELETE /v1/kv?prefix=shop/", "GET /v1/ready"] {
            assert_eq!(call("shop", request, "").status, 200, "{request}");
        }

        for (request, body) in [
            ("GET /v1/kv/secret/key", ""),
            ("GET /v1/kv/secret/key?stale=true", ""),
            ("GET /v1/kv/secret/key?versions=true", ""),
            ("GET /v1/kv/secret/key?wait=1s", ""),
            ("GET /v1/kv?after=shop/", ""),
            ("GET /v1/watch?prefix=", ""),
            ("POST /v1/watch?prefix=secret/", ""),
            ("PUT /v1/kv/config/leader", "2"),
            ("PUT /v1/kv/config/leader?ttl=1s", "2"),
            ("POST /v1/append/config/leader", "2"),
            ("DELETE /v1/kv/config/leader", ""),
            ("DELETE /v1/kv?prefix=config/", ""),
            ("POST /v1/txn", r#"{"then": [{"op": "get", "key": "secret/key"}]}"#),
            ("POST /v1/leases?ttl=1h&key=secret/lock", ""),
            (&format!("POST /v1/locks/secret/lock?lease={own}"), ""),
            (&format!("POST /v1/locks/shop/lock?lease={foreign}"), ""),
            (&format!("PUT /v1/kv/shop/a?lease={foreign}"), "2"),
            (&format!("POST /v1/leases/{foreign}/renew"), ""),
            (&format!("DELETE /v1/leases/{foreign}"), ""),
        ] {
            call("shop", request, body).is_problem(403, "permission_denied");
        }
    }
    cluster.assert_foreign_keys_unchanged();
}

#[tokio::test]
#[ignore = "slow"]
async fn limited_watcher_learns_of_its_own_keys_only() {
    let cluster = Cluster::new(free_ports(1));
    let _node = cluster.start_single();
    cluster.succeeds("full", "put shop/a 1");
    let link = eraft_node::process::tls::client(cluster.files("shop")).unwrap();
    let channel = link.dial(([127, 0, 0, 1], cluster.port).into()).await.expect("a connection");
    let changes = async |after| {
        let hello =
            pb::ClientHello { format_version: eraft_node::replica::FORMAT_VERSION, ..Default::default() };
        let operation = Some(request::Operation::Changes(pb::Changes { after, wait_ms: 0 }));
        let request = pb::Request { id: 1, deadline_ms: 30_000, operation, ..Default::default() };
        let payload = pb::Call { hello: Some(hello), request: Some(request) }.encode_to_vec().into();
        let frame = KvClient::new(channel.clone()).call(pb::Frame { payload }).await.unwrap().into_inner();
        match pb::Reply::decode(frame.payload).unwrap().outcome {
            Some(reply::Outcome::Done(pb::Done { result: Some(done::Result::Changes(changes)), .. })) => {
                changes
            }
            other => panic!("{other:?}"),
        }
    };
    let start = changes(None).await.next;
    let store = Store::builder([addresses(cluster.port, 1)]).tls(link).connect().await.unwrap();
    let mut watch = store.watch("shop/a");
    assert_eq!(watch.next().await, Some(Ok(Some("1".into()))));

    cluster.succeeds("full", "put secret/key hidden");
    cluster.succeeds("full", "put shop/a 2");
    assert_eq!(tokio::time::timeout(PATIENCE, watch.next()).await, Ok(Some(Ok(Some("2".into())))));
    assert_eq!(changes(start).await.keys, [eraft_machine::kv::change_hash(b"shop/a")]);
}

/// The client combines some requests of its callers, and must not make them need more permissions than each has needed.
#[tokio::test]
#[ignore = "slow"]
async fn limited_client_combines_no_requests_into_a_denied_one() {
    let cluster = Cluster::new(free_ports(1));
    let _node = cluster.start_single();
    let link = eraft_node::process::tls::client(cluster.files("shop")).unwrap();
    let store = Store::builder([addresses(cluster.port, 1)]).tls(link).connect().await.unwrap();

    // The second renewal waits for the first, and would take the third along.
    let own = store.grant(Duration::from_secs(60)).await.unwrap();
    let foreign = cluster.succeeds("full", "lease grant 1h").parse().unwrap();
    let renewed = tokio::join!(biased; store.renew(own), store.renew(own), store.renew(foreign));
    assert!(renewed.0.is_ok() && renewed.1.is_ok() && renewed.2.is_err(), "{renewed:?}");

    // Prefixes with the same first 64 bytes share a history, and their watches would share a poll for all keys.
    let prefixes = ["a", "b"].map(|last| format!("shop/{}{last}", "x".repeat(64)));
    let [mut first, mut second] = prefixes.clone().map(|prefix| store.watch_prefix(prefix, None));
    for watch in [&mut first, &mut second] {
        watch.next().await.unwrap().unwrap();
    }
    tokio::select! {
        biased;
        () = async { while first.next().await.unwrap().is_ok() {} } => panic!("the first watch has failed"),
        (events, put) = async { tokio::join!(biased; second.next(), store.put(prefixes[1].clone(), "v")) } => {
            put.unwrap();
            assert_eq!(events.unwrap().unwrap().events[0].key, prefixes[1]);
        }
    }
}

#[test]
#[ignore = "nightly"]
fn previous_release_grants_a_limited_certificate_no_foreign_key() {
    let Some(previous) = std::env::var_os("ERAFT_RELEASED_PREVIOUS") else {
        return crate::missing::skip(
            "previous-release",
            "run `make test-all`, or set ERAFT_RELEASED_PREVIOUS",
        );
    };
    let cluster = Cluster::new(free_ports(2));
    let front = cluster.port + 1;
    let start_previous = |current: Command, name| {
        let mut command = without_settings(Command::new(&previous));
        command.args(current.get_args());
        cluster.start(command, name)
    };
    let _node = start_previous(serve(1, &addresses(cluster.port, 1), cluster.directory.path()), "n1");
    let _gateway = start_previous(gateway(front, cluster.port), "gateway");
    cluster.succeeds("full", "put secret/key hidden");
    for line in ["get secret/key", "put secret/key 2", "scan", "delete-prefix secret/"] {
        let mut command = cluster.command("shop", line);
        run(command.args(["--cluster", &addresses(cluster.port, 1)]))
            .failed(1, &["needs a certificate", "shop"]);
    }
    for port in [cluster.port, front] {
        let get =
            |name| connect_tls(port, &cluster.certs(), name, &[]).call("GET /v1/kv/secret/key", &[], "");
        get("shop").is_problem(403, "permission_denied");
        get("full").is(200, "hidden");
    }
}
