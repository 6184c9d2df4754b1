//! Tests of how a node's process handles signals, panics and logs. Some of that can only be seen from outside a process
//! that fails on purpose. That process is this test's own binary, started again with a variable that says what to do.

use std::process::{Command, Stdio};

use eraft_node::process::logging::{self, FileOptions, LogFile, LogFormat};
use eraft_node::process::{panics, shutdown::Signals};

use crate::support::{Server, run};

const PURPOSE: &str = "CLI_TEST_PURPOSE";
const LOG: &str = "CLI_TEST_LOG";

fn again(purpose: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["processes::on_purpose", "--exact", "--nocapture"]).env(PURPOSE, purpose);
    command.stdin(Stdio::null());
    command
}

/// The code of the started process. Does nothing in a normal run of the tests.
#[test]
fn on_purpose() {
    let Ok(purpose) = std::env::var(PURPOSE) else { return };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    panics::exit_on_panic();
    match &purpose[..] {
        "panic in a task" => {
            runtime.spawn(async { panic!("two\nlines") });
        }
        "panic in a thread" => {
            std::thread::spawn(|| panic!("of a thread"));
        }
        "panic with a log file" => {
            let path = std::env::var_os(LOG).unwrap().into();
            let file = LogFile::open(FileOptions { path, bytes_max: 1 << 20, files_max: 1 }).unwrap();
            logging::start_to(Some(file), "info", LogFormat::Text).unwrap();
            std::thread::spawn(|| panic!("of a logged thread"));
        }
        _ => runtime.block_on(async {
            let signals = Signals::catch().unwrap();
            println!("\nready");
            signals.first().await;
            println!("stopping");
            std::future::pending::<()>().await
        }),
    }
    std::thread::sleep(crate::support::PATIENCE);
}

#[test]
#[ignore = "slow"]
fn a_panic_anywhere_ends_the_process_with_70() {
    let said = run(&mut again("panic in a task"));
    said.failed(70, &["internal error at ", "processes.rs:", r"two\nlines", "this is a bug"]);
    run(&mut again("panic in a thread")).failed(70, &["of a thread"]);
}

#[test]
#[ignore = "slow"]
fn a_panic_is_in_the_log_file_too() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    run(again("panic with a log file").env(LOG, &log)).failed(70, &["of a logged thread"]);
    let text = std::fs::read_to_string(&log).unwrap();
    assert!(text.contains("ERROR") && text.contains("of a logged thread"), "{text}");
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow"]
fn a_panic_that_cannot_be_told_ends_the_process_all_the_same() {
    let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
    let ended = again("panic in a task").stdout(Stdio::null()).stderr(full).status().unwrap();
    assert_eq!(ended.code(), Some(70));
}

#[test]
#[ignore = "slow"]
fn a_second_signal_ends_the_process_at_once() {
    let (mut process, _) = Server::start(&mut again("signals"));
    while process.line() != "ready" {}
    process.signal(libc::SIGTERM);
    while process.line() != "stopping" {}
    process.signal(libc::SIGINT);
    assert_eq!(process.wait().code(), Some(128 + libc::SIGINT));
}
