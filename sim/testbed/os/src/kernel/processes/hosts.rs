//! Adds, starts and stops hosts.

use std::path::Path;

use super::system::MEMORY_BYTES;
use super::{Population, Processes, Task};
use crate::kernel::abi::USER;
use crate::kernel::container::HostSetup;
use crate::kernel::descriptors;
use crate::kernel::files::HOSTS_FILE;
use crate::kernel::interface::Host;

const LOCALHOST: &str = "127.0.0.1 localhost\n";
const LOCALHOST_V6: &str = "::1 localhost ip6-localhost ip6-loopback\n";
const NAME_SERVICES_FILE: &str = "/etc/nsswitch.conf";
const NAME_SERVICES: &str = "passwd: files\ngroup: files\nhosts: files";
const RESOLVER: &str = "nameserver 127.0.0.11\noptions ndots:0";
/// The accounts that start scripts take for granted.
const USERS: &str = "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/nonexistent:/bin/false\n";
const GROUPS: &str = "root:x:0:\nnogroup:x:65534:\nnobody:x:65534:\n";
const CONSTANT_FILES: [(&str, &str); 24] = [
    (
        "/proc/cpuinfo",
        "processor\t: 0\nmodel name\t: simulated\ncpu MHz\t\t: 1000.000\nphysical id\t: 0\ncore id\t\t: 0\ncpu cores\t: 1\nflags\t\t: fpu tsc cx8 cmov mmx fxsr sse sse2 lm\n",
    ),
    ("/proc/filesystems", "\text4\nnodev\tproc\nnodev\ttmpfs"),
    ("/proc/version", "Linux version 6.1.0 (simulated)"),
    ("/proc/sys/fs/file-max", "1048576"),
    ("/proc/sys/fs/nr_open", "1048576"),
    ("/proc/sys/fs/pipe-max-size", "1048576"),
    ("/proc/sys/kernel/cap_last_cap", "40"),
    ("/proc/sys/kernel/osrelease", "6.1.0"),
    ("/proc/sys/kernel/ostype", "Linux"),
    ("/proc/sys/kernel/pid_max", "4194304"),
    ("/proc/sys/kernel/threads-max", "65536"),
    ("/proc/sys/net/core/somaxconn", "4096"),
    ("/proc/sys/net/ipv4/ip_local_port_range", "32768\t60999"),
    ("/proc/sys/net/ipv6/bindv6only", "0"),
    ("/proc/sys/vm/max_map_count", "1048576"),
    ("/proc/sys/vm/overcommit_memory", "1"),
    ("/proc/sys/vm/swappiness", "0"),
    ("/sys/devices/system/cpu/online", "0"),
    ("/sys/devices/system/cpu/possible", "0"),
    ("/sys/devices/system/cpu/present", "0"),
    ("/sys/devices/system/cpu/cpu0/topology/core_id", "0"),
    ("/sys/devices/system/cpu/cpu0/topology/physical_package_id", "0"),
    ("/sys/devices/system/cpu/cpu0/topology/thread_siblings_list", "0"),
    ("/sys/kernel/mm/transparent_hugepage/enabled", "always madvise [never]"),
];

/// A line with a random UUID.
pub(super) fn uuid([a, b]: [u64; 2]) -> String {
    format!("{:08x}-{:04x}-4000-8000-{:012x}\n", a >> 32, a as u16, b >> 16)
}

impl Processes {
    pub fn add_host(&mut self, setup: HostSetup) -> Host {
        let (host, mounts) = (self.network.add_host(setup.names.clone()), setup.mounts.clone());
        let has_programs = self.has_programs();
        self.set_up(host, setup, has_programs);
        self.populations.push(Population::default());
        if has_programs {
            self.mount(host, &mounts);
            self.prepare_disk(host);
        }
        self.change_address(host);
        host
    }

    /// Adds the files that programs find on a new disk.
    fn prepare_disk(&mut self, host: Host) {
        self.install_special_files(host);
        let (has_image, is_refined) = (self.container(host).is_some(), self.setups[host].has_own_root);
        if !has_image {
            ["/run", "/var/tmp"]
                .into_iter()
                .for_each(|path| self.install_directory(host, Path::new(path), 0o1777));
        }
        let (name, id) = (self.machine(host).names[0].clone(), self.random().at(!(host as u64)).0);
        let memory = ["MemTotal", "MemFree", "MemAvailable"]
            .map(|field| format!("{field}: {} kB\n", MEMORY_BYTES >> 10));
        let unused = "Buffers Cached SwapCached Active Inactive SwapTotal SwapFree Shmem SReclaimable "
            .replace(' ', ": 0 kB\n");
        let mut files = vec![("/etc/hostname", name.clone())];
        let is_service = self.setups[host].service.is_some();
        if has_image {
            // Other hosts than services find all names in `/etc/hosts`, so they need not wait for a slow server.
            let options = if is_service { "" } else { " timeout:1 attempts:1" };
            files.push(("/etc/resolv.conf", format!("{RESOLVER}{options}")));
        } else {
            let (users, groups) = if is_refined { (USERS, GROUPS) } else { ("", "") };
            files.extend([
                ("/etc/machine-id", format!("{id:016x}{id:016x}")),
                ("/etc/passwd", format!("{users}user:x:{USER}:{USER}::/data:/bin/sh")),
                ("/etc/group", format!("{groups}user:x:{USER}:")),
            ]);
        }
        files.push(("/proc/meminfo", memory.concat() + &unused + "Hugepagesize: 2048 kB"));
        files.push(("/proc/sys/kernel/hostname", name));
        if !(has_image && self.has_file(host, NAME_SERVICES_FILE)) {
            files.push((
                NAME_SERVICES_FILE,
                format!("{NAME_SERVICES}{}", if is_service { " dns" } else { "" }),
            ));
        }
        files.extend(CONSTANT_FILES.map(|(path, text)| (path, text.to_owned())));
        files.into_iter().for_each(|(path, text)| self.install_system_file(host, path, &(text + "\n"), 0));
        if self.container(host).is_some() {
            self.install_system_file(host, "/.dockerenv", "", 0);
        }
        if has_image || is_refined {
            self.install_generated(host, "/proc/sys/kernel/random/uuid");
        }
        if is_refined && !has_image && !self.has_file(host, "/var/run") {
            self.install_link(host, Path::new("/var/run"), b"/run");
        }
    }

    /// Programs resolve names through a file, because each may bring its own resolver. That of a service has only its host name.
    pub fn change_address(&mut self, host: Host) {
        self.assign_address(host);
        if self.container(host).is_some() {
            self.install_interface_files(host);
        }
        if self.setups[host].service.is_some() {
            let text = format!(
                "{LOCALHOST}{LOCALHOST_V6}{} {}\n",
                self.ipv4_address(host),
                self.machine(host).names[0]
            );
            let now = self.wall_time(host);
            self.install_system_file(host, HOSTS_FILE, &text, now);
        }
        if self.has_programs() {
            let line = |host| format!("{} {}\n", self.ipv4_address(host), self.machine(host).names.join(" "));
            let text = LOCALHOST.to_owned() + &self.hosts().map(line).collect::<String>();
            for other in self.hosts() {
                if self.setups[other].service.is_some() {
                    continue;
                }
                // Another host's new address must not remove the lines that an entrypoint has added.
                let keeps = other != host && self.container(other).is_some();
                let added = if keeps { self.added_hosts(other) } else { String::new() };
                let now = self.wall_time(other);
                self.install_system_file(other, HOSTS_FILE, &(text.clone() + &added), now);
            }
        }
    }

    /// The lines that programs have added to the file of hosts.
    fn added_hosts(&mut self, host: Host) -> String {
        let text = self.read_text(host, HOSTS_FILE).unwrap_or_default();
        let is_generated = |line: &str| {
            let names = line.split_whitespace().skip(1);
            line == LOCALHOST || self.hosts().any(|it| names.clone().eq(&self.machine(it).names))
        };
        text.split_inclusive('\n').filter(|line| !is_generated(line)).collect()
    }

    /// Prepares a host for the thread that the driver starts next.
    pub fn start_host(&mut self, host: Host) {
        let boots = !self.machine(host).has_power || self.machine(host).generation == 0;
        let process = self.power_on(host);
        if self.has_programs() && boots {
            let id = uuid([1, 2].map(|part| self.machine(host).random.at(part).0));
            self.install_system_file(host, "/proc/sys/kernel/random/boot_id", &id, 0);
        }
        self.add_process(process, Task::default());
        self.bring_up(host);
    }

    fn discard_ipc(&mut self, host: Host) {
        self.discard_segments(host);
        self.populations[host].semaphores = Default::default();
    }

    /// A container's IPC objects and `tmpfs` volumes end with its main program.
    pub(super) fn end_container(&mut self, host: Host) {
        self.discard_ipc(host);
        self.clear_memory(host);
    }

    pub fn stop_host(&mut self, host: Host, loses_power: bool) {
        self.end_threads(host);
        self.set_registered(host, false);
        let (programs, is_container) =
            (self.populations[host].programs.clone(), self.container(host).is_some());
        self.discard_programs(host);
        if is_container {
            programs.into_iter().for_each(|program| descriptors::close_channels(self, program));
        }
        descriptors::close_host(self, host, loses_power);
        if is_container {
            self.end_container(host);
        } else if loses_power {
            self.discard_ipc(host);
        }
        self.stop_disk(host);
        let machine = self.machine_mut(host);
        machine.generation += 1;
        machine.has_power &= !loses_power;
    }
}
