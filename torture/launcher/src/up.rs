//! Runs a whole cluster with `eraft up`.

use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tempfile::NamedTempFile;

use crate::Process;

const LOOK_EVERY: Duration = Duration::from_millis(10);

/// A running `eraft up`. It shuts down gracefully when it is dropped, so that its ports and its data are free afterwards.
#[derive(Debug)]
pub struct Up {
    process: Process,
    log: NamedTempFile,
    /// The JSON object with which it has announced its nodes.
    pub ready: String,
}

impl Up {
    /// Runs `eraft up` with further `options`, and waits until the cluster is ready. The error of one that exits has its output.
    pub fn start(mut eraft: Command, options: &[&str], first_port: u16, data: &Path) -> io::Result<Self> {
        eraft
            .args(["up", "-o", "json", "--port-base", &first_port.to_string(), "--data"])
            .arg(data)
            .args(options);
        let log = NamedTempFile::new()?;
        let mut process = Process::start(eraft, log.path())?;
        loop {
            // The status is read first: once the process has exited, the log is complete.
            let ended = process.ended();
            let output = Process::output(log.path());
            if let Some(ready) =
                output.split_inclusive('\n').find(|line| line.starts_with('{') && line.ends_with("}\n"))
            {
                return Ok(Self { process, log, ready: ready.to_owned() });
            }
            if let Some(status) = ended {
                return Err(io::Error::other(format!("`eraft up` exited with {status}: {output}")));
            }
            std::thread::sleep(LOOK_EVERY);
        }
    }

    /// The ID of the process, which is the parent of the nodes.
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Shuts the cluster down, and waits for that.
    pub fn stop(&mut self) {
        self.process.terminate();
        // An error means that the process has already exited.
        let _ = self.process.wait();
    }
}

impl Drop for Up {
    fn drop(&mut self) {
        self.stop();
        if std::thread::panicking() {
            eprintln!("the output of `eraft up`:\n{}", Process::output(self.log.path()));
        }
    }
}
