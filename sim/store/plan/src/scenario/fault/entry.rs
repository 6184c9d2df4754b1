//! The parts of a catalogue entry, and the macro that generates [`ActionKind`] and `Action` from the entries.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use eraft_env::random::Draw;

use super::catalogue::{ActionKind, DIRECTION, Ranges};
use super::placement::{Chooser, Placed};
use crate::scenario::parameters::DURATION_MS;
use crate::scenario::{Cluster, CommandKind, Target};

/// The three kinds of entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Catalogue {
    Fault,
    Workload,
    /// An operator's action.
    Operation,
}

impl Catalogue {
    /// The name in listings.
    pub fn word(self) -> &'static str {
        match self {
            Self::Fault => "fault",
            Self::Workload => "workload",
            Self::Operation => "operation",
        }
    }
}

/// The parties whose unavailability an action excuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impact {
    Nobody,
    /// The targets, while the action lasts.
    Targets,
    /// The links that are partitioned, while the action lasts.
    Links,
    /// The targets, for the rest of the run.
    TargetsPermanently,
    /// All clients, for the rest of the run.
    ClientsPermanently,
    /// The whole cluster, for the rest of the run.
    ClusterPermanently,
}

/// How a fault ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ends {
    /// The fault is a single event and has no `duration_ms`.
    Immediately,
    /// The fault is a single event that stops processes. They are restarted after `duration_ms`.
    ByRestart(Duration),
    /// The fault stays active until it is undone after `duration_ms`.
    ByUndo(Duration),
    /// The fault stays active until the fault phase ends, and has no `duration_ms`.
    WithFaultPhase,
    /// The fault outlasts the fault phase, until availability.progress has its verdict. It has no `duration_ms`.
    WithDegradedPhase,
}

/// Whether an entry of `[[faults]]` must set `duration_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duration {
    Required,
    /// Without a duration, the effect persists until the fault phase ends.
    Optional,
}

/// The parties that a fault can target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hits {
    /// Only nodes.
    Nodes,
    /// Only clients.
    Clients,
    /// Nodes and clients.
    Parties,
}

/// A condition that a cluster must meet for a fault to be possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Requirement {
    ShardGroups,
    SpareNodes,
    FixedMembership,
    StandaloneGroup,
}

impl Requirement {
    /// Describes the requirement if `cluster` does not meet it.
    fn unmet(self, cluster: &Cluster) -> Option<&'static str> {
        match self {
            Self::ShardGroups => (cluster.groups == 0).then_some("groups that serve shards"),
            Self::SpareNodes => {
                (cluster.spares == 0).then_some("`spares` in [cluster]: machines that may become members")
            }
            Self::FixedMembership => (cluster.spares > 0).then_some("a fixed membership: `spares` must be 0"),
            Self::StandaloneGroup => {
                (cluster.ctrlers > 0).then_some("a standalone group: `ctrlers` must be 0")
            }
        }
    }
}

/// A condition without which an entry would seldom have an effect. The settings for a later one override those for an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// The run also has this entry.
    With(ActionKind),
    /// Nodes talk to each other.
    Peers,
    /// Each group survives the loss of a member.
    Followers,
    /// The state is larger than the log and the writes in flight.
    LargeState,
    /// The timeouts are long enough for lasting delays on both sides of them.
    LongTimeouts,
    /// Elections may take longer after the faults, because nodes have lengthened their timeouts or try two addresses in turn.
    SlowElections,
    /// Some groups have not joined, and the run is long enough to measure its load.
    Standby,
}

/// Where a fault applies, and what it needs from a scenario.
pub(super) struct Rules {
    pub(super) hits: Hits,
    /// Whether the fault has a `direction` key.
    pub(super) has_direction: bool,
    /// The target of an entry of `[[faults]]` that names none. With `None`, the target is required.
    pub(super) default_target: fn(&Ranges) -> Option<Target>,
    /// The targets that `[random_faults]` samples from by default. Their order determines the plan of a seed.
    pub(super) random_targets: &'static [Target],
    pub(super) requires: &'static [Requirement],
    /// What a composed run adds for the entry.
    pub(super) needs: &'static [Need],
    /// The entry's table in the `[random_faults]` of a composed run.
    pub(super) drawn: &'static str,
    /// Whether patterns such as `ops.*` skip the fault.
    pub(super) is_opt_in: bool,
    /// The oracles that are enabled only in scenarios that contain the fault.
    pub(super) oracles: fn(&Cluster) -> &'static [&'static str],
    /// For a placement change, chooses the controller command when the fault fires.
    pub(super) command: Option<fn(&mut Chooser<'_>) -> Option<CommandKind>>,
}

/// Generates `ActionKind`, `Ranges`, `Action` and their lookup functions. `catalogue/mod.rs` documents the syntax of an entry.
macro_rules! catalogue {
    (; $( $catalogue:ident { $( $number:literal: $id:literal $fault:ident $entry:tt )* } )*) => {
        catalogue!($($( $catalogue $number: $id $fault $entry )*)*);
    };
    ($(
        $catalogue:ident $number:literal: $id:literal $fault:ident {
            about: $about:literal,
            $( parameters: { $( $(#[$attribute:meta])* $field:ident: $type:ident $(@ $ordinal:literal)? = $spec:expr; )+ }, )?
            ends: $ends:expr,
            rules: $rules:expr,
            impact: $impact:expr,
            $( invalidates: [$($invalidated:expr),+], )?
            $( delays_by: $delay:ident, )?
            describe: |$target:pat_param $(, $direction:ident)?| $sentence:expr,
            $( simpler: [$($simpler:expr),+ $(,)?], )?
        }
    )*) => {
        /// An entry of a catalogue.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum ActionKind {
            $( #[doc = $about] $fault = $number, )*
        }

        impl ActionKind {
            /// All kinds, in the order in which reports list them.
            pub const ALL: [ActionKind; [$($number),*].len()] = [$( ActionKind::$fault ),*];

            /// Returns the stable ID, such as `net.loss`.
            pub fn id(self) -> &'static str {
                match self { $( ActionKind::$fault => $id, )* }
            }

            /// Returns the description that `cargo sim list` shows.
            pub fn about(self) -> &'static str {
                match self { $( ActionKind::$fault => $about, )* }
            }

            pub fn catalogue(self) -> Catalogue {
                match self { $( ActionKind::$fault => Catalogue::$catalogue, )* }
            }

            pub fn impact(self) -> Impact {
                match self { $( ActionKind::$fault => $impact, )* }
            }

            /// Returns the resource oracles whose assumptions it breaks.
            pub fn invalidated_oracles(self) -> &'static [&'static str] {
                match self { $( ActionKind::$fault => &[$($($invalidated),+)?], )* }
            }

            pub(super) fn ends(self) -> Ends {
                match self { $( ActionKind::$fault => $ends, )* }
            }

            pub(super) fn rules(self) -> &'static Rules {
                match self { $( ActionKind::$fault => { const RULES: Rules = $rules; &RULES } )* }
            }

            /// Returns the scenario keys of the entry's `parameters`.
            pub(super) fn own_keys(self) -> Vec<&'static str> {
                match self { $(
                    ActionKind::$fault => vec![$($( FaultParameter::<$type>::key(&$spec) ),+)?],
                )* }
            }

            /// Reads the entry's `parameters`. `is_random` selects the defaults of `[random_faults]`.
            pub(super) fn read_ranges(self, section: &Section<'_>, is_random: bool) -> Result<Ranges, Invalid> {
                Ok(match self { $( ActionKind::$fault => Ranges::$fault $({ $(
                    $field: FaultParameter::<$type>::values_or_default(&$spec, section, is_random)?,
                )+ })?, )* })
            }

            /// Returns the key and the schema of each of the entry's `parameters`.
            #[cfg(test)]
            pub(in crate::scenario) fn own_schemas(
                self,
                generator: &mut schemars::SchemaGenerator,
            ) -> Vec<(&'static str, schemars::Schema)> {
                use crate::scenario::schema::values::ParameterSchema;
                match self { $(
                    ActionKind::$fault => vec![$($( ParameterSchema::<$type>::property(&$spec, generator) ),+)?],
                )* }
            }
        }

        /// The values that a scenario allows for the parameters of an entry.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Ranges { $( $fault $({ $( $field: <$type as Sampled>::Values ),+ })?, )* }

        impl Ranges {
            pub(crate) fn sample(&self, sampler: Sampler<'_>) -> Action {
                match self { $( Ranges::$fault $({ $($field),+ })? => Action::$fault $({ $( $field: {
                    let ordinals = [$($ordinal,)? ordinal_of(FaultParameter::<$type>::key(&$spec))];
                    <$type>::sample($field, sampler, ordinals[0])
                } ),+ })?, )* }
            }
        }

        /// An entry together with its sampled parameters.
        #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(tag = "action")]
        pub enum Action { $(
            #[serde(rename = $id)]
            $fault $({ $( $(#[$attribute])* $field: $type ),+ })?,
        )* }

        #[allow(unused_variables, reason = "`describe` and `simpler` need not use every parameter")]
        impl Action {
            /// Returns its entry.
            pub fn kind(&self) -> ActionKind {
                match self { $( Action::$fault { .. } => ActionKind::$fault, )* }
            }

            /// Returns each parameter with its key in a scenario.
            pub fn settings(&self) -> Vec<(&'static str, toml::Value)> {
                match self { $( Action::$fault $({ $($field),+ })? => vec![$($(
                    (FaultParameter::<$type>::key(&$spec), toml::Value::try_from($field).expect("a parameter is a value"))
                ),+)?], )* }
            }

            /// Returns the time by which messages or writes may still be late when the action ends.
            pub fn delay_ms(&self) -> u64 {
                match *self { $( Action::$fault $({ $($field),+ })? => [$($delay,)? 0][0], )* }
            }

            /// Describes the effect on `target` in a clause, such as "n1 loses power".
            pub fn describe(&self, target: &str, direction: Direction) -> String {
                match *self { $( Action::$fault $({ $($field),+ })? => {
                    let $target = target;
                    $( let $direction = direction.preposition(); )?
                    $sentence
                } )* }
            }

            /// Returns the forms of this action that the shrinker tries, in order. They can include the action itself.
            pub fn simpler(&self) -> Vec<Action> {
                match *self { $( Action::$fault $({ $($field),+ })? => vec![$($($simpler),+)?], )* }
            }
        }
    };
}

pub(super) use catalogue;

impl ActionKind {
    /// Returns the kind with this ID.
    pub fn by_id(id: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.id() == id)
    }

    /// Returns the scenario keys that configure this kind, besides `target`.
    pub fn parameters(self) -> &'static [&'static str] {
        static KEYS: LazyLock<BTreeMap<ActionKind, Vec<&str>>> = LazyLock::new(|| {
            let keys = |kind: ActionKind| {
                let duration = kind.has_duration().then_some(DURATION_MS.key);
                let direction = kind.has_direction().then_some(DIRECTION.key);
                (kind, duration.into_iter().chain(kind.own_keys()).chain(direction).collect())
            };
            ActionKind::ALL.map(keys).into()
        });
        &KEYS[&self]
    }

    /// Returns every key that is a parameter of at least one kind.
    pub(in crate::scenario) fn all_parameters() -> Vec<&'static str> {
        let mut keys = Vec::new();
        for key in Self::ALL.into_iter().flat_map(Self::parameters) {
            if !keys.contains(key) {
                keys.push(*key);
            }
        }
        keys
    }

    /// Whether the fault is a controller command that changes the shard placement. Such a fault affects no node. Its
    /// target either names a group (`all of g101`) or leaves the choice open.
    pub fn is_placement_change(self) -> bool {
        self.rules().command.is_some()
    }

    /// Whether a scenario has to name the fault in full. A pattern such as `ops.*` does not select it, because it changes
    /// which nodes count as the cluster.
    pub fn is_opt_in(self) -> bool {
        self.rules().is_opt_in
    }

    /// Whether the fault may omit its duration, in which case its effect persists.
    pub fn may_last(self) -> bool {
        matches!(self.ends(), Ends::ByRestart(Duration::Optional) | Ends::ByUndo(Duration::Optional))
    }

    /// Returns the parties that the fault can target.
    pub fn hits(self) -> Hits {
        self.rules().hits
    }

    /// Whether the fault stays active until it is ended. The downtime that follows a crash does not count as active.
    pub fn stays_active(self) -> bool {
        matches!(self.ends(), Ends::ByUndo(_) | Ends::WithFaultPhase | Ends::WithDegradedPhase)
    }

    /// Whether the fault stays after all others have ended.
    pub fn is_degradation(self) -> bool {
        self.ends() == Ends::WithDegradedPhase
    }

    pub(in crate::scenario) fn has_duration(self) -> bool {
        matches!(self.ends(), Ends::ByRestart(_) | Ends::ByUndo(_))
    }

    pub(in crate::scenario) fn has_direction(self) -> bool {
        self.rules().has_direction
    }

    /// Returns the targets that `[random_faults]` samples from by default.
    pub(in crate::scenario) fn random_targets(self) -> &'static [Target] {
        self.rules().random_targets
    }

    /// Checks that the fault is possible in `cluster`. The error names the first unmet requirement.
    pub(crate) fn check_cluster(self, cluster: &Cluster) -> Result<(), String> {
        let unmet = self.rules().requires.iter().find_map(|requirement| requirement.unmet(cluster));
        unmet.map_or(Ok(()), |requirement| Err(format!("{self} needs {requirement}")))
    }

    pub(crate) fn requirements(self) -> &'static [Requirement] {
        self.rules().requires
    }

    pub(crate) fn needs(self) -> &'static [Need] {
        self.rules().needs
    }

    pub(crate) fn drawn(self) -> &'static str {
        self.rules().drawn
    }

    /// Whether an operator injects this fault through the admin API, or on a node's disks.
    pub fn is_administrative(self) -> bool {
        self.oracles(&Cluster::default()).iter().any(|oracle| oracle.starts_with("admin."))
    }

    /// Returns the additional oracles of a scenario that contains this fault.
    pub fn oracles(self, cluster: &Cluster) -> &'static [&'static str] {
        (self.rules().oracles)(cluster)
    }

    /// Chooses the controller command of a placement change. Returns `None` for other faults, and if no command is
    /// valid in `placement`.
    pub fn command(
        self,
        target: &Target,
        placement: &Placed,
        groups: u64,
        draw: &mut Draw,
    ) -> Option<CommandKind> {
        self.rules().command?(&mut Chooser { target, placement, groups, draw })
    }
}

impl fmt::Display for ActionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.id())
    }
}

/// Formats milliseconds as seconds, such as `1.250 s`.
pub fn seconds(ms: u64) -> String {
    format!("{}.{:03} s", ms / 1_000, ms % 1_000)
}

/// Formats a fraction as a whole percentage.
pub(super) fn percent(fraction: f64) -> String {
    format!("{:.0}%", fraction * 100.0)
}
