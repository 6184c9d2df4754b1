//! The contents of `/proc` that change. `hosts` installs those that do not.
//!
//! Real figures, such as the size of a process, would differ between runs, so those are constants.

use std::fmt::Write as _;

use super::Processes;
use super::system::MEMORY_BYTES;
use crate::kernel::abi::{PAGE, SECOND};
use crate::kernel::files::{Generated, Inode, Kind};
use crate::kernel::native::mirror;
use crate::kernel::signals::SIGNALS;
use crate::kernel::waiting::INIT;

const VIRTUAL_BYTES: usize = 256 << 20;
const RESIDENT_BYTES: usize = 32 << 20;
/// The value of `AT_CLKTCK`.
const TICK: u64 = SECOND / 100;
const TASK_FILES: &str = "auxv cgroup cmdline comm coredump_filter environ io limits maps mountinfo mounts oom_score_adj stat statm status";
const LIMITS: [(&str, &str); 16] = [
    ("cpu time", "seconds"),
    ("file size", "bytes"),
    ("data size", "bytes"),
    ("stack size", "bytes"),
    ("core file size", "bytes"),
    ("resident set", "bytes"),
    ("processes", "processes"),
    ("open files", "files"),
    ("locked memory", "bytes"),
    ("address space", "bytes"),
    ("file locks", "locks"),
    ("pending signals", "signals"),
    ("msgqueue size", "bytes"),
    ("nice priority", ""),
    ("realtime priority", ""),
    ("realtime timeout", "us"),
];

fn entries(names: &str, kind: &Kind) -> Vec<(String, Kind)> {
    names.split(' ').map(|name| (name.to_owned(), kind.clone())).collect()
}

fn numbered(numbers: impl Iterator<Item = usize>, kind: &Kind) -> Vec<(String, Kind)> {
    numbers.map(|number| (number.to_string(), kind.clone())).collect()
}

impl Processes {
    /// Handles a [`Stop::Stale`](crate::kernel::abi::Stop::Stale).
    pub fn generate(&mut self, inode: Inode) {
        let path = String::from_utf8_lossy(&self.path_of((self.host(), inode))).into_owned();
        let state = self.describe_path(&path.split('/').skip(2).collect::<Vec<_>>());
        self.fill_generated(inode, state);
    }

    fn describe_path(&mut self, path: &[&str]) -> Option<Generated> {
        let (host, link, own) = (self.host(), Kind::Link(Vec::new()), self.own_id());
        let (uptime, programs) = (self.time(host, false), &self.populations[host].programs);
        let text = match path {
            [] => {
                let ids = programs.iter().map(|it| self.process(*it).id);
                let processes = numbered(
                    self.has_implicit_init().then_some(INIT).into_iter().chain(ids),
                    &Kind::Directory,
                );
                let others = [
                    entries("self thread-self mounts", &link),
                    entries("loadavg stat uptime", &Kind::Regular),
                    if self.setups[host].has_own_root {
                        entries("net", &Kind::Directory)
                    } else {
                        Vec::new()
                    },
                ];
                return Some(Generated::Directory([processes, others.concat()].concat()));
            }
            ["self"] => return Some(Generated::Link(own.to_string().into())),
            ["thread-self"] => {
                return Some(Generated::Link(format!("{own}/task/{}", self.own_thread().id).into()));
            }
            ["mounts"] => return Some(Generated::Link("self/mounts".into())),
            ["sys", "kernel", "random", "uuid"] => super::hosts::uuid([[0; 8]; 2].map(|mut bytes| {
                crate::ambient::fill(&mut bytes);
                u64::from_ne_bytes(bytes)
            })),
            ["net"] if self.container(host).is_some() => {
                return Some(Generated::Directory(entries("dev route tcp tcp6 udp udp6", &Kind::Regular)));
            }
            ["net", "dev"] => self.list_devices(),
            ["net", "route"] => self.list_routes(),
            ["net"] => return Some(Generated::Directory(entries("tcp tcp6 udp udp6", &Kind::Regular))),
            ["net", name] => {
                let protocol = if name.starts_with("tcp") { libc::IPPROTO_TCP } else { libc::IPPROTO_UDP };
                self.list_sockets(protocol, name.ends_with('6'))
            }
            ["loadavg"] => {
                format!("0.00 0.00 0.00 1/{} {}\n", programs.len(), self.populations[host].ids + 1)
            }
            ["uptime"] => format!("{0:.2} {0:.2}\n", uptime as f64 / SECOND as f64),
            ["stat"] => {
                let (times, boot) = (
                    format!("0 0 0 {} 0 0 0 0 0 0", uptime / TICK),
                    self.wall_time(host).saturating_sub(uptime) / SECOND,
                );
                format!(
                    "cpu  {times}\ncpu0 {times}\nintr 0\nctxt 0\nbtime {boot}\nprocesses {}\nprocs_running 1\nprocs_blocked 0\n",
                    programs.len()
                )
            }
            ["1", rest @ ..] if self.has_implicit_init() => return self.describe_init(rest),
            [id, rest @ ..] => {
                let number = self.with_id(id.parse().ok()?).ok()?;
                return match rest {
                    ["task", id, rest @ ..] => {
                        self.describe_task(number, Some(self.thread_with_id(id.parse().ok()?).ok()?), rest)
                    }
                    _ => self.describe_task(number, None, rest),
                };
            }
        };
        Some(Generated::Regular(text.into()))
    }

    /// Whether `/proc` of the calling host shows a process 1 that is not a program.
    fn has_implicit_init(&self) -> bool {
        self.setups[self.host()].has_own_root && self.with_id(INIT as i32).is_err()
    }

    /// Scripts read the mounts of process 1 and write to its output, so it shares those with the oldest program.
    fn describe_init(&mut self, path: &[&str]) -> Option<Generated> {
        let text = match path {
            [] => {
                let files = entries("cgroup cmdline comm environ limits mountinfo mounts stat statm status", &Kind::Regular);
                let others = [entries("fd", &Kind::Directory), entries("root", &Kind::Link(Vec::new()))];
                return Some(Generated::Directory([files, others.concat()].concat()));
            }
            ["cmdline"] => "init\0".to_owned(),
            ["comm"] => "init\n".to_owned(),
            ["environ"] => String::new(),
            ["stat"] => format!("1 (init) S 0 1 1 0 -1{} 20 0 1{}\n", " 0".repeat(9), " 0".repeat(32)),
            ["status"] => "Name:\tinit\nState:\tS (sleeping)\nTgid:\t1\nPid:\t1\nPPid:\t0\nUid:\t0\t0\t0\t0\nGid:\t0\t0\t0\t0\n".to_owned(),
            _ => return self.describe_task(*self.running_programs(self.host()).first()?, None, path),
        };
        Some(Generated::Regular(text.into()))
    }

    /// Describes a path below the directory of a program, or of one of its threads.
    fn describe_task(&mut self, number: usize, thread: Option<usize>, path: &[&str]) -> Option<Generated> {
        let (process, link) = (self.process(number).clone(), Kind::Link(Vec::new()));
        // The real thread has the arguments, the environment and the mappings.
        // Before its first `execve`, those are the testbed's own, which would reveal the real machine to an image.
        let is_hidden = self.container(process.host).is_some()
            && process.threads.first().is_some_and(|it| self.traced_thread(*it).lineage.is_launcher);
        let real =
            process.threads.first().and_then(|thread| self.thread(*thread).real).filter(|_| !is_hidden);
        let text = match path {
            [] => {
                let directories = entries(if thread.is_some() { "fd" } else { "fd task" }, &Kind::Directory);
                return Some(Generated::Directory(
                    [entries(TASK_FILES, &Kind::Regular), entries("cwd exe root", &link), directories]
                        .concat(),
                ));
            }
            ["task"] => {
                return Some(Generated::Directory(numbered(
                    process.threads.iter().map(|it| self.thread(*it).id),
                    &Kind::Directory,
                )));
            }
            ["fd"] => {
                return Some(Generated::Directory(numbered(
                    self.descriptors_of(number).map(|(fd, _)| fd),
                    &link,
                )));
            }
            ["fd", fd] => {
                return self
                    .descriptors_of(number)
                    .find(|it| fd.parse() == Ok(it.0))
                    .map(|(_, id)| Generated::Descriptor(id));
            }
            ["exe"] if is_hidden => return None,
            ["exe"] => return Some(Generated::Link(self.executable(number).clone())),
            ["cwd"] => return Some(Generated::Link(self.directory(number))),
            ["root"] => return Some(Generated::Link("/".into())),
            ["auxv"] => return Some(Generated::Regular(self.tasks[number].auxiliary_vector.clone())),
            [name @ ("cmdline" | "environ")] => {
                return Some(Generated::Regular(
                    real.and_then(|real| std::fs::read(format!("/proc/{real}/{name}")).ok())
                        .unwrap_or_default(),
                ));
            }
            ["maps"] => real
                .and_then(|real| mirror::mappings(Some(real)))
                .into_iter()
                .flatten()
                .map(|it| {
                    let (start, end, path) =
                        (it.addresses.start, it.addresses.end, self.mapped_path(process.host, &it.path));
                    format!(
                        "{:<72} {path}",
                        format!("{start:08x}-{end:08x} {} {:08x} 00:00 0", it.permissions, it.offset)
                    )
                    .trim_end()
                    .to_owned()
                        + "\n"
                })
                .collect(),
            ["limits"] => LIMITS.iter().zip(process.limits.0).fold(
                format!("{:26}{:21}{:21}Units     \n", "Limit", "Soft Limit", "Hard Limit"),
                |mut text, ((name, unit), limits)| {
                    let [soft, hard] = limits.map(|it| {
                        if it == libc::RLIM_INFINITY { "unlimited".to_owned() } else { it.to_string() }
                    });
                    let _ = writeln!(text, "Max {name:22}{soft:21}{hard:21}{unit:10}");
                    text
                },
            ),
            ["statm"] => format!("{} {} 0 0 0 {1} 0\n", VIRTUAL_BYTES / PAGE, RESIDENT_BYTES / PAGE),
            ["io"] => {
                "rchar wchar syscr syscw read_bytes write_bytes cancelled_write_bytes ".replace(' ', ": 0\n")
            }
            ["cgroup"] => "0::/\n".to_owned(),
            ["oom_score_adj"] => "0\n".to_owned(),
            ["coredump_filter"] => "00000033\n".to_owned(),
            [name @ ("mounts" | "mountinfo")] if self.container(process.host).is_some() => {
                return Some(Generated::Regular(self.describe_volumes(process.host, *name == "mountinfo")));
            }
            ["mounts"] => {
                "/dev/vda / ext4 rw 0 0\nproc /proc proc rw 0 0\ntmpfs /dev/shm tmpfs rw 0 0\n".to_owned()
                    + if self.is_refined(process.host) { "tmpfs /run tmpfs rw 0 0\n" } else { "" }
            }
            ["mountinfo"] => format!(
                "1 0 {}:0 / / rw - ext4 /dev/vda rw\n2 1 0:2 / /proc rw - proc proc rw\n3 1 0:1 / /dev/shm rw - tmpfs tmpfs rw\n{}",
                process.host + 1,
                if self.is_refined(process.host) { "4 1 0:1 / /run rw - tmpfs tmpfs rw\n" } else { "" }
            ),
            [name] => self.describe_state(number, thread.or(process.threads.first().copied()), name)?,
            _ => return None,
        };
        Some(Generated::Regular(text.into()))
    }

    /// `comm`, `stat` and `status`. A program that has ended has no thread.
    fn describe_state(&self, number: usize, thread: Option<usize>, file: &str) -> Option<String> {
        let (process, task) = (self.process(number), &self.tasks[number]);
        let name = thread
            .map(|it| String::from_utf8_lossy(&self.thread(it).name).trim_end_matches('\0').to_owned())
            .unwrap_or_default();
        let (id, threads) =
            (thread.map_or(process.id, |it| self.thread(it).id), process.threads.len().max(1));
        let parent = self.parent_id(number);
        let state = match thread {
            None => "Z (zombie)",
            _ if task.is_stopped => "T (stopped)",
            Some(thread) if thread == self.current() => "R (running)",
            _ => "S (sleeping)",
        };
        let set = |has: &dyn Fn(i32) -> bool| {
            (1..=SIGNALS as i32).filter(|it| has(*it)).fold(0u64, |set, it| set | 1 << (it - 1))
        };
        let actions = self.actions_of(number);
        let (blocked, ignored, caught) = (
            thread.map_or(0, |it| self.mask(it)),
            set(&|it| actions.is_set_to_ignore(it)),
            set(&|it| actions.has_handler(it)),
        );
        let ([size, resident], niceness) =
            ([VIRTUAL_BYTES, RESIDENT_BYTES].map(|bytes| bytes >> 10), task.attributes.niceness);
        let [ids, capabilities] = self.describe_credentials(number);
        match file {
            "comm" => Some(name + "\n"),
            "stat" => Some(format!(
                "{id} ({name}) {} {parent} {} {} 0 -1 0 0 0 0 0 {} 0 0 0 {} {niceness} {threads} 0 {} {VIRTUAL_BYTES} {} {MEMORY_BYTES}{}\n",
                &state[..1],
                task.group,
                task.session,
                process.busy / TICK,
                20 + niceness,
                task.started / TICK,
                RESIDENT_BYTES / PAGE,
                " 0".repeat(27)
            )),
            "status" => Some(format!(
                "Name:\t{name}\nState:\t{state}\nTgid:\t{}\nPid:\t{id}\nPPid:\t{parent}\nTracerPid:\t0\n\
                 {ids}\
                 VmPeak:\t{size:8} kB\nVmSize:\t{size:8} kB\nVmHWM:\t{resident:8} kB\nVmRSS:\t{resident:8} kB\nVmSwap:\t       0 kB\n\
                 Threads:\t{threads}\nSigBlk:\t{blocked:016x}\nSigIgn:\t{ignored:016x}\nSigCgt:\t{caught:016x}\n{capabilities}\
                 Cpus_allowed:\t1\nCpus_allowed_list:\t0\nvoluntary_ctxt_switches:\t0\nnonvoluntary_ctxt_switches:\t0\n",
                process.id
            )),
            _ => None,
        }
    }
}
