//! Stand-ins for programs, for the unit tests of `eraft-sim` and `eraft-torture`.

use std::path::Path;

/// Writes an executable script in a child process. If this process opened the file for writing, a concurrent test could
/// fork and keep it open, and executing it would fail with `ETXTBSY`.
pub(super) fn write_script(path: &Path, text: &str) {
    let mut shell = std::process::Command::new("/bin/sh");
    shell.args(["-c", r#"printf %s "$1" >"$0" && chmod 700 "$0""#]).arg(path).arg(text);
    assert!(shell.status().unwrap().success());
}
