//! Derives the settings from which plans are generated.

use super::{FirstNode, Invalid, Place, ProgramTest, Protocol};
use crate::description::commands::Command;
use crate::description::config::{Config, DEFAULT_OUTAGE_MAX, Disks, Kind, ProgramSettings};

const INVOCATIONS: u64 = 16;

/// Changes a setting, and blames the value at `place` if the test is then invalid.
fn set(config: &mut Config, place: Place, change: impl FnOnce(&mut Config)) -> Result<(), Invalid> {
    change(config);
    config.validate().map_err(|why| place.invalid(why))
}

impl ProgramTest {
    /// `commands` are those of all tables, including their templates.
    pub fn config(&self, name: &str, commands: Vec<Command>) -> Result<Config, Invalid> {
        let mut config = Config::new(name, Kind::Service(Disks::default()));
        for (place, hosts) in self.tables().take(self.hosts.len()) {
            set(&mut config, place, |Config { nodes, .. }| {
                nodes.services.extend(hosts.service.is_some().then(|| hosts.name().to_owned()));
                nodes.add_role(hosts.name(), hosts.count());
                nodes.promote_first_role();
                nodes
                    .exempt
                    .extend((hosts.exempt || self.is_one_shot(hosts)).then(|| hosts.name().to_owned()));
            })?;
        }
        // The clients wait for the script, so a test whose plan begins after some commands needs one.
        config.has_script = !commands.is_empty() || self.has_waits() || self.warm_up.is_some();
        let has_switches = self.switches.unwrap_or(self.crash_points.is_none());
        let mut settings = ProgramSettings {
            disks: Disks {
                model: self.disk_model,
                sector_bytes: self.sector_size,
                bytes: self.disk_size.map(|it| it.0),
            },
            commands,
            invocations_max: INVOCATIONS,
            outage_max: self.max_outage.map_or(DEFAULT_OUTAGE_MAX, |it| it.0),
            must_outlast_outages: self.max_outage.is_some(),
            in_flight: self.in_flight,
            bounds_recovery: self.recovers_within.is_some(),
            crash_points: self.crash_points,
            date: self.date.map(|it| it.0),
            has_switches,
            has_holds: has_switches && self.holds != Some(false),
            has_precise_timers: self.precise_timers,
            counts_from_zero: self.counts_from_zero(),
        };
        set(&mut config, Place::key("sector_size"), |it| it.kind = Kind::Programs(settings.clone()))?;
        settings.invocations_max = self.invocations.unwrap_or(INVOCATIONS);
        set(&mut config, Place::key("invocations"), |it| it.kind = Kind::Programs(settings))?;
        set(&mut config, Place::key("operations"), |it| {
            it.operations_max = self.operations.unwrap_or(it.operations_max)
        })?;
        config.clients = self.clients.as_ref().map_or(0, |clients| clients.count() as u64);
        self.select_faults(&mut config)?;
        config.actions = self.signals.iter().map(|signal| signal.name().to_owned()).collect();
        for (setting, time) in [
            (&mut config.fault_phase, self.fault_phase),
            (&mut config.timeout, self.timeout),
            (&mut config.latency_max, self.latency),
        ] {
            *setting = time.map_or(*setting, |time| time.0);
        }
        config.warnings = self.levels();
        config.scripted_faults = self.scripted_faults()?;
        (config.calm, config.checks.recovery) =
            (self.calm_phase.map(|it| it.0), self.recovers_within.map(|it| it.0));
        let consistency = self.consistency.as_deref().map(str::parse).transpose();
        config.checks.consistency =
            consistency.map_err(|error| Place::key("consistency").invalid(format!("{error}")))?;
        Ok(config)
    }

    pub(super) fn counts_from_zero(&self) -> bool {
        self.protocol == Protocol::Maelstrom && self.first_node != Some(FirstNode::N1)
    }

    /// Whether the start-up waits for something other than commands and time.
    pub fn has_waits(&self) -> bool {
        self.await_setup_complete == Some(true) || self.has_dependencies()
    }

    fn select_faults(&self, config: &mut Config) -> Result<(), Invalid> {
        config.has_default_faults = self.faults.is_none();
        if self.faults.is_some() {
            config.fault_patterns = Some(Vec::new());
        } else if self.tables().map(|(_, hosts)| hosts.count()).sum::<usize>() == 1 {
            // A single host would not notice faults of the network.
            let kinds = config.fault_kinds().into_iter().filter(|kind| !kind.matches("net.*"));
            config.fault_patterns = Some(kinds.map(|kind| kind.id().to_owned()).collect());
        }
        self.faults.iter().flatten().enumerate().try_for_each(|(number, pattern)| {
            let place = Place::key("faults").then(number);
            set(config, place, |it| it.fault_patterns.get_or_insert_default().push(pattern.clone()))
        })
    }
}
