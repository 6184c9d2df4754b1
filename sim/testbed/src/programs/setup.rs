//! Describes the hosts of a run to the kernel.

use std::collections::BTreeSet;
use std::path::PathBuf;

use eraft_testbed_os::kernel::{self, Host, HostSetup, Volume, VolumeSource};

use super::run::Run;
use super::volumes::{self, Use};

impl Run {
    /// Lists the volumes of all hosts. The number of hosts depends on the plan.
    pub fn volume_uses(&self) -> Vec<Use<'_>> {
        let test = &self.installation.test;
        let uses = (0..self.shared.hosts()).flat_map(|host| {
            let is_exempt =
                self.hosts(host).is_none_or(|it| it.exempt || it.name.is_none() || test.is_one_shot(it));
            let is_dependent = self.hosts(host).is_some_and(|it| !it.depends_on.is_empty());
            self.container(host).into_iter().flat_map(move |it| {
                it.mounts.iter().map(move |mount| Use {
                    host,
                    mount,
                    is_exempt,
                    image: &it.image.tree,
                    is_dependent,
                })
            })
        });
        uses.collect()
    }

    /// Adds the names, the address and the files of a host's table to its usual setup.
    pub fn complete(&self, host: Host, mut setup: HostSetup, uses: &[Use<'_>]) -> HostSetup {
        let Some((hosts, table)) = self.hosts(host).zip(self.table(host)) else { return setup };
        if hosts.service.is_some() {
            setup.names = vec![self.shared.lane(host), hosts.name().to_owned()];
        }
        setup.names.splice(..0, hosts.hostname.clone());
        setup.names.extend_from_slice(&hosts.aliases);
        let mut seen = BTreeSet::new();
        setup.names.retain(|name| seen.insert(name.clone()));
        setup.address = hosts.address;
        setup.service = hosts.service.as_ref().filter(|_| self.is_service(host)).map(|service| {
            let number = self.shared.plan.number(self.shared.node(host));
            kernel::Service {
                container_name: service.container_prefix.as_ref().map(|prefix| format!("{prefix}-{number}")),
                networks: service.networks.clone(),
                has_ipv6: service.has_ipv6,
            }
        });
        setup.mounts.extend_from_slice(&table.mounts);
        let Some(container) = self.container(host) else { return setup };
        let mut volumes = volumes::of_host(uses, host);
        let in_memory =
            |path: &PathBuf| Volume { path: path.clone(), source: VolumeSource::Memory, is_read_only: false };
        volumes.extend(hosts.tmpfs.iter().map(in_memory));
        volumes.sort_by(|a, b| a.path.cmp(&b.path));
        let container = kernel::Container {
            root: container.image.tree.clone(),
            is_read_only: hosts.read_only,
            volumes,
            owner: (container.user.id, container.user.group),
            has_init: hosts.init,
            stop_signal: container.stop_signal,
        };
        HostSetup { mounts: Vec::new(), container: Some(container), ..setup }
    }
}
