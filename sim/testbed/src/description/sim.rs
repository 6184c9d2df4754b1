//! The builder that describes a test.

use std::time::Duration;

use crate::description::config::Config;
use crate::description::oracles::Oracle;
use crate::warnings::{Id, Level};

/// The description of a test. Start with [`Sim::protocol`] or `Sim::tokio`, and end with [`Sim::main`].
///
/// A run has three phases. In the *fault phase*, clients send operations while faults come and go. In the *calm phase*, all
/// nodes run, the network is healthy, and no operation starts. Then the clients send a burst of *final operations*.
#[must_use = "call `main` to run the test"]
pub struct Sim<Kind> {
    pub(crate) config: Config,
    pub(crate) kind: Kind,
}

impl<Kind> Sim<Kind> {
    /// Adds nodes that run but are not initial members, for membership changes.
    pub fn spares(mut self, count: usize) -> Self {
        self.config.nodes.spares = count;
        self
    }

    /// Gives the members and spares a role, so that they are called `ROLE1`, `ROLE2` and so on.
    pub fn member_role(mut self, role: &str) -> Self {
        self.config.nodes.member_role = Some(role.to_owned());
        self
    }

    /// Keeps random faults from hitting the nodes with a role. Faults of other nodes still affect their links to them.
    pub fn exempt(mut self, role: &str) -> Self {
        self.config.nodes.exempt.push(role.to_owned());
        self
    }

    /// Leaves gaps between the node IDs in half of the runs. By default, the IDs are 1 to n.
    pub fn sparse_ids(mut self) -> Self {
        self.config.nodes.has_sparse_ids = true;
        self
    }

    /// Restricts the faults to those that match a pattern, such as `"node.crash"` or `"net.*"`. By default, all are
    /// enabled except `disk.full`, `disk.error`, `dns.move` and `node.terminate`.
    pub fn faults<'a>(mut self, patterns: impl IntoIterator<Item = &'a str>) -> Self {
        self.config.fault_patterns = Some(patterns.into_iter().map(str::to_owned).collect());
        self
    }

    /// Sets the maximum length of the fault phase. It should cover several of the protocol's timeouts. The default is 5 s.
    pub fn fault_phase(mut self, length: Duration) -> Self {
        self.config.fault_phase = length;
        self
    }

    /// Sets the maximum latency of a healthy link. The default is 10 ms.
    pub fn latency(mut self, maximum: Duration) -> Self {
        self.config.latency_max = maximum;
        self
    }

    /// Sets the maximum number of operations in the fault phase. The default is 100.
    pub fn operations(mut self, maximum: u64) -> Self {
        self.config.operations_max = maximum;
        self
    }

    /// Sets the time for which a client waits for an answer. The default is 1 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.config.timeout = timeout;
        self
    }

    /// Makes a client send an operation to the next node, with the same ID, after a timeout or a rejection. The tested system
    /// must then apply each ID at most once. The default is no retries.
    pub fn retries(mut self, retries: bool) -> Self {
        self.config.retries = retries;
        self
    }

    /// Names administrative actions, such as membership changes. They are scheduled at random times of the fault phase. The
    /// leader performs them if there is one, and a random member otherwise.
    pub fn actions<'a>(mut self, names: impl IntoIterator<Item = &'a str>) -> Self {
        self.config.actions = names.into_iter().map(str::to_owned).collect();
        self
    }

    /// Sets the label of the node that faults and actions prefer. The default is `"leader"`.
    pub fn leader_label(mut self, label: &str) -> Self {
        self.config.leader_label = label.to_owned();
        self
    }

    /// Makes the node with this label perform the actions, in place of the leader.
    pub fn action_label(mut self, label: &str) -> Self {
        self.config.action_label = Some(label.to_owned());
        self
    }

    /// Enables one of the [`oracles`](crate::oracles).
    pub fn check(mut self, oracle: Oracle) -> Self {
        oracle.enable(&mut self.config.checks);
        self
    }

    /// Hides the warning with this ID, which is in brackets at the end of its line.
    pub fn allow(self, warning: &str) -> Self {
        self.with_level(warning, Level::Allow)
    }

    /// Makes the warning with this ID fail the test.
    pub fn deny(self, warning: &str) -> Self {
        self.with_level(warning, Level::Deny)
    }

    fn with_level(mut self, warning: &str, level: Level) -> Self {
        match warning.parse::<Id>() {
            Ok(id) => _ = self.config.warnings.chosen.insert(id, level),
            Err(error) => self.config.unknown_warning = Some(error.to_string()),
        }
        self
    }

    /// Sets the number of seeds that plain `cargo test` runs. The default is 100.
    pub fn seeds(mut self, count: u64) -> Self {
        self.config.seeds = count;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builder_sets_the_levels_of_warnings_and_rejects_an_unknown_id() {
        let sim = Sim { config: Config::example(), kind: () }.allow("no-success").deny("disk-full");
        let levels = [Id::NoSuccess, Id::DiskFull].map(|id| sim.config.warnings.of(id));
        assert_eq!((levels, sim.config.validate()), ([Level::Allow, Level::Deny], Ok(())));
        assert!(sim.deny("disk-ful").config.validate().unwrap_err().contains("did you mean `disk-full`?"));
    }
}
