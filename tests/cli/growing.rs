//! Runs the three ways to grow from the page about operations as they stand there, on one machine: each host of the page
//! is a port and a directory here.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use crate::shell::{Shell, blocks};
use crate::support::{eraft, free_ports, run};

/// The port and the directory that all nodes of the page have.
const PORT: &str = ":5001";
const DIRECTORY: &str = "/var/lib/eraft";
/// The comments that say where a node runs, and which one to stop.
const ON: &str = "# on ";
const STOP: &str = "# then stop the node on ";
/// The most time for all commands.
const WITHIN: Duration = Duration::from_secs(60);

/// Returns the hosts of the page, each with an address on this machine.
fn hosts(script: &str) -> BTreeMap<String, String> {
    let is_name = |c: char| c.is_ascii_alphanumeric();
    let names = script.match_indices(PORT).map(|(at, _)| {
        let before = &script[..at];
        let from = before.rfind(|c: char| !is_name(c)).map_or(0, |at| at + 1);
        before[from..].to_owned()
    });
    let mut hosts: BTreeMap<String, String> = names.map(|name| (name, String::new())).collect();
    let first = free_ports(u16::try_from(hosts.len()).expect("a few"));
    for (address, port) in hosts.values_mut().zip(first..) {
        *address = format!("127.0.0.1:{port}");
    }
    hosts
}

/// Returns the commands of the page for this machine: nodes run in the background, each with a directory of its own.
fn on_one_machine(script: &str, hosts: &BTreeMap<String, String>) -> String {
    let mut translated = String::new();
    for line in script.lines() {
        let (command, comment) = line.split_at(line.find('#').unwrap_or(line.len()));
        let mut command = command.trim_end().to_owned();
        for (host, address) in hosts {
            command = command.replace(&format!("{host}{PORT}"), address);
        }
        let _ = match (comment.strip_prefix(ON), comment.strip_prefix(STOP)) {
            (Some(host), _) => {
                writeln!(translated, "{} & {host}=$!", command.replace(DIRECTORY, &format!("./{host}")))
            }
            (_, Some(host)) => writeln!(translated, "{command}\nkill ${host}\nwait ${host}"),
            _ => writeln!(translated, "{command}"),
        };
    }
    translated
}

#[test]
#[ignore = "slow"]
fn the_three_ways_to_grow_work_as_the_page_says() {
    let ways: Vec<String> = blocks("docs/operate/OPERATIONS.md")
        .into_iter()
        .filter(|block| block.contains("eraft serve kv --join"))
        .collect();
    assert_eq!(ways.len(), 3, "from one to three, from three to five, from old machines to new ones");
    let page = ways.concat();
    let hosts = hosts(&page);
    assert_eq!(hosts.len(), 8, "five machines and three new ones: {hosts:?}");
    let mut script = String::new();
    for (way, number) in ways.iter().zip(1..) {
        script += &on_one_machine(way, &hosts);
        let _ = writeln!(script, "eraft append grown {number}");
    }
    script += "eraft member list\necho $ERAFT_CLUSTER > cluster\nmv cluster over\nwait\n";
    let home = tempfile::tempdir().unwrap();
    let mut shell = Shell::start(home.path(), &script);
    let said = shell.until_over(home.path(), WITHIN);
    for step in [
        "OK: n2 is a voter; the voters are n1, n2\n",
        "OK: n3 is a voter; the voters are n1, n2, n3\n",
        "OK: n5 is a voter; the voters are n1, n2, n3, n4, n5\n",
        "OK: n6 has replaced n1; the voters are n2, n3, n4, n5, n6\n",
        "OK: n8 has replaced n3; the voters are n4, n5, n6, n7, n8\n",
    ] {
        assert!(said.contains(step), "{step:?} is missing in {said}");
    }
    let cluster = std::fs::read_to_string(home.path().join("over")).unwrap();
    run(eraft().args(["get", "grown", "--cluster", cluster.trim()])).printed("123");
}
