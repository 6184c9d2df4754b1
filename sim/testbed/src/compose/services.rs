//! Translates services into the `[[hosts]]` tables of a test file.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::keys::{self, refuse};
use super::node::{Error, Map, Node};
use super::notes::{Notes, Topic};
use super::project::Loader;
use super::variables::{PROJECT_NAME, Values};
use super::words;
use crate::description::programs::containers::{HealthSchedule, Service};
use crate::plan::{DURATION_MAX, NODES_MAX, is_role_name};

/// The keys that a table has too, with the same values.
const SAME_KEYS: [&str; 8] =
    ["group_add", "hostname", "image", "init", "read_only", "stop_signal", "user", "working_dir"];

pub(super) struct Translator<'a> {
    pub loader: &'a mut Loader,
    top: &'a Node,
    project: String,
    /// The services that start.
    active: Vec<(&'a str, &'a Node)>,
    /// The further names of each service.
    aliases: BTreeMap<&'a str, Vec<Node>>,
    /// The longest time that a health check gives its service to start.
    pub start_time: Duration,
}

fn duration(node: &Node) -> Result<Duration, Error> {
    let time = humantime::parse_duration(node.text()?)
        .map_err(|_| node.expected("a duration such as 10s or 1m30s"))?;
    Ok(time.min(DURATION_MAX))
}

/// Docker takes 0 for the default.
fn health_time(check: &Node, key: &str) -> Result<Option<Duration>, Error> {
    Ok(check.get(key).map(duration).transpose()?.filter(|it| !it.is_zero()))
}

fn health_schedule(check: &Node) -> Result<HealthSchedule, Error> {
    let retries = check.get("retries").map(Node::number).transpose()?;
    Ok(HealthSchedule {
        interval: health_time(check, "interval")?,
        start_period: health_time(check, "start_period")?,
        retries,
    })
}

fn replicas(service: &Node) -> Option<&Node> {
    service.get("deploy").and_then(|deploy| deploy.get("replicas")).or(service.get("scale"))
}

fn addresses(service: &Node) -> impl Iterator<Item = &Node> {
    let networks = service.section("networks").unwrap_or_default();
    networks.into_iter().filter_map(|(_, attachment)| attachment.get("ipv4_address"))
}

impl<'a> Translator<'a> {
    pub fn new(loader: &'a mut Loader, top: &'a Node, scope: &Values) -> Result<Self, Error> {
        let context = &mut loader.context;
        keys::TOP.check(top, &mut context.notes)?;
        let project = context.lookup(PROJECT_NAME, &[scope], &top.at)?.unwrap_or_default();
        let profiles = context.lookup("COMPOSE_PROFILES", &[scope], &top.at)?.unwrap_or_default();
        let mut active = Vec::new();
        for (name, service) in top.section("services")? {
            let own = service.sequence("profiles")?.iter().map(Node::text).collect::<Result<Vec<_>, _>>()?;
            let is_enabled =
                own.is_empty() || profiles.split(',').any(|it| it == "*" || own.contains(&it.trim()));
            if !is_enabled || replicas(service).map(Node::number).transpose()? == Some(0) {
                context.notes.add(Topic::Inactive, name, &service.at);
            } else if active.len() == NODES_MAX {
                return Err(service
                    .at
                    .error(format!("a test has at most {NODES_MAX} hosts; remove some services")));
            } else {
                active.push((name, service));
            }
        }
        if active.is_empty() {
            let message = "there is no service to start; add one under `services`, or name its profile in COMPOSE_PROFILES";
            return Err(top.get("services").unwrap_or(top).at.error(message));
        }
        Ok(Self { loader, top, project, active, aliases: BTreeMap::new(), start_time: Duration::ZERO })
    }

    pub fn notes(&mut self) -> &mut Notes {
        &mut self.loader.context.notes
    }

    /// The top-level definition that `user` refers to, unless it is empty.
    pub fn definition(&self, kind: &str, name: &str, user: &Node) -> Result<Option<&'a Node>, Error> {
        let all = self.top.get(kind).filter(|all| all.has(name));
        let message = || format!("`{name}` is not defined; add it under the top-level key `{kind}`");
        Ok(all.ok_or_else(|| user.at.error(message()))?.get(name))
    }

    /// The table of each service that starts, with that service.
    pub fn tables(&mut self) -> Result<Vec<(&'a Node, Node)>, Error> {
        let (mut tables, mut networks) = (Vec::new(), BTreeSet::new());
        for (name, service) in self.active.clone() {
            tables.push((name, service, self.table(name, service)?));
            let own = BTreeSet::from_iter(service.section("networks")?.into_iter().map(|(name, _)| name));
            networks.insert(if own.is_empty() { ["default"].into() } else { own });
            if let (2.., Some(node)) = (networks.len(), service.get("networks").or(self.top.get("networks")))
            {
                self.notes().add(Topic::Ignored, "the isolation of networks", &node.at);
            }
        }
        let finish = |(name, service, mut table): (&str, &'a Node, Map)| {
            let (aliases, mut seen) =
                (self.aliases.remove(name).unwrap_or_default(), BTreeSet::from([name.to_owned()]));
            let aliases =
                aliases.into_iter().filter(|it| it.text().map_or(true, |text| seen.insert(text.to_owned())));
            let aliases: Vec<_> = aliases.collect();
            table.insert("aliases".into(), aliases.first().unwrap_or(service).at.clone().list(aliases));
            (service, service.at.map(table))
        };
        Ok(tables.into_iter().map(finish).collect())
    }

    /// For each service that starts, the settings for which a table has no key. `options` are the `-f` options of its files.
    pub fn services(&self, options: &str) -> Result<Vec<Service>, Error> {
        let describe = |&(name, service): &(&str, &Node)| {
            let mut described = Service {
                build: service.get("build").map(|_| format!("docker compose{options} build {name}")),
                container_prefix: service
                    .get("container_name")
                    .is_none()
                    .then(|| format!("{}-{name}", self.project)),
                health: service.get("healthcheck").map(health_schedule).transpose()?.unwrap_or_default(),
                ..Service::default()
            };
            let attached = service.section("networks")?;
            for key in attached.iter().map(|(key, _)| *key).chain(attached.is_empty().then_some("default")) {
                let definition = self.top.get("networks").and_then(|all| all.get(key));
                described.has_ipv6 |= definition.map_or(Ok(false), |it| it.is_set("enable_ipv6"))?;
                described.networks.push(match definition.and_then(|it| it.get("name")) {
                    Some(name) => name.text()?.to_owned(),
                    None if definition.is_some_and(|it| it.is_set("external").unwrap_or(true)) => {
                        key.to_owned()
                    }
                    None => format!("{}_{key}", self.project),
                });
            }
            Ok(described)
        };
        self.active.iter().map(describe).collect()
    }

    fn table(&mut self, name: &'a str, service: &'a Node) -> Result<Map, Error> {
        if !is_role_name(name) || !(1..=63).contains(&name.len()) {
            return Err(service
                .at
                .error("a service's name has up to 63 letters, digits, `.`, `_` and `-`, and no leading dot; rename it"));
        }
        keys::SERVICE.check(service, self.notes())?;
        self.check_modes(service)?;
        let mut table = Map::from([("name".into(), service.at.text(name))]);
        let mut set = |key: &str, node: Option<Node>| table.extend(node.map(|node| (key.to_owned(), node)));
        let is_given = |node: &&Node| node.text().ok() != Some("");
        for key in SAME_KEYS {
            set(key, service.get(key).filter(is_given).cloned());
        }
        if service.get("image").filter(is_given).is_none() {
            let message = format!("the service `{name}` has no image; add `image` or `build`");
            let build = service.get("build").ok_or_else(|| service.at.error(message))?;
            set("image", Some(build.at.text(format!("{}-{name}", self.project).to_lowercase())));
        }
        let keeps_input = service.is_set("stdin_open")? || service.is_set("tty")?;
        set("stdin_open", keeps_input.then(|| service.at.text("true")));
        set("env", service.get("environment").cloned());
        set("count", replicas(service).cloned());
        set("restart", self.restart(service)?);
        set("address", self.attach(name, service)?);
        set("depends_on", Some(self.dependencies(service)?));
        for key in ["command", "entrypoint"] {
            set(key, service.get(key).map(|command| self.words(key, command)).transpose()?);
        }
        let mut hooks = Vec::new();
        for hook in service.sequence("post_start")? {
            let mut others = hook.clone();
            if hook.get("user").map(Node::text).transpose()?
                == service.get("user").map(Node::text).transpose()?
            {
                others.map_mut()?.remove("user");
            }
            keys::HOOK.check(&others, self.notes())?;
            hooks.push(self.words("post_start.command", hook.require("command")?)?);
        }
        set("post_start", Some(service.at.list(hooks)));
        service.get("healthcheck").map(|check| self.add_healthcheck(check, &mut table)).transpose()?;
        self.add_mounts(service, &mut table)?;
        Ok(table)
    }

    /// Checks the keys of which only some values are supported.
    fn check_modes(&mut self, service: &Node) -> Result<(), Error> {
        for (key, harmless, fix) in [
            (
                "network_mode",
                &["", "bridge", "default"][..],
                "remove it, and let services reach each other by name",
            ),
            ("ipc", &["", "private", "shareable"], "remove it"),
            ("platform", &["", "linux", "linux/amd64", "linux/x86_64", "amd64", "x86_64"], "use linux/amd64"),
        ] {
            let Some(node) = service.get(key) else { continue };
            let value = node.text()?;
            if !harmless.contains(&value) && !value.starts_with("linux/amd64/") {
                return Err(refuse(node, &format!("{key}: {value}"), fix));
            }
        }
        let mut servers = service.get("dns").into_iter().flat_map(Node::items);
        match servers.find(|server| server.text().is_ok_and(|address| self.owner(address).is_some())) {
            Some(server) => {
                Err(refuse(server, "dns", "the testbed resolves all names itself, so use aliases"))
            }
            None => Ok(()),
        }
    }

    /// The service with a fixed address.
    fn owner(&self, address: &str) -> Option<&'a str> {
        let has_it = |service: &Node| addresses(service).any(|it| it.text().ok() == Some(address));
        self.active.iter().find(|(_, service)| has_it(service)).map(|(name, _)| *name)
    }

    fn words(&mut self, key: &str, command: &Node) -> Result<Node, Error> {
        let Ok(line) = command.text() else {
            command.list()?.iter().try_for_each(|word| word.text().map(drop))?;
            return Ok(command.clone());
        };
        let message = format!(
            "`{key}` has an open quote or a bare parenthesis; fix the quotes, or write a list of words"
        );
        let (words, is_cut) = words::split(line).ok_or_else(|| command.at.error(message))?;
        if is_cut {
            self.notes().add(Topic::Truncated, key, &command.at);
        }
        Ok(command.at.list(words.iter().map(|word| command.at.text(word))))
    }

    fn restart(&mut self, service: &Node) -> Result<Option<Node>, Error> {
        let deploy = service.get("deploy");
        deploy.map(|deploy| keys::DEPLOY.check(deploy, self.notes())).transpose()?;
        let section = deploy.and_then(|it| it.get("restart_policy"));
        let node = match (section, service.get("restart")) {
            (Some(policy), _) => {
                keys::RESTART_POLICY.check(policy, self.notes())?;
                policy.get("condition").cloned().unwrap_or_else(|| policy.at.text("any"))
            }
            (None, Some(restart)) => restart.clone(),
            (None, None) => return Ok(None),
        };
        let policy = match node.text()? {
            "" | "no" | "none" | "false" => return Ok(Some(node.at.text("false"))),
            "always" | "unless-stopped" | "any" => "true",
            "on-failure" => "on-failure",
            limited if limited.strip_prefix("on-failure:").is_some_and(|it| it.parse::<u64>().is_ok()) => {
                return Ok(Some(node.clone()));
            }
            _ => {
                return Err(
                    node.expected("no, always, unless-stopped, on-failure or a limit as in on-failure:3")
                );
            }
        };
        let limit = section.and_then(|it| it.get("max_attempts")).map(Node::number).transpose()?;
        Ok(Some(node.at.text(format!("{policy}:{}", limit.unwrap_or(0)))))
    }

    /// Collects the names that a service gives to itself and to others. Returns its fixed address.
    fn attach(&mut self, name: &'a str, service: &'a Node) -> Result<Option<Node>, Error> {
        let mut aliases = Vec::from_iter(service.get("container_name").cloned());
        // In `/etc/hosts`, a name from the directory would make a run depend on where the files lie. Only DNS has that one.
        if aliases.is_empty() && replicas(service).is_none() {
            aliases.extend(self.top.get("name").map(|it| it.at.text(format!("{}-{name}-1", self.project))));
        }
        for (network, attachment) in service.section("networks")? {
            if network != "default" || self.top.get("networks").is_some_and(|all| all.has(network)) {
                let definition = self.definition("networks", network, attachment)?;
                definition.map(|it| keys::NETWORK.check(it, self.notes())).transpose()?;
            }
            keys::ATTACHMENT.check(attachment, self.notes())?;
            aliases.extend_from_slice(attachment.sequence("aliases")?);
        }
        self.aliases.entry(name).or_default().extend(aliases);
        for (host, value) in service.section("extra_hosts")? {
            for address in value.items() {
                match (address.text()?, self.owner(address.text()?)) {
                    (_, Some(owner)) => self.aliases.entry(owner).or_default().push(address.at.text(host)),
                    ("host-gateway", _) => self.notes().add(Topic::Ignored, "extra_hosts", &address.at),
                    (other, _) => {
                        let fix = format!(
                            "{other} is not the `ipv4_address` of a service, so use an alias for `{host}`"
                        );
                        return Err(refuse(address, "extra_hosts", &fix));
                    }
                }
            }
        }
        match addresses(service).collect::<Vec<_>>()[..] {
            [_, second, ..] => {
                Err(refuse(second, "a second ipv4_address", "a host has one address, so remove one"))
            }
            [first] => Ok(Some(first.clone())),
            [] => Ok(None),
        }
    }

    /// Whether the service that `user` refers to starts.
    fn starts(&self, name: &str, user: &Node, is_required: bool) -> Result<bool, Error> {
        if self.active.iter().any(|(other, _)| *other == name) {
            return Ok(true);
        }
        match self.top.get("services").and_then(|all| all.get(name)) {
            _ if !is_required => Ok(false),
            Some(other) if other.sequence("profiles")?.is_empty() => Ok(false),
            Some(_) => Err(user
                .at
                .error(format!("the service `{name}` is not enabled; add its profile to COMPOSE_PROFILES"))),
            None => Err(user.at.error(format!("there is no service `{name}`; name one under `services`"))),
        }
    }

    fn dependencies(&mut self, service: &'a Node) -> Result<Node, Error> {
        let mut conditions = Map::new();
        for link in service.sequence("links")? {
            let (name, alias) = link.text()?.split_once(':').unwrap_or((link.text()?, link.text()?));
            if self.starts(name, link, true)? {
                self.aliases.entry(name).or_default().push(link.at.text(alias));
                conditions.insert(name.into(), link.at.text("started"));
            }
        }
        for (name, dependency) in service.section("depends_on")? {
            keys::DEPENDENCY.check(dependency, self.notes())?;
            let written = dependency.require("condition")?;
            let condition = match written.text()? {
                "service_started" => "started",
                "service_healthy" => "healthy",
                "service_completed_successfully" => "completed",
                _ => {
                    return Err(written
                        .expected("service_started, service_healthy or service_completed_successfully"));
                }
            };
            if self.starts(name, dependency, dependency.get("required").map_or(Ok(true), Node::flag)?)? {
                conditions.insert(name.into(), dependency.at.text(condition));
            }
        }
        Ok(service.get("depends_on").unwrap_or(service).at.map(conditions))
    }

    fn add_healthcheck(&mut self, check: &Node, table: &mut Map) -> Result<(), Error> {
        keys::HEALTHCHECK.check(check, self.notes())?;
        let test = check.get("test").unwrap_or(check);
        let written = check.get("test").into_iter().flat_map(Node::items).map(Node::text);
        let words = match &written.collect::<Result<Vec<_>, _>>()?[..] {
            _ if check.is_set("disable")? => Some(Vec::new()),
            [] => None,
            [line] if test.text().is_ok() => Some(vec!["/bin/sh", "-c", *line]),
            ["NONE", ..] => Some(Vec::new()),
            ["CMD", words @ ..] if !words.is_empty() => Some(words.to_vec()),
            ["CMD-SHELL", words @ ..] if !words.is_empty() => Some([&["/bin/sh", "-c"], words].concat()),
            _ => return Err(test.at.error("`test` must be NONE, or CMD or CMD-SHELL followed by a command")),
        };
        table.extend(
            words.map(|words| ("healthcheck".into(), test.at.list(words.iter().map(|it| test.at.text(it))))),
        );
        let schedule = health_schedule(check)?;
        if let Some(shortest) =
            schedule.interval.into_iter().chain(health_time(check, "start_interval")?).min()
        {
            table.insert("health_interval".into(), check.at.text(humantime::format_duration(shortest)));
        }
        let timeout = health_time(check, "timeout")?.map(|it| check.at.text(humantime::format_duration(it)));
        table.extend(timeout.map(|node| ("health_timeout".into(), node)));
        if schedule != HealthSchedule::default() {
            self.start_time = self.start_time.max(schedule.start_time());
        }
        Ok(())
    }
}
