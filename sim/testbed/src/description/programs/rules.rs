//! The rules for the values of a description, and for their combinations.

use std::path::Component;

use super::containers::Restart;
use super::{Hosts, Invalid, ModelName, PLACEHOLDERS, Place, ProgramTest, Protocol, WorkloadName};
use crate::plan::NODES_MAX;

/// A shorter text in `gives_up` would occur in most lines.
const GIVING_UP_LETTERS_MIN: usize = 3;

pub(super) fn require(holds: bool, place: Place, message: &str) -> Result<(), Invalid> {
    if holds { Ok(()) } else { Err(place.invalid(message)) }
}

/// Rejects a misspelled placeholder. Other uses of double braces are left alone.
fn check_placeholders(text: &str, place: &Place) -> Result<(), Invalid> {
    let names = text.split("{{").skip(1).filter_map(|rest| Some(rest.split_once("}}")?.0));
    let words = names.filter(|name| !name.is_empty() && name.chars().all(|it| it.is_ascii_alphabetic()));
    match words.map(|name| format!("{{{{{name}}}}}")).find(|it| !PLACEHOLDERS.contains(&it.as_str())) {
        Some(unknown) => {
            Err(place.invalid(format!("{unknown} is not a placeholder; use {}", PLACEHOLDERS.join(", "))))
        }
        None => Ok(()),
    }
}

impl Hosts {
    fn check(&self, place: &Place) -> Result<(), Invalid> {
        let message = format!("use a count from 1 to {NODES_MAX}");
        require((1..=NODES_MAX).contains(&self.count()), place.then("count"), &message)?;
        self.check_container(place)?;
        let check_placeholders = |text: &str, place: &Place| {
            if self.service.is_some() { Ok(()) } else { check_placeholders(text, place) }
        };
        for (name, value) in &self.env {
            check_placeholders(value, &place.then("env").then(name))?;
        }
        for (path, text) in &self.files {
            let place = place.then("files").then(path.display());
            check_placeholders(text, &place)?;
            let is_file =
                path.file_name().is_some() && path.components().all(|it| it != Component::ParentDir);
            require(is_file, place, &format!("{}: name a file, without `..`", path.display()))?;
        }
        for (stage, lines) in self.commands() {
            let place = place.then(stage.word());
            lines.0.iter().try_for_each(|line| check_placeholders(line, &place))?;
            let is_empty = lines.0.is_empty() || lines.0.iter().any(|line| line.trim().is_empty());
            require(
                !is_empty,
                place,
                &format!("`{}` is empty; give a shell command, or remove it", stage.word()),
            )?;
        }
        let (Some(words), place) = (&self.command, place.then("command")) else { return Ok(()) };
        words.0.iter().try_for_each(|word| check_placeholders(word, &place))?;
        require(!words.0.is_empty() || self.image.is_some(), place, "the command is empty; name a program")
    }
}

impl ProgramTest {
    /// Finds the first error that does not depend on the machine or on the other settings of a test.
    pub fn check(&self) -> Result<(), Invalid> {
        let message = "the test has no hosts; add a [[hosts]] table with a name and a command";
        require(!self.hosts.is_empty(), Place::TOP, message)?;
        let is_maelstrom = self.protocol == Protocol::Maelstrom;
        for (number, (place, hosts)) in self.tables().enumerate() {
            let is_host = number < self.hosts.len();
            let message = r#"these hosts have no name; add `name = "server"`, for example"#;
            require(!is_host || hosts.name.is_some(), place.clone(), message)?;
            hosts.check(&place)?;
            let may_lack_program = is_host && !is_maelstrom && hosts.has_commands();
            require(
                hosts.command.is_some() || hosts.image.is_some() || may_lack_program,
                place,
                "this table has no program to run; add `command`",
            )?;
        }
        for (key, is_set) in [
            ("workload", self.workload.is_some()),
            ("first_node", self.first_node.is_some()),
            ("linearizable_services", self.linearizable_services.is_some()),
        ] {
            let message = r#"only Maelstrom's nodes have this setting; add protocol = "maelstrom""#;
            require(is_maelstrom || !is_set, Place::key(key), message)?;
        }
        require(
            self.crash_points.is_none() || self.hosts.iter().any(|hosts| hosts.workload.is_some()),
            Place::key("crash_points"),
            "a crash test needs a command to interrupt; add `workload` to a host",
        )?;
        for (number, text) in self.gives_up.iter().flatten().enumerate() {
            let is_specific = text.chars().filter(|it| it.is_alphanumeric()).count() >= GIVING_UP_LETTERS_MIN;
            let message = r#"this text could match a failed assertion too; use words that only giving up prints, such as "connection refused""#;
            require(is_specific, Place::key("gives_up").then(number), message)?;
        }
        self.check_clients().and_then(|()| self.check_relations())
    }

    fn check_clients(&self) -> Result<(), Invalid> {
        let has_transactions = matches!(self.model, Some(ModelName::ListAppend | ModelName::RwRegister))
            || matches!(self.workload, Some(WorkloadName::TxnListAppend | WorkloadName::TxnRwRegister));
        let is_like_host = |it: &Hosts| {
            let has_hooks =
                it.healthcheck.is_some() || !it.post_start.is_empty() || !it.depends_on.is_empty();
            it.name.is_some()
                || !it.labels.is_empty()
                || it.restart != Restart::Never
                || it.exempt
                || it.has_commands()
                || has_hooks
        };
        let (key, message) = match (&self.clients, &self.model, &self.protocol) {
            _ if self.consistency.is_some() && !has_transactions => (
                "consistency",
                "`consistency` needs transactions; use the model `list-append` or `rw-register`, or one of Maelstrom's `txn` workloads",
            ),
            (Some(_), _, Protocol::Maelstrom) => {
                ("clients", "the protocol `maelstrom` has its own clients; remove this table")
            }
            (_, Some(_), Protocol::Maelstrom) => (
                "model",
                r#"the protocol `maelstrom` has no models; name a workload instead, as in workload = "broadcast""#,
            ),
            (None, Some(_), _) => ("model", "no client sends this model's operations; add a [clients] table"),
            (Some(clients), ..) if is_like_host(clients) => (
                "clients",
                "only hosts have `name`, `labels`, `restart`, `exempt`, `depends_on` and commands such as `check`; remove them here",
            ),
            _ => return Ok(()),
        };
        Err(Place::key(key).invalid(message))
    }
}
