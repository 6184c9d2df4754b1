//! Runs the built binary for tests, each in its own directory and on its own ports.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};

pub use eraft_launcher::address_list as addresses;
use serde_json::Value;

pub use super::common::{PATIENCE, eraft, free_ports, wait_for, wait_until};

/// The output and the exit code of a command.
#[derive(Debug)]
pub struct Said {
    pub code: Option<i32>,
    pub out: Vec<u8>,
    pub err: String,
}

impl Said {
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.out).expect("text")
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.out).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Checks that the command failed with `code` and one line that contains all of `words`.
    pub fn failed(&self, code: i32, words: &[&str]) {
        assert_eq!(self.code, Some(code), "{self:?}");
        assert_eq!(self.err.lines().count(), 1, "one line: {self:?}");
        assert!(self.err.starts_with("eraft: "), "{self:?}");
        for word in words {
            assert!(self.err.contains(word), "{word:?} is missing: {self:?}");
        }
    }

    /// Checks that the command succeeded and printed `out`.
    pub fn printed(&self, out: &str) {
        assert_eq!((self.code, self.text(), &self.err[..]), (Some(0), out, ""), "{self:?}");
    }
}

/// Runs `command` to its end.
pub fn run(command: &mut Command) -> Said {
    let output = command.output().expect("the binary starts");
    let err = String::from_utf8(output.stderr).expect("messages are text");
    Said { code: output.status.code(), out: output.stdout, err }
}

/// Runs `command` with `input` on its standard input.
pub fn run_with_input(command: &mut Command, input: &[u8]) -> Said {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary starts");
    child.stdin.take().expect("piped").write_all(input).expect("it reads its input");
    let output = child.wait_with_output().expect("it ends");
    let err = String::from_utf8(output.stderr).expect("messages are text");
    Said { code: output.status.code(), out: output.stdout, err }
}

/// Sends a request such as `GET /` to a local port. Returns the status code and the body.
pub fn http(port: u16, request: &str, headers: &[&str], body: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the port is open");
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let length = body.len();
    let head =
        format!("{request} HTTP/1.1\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n");
    stream.write_all((head + body).as_bytes()).expect("it reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer of text");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    (code.expect("a status"), body.to_owned())
}

/// A server process. It is killed when the test is over.
pub struct Server {
    pub child: Child,
    pub out: BufReader<ChildStdout>,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Server {
    /// Starts `command` and waits for the line that says that it is ready. Returns that line too.
    pub fn start(command: &mut Command) -> (Self, String) {
        let mut server = Self::spawn(command);
        let line = server.line();
        (server, line)
    }

    pub fn spawn(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
        let out = BufReader::new(child.stdout.take().expect("piped"));
        Self { child, out }
    }

    /// Reads standard error until it has shown `text`.
    pub fn await_stderr(&mut self, text: &str) {
        let stderr = self.child.stderr.as_mut().expect("piped");
        let mut seen = Vec::new();
        while !seen.ends_with(text.as_bytes()) {
            let mut byte = [0];
            assert_eq!(
                stderr.read(&mut byte).unwrap(),
                1,
                "no {text:?} in: {}",
                String::from_utf8_lossy(&seen)
            );
            seen.extend(byte);
        }
    }

    pub fn line(&mut self) -> String {
        let mut line = String::new();
        self.out.read_line(&mut line).expect("a line");
        if line.is_empty() {
            panic!("it ended without a line: {}", self.rest_of_stderr());
        }
        line.trim_end().to_owned()
    }

    pub fn rest_of_stderr(&mut self) -> String {
        let mut text = String::new();
        self.child.stderr.take().expect("piped").read_to_string(&mut text).expect("text");
        text
    }

    pub fn signal(&self, signal: i32) {
        kill(self.child.id(), signal);
    }

    /// Waits for the end of the process.
    pub fn wait(&mut self) -> ExitStatus {
        wait_for("it ends", || self.child.try_wait().expect("a child"))
    }
}

/// Copies a directory with its modes and times, as a disk snapshot does.
pub fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

pub fn kill(pid: u32, signal: i32) {
    // SAFETY: kill has no preconditions; the process is a child, or a child's child, that was not waited for.
    unsafe { libc::kill(pid.cast_signed(), signal) };
}

/// A cluster of one node.
pub struct Single {
    pub server: Server,
    pub port: u16,
}

impl Single {
    pub fn start(db: &Path) -> Self {
        Self::start_at(db, free_ports(1))
    }

    pub fn start_at(db: &Path, port: u16) -> Self {
        let (server, line) = Server::start(&mut serve(1, &addresses(port, 1), db));
        assert!(line.starts_with(&format!("n1 listens on 127.0.0.1:{port} ")), "{line}");
        Self { server, port }
    }

    /// The binary with these arguments, for this cluster.
    pub fn eraft(&self, arguments: &[&str]) -> Command {
        let mut command = eraft();
        command.args(arguments).env("ERAFT_CLUSTER", addresses(self.port, 1));
        command
    }

    pub fn run(&self, arguments: &[&str]) -> Said {
        run(&mut self.eraft(arguments))
    }
}

pub fn serve(id: u64, cluster: &str, db: &Path) -> Command {
    serve_as("kv", id, cluster, db)
}

/// The binary with the arguments of a node of `service`.
pub fn serve_as(service: &str, id: u64, cluster: &str, db: &Path) -> Command {
    let mut command = eraft();
    command.args(["serve", service, "--id", &id.to_string(), "--cluster", cluster, "--db"]).arg(db);
    command
}

/// A group of three controllers.
pub struct Ctrlers {
    /// The processes, which end when this value is dropped.
    _servers: Vec<Server>,
    pub addresses: String,
}

impl Ctrlers {
    pub fn start(db: &Path) -> Self {
        Self::start_at(db, free_ports(3))
    }

    pub fn start_at(db: &Path, port: u16) -> Self {
        let addresses = addresses(port, 3);
        let start = |id| {
            let (server, line) = Server::start(&mut serve_as("ctrler", id, &addresses, db));
            assert!(line.starts_with(&format!("n{id} listens on ")), "{line}");
            server
        };
        Self { _servers: (1..=3).map(start).collect(), addresses }
    }

    pub fn run(&self, arguments: &[&str]) -> Said {
        run(eraft().args(arguments).env("ERAFT_CTRLERS", &self.addresses))
    }
}
