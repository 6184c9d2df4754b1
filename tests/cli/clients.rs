//! Runs the tests of the Python and Go clients against real nodes, and checks the histories that they record.

use std::fs;
use std::process::Command;

use eraft_checker::{Options, Verdict, check_jsonl};

use crate::support::{Server, Single, addresses, eraft, free_ports, run, serve};
use crate::tools::{go, installed, python};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

fn succeed(command: &mut Command) {
    let said = run(command);
    assert_eq!(said.code, Some(0), "{command:?}\n{}\n{}", said.text(), said.err);
}

fn run_suite(suite: &mut Command) {
    let directory = tempfile::tempdir().unwrap();
    let certs = directory.path().join("certs");
    let history = directory.path().join("history.jsonl");
    for arguments in [&["ca"][..], &["node", "n1"], &["client", "app"]] {
        succeed(eraft().arg("cert").args(arguments).arg("--out").arg(&certs));
    }
    for arguments in [&["ca"][..], &["client", "app"]] {
        succeed(eraft().arg("cert").args(arguments).arg("--out").arg(certs.join("other")));
    }
    let plain = Single::start(&directory.path().join("plain"));
    let secure = addresses(free_ports(1), 1);
    let mut command = serve(1, &secure, &directory.path().join("secure"));
    for (flag, file) in [("--tls-ca", "ca.crt"), ("--tls-cert", "n1.crt"), ("--tls-key", "n1.key")] {
        command.arg(flag).arg(certs.join(file));
    }
    let _secure = Server::start(&mut command);
    suite.env("NODE", addresses(plain.port, 1)).env("TLS_NODE", secure);
    suite.env("PROGRAM", eraft().get_program()).env("FREE_ADDRESSES", addresses(free_ports(3), 3));
    succeed(suite.env("CERTS", certs).env("HISTORY", &history));
    // The suites record these against a store that they have made to misbehave.
    let files = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().path());
    let wrong: Vec<_> = files.filter(|file| file.to_string_lossy().contains(".wrong-")).collect();
    assert_eq!(wrong.len(), 11, "{wrong:?}");
    for file in wrong {
        let report = check_jsonl(&fs::read(&file).unwrap()[..], None, &Options::default()).unwrap();
        assert_eq!(report.verdict, Verdict::Violation, "{file:?}: {report:#?}");
    }
    let report = check_jsonl(&fs::read(history).unwrap()[..], None, &Options::default()).unwrap();
    assert_eq!(report.verdict, Verdict::Linearizable, "{report:#?}");
    assert!(report.operations > 50, "{report:#?}");
}

#[test]
#[ignore = "slow"]
fn python_client_passes_its_tests_and_records_a_linearizable_history() {
    if installed(&["python3:http"]) {
        let mut suite = python();
        suite.args(["-S", "tests/clients/test_client.py"]).env("PYTHONPATH", "clients/python");
        run_suite(suite.current_dir(ROOT));
    }
}

#[test]
#[ignore = "slow"]
fn go_client_passes_its_tests_and_records_a_linearizable_history() {
    if installed(&["go"]) {
        let arguments = ["test", "-count=1", "-parallel=8", "-timeout=5m"];
        run_suite(go().args(arguments).current_dir(format!("{ROOT}/clients/go")));
    }
}

#[test]
#[ignore = "slow"]
fn python_package_works_when_its_folder_is_copied_into_another_package() {
    const PROGRAM: &str = "
import sys
from vendor.eraft import Client
db = Client(address=sys.argv[1], retry_seconds=60)
with db.lock('job', b'mine') as lock:
    db.close()
    print(db.get('job'), lock.lease.is_alive(), db.address == sys.argv[1])
";
    if !installed(&["python3:http"]) {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let vendor = home.path().join("vendor");
    fs::create_dir(&vendor).unwrap();
    succeed(Command::new("cp").arg("-R").arg(format!("{ROOT}/clients/python/eraft")).arg(&vendor));
    let node = Single::start(&home.path().join("db"));
    run(python().args(["-S", "-c", PROGRAM, &addresses(node.port, 1)]).current_dir(home.path()))
        .printed("b'mine' True True\n");
}

/// Regression: gRPC's C core sends the whole list as `:authority`, and each call was reset.
#[test]
#[ignore = "slow"]
fn grpc_call_to_a_list_of_addresses_is_answered() {
    const PROGRAM: &str = r"
import grpc, sys
for target in sys.argv[1:]:
    get = grpc.insecure_channel(target).unary_unary('/eraft.api.v1.KeyValue/Get')
    print([b'green' in get(b'\n\1k', timeout=60) for _ in range(2)])
";
    if !installed(&["python3:grpc_tools"]) {
        return;
    }
    let db = tempfile::tempdir().unwrap();
    let port = free_ports(2);
    let node = Single::start_at(db.path(), port + 1);
    node.run(&["put", "k", "green"]).printed("OK\n");
    let mapped = format!("ipv6:[::ffff:127.0.0.1]:{port},[::ffff:127.0.0.1]:{}", port + 1);
    run(python().args(["-c", PROGRAM, &format!("ipv4:{}", addresses(port, 2)), &mapped]))
        .printed("[True, True]\n[True, True]\n");
}
