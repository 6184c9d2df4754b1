//! Tests of TLS with real processes: which callers get in and which do not, what both sides say about it, and renewal.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use eraft_env::caller::Role;
use eraft_node::process::tls::issue::{Pair, Subject, certificate};

use crate::admin::get;
use crate::common::wait_for;
use crate::rolling::{ELECTION_TIMEOUT, Load, restart};
use crate::support::{Said, Server, addresses, eraft, free_ports, run, serve, serve_as};

/// A directory of certificates: a CA and another one, and one that has expired.
struct Certs {
    directory: tempfile::TempDir,
}

impl Certs {
    fn new() -> Self {
        let certs = Self { directory: tempfile::tempdir().unwrap() };
        for out in ["own", "other"] {
            for cert in [
                &["ca"][..],
                &["node", "n1", "ctrler/n1", "g100/n1"],
                &["node", "n2"],
                &["node", "n3"],
                &["client", "anna"],
                &["client", "otto", "--operator"],
            ] {
                let made = run(eraft().arg("cert").args(cert).arg("--out").arg(certs.path(out)));
                assert_eq!(made.code, Some(0), "{made:?}");
            }
        }
        for (name, role) in [("anna", Role::Client), ("n3", Role::Peer)] {
            certs.expire(name, role, Duration::ZERO);
        }
        std::thread::sleep(Duration::from_secs(1)); // certificates end with a whole second
        certs
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Issues `expired/NAME` from the CA in `own`. The certificate expires `after` this time.
    fn expire(&self, name: &str, role: Role, after: Duration) {
        let read = |file: &str| fs::read_to_string(self.path("own").join(file)).unwrap();
        let authority = Pair { certificate: read("ca.crt"), key: read("ca.key") };
        let hosts = vec!["127.0.0.1".to_owned()];
        let subject = Subject { name: name.into(), roles: vec![(role, name.into())], hosts };
        let made = certificate(&authority, &subject, after).unwrap();
        fs::create_dir_all(self.path("expired")).unwrap();
        fs::write(self.path("expired").join(format!("{name}.crt")), made.certificate).unwrap();
        fs::write(self.path("expired").join(format!("{name}.key")), made.key).unwrap();
    }

    /// Adds the flags for the certificate `own`, such as `own/anna`, and the CA of `ca`.
    fn show<'a>(&self, command: &'a mut Command, own: Option<&str>, ca: Option<&str>) -> &'a mut Command {
        if let Some(ca) = ca {
            command.arg("--tls-ca").arg(self.path(ca).join("ca.crt"));
        }
        if let Some(own) = own {
            command.arg("--tls-cert").arg(self.path(&format!("{own}.crt")));
            command.arg("--tls-key").arg(self.path(&format!("{own}.key")));
        }
        command
    }
}

fn with_admin(mut command: Command, port: u16) -> Command {
    command.args(["--admin", &format!("127.0.0.1:{port}")]);
    command
}

/// How many were refused for this reason.
fn refused(admin: u16, reason: &str) -> u64 {
    let (_, text) = get(admin, "/metrics");
    let name = format!(r#"eraft_refused_total{{reason="{reason}"}} "#);
    text.lines().find_map(|line| line.strip_prefix(&name)).map_or(0, |count| count.parse().unwrap())
}

/// Regression: when a certificate was rejected, `member` and `compare` retried for the whole `--timeout` and
/// exited with code 3, which means that a retry may succeed.
#[test]
#[ignore = "slow"]
fn each_client_may_do_what_its_certificate_says_and_the_others_nothing() {
    let (certs, db) = (Certs::new(), tempfile::tempdir().unwrap());
    let (port, admin) = (free_ports(1), free_ports(1));
    let cluster = addresses(port, 1);
    let mut node = with_admin(serve(1, &cluster, db.path()), admin);
    let (mut node, _) = Server::start(certs.show(&mut node, Some("own/n1"), Some("own")));
    let ask = |own, ca, arguments: &[&str]| -> Said {
        run(certs.show(eraft().args(arguments), own, ca).args(["--cluster", &cluster]))
    };
    let (put, transfer) = (["put", "a", "1"], ["member", "transfer", "--to", "2", "--timeout", "2s"]);
    for right in ["own/anna", "own/otto"] {
        ask(Some(right), Some("own"), &put).printed("OK\n");
    }
    ask(Some("own/otto"), Some("own"), &transfer).failed(1, &["n2"]);
    let for_operators = [
        &["config", "set", "drain", "4s"][..],
        &["log", "level", "raft=debug", "--for", "1s"],
        &["member", "drain", "1", "--end"],
        &["compare"],
    ];
    for call in for_operators {
        assert_eq!(ask(Some("own/otto"), Some("own"), call).code, Some(0), "{call:?}");
        ask(Some("own/anna"), Some("own"), call).failed(1, &["with the role operator"]);
    }
    let backup = db.path().join("all.eraft").display().to_string();
    // A client without the right certificate is told what is wrong.
    for (own, ca, told, reason) in [
        (None, None, "requires TLS; pass --tls-ca", "no_tls"),
        (None, Some("own"), "requires a client certificate; pass --tls-cert", "no_certificate"),
        (Some("other/anna"), Some("own"), "does not trust the CA of", "unknown_ca"),
        (Some("expired/anna"), Some("own"), "has expired", "expired"),
        (
            Some("own/n1"),
            Some("own"),
            "has a node certificate, which is valid only between nodes",
            "wrong_role",
        ),
    ] {
        ask(own, ca, &put).failed(1, &[told]);
        assert!(refused(admin, reason) >= 1, "{reason}");
        for call in [&transfer[..], &["member", "list"], &["compare"], &["backup", "save", &backup]] {
            ask(own, ca, call).failed(1, &[told]);
        }
        assert_eq!(ask(own, ca, &["status"]).code, Some(3), "{reason}");
    }
    ask(Some("own/anna"), Some("other"), &put).failed(1, &["was not issued by a CA in"]);
    let transfer = ask(Some("own/anna"), Some("own"), &transfer);
    transfer.failed(1, &["TransferLeadership needs a certificate with the role operator; anna"]);
    ask(Some("own/anna"), Some("own"), &["get", "a"]).printed("1");
    // The admin port does not identify callers, so it refuses profiles: only operators get one, with `eraft profile`.
    for path in ["/debug/heap", "/debug/pprof/profile?seconds=1"] {
        let (code, said) = get(admin, path);
        assert!(code == 403 && said.contains("eraft profile"), "{path}: {said}");
    }
    let profile =
        |own| run(certs.show(eraft().args(["profile", &cluster, "--seconds", "1"]), Some(own), Some("own")));
    profile("own/anna").failed(1, &["Profile needs a certificate with the role operator"]);
    assert_eq!(profile("own/otto").code, Some(0));
    node.signal(libc::SIGTERM);
    node.wait();
    let log = node.rest_of_stderr();
    let audit: Vec<&str> = log.lines().filter(|line| line.contains(" audit: ")).collect();
    assert!(audit.iter().all(|line| line.contains("otto")), "{audit:#?}");
    for what in
        ["transfer the leadership to n2", "set drain to 4s", "log raft=debug", "end the drain", "compare"]
    {
        assert!(audit.iter().any(|line| line.contains(what)), "{what}: {audit:#?}");
    }
    assert!(log.lines().any(|line| line.contains("refused: ") && line.contains("anna")), "{log}");
}

#[test]
#[ignore = "slow"]
fn a_node_gets_in_only_as_the_member_of_its_certificate() {
    let (certs, db) = (Certs::new(), tempfile::tempdir().unwrap());
    let (port, admin) = (free_ports(3), free_ports(1));
    let cluster = addresses(port, 3);
    let start = |id: u64, command: &mut Command, own: Option<&str>, ca: Option<&str>| {
        let (server, line) = Server::start(certs.show(command, own, ca).args(["--log-level", "off"]));
        assert!(line.starts_with(&format!("n{id} ")), "{line}");
        server
    };
    let mut first = with_admin(serve(1, &cluster, db.path()), admin);
    let _first = start(1, &mut first, Some("own/n1"), Some("own"));
    let _second = start(2, &mut serve(2, &cluster, db.path()), Some("own/n2"), Some("own"));
    // Until all three have met there is no group, so a stranger in the third place would be noticed at once.
    for (own, ca, reason) in [
        (None, None, "no_tls"),
        (Some("other/n3"), Some("own"), "unknown_ca"),
        (Some("expired/n3"), Some("own"), "expired"),
        (Some("own/anna"), Some("own"), "wrong_role"),
        (Some("own/n2"), Some("own"), "wrong_node"),
    ] {
        let _stranger = start(3, &mut serve(3, &cluster, db.path()), own, ca);
        wait_for(reason, || (refused(admin, reason) >= 1).then_some(()));
        let status = run(certs
            .show(eraft().args(["status", "-o", "json"]), Some("own/anna"), Some("own"))
            .args(["--cluster", &addresses(port, 1)]));
        assert_eq!(status.json()["nodes"][0]["role"], "waiting", "{reason}: {status:?}");
    }
    let third = start(3, &mut serve(3, &cluster, db.path()), Some("own/n3"), Some("own"));
    let put = run(certs
        .show(eraft().args(["put", "a", "1", "--timeout", "30s"]), Some("own/anna"), Some("own"))
        .args(["--cluster", &cluster]));
    put.printed("OK\n");
    // The other nodes still answer, though only to callers with a certificate.
    drop(third);
    let recover = ["data", "recover", "--new-cluster-id", "eraft-2"];
    let recover = run(eraft().args(recover).arg(db.path().join("n3")));
    recover.failed(1, &["n1 at", "still answers", "this node requires TLS"]);
}

#[test]
#[ignore = "slow"]
fn nodes_and_clients_may_have_certificates_of_different_cas() {
    let (certs, db) = (Certs::new(), tempfile::tempdir().unwrap());
    let cluster = addresses(free_ports(3), 3);
    let start = |id: u64| {
        let mut node = serve(id, &cluster, db.path());
        certs.show(&mut node, Some(&format!("other/n{id}")), Some("other")).args(["--log-level", "off"]);
        for (flag, file) in
            [("cert", format!("n{id}.crt")), ("key", format!("n{id}.key")), ("ca", "ca.crt".into())]
        {
            node.arg(format!("--peer-tls-{flag}")).arg(certs.path("own").join(file));
        }
        Server::start(&mut node).0
    };
    let _nodes: Vec<Server> = (1..=3).map(start).collect();
    let put = |own| {
        let mut command = eraft();
        command.args(["put", "a", "1", "--timeout", "30s", "--cluster", &cluster]);
        run(certs.show(&mut command, Some(own), Some("other")))
    };
    put("other/anna").printed("OK\n");
    put("own/anna").failed(1, &["does not trust the CA of"]);
}

#[test]
#[ignore = "slow"]
fn shards_and_placement_work_with_tls_and_only_operators_change_it() {
    let (certs, db) = (Certs::new(), tempfile::tempdir().unwrap());
    let (ctrlers, group) = (addresses(free_ports(1), 1), addresses(free_ports(1), 1));
    let (own, ca) = (Some("own/n1"), Some("own"));
    let _ctrler = Server::start(certs.show(&mut serve_as("ctrler", 1, &ctrlers, db.path()), own, ca));
    let mut node = serve_as("shard", 1, &group, db.path());
    let _group = Server::start(certs.show(node.args(["--gid", "100", "--ctrlers", &ctrlers]), own, ca));
    let ask = |own, arguments: &[&str]| {
        run(certs.show(eraft().args(arguments), Some(own), ca).args(["--ctrlers", &ctrlers]))
    };
    let join = ["join", &format!("100={group}")];
    ask("own/anna", &join).failed(1, &["role operator"]);
    assert_eq!(ask("own/otto", &join).code, Some(0));
    ask("own/anna", &["put", "a", "1", "--timeout", "30s"]).printed("OK\n");
    assert_eq!(ask("own/anna", &["status"]).code, Some(0));
    ask("own/anna", &["rebalance", "--continuous"]).failed(1, &["operator role", "--operator"]);
}

#[test]
#[ignore = "slow"]
fn watch_resumes_after_an_expired_certificate_is_renewed() {
    let certs = Certs::new();
    let db = tempfile::tempdir().unwrap();
    let cluster = addresses(free_ports(1), 1);
    certs.expire("n1", Role::Peer, Duration::ZERO);
    let start = |own| Server::start(certs.show(&mut serve(1, &cluster, db.path()), Some(own), Some("own")));
    let client = |arguments: &[&str]| {
        let mut command = eraft();
        certs.show(command.args(arguments), Some("own/anna"), Some("own")).args(["--cluster", &cluster]);
        command
    };
    let node = start("own/n1");
    let (mut watch, _) =
        Server::start(&mut client(&["watch", "--prefix", "a", "--show-cursor", "--timeout", "3s"]));

    drop(node);
    let node = start("expired/n1");
    watch.await_stderr("expired");
    drop(node);
    let _node = start("own/n1");
    run(&mut client(&["put", "a", "after"])).printed("OK\n");
    let event = std::iter::repeat_with(|| watch.line()).find(|line| !line.starts_with("cursor")).unwrap();
    assert!(event.contains("after"), "{event}");
}

#[test]
#[ignore = "slow"]
fn a_running_cluster_gets_tls_and_no_client_notices() {
    let (certs, db) = (Certs::new(), tempfile::tempdir().unwrap());
    let port = free_ports(3);
    let cluster = addresses(port, 3);
    let start = |id: u64, has_tls: bool, is_insecure: bool| {
        let mut node = serve(id, &cluster, db.path());
        node.args(["--listen", &format!("0.0.0.0:{}", u64::from(port) + id - 1)]);
        node.args(["--election-timeout", ELECTION_TIMEOUT, "--log-level", "off"]);
        node.args(is_insecure.then_some("--insecure"));
        let own = format!("own/n{id}");
        let flags = if has_tls { (Some(&own[..]), Some("own")) } else { (None, None) };
        Server::start(certs.show(&mut node, flags.0, flags.1)).0
    };
    let put = |own, ca| {
        let mut command = eraft();
        command.args(["put", "a", "1", "--timeout", "30s", "--cluster", &cluster]);
        run(certs.show(&mut command, own, ca))
    };
    let identify = |command: &mut Command| {
        certs.show(command, Some("own/anna"), Some("own"));
    };
    let mut nodes: Vec<Server> = (1..=3).map(|id| start(id, false, true)).collect();
    put(None, None).printed("OK\n");
    // First the nodes can speak TLS, then all clients do, and then the nodes speak nothing else.
    let old_clients = Load::start(&cluster, |_| {});
    restart(&cluster, &mut nodes, |_| {}, |id| start(id, true, true));
    let new_clients = Load::start(&cluster, identify);
    put(Some("own/anna"), Some("own")).printed("OK\n");
    old_clients.finish();
    restart(&cluster, &mut nodes, identify, |id| start(id, true, false));
    new_clients.finish();
    put(None, None).failed(1, &["requires TLS"]);
}

fn copy(from: &Path, to: &Path, names: &[&str]) {
    for name in names {
        fs::copy(from.join(name), to.join(name)).unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn renewed_certificates_are_taken_without_a_restart() {
    let (certs, db) = (Certs::new(), tempfile::tempdir().unwrap());
    let cluster = addresses(free_ports(1), 1);
    let used = certs.path("used");
    fs::create_dir(&used).unwrap();
    let files = ["ca.crt", "n1.crt", "n1.key"];
    copy(&certs.path("own"), &used, &files);
    let _node = Server::start(certs.show(&mut serve(1, &cluster, db.path()), Some("used/n1"), Some("used")));
    let put = |of: &str| {
        let own = format!("{of}/anna");
        run(certs.show(eraft().args(["put", "a", "1"]), Some(&own), Some(of)).args(["--cluster", &cluster]))
    };
    assert_eq!((put("own").code, put("other").code), (Some(0), Some(1)));
    copy(&certs.path("other"), &used, &files);
    wait_for("the other CA's client", || (put("other").code == Some(0)).then_some(()));
    assert_eq!(put("own").code, Some(1));
}

/// Issues a certificate as cert-manager does by default, in the layout of a mounted Secret: an RSA key in PKCS #1, an empty
/// subject, critical alternative names and no extended key usage. Then switches the `..data` link to it, as the kubelet does.
fn publish_secret(directory: &Path, version: &str, names: &str) {
    let script = r#"set -e
        test -e ca.key || openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out root.crt
        mkdir "$1" && cp root.crt "$1/ca.crt" && openssl genrsa -traditional -out "$1/tls.key" 2048
        printf '%s\n' "subjectAltName=critical,$2" keyUsage=critical,digitalSignature,keyEncipherment \
            basicConstraints=critical,CA:FALSE >extensions
        openssl req -new -key "$1/tls.key" -subj / |
            openssl x509 -req -CA root.crt -CAkey ca.key -days 90 -extfile extensions -out "$1/tls.crt"
        for file in ca.crt tls.crt tls.key; do test -L $file || ln -s ..data/$file; done"#;
    let made = run(Command::new("sh").args(["-c", script, "sh", version, names]).current_dir(directory));
    assert_eq!(made.code, Some(0), "{made:?}");
    std::os::unix::fs::symlink(version, directory.join("..next")).unwrap();
    fs::rename(directory.join("..next"), directory.join("..data")).unwrap();
}

#[test]
#[ignore = "slow"]
fn node_uses_cert_manager_secrets_and_skips_a_renewal_without_its_name() {
    if !crate::tools::installed(&["openssl"]) {
        return;
    }
    let certs = Certs { directory: tempfile::tempdir().unwrap() };
    let (secret, cluster) = (certs.directory.path(), addresses(free_ports(2), 2));
    let names = "IP:127.0.0.1,URI:eraft://client/app,URI:eraft://peer/n2";
    publish_secret(secret, "v1", &format!("{names},URI:eraft://peer/n1"));
    let start = |id: u64| {
        let mut node = serve(id, &cluster, &certs.path("db"));
        node.arg("--log-file").arg(certs.path(&format!("n{id}.log"))).args(["--log-level", "info"]);
        Server::start(certs.show(&mut node, Some("tls"), Some("."))).0
    };
    let put = || {
        let mut command = eraft();
        command.args(["put", "a", "1", "--timeout", "30s", "--cluster", &cluster]);
        run(certs.show(&mut command, Some("v1/tls"), Some("."))).printed("OK\n");
    };
    let logs = |words: &str| {
        // New connections make the nodes check their files.
        run(certs.show(eraft().args(["status", "--cluster", &cluster]), Some("v1/tls"), Some(".")));
        fs::read_to_string(certs.path("n1.log")).unwrap().contains(words).then_some(())
    };
    let (_first, second) = (start(1), start(2));
    put();
    publish_secret(secret, "v2", names);
    wait_for("n1 skips the renewal", || logs("lacks the subject alternative name URI:eraft://peer/n1"));
    // The restart forces n1 to authenticate again, which only its previous certificate can do.
    drop(second);
    let _second = start(2);
    put();
    publish_secret(secret, "v3", &format!("{names},URI:eraft://peer/n1"));
    wait_for("n1 uses the corrected renewal", || logs("the renewed certificates are in use"));
}

/// Members that are connected stay so. So the group once kept a leader that no new client reached.
#[test]
#[ignore = "slow"]
fn a_leader_whose_certificate_has_ended_lets_another_one_lead() {
    let (certs, db) = (Certs::new(), tempfile::tempdir().unwrap());
    let cluster = addresses(free_ports(3), 3);
    let start = |id: u64| {
        let mut node = serve(id, &cluster, db.path());
        certs.show(&mut node, Some(&format!("own/n{id}")), Some("own"));
        Server::start(node.args(["--log-level", "off"])).0
    };
    let _nodes: Vec<Server> = (1..=3).map(start).collect();
    let ask = |arguments: &[&str]| {
        let mut command = eraft();
        command.args(arguments).args(["--cluster", &cluster]);
        run(certs.show(&mut command, Some("own/anna"), Some("own")))
    };
    ask(&["put", "a", "1", "--timeout", "30s"]).printed("OK\n");
    let status = || ask(&["status", "-o", "json"]).json();
    let leader = wait_for("a leader", || status()["leader"].as_u64());
    let name = format!("n{leader}");
    // The certificate must still be valid when the node reloads it, because an expired renewal is not put into use.
    certs.expire(&name, Role::Peer, Duration::from_secs(6));
    copy(&certs.path("expired"), &certs.path("own"), &[&format!("{name}.key"), &format!("{name}.crt")]);
    let place = usize::try_from(leader - 1).unwrap();
    wait_for("its certificate has ended", || (status()["nodes"][place]["online"] == false).then_some(()));
    wait_for("another one leads", || {
        (ask(&["put", "a", "2", "--timeout", "5s"]).code == Some(0)).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn certificates_are_private_and_never_overwritten() {
    let directory = tempfile::tempdir().unwrap();
    let make =
        |arguments: &[&str]| run(eraft().arg("cert").args(arguments).arg("--out").arg(directory.path()));
    make(&["client", "anna"]).failed(2, &["ca.crt", "create a CA first"]);
    assert_eq!(make(&["ca"]).code, Some(0));
    let key = directory.path().join("ca.key");
    assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
    let before = fs::read(&key).unwrap();
    make(&["ca"]).failed(1, &["already exists"]);
    assert_eq!(fs::read(&key).unwrap(), before);
    fs::write(&key, "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n")
        .unwrap();
    make(&["client", "app"]).failed(2, &["ca.key", "is encrypted"]);
}
