//! Which keys of a Compose file are applied, ignored or refused. `docs/testbed/COMPOSE.md` lists them too.

use super::node::{Error, Node};
use super::notes::{Notes, Topic};
use crate::spelling;

/// The keys of one kind of mapping, separated by spaces.
pub(super) struct Keys {
    /// What precedes a key in messages.
    pub prefix: &'static str,
    pub applied: &'static str,
    pub ignored: &'static str,
    pub refused: &'static str,
}

pub(super) const TOP: Keys = Keys {
    prefix: "",
    applied: "name include services volumes networks configs secrets",
    ignored: "version",
    refused: "models",
};

pub(super) const SERVICE: Keys = Keys {
    prefix: "",
    applied: "command configs container_name depends_on deploy entrypoint env_file environment extends extra_hosts \
              group_add healthcheck hostname image init ipc links network_mode networks platform post_start profiles \
              read_only restart scale secrets stdin_open stop_signal tmpfs user volumes working_dir",
    ignored: "annotations attach blkio_config build cap_add cap_drop cgroup cgroup_parent cpu_count cpu_percent \
              cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares cpus cpuset develop dns dns_opt dns_search \
              expose isolation label_file labels logging mac_address mem_limit mem_reservation mem_swappiness \
              memswap_limit oom_kill_disable oom_score_adj pids_limit ports privileged pull_policy \
              pull_refresh_after runtime security_opt shm_size stop_grace_period storage_opt sysctls tty \
              ulimits userns_mode",
    refused: "credential_spec device_cgroup_rules devices domainname external_links gpus models pid pre_start pre_stop \
              provider use_api_socket uts volumes_from",
};

pub(super) const DEPENDENCY: Keys =
    Keys { prefix: "depends_on.", applied: "condition required", ignored: "restart", refused: "" };

pub(super) const DEPLOY: Keys = Keys {
    prefix: "deploy.",
    applied: "replicas restart_policy",
    ignored: "endpoint_mode labels mode placement resources rollback_config update_config",
    refused: "",
};

pub(super) const RESTART_POLICY: Keys = Keys {
    prefix: "deploy.restart_policy.",
    applied: "condition max_attempts",
    ignored: "delay window",
    refused: "",
};

pub(super) const HEALTHCHECK: Keys = Keys {
    prefix: "healthcheck.",
    applied: "disable interval retries start_interval start_period test timeout",
    ignored: "",
    refused: "",
};

pub(super) const HOOK: Keys = Keys {
    prefix: "post_start.",
    applied: "command",
    ignored: "privileged",
    refused: "environment user working_dir",
};

pub(super) const ATTACHMENT: Keys = Keys {
    prefix: "networks.",
    applied: "aliases ipv4_address",
    ignored: "driver_opts gw_priority mac_address priority",
    refused: "interface_name ipv6_address link_local_ips",
};

pub(super) const NETWORK: Keys = Keys {
    prefix: "networks.",
    applied: "enable_ipv6 name",
    ignored: "attachable driver driver_opts enable_ipv4 external internal ipam labels",
    refused: "",
};

pub(super) const MOUNT: Keys = Keys {
    prefix: "volumes.",
    applied: "read_only source target type volume",
    ignored: "bind consistency tmpfs",
    refused: "image",
};

pub(super) const MOUNT_OPTIONS: Keys =
    Keys { prefix: "volumes.volume.", applied: "", ignored: "labels", refused: "nocopy subpath" };

pub(super) const VOLUME: Keys =
    Keys { prefix: "volumes.", applied: "driver driver_opts name", ignored: "labels", refused: "external" };

/// A service's use of a config or a secret, and its definition.
pub(super) const GRANT: Keys =
    Keys { prefix: "", applied: "source target", ignored: "gid mode uid", refused: "" };

pub(super) const CONFIG: Keys = Keys {
    prefix: "",
    applied: "content environment file",
    ignored: "labels name",
    refused: "driver driver_opts external template_driver",
};

/// The error for something that would change how the services behave.
pub(super) fn refuse(node: &Node, what: &str, fix: &str) -> Error {
    node.at.error(format!(
        "`{what}` is not supported, and ignoring it would change how the services behave; {fix}"
    ))
}

impl Keys {
    /// Notes the ignored keys of a mapping, and fails for one that is refused or unknown.
    pub fn check(&self, node: &Node, notes: &mut Notes) -> Result<(), Error> {
        for (key, value) in node.entries()? {
            let (is_in, name) =
                (|keys: &str| keys.split(' ').any(|it| it == key), format!("{}{key}", self.prefix));
            let is_empty = value.list().is_ok_and(<[Node]>::is_empty);
            if key.is_empty() {
                return Err(value.at.error("this key is empty; remove it"));
            } else if is_in(self.ignored) {
                notes.add(Topic::Ignored, &name, &value.at);
            } else if is_in(self.refused) {
                if !is_empty && value.flag().unwrap_or(true) {
                    let fix = "remove it, or give it the value `!reset null` in a further file";
                    return Err(refuse(value, &name, fix));
                }
            } else if !is_in(self.applied) && !key.starts_with("x-") {
                let known =
                    [self.applied, self.ignored, self.refused].into_iter().flat_map(str::split_whitespace);
                let fix = match spelling::similar(key, known) {
                    Some(similar) => format!("did you mean `{similar}`?"),
                    None => "check its indentation, or put it under `x-eraft` if it is a key of a test file"
                        .to_owned(),
                };
                return Err(value.at.error(format!("`{name}` is not a key of Compose here; {fix}")));
            } else if key != "x-eraft"
                && key.starts_with("x-")
                && spelling::similar(key, ["x-eraft"]).is_some()
            {
                notes.add(Topic::Ignored, &name, &value.at);
            }
        }
        Ok(())
    }
}
