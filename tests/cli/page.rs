//! A page in Chromium that tests look at and use as people do, over the browser's DevTools protocol: messages of JSON, each with a
//! zero byte behind it.

#[allow(dead_code, reason = "it also opens files")]
#[path = "../../checker/tests/common/browser.rs"]
mod browser;

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use serde_json::{Value, json};

/// The keys that tests press, with the numbers by which the browser knows them, and what they type.
const KEYS: [(&str, u64, &str); 4] =
    [("Tab", 9, ""), ("Enter", 13, "\r"), ("Escape", 27, ""), ("ArrowRight", 39, "")];

pub struct Page {
    browser: Child,
    to: ChildStdin,
    from: BufReader<ChildStdout>,
    asked: u64,
    /// The name under which the browser knows the page, once it is open.
    session: Option<String>,
    _profile: tempfile::TempDir,
}

impl Drop for Page {
    fn drop(&mut self) {
        let _ = self.browser.kill();
        let _ = self.browser.wait();
    }
}

impl Page {
    /// Opens `url` in a window of this width. Returns `None` if there is no browser here.
    pub fn open(url: &str, width: u64) -> Option<Self> {
        let (program, profile) = (browser::browser()?, tempfile::tempdir().unwrap());
        let mut shell = Command::new("sh");
        // The browser reads from the descriptor 3 and writes to 4.
        shell.args(["-c", r#"exec "$0" "$@" 3<&0 4>&1 </dev/null >/dev/null"#]).arg(program);
        shell.args(["--remote-debugging-pipe", "--headless", "--disable-gpu", "--disable-quic"]);
        shell.args(["--disable-background-networking", "--disable-component-update", "--disable-sync"]);
        // SAFETY: geteuid has no preconditions.
        if unsafe { libc::geteuid() } == 0 {
            shell.arg("--no-sandbox"); // it refuses to run as root otherwise
        }
        shell.arg("--no-first-run").arg(format!("--user-data-dir={}", profile.path().display()));
        shell.arg("about:blank").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        #[cfg(target_os = "linux")]
        eraft_launcher::dies_with_us(&mut shell);
        let mut browser = shell.spawn().expect("a shell");
        let to = browser.stdin.take().expect("piped");
        let from = BufReader::new(browser.stdout.take().expect("piped"));
        let mut page = Self { browser, to, from, asked: 0, session: None, _profile: profile };

        let there = page.ask("Target.getTargets", json!({}));
        let mut there = there["targetInfos"].as_array().expect("a list").iter();
        let blank = &there.find(|target| target["type"] == "page").expect("the blank page")["targetId"];
        let attached = page.ask("Target.attachToTarget", json!({ "targetId": blank, "flatten": true }));
        page.session = attached["sessionId"].as_str().map(str::to_owned);
        let size = json!({ "width": width, "height": 844, "deviceScaleFactor": 1, "mobile": width < 600 });
        page.ask("Emulation.setDeviceMetricsOverride", size);
        page.ask("Page.navigate", json!({ "url": url }));
        Some(page)
    }

    fn ask(&mut self, method: &str, params: Value) -> Value {
        self.asked += 1;
        let mut message = json!({ "id": self.asked, "method": method, "params": params });
        if let Some(session) = &self.session {
            message["sessionId"] = json!(session);
        }
        self.to.write_all(format!("{message}\0").as_bytes()).expect("the browser runs");
        loop {
            let mut answer = Vec::new();
            self.from.read_until(0, &mut answer).expect("the browser runs");
            answer.pop();
            let answer: Value = serde_json::from_slice(&answer).expect("an answer of the browser");
            // Events come between.
            if answer["id"] == self.asked {
                assert!(answer["error"].is_null(), "{method}: {answer}");
                return answer["result"].clone();
            }
        }
    }

    /// Returns what a JavaScript expression says about the page.
    pub fn says(&mut self, expression: &str) -> Value {
        let said = self.ask("Runtime.evaluate", json!({ "expression": expression, "returnByValue": true }));
        assert!(said["exceptionDetails"].is_null(), "{expression}: {said}");
        said["result"]["value"].clone()
    }

    pub fn press(&mut self, key: &str) {
        let (_, number, text) = KEYS.iter().find(|(name, ..)| *name == key).expect("a known key");
        let mut event =
            json!({ "type": "keyDown", "key": key, "code": key, "windowsVirtualKeyCode": number });
        if !text.is_empty() {
            event["text"] = json!(text);
        }
        self.ask("Input.dispatchKeyEvent", event.clone());
        event["type"] = json!("keyUp");
        self.ask("Input.dispatchKeyEvent", event);
    }

    /// As at a machine whose owner likes it dark.
    pub fn darken(&mut self) {
        let dark = json!({ "features": [{ "name": "prefers-color-scheme", "value": "dark" }] });
        self.ask("Emulation.setEmulatedMedia", dark);
    }
}
