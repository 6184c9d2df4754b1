//! The parts of a catalogue entry, and the macro that generates [`FaultKind`] and `Action` from the entries.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use eraft_env::random::Draw;

use super::catalogue::{DIRECTION, FaultKind};
use super::placement::{Chooser, Placed};
use super::profile::Profile;
use crate::scenario::parameters::DURATION_MS;
use crate::scenario::{Cluster, CommandKind, Target};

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
#[derive(Clone, Copy, Debug)]
pub(super) enum Requirement {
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

/// Where a fault applies, and what it needs from a scenario.
pub(super) struct Rules {
    pub(super) hits: Hits,
    /// Whether the fault has a `direction` key.
    pub(super) has_direction: bool,
    /// The target of an entry of `[[faults]]` that names none. With `None`, the target is required.
    pub(super) default_target: fn(&Profile) -> Option<Target>,
    /// The targets that `[random_faults]` samples from by default. Their order determines the plan of a seed.
    pub(super) random_targets: &'static [Target],
    pub(super) requires: &'static [Requirement],
    /// Whether patterns such as `ops.*` skip the fault.
    pub(super) is_opt_in: bool,
    /// The oracles that are enabled only in scenarios that contain the fault.
    pub(super) oracles: fn(&Cluster) -> &'static [&'static str],
    /// For a placement change, chooses the controller command when the fault fires.
    pub(super) command: Option<fn(&mut Chooser<'_>) -> Option<CommandKind>>,
}

/// Converts the value in a field of `Numbers` to the type of a parameter.
pub(super) trait FromSlot<S> {
    fn from_slot(slot: S) -> Self;
}

impl<T> FromSlot<T> for T {
    fn from_slot(slot: T) -> Self {
        slot
    }
}

/// Names the field of [`Profile`] that corresponds to a field of `Numbers`.
macro_rules! profile_field {
    ($profile:ident.shape) => {
        $profile.shapes
    };
    ($profile:ident.rot) => {
        $profile.rots
    };
    ($profile:ident.$field:ident) => {
        $profile.$field
    };
}

/// Generates `FaultKind`, `Action` and their lookup functions. `catalogue.rs` documents the syntax of an entry.
macro_rules! catalogue {
    ($(
        $number:literal: $id:literal $fault:ident {
            about: $about:literal,
            $( parameters: { $( $(#[$attribute:meta])* $field:ident: $type:ident in $slot:ident = $spec:expr; )+ }, )?
            ends: $ends:expr,
            rules: $rules:expr,
            describe: |$target:pat_param $(, $direction:ident)?| $sentence:expr,
            $( simpler: [$($simpler:expr),+ $(,)?], )?
        }
    )*) => {
        /// A kind of fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum FaultKind {
            $( #[doc = $about] $fault = $number, )*
        }

        impl FaultKind {
            /// All kinds, in the order in which reports list them.
            pub const ALL: [FaultKind; [$($number),*].len()] = [$( FaultKind::$fault ),*];

            /// Returns the stable ID, such as `net.loss`.
            pub fn id(self) -> &'static str {
                match self { $( FaultKind::$fault => $id, )* }
            }

            /// Returns the description that `cargo sim list` shows.
            pub fn about(self) -> &'static str {
                match self { $( FaultKind::$fault => $about, )* }
            }

            pub(super) fn ends(self) -> Ends {
                match self { $( FaultKind::$fault => $ends, )* }
            }

            pub(super) fn rules(self) -> &'static Rules {
                match self { $( FaultKind::$fault => { const RULES: Rules = $rules; &RULES } )* }
            }

            /// Returns the scenario keys of the entry's `parameters`.
            pub(super) fn own_keys(self) -> Vec<&'static str> {
                match self { $(
                    FaultKind::$fault => vec![$($( FaultParameter::<$type>::key(&$spec) ),+)?],
                )* }
            }

            /// Stores the defaults of the entry's `parameters` in `profile`.
            pub(super) fn set_defaults(self, profile: &mut Profile, is_random: bool) {
                match self { $( FaultKind::$fault => { $($(
                    profile_field!(profile.$slot) = FaultParameter::<$type>::default_values(&$spec, is_random);
                )+)? } )* }
            }

            /// Stores the entry's `parameters` that `section` sets in `profile`.
            pub(super) fn read_parameters(
                self,
                profile: &mut Profile,
                section: &Section<'_>,
            ) -> Result<(), ScenarioError> {
                match self { $( FaultKind::$fault => { $($(
                    if let Some(values) = FaultParameter::<$type>::values(&$spec, section)? {
                        profile_field!(profile.$slot) = values;
                    }
                )+)? } )* }
                Ok(())
            }

            /// Returns the key and the schema of each of the entry's `parameters`.
            #[cfg(test)]
            pub(in crate::scenario) fn own_schemas(
                self,
                generator: &mut schemars::SchemaGenerator,
            ) -> Vec<(&'static str, schemars::Schema)> {
                use crate::scenario::schema::values::ParameterSchema;
                match self { $(
                    FaultKind::$fault => vec![$($( ParameterSchema::<$type>::property(&$spec, generator) ),+)?],
                )* }
            }

            /// Builds the action from the sampled values that this kind uses.
            pub(super) fn action(self, numbers: Numbers) -> Action {
                match self { $( FaultKind::$fault => Action::$fault $({ $( $field: FromSlot::from_slot(numbers.$slot) ),+ })?, )* }
            }
        }

        /// A kind of fault together with its sampled parameters.
        #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(tag = "action")]
        pub enum Action { $(
            #[serde(rename = $id)]
            $fault $({ $( $(#[$attribute])* $field: $type ),+ })?,
        )* }

        #[allow(unused_variables, reason = "`describe` and `simpler` need not use every parameter")]
        impl Action {
            /// Returns the kind of fault.
            pub fn kind(&self) -> FaultKind {
                match self { $( Action::$fault { .. } => FaultKind::$fault, )* }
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

pub(super) use {catalogue, profile_field};

impl FaultKind {
    /// Returns the kind with this ID.
    pub fn by_id(id: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.id() == id)
    }

    /// Returns the scenario keys that configure this kind, besides `target`.
    pub fn parameters(self) -> &'static [&'static str] {
        static KEYS: LazyLock<BTreeMap<FaultKind, Vec<&str>>> = LazyLock::new(|| {
            let keys = |kind: FaultKind| {
                let duration = kind.has_duration().then_some(DURATION_MS.key);
                let direction = kind.has_direction().then_some(DIRECTION.key);
                (kind, duration.into_iter().chain(kind.own_keys()).chain(direction).collect())
            };
            FaultKind::ALL.map(keys).into()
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
    pub fn is_operation(self) -> bool {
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
    #[cfg(any(madsim, test))]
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

impl fmt::Display for FaultKind {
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
