//! Adds, starts and stops hosts.

use std::path::Path;

use super::system::MEMORY_BYTES;
use super::{Population, Processes, Task};
use crate::kernel::abi::USER;
use crate::kernel::descriptors;
use crate::kernel::files::HOSTS_FILE;
use crate::kernel::interface::Host;

impl Processes {
    pub fn add_host(&mut self, names: Vec<String>) -> Host {
        let host = self.network.add_host(names);
        self.populations.push(Population::default());
        if self.has_programs() {
            self.prepare_disk(host);
        }
        self.change_address(host);
        host
    }

    /// Adds the files that programs find on a new disk.
    fn prepare_disk(&mut self, host: Host) {
        self.network.mount(host, &self.mounts);
        let memory = ["MemTotal", "MemFree", "MemAvailable"]
            .map(|field| format!("{field}: {} kB\n", MEMORY_BYTES >> 10));
        for (path, text) in [
            ("/etc/hostname", format!("{}\n", self.machine(host).names[0])),
            ("/etc/passwd", format!("user:x:{USER}:{USER}::/data:/bin/sh\n")),
            ("/etc/group", format!("user:x:{USER}:\n")),
            ("/etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files\n".to_owned()),
            ("/proc/cpuinfo", "processor\t: 0\n\n".to_owned()),
            ("/proc/meminfo", memory.concat()),
            ("/sys/devices/system/cpu/online", "0\n".to_owned()),
            ("/sys/devices/system/cpu/possible", "0\n".to_owned()),
        ] {
            self.install_file(host, Path::new(path), text.as_bytes(), 0);
        }
    }

    /// Programs resolve names through a file, because each may bring its own resolver.
    pub fn change_address(&mut self, host: Host) {
        self.assign_address(host);
        if self.has_programs() {
            let line = |host| format!("{} {}\n", self.ipv4_address(host), self.machine(host).names.join(" "));
            let text = "127.0.0.1 localhost\n".to_owned() + &self.hosts().map(line).collect::<String>();
            for host in self.hosts() {
                let now = self.wall_time(host);
                self.install_file(host, Path::new(HOSTS_FILE), text.as_bytes(), now);
            }
        }
    }

    /// Prepares a host for the thread that the driver starts next.
    pub fn start_host(&mut self, host: Host) {
        let process = self.power_on(host);
        self.add_process(process, Task::default());
        self.bring_up(host);
    }

    pub fn stop_host(&mut self, host: Host, loses_power: bool) {
        self.end_threads(host);
        self.discard_programs(host);
        descriptors::close_host(self, host, loses_power);
        self.stop_disk(host);
        let machine = self.machine_mut(host);
        machine.generation += 1;
        machine.has_power &= !loses_power;
    }
}
