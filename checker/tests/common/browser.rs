//! Loads pages in a real browser.
//!
//! Without Chrome or Chromium, each test prints a notice and passes. Set `ERAFT_CHROMIUM` to a binary that is not in `PATH`, or
//! to `required` to make a missing browser a failure.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Returns the browser's path, or prints a notice and returns `None`.
pub fn browser() -> Option<PathBuf> {
    let named = std::env::var_os("ERAFT_CHROMIUM");
    if let Some(named) = named.as_ref().filter(|named| *named != "required") {
        return Some(named.into());
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = find_in(&path);
    if found.is_none() {
        crate::missing::skip("chromium", "install it, or name a browser in ERAFT_CHROMIUM");
        assert!(named.is_none(), "ERAFT_CHROMIUM=required, and there is none");
    }
    found
}

/// Returns the preferred browser in the directories of `path`. Chrome comes first, because on GitHub's Ubuntu 24.04 image
/// Chromium cannot start its sandbox for an ordinary user.
pub fn find_in(path: &std::ffi::OsStr) -> Option<PathBuf> {
    let names = ["google-chrome", "chromium", "chromium-browser"];
    let files = |name| std::env::split_paths(path).map(move |folder| folder.join(name));
    names.into_iter().flat_map(files).find(|file| file.is_file())
}

/// Returns the DOM after the page's script has run. A console error fails the test.
pub fn document(browser: &Path, page: &Path, hash: &str) -> String {
    document_with(browser, page, hash, &[])
}

/// Like the function above, with additional browser options.
pub fn document_with(browser: &Path, page: &Path, hash: &str, options: &[&str]) -> String {
    let directory = tempfile::tempdir().unwrap();
    let (output, console) = (directory.path().join("dom"), directory.path().join("console"));
    // Chromium refuses to run as root with its sandbox.
    let is_root = std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0);
    let window = ["--window-size=1400,900"];
    let mut child = Command::new(browser)
        .args(["--headless", "--disable-gpu", "--disable-quic", "--no-first-run"])
        .args(is_root.then_some("--no-sandbox"))
        .args(["--disable-background-networking", "--disable-component-update", "--disable-sync"])
        .arg(format!("--user-data-dir={}", directory.path().join("profile").display()))
        .args(window.iter().chain(options))
        .args(["--virtual-time-budget=20000", "--enable-logging=stderr", "--dump-dom"])
        .arg(format!("file://{}{hash}", page.display()))
        .stdin(Stdio::null())
        .stdout(std::fs::File::create(&output).unwrap())
        .stderr(std::fs::File::create(&console).unwrap())
        .spawn()
        .unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while child.try_wait().unwrap().is_none() {
        if Instant::now() > deadline {
            child.kill().unwrap();
            child.wait().unwrap();
            panic!("the browser did not come to an end: {}", std::fs::read_to_string(&console).unwrap());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    let console = std::fs::read_to_string(console).unwrap();
    let errors: Vec<&str> = console.lines().filter(|line| line.contains("CONSOLE")).collect();
    assert!(errors.is_empty(), "on the console: {errors:#?}");
    std::fs::read_to_string(output).unwrap()
}
