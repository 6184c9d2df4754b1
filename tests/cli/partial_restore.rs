//! Tests of `backup restore` for prefixes and missing keys, in the cluster that the backup was saved from.

use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::json;

use crate::http::call;
use crate::shell::{Shell, blocks};
use crate::support::{Said, Single, addresses, kill, run, run_with_input, wait_for};

/// A node whose commands run in a directory of their own.
struct Site {
    node: Single,
    home: tempfile::TempDir,
}

impl Site {
    fn start() -> Self {
        let home = tempfile::tempdir().unwrap();
        Self { node: Single::start(&home.path().join("data")), home }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.node.eraft(&line.split(' ').collect::<Vec<_>>());
        command.current_dir(&self.home);
        command
    }

    fn run(&self, line: &str) -> Said {
        run(&mut self.command(line))
    }

    fn succeed(&self, lines: &[&str]) {
        for line in lines {
            let said = self.run(line);
            assert_eq!(said.code, Some(0), "{line}: {said:?}");
        }
    }

    /// After the backup, the keys that end in 1 are deleted, and those that end in 2 change.
    fn after_mistake() -> Self {
        let site = Self::start();
        site.succeed(&["put a/1 old --ttl 1h", "put a/2 old", "put b/1 old", "put c/1 old", "put c/2 old"]);
        site.succeed(&[
            "backup save saved.eraft",
            "delete a/1",
            "delete b/1",
            "delete c/1",
            "put a/2 new",
            "put c/2 new",
        ]);
        site
    }

    fn field(&self, key: &str, name: &str) -> u64 {
        let reply = call(self.node.port, &format!("GET /v1/kv?prefix={key}&versions"), &[], "").json();
        reply["items"][0][name].as_u64().unwrap_or_else(|| panic!("no {name} in {reply}"))
    }
}

#[test]
#[ignore = "slow"]
fn restore_of_missing_keys_changes_no_other_key_and_no_version() {
    let site = Site::after_mistake();
    let restore = "backup restore saved.eraft --prefix a/ --prefix b/ --missing-only -o json";
    let version = site.field("a/2", "version");
    for (flags, keys, existing, contents) in [
        (" --dry-run", 2, 1, "a/2\tnew\nc/2\tnew\n"),
        ("", 2, 1, "a/1\told\na/2\tnew\nb/1\told\nc/2\tnew\n"),
        (" --into-existing", 0, 3, "a/1\told\na/2\tnew\nb/1\told\nc/2\tnew\n"),
    ] {
        let report = site.run(&format!("{restore}{flags}")).json();
        assert_eq!([&report["keys"], &report["existing_keys"]], [&json!(keys), &json!(existing)], "{flags}");
        site.run("scan").printed(contents);
    }
    assert!((1..=3_600_000).contains(&site.field("a/1", "ttl_ms")));
    assert_eq!(site.field("a/2", "version"), version);

    // Versions count microseconds, and only a restore into another cluster makes them jump.
    const DAY: u64 = 86_400_000_000;
    assert!((version..version + DAY).contains(&site.field("b/1", "version")));
    let other = Site::start();
    let saved = site.home.path().join("saved.eraft");
    other.succeed(&[&format!("backup restore {} --prefix b/ --missing-only", saved.display())]);
    assert!(other.field("b/1", "version") > version + 99 * DAY);
}

#[test]
#[ignore = "slow"]
fn restore_of_a_prefix_overwrites_only_its_keys_and_only_with_consent() {
    let site = Site::after_mistake();
    let restore = |flags: &str| site.run(&format!("backup restore saved.eraft {flags}"));
    restore("--prefix a/").failed(1, &["has keys with the prefix \"a/\"", "--missing-only"]);
    restore("--prefix= --into-existing").failed(2, &["--prefix is empty"]);
    restore("--prefix a/ --skip 1").failed(2, &["--skip cannot be combined"]);
    restore("--prefix zz --key-hex").failed(2, &["--prefix"]);
    assert!(restore("--prefix typo/").err.contains("has no key with the prefix \"typo/\""));
    let counted = restore("--prefix a/ --into-existing --dry-run");
    assert!(counted.text().starts_with("would restore 2 keys"), "{counted:?}");
    assert!(counted.text().ends_with("prefix \"a/\"; would overwrite 1 existing keys\n"), "{counted:?}");
    site.run("scan").printed("a/2\tnew\nc/2\tnew\n");

    assert_eq!(restore("--prefix 622f --key-hex").code, Some(0));
    assert_eq!(restore("--prefix a/ --into-existing").code, Some(0));
    site.run("scan").printed("a/1\told\na/2\told\nb/1\told\nc/2\tnew\n");
}

#[test]
#[ignore = "slow"]
fn restore_of_a_directory_refuses_if_only_an_earlier_backup_has_the_keys() {
    let site = Site::start();
    let save = || site.run("backup save backups -o json").json()["file"].as_str().unwrap().to_owned();
    site.succeed(&["put a/1 old", "put b/1 old", "backup save backups", "put b/2 old"]);
    let wanted = save();
    site.succeed(&["delete a/1", "backup save backups", "put b/3 old"]);
    let latest = save();
    let restore = |arguments: &str| site.run(&format!("backup restore --missing-only {arguments}"));
    restore("backups --prefix b/ --prefix a/").failed(1, &["no key with the prefix \"a/\"", &wanted]);
    for arguments in ["backups --prefix b/", "backups --prefix typo/", &format!("{latest} --prefix a/")] {
        assert_eq!(restore(arguments).code, Some(0), "{arguments}");
    }
    site.succeed(&["delete-prefix b/"]);
    let empty = save();
    restore("backups").failed(1, &["has no keys", &latest]);
    assert_eq!(restore(&empty).code, Some(0));
}

#[test]
#[ignore = "slow"]
fn interrupted_partial_restore_resumes_with_the_same_limits() {
    let site = Site::start();
    let keys: String = (0..20_000)
        .map(|key| format!("{}\n", json!({ "key": format!("-a b{key}"), "value": "v" })))
        .collect();
    assert_eq!(run_with_input(&mut site.command("import -"), keys.as_bytes()).code, Some(0));
    site.succeed(&["backup save saved.eraft"]);
    for mode in ["--missing-only", "--into-existing"] {
        site.succeed(&["delete-prefix -- -a"]);
        let mut command = site.command("backup restore saved.eraft");
        let restoring = command
            .args([mode, "--timeout", "9s", "--prefix=-a b", "--cluster-id=eraft"])
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // The restore runs in short slices, so that it cannot finish while a slow `scan` starts.
        let signal = |signal| kill(restoring.id(), signal);
        signal(libc::SIGSTOP);
        while site.run("scan --limit 1").out.is_empty() {
            signal(libc::SIGCONT);
            std::thread::sleep(Duration::from_millis(10));
            signal(libc::SIGSTOP);
        }
        signal(libc::SIGINT);
        signal(libc::SIGCONT);
        let stopped = restoring.wait_with_output().unwrap();
        let said = String::from_utf8(stopped.stderr).unwrap();
        assert_eq!(stopped.status.code(), Some(4), "{said}");
        assert!(
            said.ends_with(&format!("run: eraft backup restore saved.eraft {mode} --prefix='-a b' --timeout 9s --cluster-id=eraft\n")),
            "{said}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn procedure_for_keys_deleted_by_mistake_works_as_documented() {
    let site = Site::start();
    site.succeed(&["put orders/1 old", "put orders/2 old", "put users/1 old"]);
    let saved = site.run("backup save backups -o json").json();
    site.succeed(&["delete-prefix orders/", "put orders/2 new", "put users/1 new", "backup save backups"]);

    let mut steps = blocks("docs/operate/RECOVERY.md");
    steps.retain(|block| block.contains("/var/backups/eraft") || block.contains("$BACKUP"));
    let script = steps
        .concat()
        .replace("/var/backups/eraft/20260102T030405.678Z-increment.eraft", saved["file"].as_str().unwrap())
        .replace("/var/backups/eraft", "backups");
    let script = format!("export ERAFT_CLUSTER={}\n{script}\ntouch over\n", addresses(site.node.port, 1));
    let said = Shell::start(site.home.path(), &script).until_over(site.home.path(), Duration::from_secs(60));
    assert!(said.contains("would restore 1 keys") && said.contains("; kept 1 existing keys"), "{said}");
    site.run("scan").printed("orders/1\told\norders/2\tnew\nusers/1\tnew\n");
}

#[test]
#[ignore = "slow"]
fn restore_of_a_directory_ignores_earlier_keys_that_have_expired() {
    let site = Site::start();
    site.succeed(&["put config old", "put session old --ttl 5s", "backup save backups"]);
    wait_for("the key expires", || (site.run("get session").code != Some(0)).then_some(()));
    // A backup's deadline is later than the cluster's by the time that its first reply has taken.
    std::thread::sleep(Duration::from_secs(1));
    site.succeed(&["backup save backups"]);
    let restore = "backup restore backups --missing-only --prefix config --prefix session";
    site.succeed(&[restore]);
    site.run(&format!("{restore} --restart-ttl")).failed(1, &["but an earlier one does"]);
}
