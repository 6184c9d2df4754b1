//! Reports a tool or data set that a test needs and this machine lacks. The tests of other crates include this file too.

use std::io::Write as _;

/// Says that the calling test is skipped, or fails it if the space-separated list in `TEST_REQUIRES` has `name`.
pub fn skip(name: &str, fix: &str) {
    let required = std::env::var("TEST_REQUIRES").unwrap_or_default();
    assert!(!required.split(' ').any(|it| it == name), "{name} is required but missing; {fix}");
    let test = std::thread::current();
    let notice = format!("\nSKIPPED {}: {name} is missing; {fix}\n", test.name().unwrap_or_default());
    // The test harness would hide the output of `eprintln!`.
    let _ = std::io::stderr().write_all(notice.as_bytes());
}
