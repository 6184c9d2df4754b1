//! Finds the external programs that tests run. A test whose tool is missing reports a skip, unless the space-separated
//! list in `TEST_REQUIRES` names the tool.

use std::ffi::OsString;
use std::process::Command;

use eraft_launcher::without_settings;

/// Returns a command that connects to loopback addresses directly, even if the environment names a proxy.
pub fn tool(program: impl Into<OsString>) -> Command {
    let mut command = without_settings(Command::new(program.into()));
    command.env("no_proxy", "127.0.0.1").env("NO_PROXY", "127.0.0.1");
    command
}

/// Returns the interpreter in `TEST_PYTHON`, or `python3`. It writes no bytecode into the source tree.
pub fn python() -> Command {
    let mut command = tool(std::env::var_os("TEST_PYTHON").unwrap_or_else(|| "python3".into()));
    command.arg("-B");
    command
}

/// Returns the `go` command, which needs no C compiler and downloads nothing.
pub fn go() -> Command {
    let mut command = tool("go");
    command.env("CGO_ENABLED", "0").env("GOPROXY", "off").env("GOFLAGS", "-buildvcs=false");
    command
}

/// Returns whether all `tools` are installed. `python3:MODULE` stands for a Python module.
pub fn installed(tools: &[&str]) -> bool {
    let mut all = true;
    for name in tools {
        let found = match name.strip_prefix("python3:") {
            Some(module) => {
                let find = format!("import importlib.util as u, sys; sys.exit(not u.find_spec('{module}'))");
                python().args(["-c", &find]).output().is_ok_and(|output| output.status.success())
            }
            None => tool(name).arg("-h").output().is_ok(),
        };
        if !found {
            crate::missing::skip(name, "install it");
            all = false;
        }
    }
    all
}
