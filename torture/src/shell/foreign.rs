//! Finds the nodes of a local cluster that the user started, for example with `eraft up`, and named on the
//! command line. These nodes can only be signaled and queried.
//!
//! A process matches only if it belongs to the same user, has exactly the given addresses or data directory,
//! and its whole group is on loopback.
//!
//! Processes are held by pidfd, so a signal can never reach another process that reused the PID.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use procfs::process::{Process, all_processes};
use rustix::process::{Pid, PidfdFlags, Signal, geteuid, pidfd_open, pidfd_send_signal};

/// Selects the nodes to find.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    /// Matches nodes whose group has exactly these addresses.
    pub addresses: Vec<SocketAddr>,
    /// Matches nodes that were started with this data directory.
    pub data: Option<PathBuf>,
}

impl Wanted {
    /// Whether the addresses that were named are those of the node's group.
    fn has_group_of(&self, seat: &Seat) -> bool {
        let named: BTreeSet<&SocketAddr> = self.addresses.iter().collect();
        let group: BTreeSet<&SocketAddr> = seat.group.values().collect();
        named == group
    }
}

/// What a node's command line says of it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Seat {
    name: String,
    address: SocketAddr,
    /// The addresses of its group, by the ids of the nodes.
    group: BTreeMap<u64, SocketAddr>,
    db: PathBuf,
}

/// A node started by the user rather than by this tool.
#[derive(Debug)]
pub struct Foreign {
    /// Its name: `n1`, `s1`, `g100n1`.
    pub name: String,
    /// The node's address.
    pub address: SocketAddr,
    /// The command line that restarts the node.
    pub command: String,
    process: OwnedFd,
}

impl Foreign {
    /// Sends a signal. Returns false if the process has exited.
    pub fn signal(&self, signal: Signal) -> bool {
        pidfd_send_signal(&self.process, signal).is_ok()
    }
}

/// The place of a node, if these are the words of `eraft serve` for one.
fn seat(words: &[String]) -> Option<Seat> {
    let flag = |name: &str| {
        let at = words.iter().position(|word| word == name)?;
        words.get(at + 1).cloned()
    };
    let program = Path::new(words.first()?).file_name()?.to_string_lossy();
    let is_node = program.starts_with("eraft") && words.get(1)? == "serve";
    let id: u64 = flag("--id").filter(|_| is_node)?.parse().ok()?;
    let cluster = flag("--cluster")?;
    let members = (1..).zip(cluster.split(',')).map(|(place, part)| match part.split_once('=') {
        Some((number, address)) => Some((number.parse::<u64>().ok()?, address.parse::<SocketAddr>().ok()?)),
        None => Some((place, part.parse::<SocketAddr>().ok()?)),
    });
    let group: BTreeMap<u64, SocketAddr> = members.collect::<Option<_>>()?;
    let name = match words.get(2)?.as_str() {
        "kv" => format!("n{id}"),
        "ctrler" => format!("s{id}"),
        _ => format!("g{}n{id}", flag("--gid")?),
    };
    Some(Seat { name, address: *group.get(&id)?, group, db: flag("--db")?.into() })
}

/// The command line of a process of the same user.
fn command_line(pid: i32) -> Option<Vec<String>> {
    let process = Process::new(pid).ok()?;
    if process.uid().ok()? != geteuid().as_raw() {
        return None;
    }
    process.cmdline().ok()
}

/// Finds the nodes that match `wanted`, sorted by name.
pub fn find(wanted: &Wanted) -> std::io::Result<Vec<Foreign>> {
    let same = |db: &Path, pid: i32| {
        let folder = Process::new(pid).and_then(|process| process.cwd()).unwrap_or_default();
        let data = wanted.data.as_ref().and_then(|data| data.canonicalize().ok());
        data.is_some() && folder.join(db).canonicalize().ok() == data
    };
    let mut found = Vec::new();
    for Process { pid, .. } in all_processes().map_err(std::io::Error::other)?.flatten() {
        let is_meant = |seat: &Seat| {
            let is_local = seat.group.values().all(|address| address.ip().is_loopback());
            is_local && (wanted.has_group_of(seat) || same(&seat.db, pid))
        };
        let Some(words) = command_line(pid).filter(|words| seat(words).is_some_and(|seat| is_meant(&seat)))
        else {
            continue;
        };
        let Some(process) = Pid::from_raw(pid).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok())
        else {
            continue;
        };
        // The number may have gone to another process before it was held.
        let Some(seat) = seat(&words).filter(|_| command_line(pid).as_ref() == Some(&words)) else {
            continue;
        };
        found.push(Foreign { name: seat.name, address: seat.address, command: words.join(" "), process });
    }
    found.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_meant_only_if_all_its_addresses_are_named() {
        let line = "eraft serve kv --id 2 --cluster 127.0.0.1:71,127.0.0.1:72 --db data";
        let seat = seat(&line.split(' ').map(str::to_owned).collect::<Vec<_>>()).unwrap();
        let is_meant = |ports: &[u16]| {
            let addresses = ports.iter().map(|port| SocketAddr::from(([127, 0, 0, 1], *port))).collect();
            Wanted { addresses, data: None }.has_group_of(&seat)
        };
        assert!(is_meant(&[72, 71]));
        assert!(!is_meant(&[72]) && !is_meant(&[71, 72, 73]) && !is_meant(&[]));
    }

    #[test]
    fn a_node_is_known_by_its_command_line_and_others_are_none() {
        let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let told = |text: &str| seat(&words(text)).map(|seat| (seat.name, seat.address.port()));
        let list = "--cluster 127.0.0.1:71,127.0.0.1:72 --db data";
        assert_eq!(told(&format!("/bin/eraft serve kv --id 2 {list}")), Some(("n2".to_owned(), 72)));
        assert_eq!(
            told(&format!("eraft serve shard --gid 100 --id 1 {list}")),
            Some(("g100n1".to_owned(), 71))
        );
        let numbered = "eraft serve ctrler --id 4 --cluster 1=127.0.0.1:71,4=127.0.0.1:74 --db data";
        assert_eq!(told(numbered), Some(("s4".to_owned(), 74)));
        for other in [&format!("vim serve kv --id 2 {list}"), "eraft up --data data", "eraft serve kv --id 3"]
        {
            assert_eq!(told(other), None, "{other}");
        }
    }
}
