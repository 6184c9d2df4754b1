use super::*;
use crate::description::programs::Hosts;
use crate::description::values::{Lines, Words};
use crate::execution::request::Attachment;
use crate::execution::test::WORKER_VARIABLE;
use crate::rng::Rng;

const VALID: &str = r#"model = "list"
faults = ["net.*", "node.kill"]
fault_phase = "2s"
signals = ["SIGHUP"]

[[hosts]]
name = "server"
count = 3
command = "sh -c 'echo {{host}}'"
files."a.conf" = "port {{number}}"
check = ["true", "test -s a.conf"]
[clients]
command = ["sh"]
"#;

fn error(from: &str, to: &str) -> String {
    let text = VALID.replacen(from, to, 1);
    parse("t.toml", &text).err().map(|invalid| invalid.describe("t.toml", &text)).unwrap_or_default()
}

#[test]
#[ignore = "slower"]
fn invalid_file_is_reported_with_its_line_and_a_fix() {
    assert_eq!(error("", ""), "");
    for (from, to, line, fix) in [
        ("\"list\"", "\"lists\"", 1, "`cas-register`"),
        ("\"list\"", "\"list\"\nconsistency = \"serializable\"", 2, "`list-append`"),
        ("\"list\"", "\"list-append\"\nconsistency = \"serial\"", 2, "snapshot-isolation"),
        ("node.kill", "node.kil", 2, "use one of node.crash"),
        ("\"2s\"", "2", 3, "such as \"5s\""),
        ("\"2s\"", "\"0s\"", 3, "from 1 ms to one day"),
        ("fault_phase = \"2s\"", "disk_size = \"2 gigs\"", 3, "such as \"512MiB\""),
        ("SIGHUP", "SIGSTOP", 4, "`SIGUSR1`"),
        ("\"server\"", "\"Server\"", 6, "lower-case"),
        ("name = \"server\"", "", 6, "add `name"),
        ("count", "faults = []\ncount", 8, "move it above"),
        ("count", "cuont", 8, "`count`"),
        ("3", "0", 8, "1 to 64"),
        ("sh -c", "no-such-program -c", 9, "install it"),
        ("'echo", "echo", 9, "quote"),
        ("sh -c", "sh > log", 9, "sh -c"),
        ("{{number}}", "{{nunber}}", 10, "{{address}}"),
        ("a.conf", "../a.conf", 10, "without `..`"),
        ("\"true\"", "\"\"", 11, "give a shell command"),
        ("\"true\"", "1", 11, "a list of several commands"),
        ("check =", "check =\u{a0}", 11, "non-breaking space"),
        ("check = [\"true\", \"test -s a.conf\"]", "template = \"src\"", 11, "parallel_driver_"),
        ("\"server\"", "\"c1\"", 6, "reserved"),
        (
            "[clients]",
            "[[hosts]]\nname = 'server2'\ncheck = 'true'\n[clients]",
            12,
            "both have a host `server2`",
        ),
        ("[clients]", "[[hosts]]\nname = 'idle'\n[clients]", 12, "add `command`"),
        ("[clients]", "[clients]\ncheck = 'true'", 12, "only hosts have"),
        ("signals", "workload = 'echo'\nsignals", 4, "add protocol"),
        ("signals", "invocations = 0\nsignals", 4, "1 to 10000"),
        ("signals", "crash_points = 3\nsignals", 4, "add `workload`"),
        ("command = [\"sh\"]", "command = [\"sh\"]\ncopy = [\"missing.py\"]", 14, "relative to"),
        ("[clients]\ncommand = [\"sh\"]", "", 1, "add a [clients]"),
        ("count", "user = 'app'\ncount", 8, "needs an image"),
        ("count", "restart = 'always'\ncount", 8, "\"on-failure\""),
        ("count", "address = '10.1.0.1'\ncount", 8, "its own table"),
        ("count", "aliases = ['a b']\ncount", 8, "only letters"),
        ("count", "depends_on.db = 'started'\ncount", 8, "no hosts are named `db`"),
        ("count", "depends_on.server = 'healthy'\ncount", 8, "has a cycle"),
        ("count", "volumes = ['a:b']\nimage = 'x'\ncount", 8, "absolute path"),
        ("count", "volumes = ['a:/b:z']\nimage = 'x'\ncount", 8, "NAME:/path"),
        ("count", "tmpfs = ['/b']\nvolumes = ['/b']\nimage = 'x'\ncount", 8, "two volumes"),
        ("count", "mounts = ['/opt']\nimage = 'x'\ncount", 8, "use `volumes`"),
    ] {
        let error = error(from, to);
        assert!(error.starts_with(&format!("t.toml:{line}:")) && error.contains(fix), "{to}: {error}");
    }
}

#[test]
#[ignore = "slower"]
fn file_with_random_edits_is_rejected_or_usable() {
    let (mut rng, mut accepted) = (Rng::new(1, "edits"), 0);
    for _ in 0..2_000 {
        let at = rng.below(VALID.len() as u64) as usize;
        let edit = rng.pick(&["", "0", "-", "99999999999999999", "\"", "é", "{{", "\n", "\\u0000"]);
        let text = [&VALID[..at], edit, &VALID[at + 1..]].concat();
        match parse("t.toml", &text) {
            Ok(test) => {
                assert_eq!(
                    (test.config.validate(), test.case(1).plan.validate()),
                    (Ok(()), Ok(())),
                    "{text}"
                );
                accepted += 1;
            }
            Err(invalid) => assert!(invalid.describe("t.toml", &text).starts_with("t.toml:")),
        }
    }
    assert!((50..1_500).contains(&accepted), "{accepted}");
}

#[test]
#[ignore = "slower"]
fn written_file_has_the_same_description_and_no_defaults() {
    let test = test_file::parse(VALID).ok().unwrap();
    let text = test_file::write(&test).unwrap();
    assert_eq!(test_file::parse(&text).ok(), Some(test));
    assert!(!text.contains("false"), "{text}");
}

/// The reader gets a line from the writer. Only the writer has the variable and the mount from which that line comes.
fn two_hosts() -> Test {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
    let serve = format!(
        "exec 3<{file}; head -n 1 <&3 >line; perl -MIO::Socket::INET -e '$s = IO::Socket::INET->new(LocalPort => 80, Listen => 1); $s->accept->print($ENV{{WORD}}, `cat line`) while 1'"
    );
    let writer = Hosts {
        name: Some("writer".to_owned()),
        command: Some(Words(vec!["sh".to_owned(), "-c".to_owned(), serve])),
        env: [("WORD".to_owned(), "first:".to_owned())].into(),
        mounts: vec![file.into()],
        ..Hosts::default()
    };
    let fetch = "perl -MIO::Socket::INET -e 'print IO::Socket::INET->new(q(writer:80))->getline'";
    let checks = [format!("test ! -e {file} && test -z \"$WORD\""), format!("{fetch}; exit 1")];
    let reader =
        Hosts { name: Some("reader".to_owned()), check: Some(Lines(checks.into())), ..Hosts::default() };
    let test =
        ProgramTest { hosts: vec![writer, reader], faults: Some(Vec::new()), ..ProgramTest::default() };
    build("two hosts", &test).unwrap()
}

/// A worker needs a process with one thread, so it starts before the `main` of the test harness.
#[used]
#[unsafe(link_section = ".init_array")]
static WORKER: extern "C" fn() = {
    extern "C" fn serve() {
        if std::env::var_os(WORKER_VARIABLE).is_some() {
            std::process::exit(two_hosts().serve().map_or(1, |()| 0));
        }
    }
    serve
};

#[test]
#[ignore = "slower"]
fn description_runs_two_hosts_with_their_own_mounts_environment_and_commands() {
    let test = two_hosts();
    let message = test.execute(&test.case(0), &Attachment::None).unwrap().violation.unwrap().message;
    assert!(
        message.ends_with("on reader exited with status 1; its last output was: first:[package]"),
        "{message}"
    );
}
