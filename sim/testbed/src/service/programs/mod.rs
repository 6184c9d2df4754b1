//! Tests of external programs, which a TOML file describes. Such a test is a [`Sim::tokio`] whose nodes and clients start
//! those programs.

mod client;
mod contents;
mod launch;
mod maelstrom;
mod manifest;
mod models;
mod objects;
mod search;
mod stages;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use contents::Contents;
use eraft_testbed_core::failure::Failure;
use launch::Launch;
use manifest::{FirstNode, Hosts, Invalid, Manifest, ModelName, Protocol};
use models::{CONSISTENCY, CasRegisters, Configured, Model};
use objects::Linearizable;
use toml::Spanned;

use super::{External, Tokio};
use crate::config::Config;
use crate::system::lock;
use crate::workloads::{ListAppend, Lists, NoOperations, Registers, RwRegister, Transactions};
use crate::{DiskModel, Script, Sim, Test, Workload};

/// Reads the test in the file at `path`.
pub(crate) fn load(path: &str) -> Result<Test, Failure> {
    let text = manifest::read(Path::new(path)).map_err(|error| Failure::usage(format!("{path}: {error}")))?;
    parse(path, &text).map_err(|invalid| Failure::usage(invalid.describe(path, &text)))
}

/// The words of a shell's command line, without regard to its quotes.
pub(crate) fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|it| search::is_separator(it) || it == '<')
}

/// Changes a setting, and blames the value in the file if the test is then invalid.
fn set<T>(
    config: &mut Config,
    value: Option<&Spanned<T>>,
    change: impl FnOnce(&mut Config, &T),
) -> Result<(), Invalid> {
    let Some(value) = value else { return Ok(()) };
    change(config, value.get_ref());
    config.validate().map_err(|why| Invalid::at(value, why))
}

fn parse(path: &str, text: &str) -> Result<Test, Invalid> {
    let manifest = Manifest::parse(text)?;
    let directory = &Path::new(path).parent().unwrap_or(Path::new("")).join(&manifest.directory);
    let mut external = External {
        inputs: vec![path.into()],
        fails_on_warnings: manifest.fail_on_warnings,
        awaits_setup_complete: manifest.await_setup_complete,
        ..External::default()
    };
    external.mounts = search::mounts(&manifest.mounts, directory)?;
    let (mut sim, is_maelstrom) = (Sim::tokio(path), manifest.protocol == Protocol::Maelstrom);
    let cluster = maelstrom::Cluster::new(
        manifest.workload.as_ref().map(|name| *name.get_ref()).unwrap_or_default(),
        manifest.linearizable_services.as_ref().is_none_or(|it| !it.get_ref()),
    );
    // The main program of a table, if it has one. Its commands are added to the test.
    let table = |hosts: &Hosts, sim: &mut Sim<Tokio>, external: &mut External| {
        let contents = Arc::new(Contents::new(hosts, directory, external)?);
        sim.config.commands.extend(stages::commands(hosts, &contents, directory, external)?);
        let main = hosts
            .command
            .as_ref()
            .map(|command| Launch::new((hosts, command), contents, directory, external));
        Ok::<_, Invalid>(main.transpose()?.map(Arc::new))
    };
    for (place, hosts) in manifest.hosts.iter().enumerate() {
        let (name, count, cluster) = (hosts.get_ref().name(), hosts.get_ref().count(), cluster.clone());
        let labels = hosts.get_ref().labels.iter();
        external.labels.extend(labels.map(|(label, text)| [name.to_owned(), label.clone(), text.clone()]));
        sim = match table(hosts.get_ref(), &mut sim, &mut external)? {
            Some(launch) if is_maelstrom => {
                sim.role(name, count, move |node| maelstrom::node(node, launch.clone(), cluster.clone()))
            }
            Some(launch) => sim.role(name, count, move |node| launch.clone().run_node(node)),
            None => sim.role(name, count, |_| async { Ok(()) }),
        };
        if place == 0 {
            sim.promote_first_role();
        }
        set(&mut sim.config, Some(hosts), |config, hosts| {
            config.exempt.extend(hosts.exempt.then(|| name.to_owned()))
        })?;
    }
    configure(&mut sim, &manifest)?;
    let warm_up = manifest.warm_up.map_or(Duration::ZERO, |it| it.0);
    let clients = manifest.clients.as_ref().map(Spanned::get_ref);
    let launch = clients.map(|clients| table(clients, &mut sim, &mut external)).transpose()?.flatten();
    let mut sim = match launch.zip(clients) {
        _ if is_maelstrom => cluster.add_clients(sim, warm_up),
        None => warmed::<NoOperations>(sim, warm_up),
        Some((launch, clients)) => {
            let add = match manifest.model.as_ref().map_or(ModelName::Register, |model| *model.get_ref()) {
                ModelName::Register => with_clients::<Registers>,
                ModelName::CasRegister => with_clients::<CasRegisters>,
                ModelName::List => with_clients::<Lists>,
                ModelName::ListAppend => with_clients::<Transactions<Configured<ListAppend>>>,
                ModelName::RwRegister => with_clients::<Transactions<Configured<RwRegister>>>,
                ModelName::Set => with_clients::<Linearizable<objects::Set>>,
                ModelName::Queue => with_clients::<Linearizable<objects::Queue>>,
                ModelName::Counter => with_clients::<Linearizable<objects::Counter>>,
                ModelName::Bank => with_clients::<Linearizable<objects::Bank>>,
            };
            add(sim, warm_up, clients.count() as u64, launch)
        }
    };
    sim.kind.programs.external = Some(external);
    Ok(sim.into())
}

fn configure(sim: &mut Sim<Tokio>, manifest: &Manifest) -> Result<(), Invalid> {
    let config = &mut sim.config;
    if manifest.faults.is_some() {
        config.fault_patterns = Some(Vec::new());
    } else if manifest.protocol == Protocol::Maelstrom {
        config.fault_patterns = Some(maelstrom::FAULTS.map(str::to_owned).into());
    } else if manifest.clients.is_none() && config.roles.is_empty() && config.sizes == [1] {
        // A single host would not notice faults of the network.
        let kinds = config.fault_kinds().into_iter().filter(|kind| !kind.matches("net.*"));
        config.fault_patterns = Some(kinds.map(|kind| kind.id().to_owned()).collect());
    }
    for pattern in manifest.faults.iter().flatten() {
        set(config, Some(pattern), |config, it| {
            config.fault_patterns.get_or_insert_default().push(it.clone())
        })?;
    }
    config.actions = manifest.signals.iter().map(|signal| signal.name().to_owned()).collect();
    set(config, manifest.operations.as_ref(), |config, count| config.operations_max = *count)?;
    set(config, manifest.sector_size.as_ref(), |config, bytes| config.sector_bytes = Some(*bytes))?;
    set(config, manifest.invocations.as_ref(), |config, count| config.invocations_max = *count)?;
    if manifest.workload.as_ref().is_some_and(|name| *name.get_ref() != maelstrom::WorkloadName::LinKv) {
        config.timeout = maelstrom::TIMEOUT;
    }
    for (setting, time) in [
        (&mut config.fault_phase, manifest.fault_phase),
        (&mut config.timeout, manifest.timeout),
        (&mut config.latency_max, manifest.latency),
        (&mut config.command_timeout, manifest.command_timeout),
    ] {
        *setting = time.map_or(*setting, |time| time.0);
    }
    (config.calm, config.has_programs) = (manifest.calm_phase.map(|it| it.0), true);
    config.crash_points = manifest.crash_points.as_ref().map(|points| *points.get_ref());
    config.has_switches = manifest.switches.unwrap_or(config.crash_points.is_none());
    config.has_precise_timers = manifest.precise_timers;
    config.counts_from_zero = manifest.protocol == Protocol::Maelstrom
        && manifest.first_node.as_ref().is_none_or(|first| *first.get_ref() == FirstNode::N0);
    // The clients wait for the script, so a test whose plan begins after some commands needs one.
    config.has_script = !config.commands.is_empty() || manifest.await_setup_complete;
    config.disk_bytes = manifest.disk_size.map(|it| it.0);
    config.recovery = manifest.recovers_within.map(|it| it.0);
    if let Some(name) = &manifest.consistency {
        *lock(&CONSISTENCY) =
            name.get_ref().parse().map_err(|error| Invalid::at(name, format!("{error}")))?;
    }
    if manifest.disk_model == manifest::Disk::Posix {
        sim.kind.programs.disk_model = DiskModel::Posix;
    }
    Ok(())
}

/// Lets the programs start before the first fault and the first operation.
fn warmed<W: Workload>(sim: Sim<Tokio>, duration: Duration) -> Sim<Tokio> {
    if duration.is_zero() && !sim.config.has_script {
        sim
    } else {
        sim.script(move |script: &mut Script<'_, W>| script.sleep(duration))
    }
}

fn with_clients<M: Model>(sim: Sim<Tokio>, warm_up: Duration, count: u64, launch: Arc<Launch>) -> Sim<Tokio> {
    warmed::<M>(sim, warm_up).clients(count, move |client| client::run::<M>(client, launch.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rng;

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
        ] {
            let error = error(from, to);
            assert!(error.starts_with(&format!("t.toml:{line}:")) && error.contains(fix), "{to}: {error}");
        }
    }

    #[test]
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
}
