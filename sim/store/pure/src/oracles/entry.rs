//! The parts of an entry in the catalogue of oracles.

use serde::Serialize;

use super::{Invariant, ORACLES};

/// Generates a constant for each ID, and `ORACLES`.
macro_rules! catalogue {
    ($(
        $name:ident = $id:literal, $class:ident, $applies:ident {
            about: $about:literal, source: $source:literal, $(assumes: $assumes:expr,)? $(may_be_idle: $may_be_idle:literal,)?
            $(invariant: $invariant:ty,)?
        }
    )*) => {
        $( #[doc = $about] pub const $name: &str = $id; )*

        /// The oracles of the clusters, the schedulers and the models.
        pub const ORACLES: &[Oracle] = &[$(
            Oracle {
                id: $id,
                class: Class::$class,
                applies: Applies::$applies,
                about: $about,
                source: $source,
                assumes: catalogue!(@or &[], $($assumes)?),
                may_be_idle: catalogue!(@or false, $($may_be_idle)?),
                invariant: catalogue!(@or None, $(Some(|| Box::new(<$invariant>::default())))?),
            },
        )*];
    };
    (@or $default:expr,) => { $default };
    (@or $default:expr, $value:expr) => { $value };
}

pub(super) use catalogue;

/// A property that a run is checked against.
#[derive(Clone, Copy, Debug)]
pub struct Oracle {
    /// Its stable ID.
    pub id: &'static str,
    pub class: Class,
    pub applies: Applies,
    /// The property that it checks.
    pub about: &'static str,
    /// The publication or rule that the property comes from.
    pub source: &'static str,
    /// The settings without which it does not hold.
    pub assumes: &'static [Assumption],
    /// Whether only some settings and faults give it anything to check, so that a campaign need not exercise it.
    pub may_be_idle: bool,
    /// Creates its check, if that needs only the steps of one Raft group, of the controllers or of the shard groups.
    pub invariant: Option<fn() -> Box<dyn Invariant>>,
}

/// The kind of rule that an oracle checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Class {
    /// Nothing wrong is ever stored or answered.
    Safety,
    /// Work ends once faults have stopped.
    Liveness,
    /// A rule of this design, such as pre-vote, a placement policy, or a bound on time or space. A correct protocol may break it.
    Premise,
}

/// The scenarios that an oracle checks without being named.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applies {
    Always,
    /// Some group stores keys.
    WithKeys,
    WithControllers,
    /// Some group serves shards.
    WithShards,
    WithSpares,
    WithSteps,
    /// The scenario has a fault, an operation or a workload whose entry lists the oracle.
    WithAction,
    /// None.
    IfNamed,
    /// Only the schedulers or the models have it, so a scenario cannot name it.
    NoCluster,
}

/// A default setting on which an oracle counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assumption {
    PreVote,
    CheckQuorum,
    LeaderStickiness,
    LiveMigration,
    /// All nodes have the usual range of timeouts, and only a failure deposes a leader.
    UsualElections,
    /// The peers of a killed process soon see their connections reset.
    PromptResets,
    /// The number of operations in flight is limited.
    ClosedLoop,
}

impl Oracle {
    /// The oracle with this ID.
    pub fn named(id: &str) -> Option<&'static Self> {
        ORACLES.iter().find(|oracle| oracle.id == id)
    }
}

impl Class {
    /// The name in listings.
    pub fn word(self) -> &'static str {
        match self {
            Self::Safety => "safety",
            Self::Liveness => "liveness",
            Self::Premise => "premise",
        }
    }
}

/// The oracles that a scenario can name.
pub fn of_clusters() -> impl Iterator<Item = &'static Oracle> {
    ORACLES.iter().filter(|oracle| oracle.applies != Applies::NoCluster)
}

/// The IDs of those oracles.
pub fn ids() -> impl Iterator<Item = &'static str> {
    of_clusters().map(|oracle| oracle.id)
}

/// The key in a run's check counts that is 1 if its transactions showed no anomaly, but were not proved serializable.
pub const TXN_UNPROVED: &str = "txn.serializable.unproved";

/// The key under which a run's check counts include the number of occasions on which `oracle` might have applied.
pub fn occasions_key(oracle: &str) -> String {
    format!("{oracle}.occasions")
}

/// The prefix of the keys of [`overtaking_key`].
pub const OVERTAKING: &str = "overtaking.";

/// The key under which a run's check counts include how often an `event` has overtaken a task that was parked at `point`.
pub fn overtaking_key(point: &str, event: &str) -> String {
    format!("{OVERTAKING}{point}/{event}")
}
