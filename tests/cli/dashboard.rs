//! Tests of the dashboard with a real cluster, and with a real browser if there is one.

use serde_json::{Value, json};

use crate::common::wait_for;
use crate::page::Page;
use crate::support::{Server, addresses, eraft, free_ports, http, kill, run};

/// A cluster of a controller and two groups of one node each, and its dashboard.
struct Shown {
    _home: tempfile::TempDir,
    _cluster: Server,
    _dashboard: Server,
    /// The processes of the nodes.
    nodes: Value,
    ctrlers: String,
    port: u16,
}

impl Shown {
    fn start(flags: &[&str]) -> Self {
        let (home, port) = (tempfile::tempdir().unwrap(), free_ports(3));
        let mut up = eraft();
        up.args(["up", "--nodes", "1", "--port-base", &port.to_string(), "-o", "json", "--data"])
            .arg(home.path());
        let (cluster, ready) = Server::start(&mut up);
        let mut dashboard = eraft();
        dashboard.args(["dashboard", "--listen", "127.0.0.1:0", "-o", "json"]).args(flags);
        let ctrlers = addresses(port, 1);
        let (dashboard, line) = Server::start(dashboard.args(["--ctrlers", &ctrlers]));
        let [ready, at] = [&ready, &line].map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        let port = at["url"].as_str().unwrap().trim_end_matches('/').rsplit(':').next().unwrap();
        let (nodes, port) = (ready["nodes"].clone(), port.parse().unwrap());
        Self { _home: home, _cluster: cluster, _dashboard: dashboard, nodes, ctrlers, port }
    }

    fn state(&self) -> Value {
        let (code, state) = http(self.port, "GET /state", &["Host: localhost"], "");
        assert_eq!(code, 200);
        serde_json::from_str(&state).expect("JSON")
    }

    /// The page in a window of this width; `None` if there is no browser here.
    fn browse(&self, width: u64) -> Option<Page> {
        Page::open(&format!("http://127.0.0.1:{}/", self.port), width)
    }

    /// Waits until the page gets what `is_there` looks for.
    fn wait(&self, what: &str, is_there: impl Fn(&Value) -> bool) {
        wait_for(what, || is_there(&self.state()).then_some(()));
    }
}

/// Whether `text` is on the page, or in its labels for screen readers.
fn shows(page: &mut Page, text: &str) -> Option<()> {
    let page = page.says("document.querySelector('main')?.outerHTML");
    page.as_str().is_some_and(|page| page.contains(text)).then_some(())
}

#[test]
#[ignore = "slow"]
fn the_page_shows_a_cluster_and_what_is_wrong_with_it() {
    let shown = Shown::start(&[]);
    shown.wait("all shards are served", |state| {
        let shards = state["shards"].as_array();
        shards.is_some_and(|all| all.len() == 10 && all.iter().all(|shard| shard["state"] == "Serving"))
    });
    run(eraft().args(["put", "a", "1", "--ctrlers", &shown.ctrlers])).printed("OK\n");
    shown.wait("the request is counted", |state| {
        state["shards"].as_array().unwrap().iter().any(|shard| shard["requests"] == 1)
    });
    let mut page = shown.browse(1280);
    if let Some(page) = &mut page {
        for text in ["of 3 nodes online", "● leader", "group 101", "Shard 9, ", "group 100 joined"] {
            wait_for(text, || shows(page, text));
        }
        assert!(
            ["is offline", "is not responding"].iter().all(|text| shows(page, text).is_none())
                && shows(page, "data-move").is_none()
        );
    }
    let of_group = |node: &&Value| node["group"] == 101;
    let node = shown.nodes.as_array().unwrap().iter().find(of_group).expect("a node of group 101");
    kill(node["pid"].as_u64().unwrap() as u32, libc::SIGKILL);
    shown.wait("the group is missed", |state| state["verdict"] == "critical");
    if let Some(page) = &mut page {
        // It is the same page: it follows by itself.
        for text in ["group 101 has no quorum", "eraft serve shard --gid 101", "its group is not responding"]
        {
            wait_for(text, || shows(page, text));
        }
    }
}

#[test]
#[ignore = "slow"]
fn the_page_fits_a_phone_and_is_used_by_keyboard_and_in_the_dark() {
    let shown = Shown::start(&["--allow-changes"]);
    shown.wait("all shards are served", |state| {
        state["shards"].as_array().is_some_and(|all| all.iter().all(|shard| shard["state"] == "Serving"))
    });
    let Some(mut page) = shown.browse(390) else { return };
    wait_for("the shards", || shows(&mut page, "Shard 9, "));
    assert_eq!(page.says("document.documentElement.scrollWidth"), 390, "nobody has to scroll sideways");

    let focus = "document.activeElement.dataset.shard ?? document.activeElement.textContent";
    wait_for("the Tab key comes to the shards", || {
        page.press("Tab");
        (page.says(focus) == "0").then_some(())
    });
    page.press("ArrowRight");
    assert_eq!(page.says(focus), "1");
    page.press("Enter");
    let details = page.says("document.querySelector('.chosen strong').textContent");
    assert_eq!(details, "Shard 1");
    for _ in 0..2 {
        page.press("Tab"); // the groups that it can go to, and the button
    }
    assert_eq!(page.says(focus), "Move …");
    page.press("Enter");
    let question = "document.getElementById('ask').open && document.getElementById('question').textContent";
    assert!(page.says(question).as_str().is_some_and(|text| text.starts_with("Move shard 1 from group")));
    page.press("Escape");
    assert_eq!((page.says(question), &shown.state()["shards"][1]["pinned"]), (json!(false), &json!(false)));

    let ground = "getComputedStyle(document.body).backgroundColor";
    let light = page.says(ground);
    page.darken();
    assert_ne!(page.says(ground), light);

    // The group that a shard comes from stands still.
    let state = shown.state();
    let [from, to] = [0, 9].map(|shard| &state["shards"][shard]["group"]);
    let node = shown.nodes.as_array().unwrap().iter().find(|node| node["group"] == *from).expect("its node");
    kill(node["pid"].as_u64().unwrap() as u32, libc::SIGSTOP);
    let moved = run(eraft().args(["move", "0", &to.to_string(), "--ctrlers", &shown.ctrlers]));
    assert_eq!(moved.code, Some(0), "{moved:?}");
    wait_for("the shard that does not arrive", || {
        shows(&mut page, &format!("migrating from group {from}, unavailable"))
    });
    assert_eq!(page.says("document.documentElement.scrollWidth"), 390);
    kill(node["pid"].as_u64().unwrap() as u32, libc::SIGCONT);
}

#[test]
#[ignore = "slow"]
fn where_it_cannot_listen_is_told() {
    let listen = |at: &str| run(eraft().args(["dashboard", "--cluster", "127.0.0.1:1", "--listen", at]));
    listen("8080").failed(2, &["--listen 8080", "127.0.0.1:8080"]);
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken_at = taken.local_addr().unwrap().to_string();
    listen(&taken_at).failed(3, &[&taken_at, "in use"]);
}

#[test]
#[ignore = "slow"]
fn only_the_page_itself_changes_the_cluster_and_only_if_it_may() {
    let shown = Shown::start(&["--allow-changes"]);
    shown.wait("shard 0 has a group", |state| state["shards"][0]["state"] == "Serving");
    let host = format!("Host: 127.0.0.1:{}", shown.port);
    let (_, page) = http(shown.port, "GET /", &[&host], "");
    let token =
        page.split("name=\"token\" content=\"").nth(1).and_then(|rest| rest.split('"').next()).unwrap();
    let (token, origin) =
        (format!("x-eraft-token: {token}"), format!("Origin: http://127.0.0.1:{}", shown.port));
    let to = if shown.state()["shards"][0]["group"] == 100 { 101 } else { 100 };
    let body = json!({ "move": { "shard": 0, "group": to } }).to_string();
    let ask = |headers: &[&str]| http(shown.port, "POST /change", headers, &body);
    assert_eq!(ask(&[&host, &origin]).0, 403, "no token");
    assert_eq!(ask(&[&host, &token, "Origin: http://evil.example"]).0, 403, "from another page");
    assert_eq!(
        ask(&["Host: evil.example", &token, "Origin: http://evil.example"]).0,
        403,
        "under another name"
    );
    assert_eq!(http(shown.port, "GET /state", &["Host: evil.example"], "").0, 403);
    assert_eq!(shown.state()["shards"][0]["pinned"], false, "nothing was done");

    let (code, said) = ask(&[&host, &token, &origin]);
    assert!(code == 200 && said.starts_with("shard 0 is moving to group"), "{code} {said}");
    shown.wait("the shard moves", |state| {
        let shard = &state["shards"][0];
        shard["group"] == to && shard["state"] == "Serving" && shard["pinned"] == true
    });
    let other = json!({ "move": { "shard": 1, "group": to } }).to_string();
    let (code, said) = http(shown.port, "POST /change", &[&host, &token, &origin], &other);
    assert!(code == 200 && said.starts_with("shard 1 is moving to group"), "a second one: {code} {said}");
    let lead = json!({ "lead": { "group": to, "node": 1 } }).to_string();
    let (code, said) = http(shown.port, "POST /change", &[&host, &token, &origin], &lead);
    assert_eq!((code, &said[..]), (200, "n1 is already the leader"));
    let drain = json!({ "drain": { "group": to, "node": 1, "end": true } }).to_string();
    let (code, said) = http(shown.port, "POST /change", &[&host, &token, &origin], &drain);
    assert_eq!((code, &said[..]), (200, "n1 is in service"));
    let (code, _) = http(shown.port, "POST /change", &[&host, &token, &origin], "{\"stop\":{}}");
    assert_eq!(code, 400);
}
