//! The real etcd, and the recording of its answers.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::session::Exchange;
use crate::tests::cluster::{free_port, soon};

pub const RECORDED_SEED: u64 = 0;
/// Cargo runs a test in its package's directory.
const RECORDING: &str = "src/tests/differential/recording.txt";
/// The recording has the start of a longer answer, and a hash of all of it.
const RECORDED_CHARACTERS_MAX: usize = 400;

/// Returns the version of the `etcd` on the `PATH`, if it is 3.5.
pub fn installed_version() -> Option<String> {
    let output = String::from_utf8(Command::new("etcd").arg("--version").output().ok()?.stdout).ok()?;
    let version = output.lines().next()?.strip_prefix("etcd Version: ")?;
    version.starts_with("3.5.").then(|| version.to_owned())
}

/// One member with an empty store, which is killed when this is dropped.
pub struct Etcd {
    pub url: String,
    process: Child,
    directory: tempfile::TempDir,
    seed: u64,
}

impl Etcd {
    pub async fn start(flags: &str, seed: u64) -> Self {
        let (directory, port) = (tempfile::tempdir().expect("a directory"), free_port());
        let (url, peer) = (format!("http://127.0.0.1:{port}"), format!("http://127.0.0.1:{}", free_port()));
        let flags = format!(
            "--listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls={peer} \
             --initial-advertise-peer-urls={peer} --initial-cluster=default={peer} --unsafe-no-fsync {flags}"
        );
        let mut command = Command::new("etcd");
        command.args(flags.split_whitespace()).current_dir(directory.path()).stdin(Stdio::null());
        let log = directory.path().join("log");
        command.stderr(std::fs::File::create(&log).expect("a file"));
        let mut etcd = Self { url, process: command.spawn().expect("etcd starts"), directory, seed };
        soon(async {
            while std::net::TcpStream::connect(("127.0.0.1", port)).is_err() {
                let has_exited = etcd.process.try_wait().expect("a status").is_some();
                assert!(
                    !has_exited,
                    "etcd has exited: {}",
                    std::fs::read_to_string(&log).unwrap_or_default()
                );
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
        .await;
        etcd
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        if let Ok(Some(status)) = self.process.try_wait() {
            let log = std::fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
            eprintln!("seed {}: etcd has exited ({status}):\n{log}", self.seed);
        }
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn line(Exchange { call, request, answer }: &Exchange) -> String {
    let mut answer = answer.to_string();
    if let Some((end, _)) = answer.char_indices().nth(RECORDED_CHARACTERS_MAX) {
        answer = format!("{}... {:016x}", &answer[..end], xxh3_64(answer.as_bytes()));
    }
    format!("{:04x} {call} {answer}", xxh3_64(request.to_string().as_bytes()) as u16)
}

pub fn record(version: &str, exchanges: &[Exchange]) {
    let title = format!(
        "# Recorded from etcd {version}. Each line has a hash of the request, the call and the answer.\n"
    );
    let text = exchanges.iter().fold(title, |text, exchange| text + &line(exchange) + "\n");
    std::fs::write(RECORDING, text).expect("the recording is writable");
}

pub fn compare_with_recording(exchanges: &[Exchange]) {
    let recording = std::fs::read_to_string(RECORDING).expect("the recording is readable");
    let mut recorded = recording.lines().skip(1);
    for (index, exchange) in exchanges.iter().enumerate() {
        let (theirs, ours) = (recorded.next().unwrap_or_default(), line(exchange));
        assert!(
            theirs == ours,
            "seed {RECORDED_SEED}, exchange {index}: {}\n etcd: {theirs}\neraft: {ours}\n\
             If the first hashes differ, the generator has changed: run with DIFFERENTIAL_RECORD=1 and etcd 3.5.",
            exchange.request
        );
    }
    assert_eq!(recorded.next(), None, "the recording has more exchanges");
}
