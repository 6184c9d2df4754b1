//! Tests of the defaults that keep others out: consent for exposed ports, private files, and messages without secrets.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::{Server, addresses, eraft, free_ports, http, run};

const CLIENT_TLS: &str = "--tls-cert certs/n1.crt --tls-key certs/n1.key";
const PEER_TLS: &str = "--peer-tls-cert certs/n1.crt --peer-tls-key certs/n1.key --peer-tls-ca certs/ca.crt";

/// An address for documentation, which no machine has. A server that has passed the check cannot bind it, and exits with 3.
const ELSEWHERE: &str = "192.0.2.1:5001";

/// A working directory with certificates.
struct Home(tempfile::TempDir);

impl Home {
    fn new() -> Self {
        let home = Self(tempfile::tempdir().unwrap());
        for line in ["cert ca", "cert node n1"] {
            assert_eq!(run(&mut home.eraft(line)).code, Some(0));
        }
        home
    }

    fn eraft(&self, line: &str) -> Command {
        let mut command = eraft();
        command.current_dir(&self.0).args(line.split_whitespace());
        command
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
}

#[test]
fn exposed_port_needs_the_consent_that_matches_its_tls_flags() {
    let home = Home::new();
    let (plaintext, anonymous) = (Some("`--insecure`"), Some("`--allow-anonymous`"));
    for (flags, of_node, of_gateway) in [
        (String::new(), plaintext, plaintext),
        (PEER_TLS.to_owned(), plaintext, plaintext),
        (CLIENT_TLS.to_owned(), plaintext, anonymous),
        (format!("{CLIENT_TLS} {PEER_TLS}"), anonymous, anonymous),
        (format!("{CLIENT_TLS} --tls-ca certs/ca.crt"), None, None),
    ] {
        let node = format!("serve kv --id 1 --cluster {ELSEWHERE} --db data");
        let gateway = format!("gateway --listen {ELSEWHERE} --endpoints 127.0.0.1:1");
        for (server, needed) in [(node, of_node), (gateway, of_gateway)] {
            for consent in ["", "--allow-anonymous", "--insecure"] {
                let said = run(&mut home.eraft(&format!("{server} {flags} {consent} --log-level off")));
                let suffices = consent == "--insecure" || (!consent.is_empty() && needed == anonymous);
                match needed.filter(|_| !suffices) {
                    Some(flag) => {
                        said.failed(
                            2,
                            &[ELSEWHERE, flag, "`eraft cert node ", "--host 192.0.2.1`", "--tls-ca"],
                        );
                        assert!(!home.path("data").exists(), "{server} {flags} {consent}");
                    }
                    None => said.failed(3, &[ELSEWHERE]),
                }
                let _ = fs::remove_dir_all(home.path("data"));
            }
        }
    }
}

#[test]
fn joining_node_is_refused_before_it_waits_for_its_group() {
    let home = Home::new();
    let line = format!("serve kv --join {} --listen {ELSEWHERE} --db data", addresses(free_ports(1), 1));
    run(&mut home.eraft(&line)).failed(2, &["ERAFT_INSECURE=true"]);
    assert!(!home.path("data").exists());
}

#[test]
fn config_check_reports_an_exposed_port_unless_it_has_consent() {
    let home = Home::new();
    let check = |text: &str| {
        fs::write(home.path("kv.toml"), text).unwrap();
        home.eraft("config check kv.toml")
    };
    let exposed = format!("id = 1\ncluster = '{ELSEWHERE}'\n");
    run(&mut check(&exposed)).failed(2, &["kv.toml", "--insecure"]);
    run(&mut check("listen = '0.0.0.0:5001'")).failed(2, &["--insecure"]);
    assert_eq!(run(check(&exposed).env("ERAFT_INSECURE", "true")).code, Some(0));
    for more in ["insecure = true", "listen = '127.0.0.1:5001'\nadmin = '0.0.0.0:9001'"] {
        assert_eq!(run(&mut check(&format!("{exposed}{more}"))).code, Some(0), "{more}");
    }
}

#[test]
#[ignore = "slow"]
fn anonymous_consent_admits_tls_clients_and_no_plaintext() {
    let (home, port) = (Home::new(), free_ports(1));
    let cluster = format!("--cluster {}", addresses(port, 1));
    let mut node =
        home.eraft(&format!("serve kv --id 1 {cluster} --listen 0.0.0.0:{port} {CLIENT_TLS} {PEER_TLS}"));
    let _node = Server::start(node.env("ERAFT_ALLOW_ANONYMOUS", "true"));
    run(&mut home.eraft(&format!("put a 1 {cluster} --timeout 30s --tls-ca certs/ca.crt"))).printed("OK\n");
    run(&mut home.eraft(&format!("get a {cluster}"))).failed(1, &["requires TLS"]);
    assert_eq!(http(port, "GET /v1/kv/a", &[], "").0, 403);
}

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

/// Checks `path` and everything below it, and returns the number of files.
fn assert_private(path: &Path) -> usize {
    assert_eq!(mode(path), if path.is_dir() { 0o700 } else { 0o600 }, "{}", path.display());
    fs::read_dir(path).map_or(1, |entries| entries.map(|entry| assert_private(&entry.unwrap().path())).sum())
}

#[test]
#[ignore = "slow"]
fn new_files_are_private_and_existing_directories_keep_their_mode() {
    let home = Home::new();
    let cluster = format!("--cluster {}", addresses(free_ports(1), 1));
    let serve = format!("serve kv --id 1 {cluster} --db new/data --log-file node.log");
    let write_and_stop = || {
        let (mut node, _) = Server::start(&mut home.eraft(&serve));
        let large = "v".repeat(100_000);
        let put = format!("put a {large} {cluster} --timeout 30s");
        run(&mut home.eraft(&put)).printed("OK\n");
        let bench =
            run(&mut home.eraft(&format!("bench --clients 1 --seconds 1 {cluster} --history history.jsonl")));
        assert_eq!(bench.code, Some(0), "{bench:?}");
        node.signal(libc::SIGTERM);
        assert!(node.wait().success());
    };
    write_and_stop();
    for name in ["new", "node.log", "history.jsonl"] {
        assert!(assert_private(&home.path(name)) > 0);
    }
    // Kubernetes does this for its fsGroup.
    let directory = home.path("new/data/n1");
    fs::set_permissions(&directory, Permissions::from_mode(0o2775)).unwrap();
    write_and_stop();
    assert_eq!(mode(&directory), 0o775);
    assert!(assert_private(&directory.join("stores")) > 0);
}

#[test]
fn errors_and_settings_hide_a_secret_that_is_given_in_the_wrong_place() {
    let home = Home::new();
    let key = fs::read_to_string(home.path("certs/n1.key")).unwrap();
    let serve = format!("serve kv --id 1 --cluster {} --tls-cert certs/n1.crt", addresses(free_ports(1), 1));
    for (variable, value, secret) in [
        ("ERAFT_TLS_KEY", &key[..], key.lines().nth(1).unwrap()),
        ("ERAFT_OTLP_ENDPOINT", "http://me:hunter2@localhost", "hunter2"),
    ] {
        for line in [&serve[..], "config show"] {
            let said = run(home.eraft(line).env(variable, value));
            assert!(!said.err.contains(secret) && !said.text().contains(secret), "{said:?}");
        }
    }
}
