//! Compares the controllers' records of groups with a model: their identities, their pending stops and the version floor.
//!
//! The scheduler's groups never lose data, and its operators have no autoscaler, so they leave these records empty.

use std::fmt;

use eraft_base::mutants::Mutants;
use eraft_base::types::{ConfigNum, GroupId};
use eraft_messages::ctrler::{self as pb, Claim, StopPhase, change::Change as Of, resize};
use eraft_messages::raft::{GroupIdentity, Identities};

use super::Broken;
use super::controllers::Controllers;
use super::words::{CONTROLLER, configs};
use crate::core::dice::Dice;
use crate::diagnosis::words::count;
use crate::shards::minimize::first_violation;

/// The group whose records are checked.
const GROUP: u64 = 1;
/// Few enough steps to stay below the limit of pending stops.
const STEPS: usize = 40;

/// One step of a run. `age` is the number of configs that have been created since the step was planned.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// An operator adds the group, or removes it if it has joined.
    JoinOrLeave,
    /// An autoscaler does so.
    Resize {
        age: u64,
    },
    BeginStop {
        age: u64,
    },
    /// The command of a stop ends. `nth` counts back from the latest stop.
    EndStop {
        nth: usize,
        phase: StopPhase,
    },
    Report {
        sender: GroupIdentity,
        claim: Claim,
        holds: bool,
        version: u64,
    },
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plan = |age: u64| match age {
            0 => "the latest config".to_owned(),
            _ => format!("a config that is outdated by {}", count(age as usize, "change")),
        };
        match *self {
            Self::JoinOrLeave => write!(f, "an operator adds g{GROUP}, or removes it if it has joined"),
            Self::Resize { age } => {
                write!(
                    f,
                    "an autoscaler adds g{GROUP}, or removes it if it has joined, based on {}",
                    plan(age)
                )
            }
            Self::BeginStop { age } => {
                write!(f, "an autoscaler begins to stop the nodes of g{GROUP}, based on {}", plan(age))
            }
            Self::EndStop { nth, phase } => {
                let outcome = match phase {
                    StopPhase::Pending => "is still pending",
                    StopPhase::Succeeded => "succeeds",
                    StopPhase::Failed => "fails",
                    StopPhase::Overridden => "is cancelled by an operator",
                };
                match nth {
                    0 => write!(f, "the latest stop of g{GROUP} {outcome}"),
                    _ => write!(
                        f,
                        "the stop of g{GROUP} that began {} before the latest {outcome}",
                        count(nth, "stop")
                    ),
                }
            }
            Self::Report { sender, claim, holds, version } => {
                let action = match claim {
                    Claim::None if holds => "reports that it holds shards",
                    Claim::None => "reports that it holds no shard",
                    Claim::Register => "registers",
                    Claim::DataLost => "registers and declares its earlier data lost",
                };
                write!(f, "g{GROUP}, with {} and key version {version}, {action}", identity(Some(sender)))
            }
        }
    }
}

fn identity(identity: Option<GroupIdentity>) -> String {
    match identity {
        Some(GroupIdentity { id, epoch, nonce }) => {
            format!("identity {id} (recovery epoch {epoch}, nonce {nonce})")
        }
        None => "no identity".to_owned(),
    }
}

fn registration(record: &pb::Registration) -> String {
    let activity = if record.active { "active" } else { "inactive" };
    let release = if record.released { " and released" } else { "" };
    format!("{activity}{release} with {}", identity(record.identity))
}

impl Step {
    fn sample(dice: &mut Dice) -> Self {
        let age = dice.pick(&[0, 0, 0, 1]);
        match dice.below(12) {
            0 | 1 => Self::JoinOrLeave,
            2 => Self::Resize { age },
            3 | 4 => Self::BeginStop { age },
            5 | 6 => {
                let phases =
                    [StopPhase::Succeeded, StopPhase::Succeeded, StopPhase::Failed, StopPhase::Overridden];
                Self::EndStop { nth: dice.below(3), phase: dice.pick(&phases) }
            }
            _ => {
                // Two recoveries have the same counter, and one of them was unfenced later.
                let (epoch, nonce) = dice.pick(&[(0, 0), (0, 0), (0, 0), (1, 7), (1, 8), (2, 7)]);
                let claim =
                    dice.pick(&[Claim::None, Claim::None, Claim::Register, Claim::Register, Claim::DataLost]);
                Self::Report {
                    sender: GroupIdentity { id: dice.pick(&[1, 1, 2]), epoch, nonce },
                    claim,
                    // A leader never reports progress together with a claim.
                    holds: claim != Claim::None || dice.percent(20),
                    version: dice.pick(&[0, 5, 1 << 50]),
                }
            }
        }
    }
}

/// Runs the workload of `seed`. A violation lists a minimized sequence of steps that leads to it.
pub(super) fn run(seed: u64, mutants: Mutants) -> Result<(), Broken> {
    let mut dice = Dice::new(!seed);
    let steps = (0..STEPS).map(|_| Step::sample(&mut dice)).collect();
    first_violation(steps, &"a new controller starts with one shard and no group", |steps| {
        let mut controllers = Controllers::new(1, 0, mutants);
        let mut model = Model::default();
        steps.iter().try_for_each(|step| model.take(*step, &mut controllers))
    })
}

#[derive(Default)]
struct Model {
    config: u64,
    is_joined: bool,
    /// Whether the group has joined since it last reported that it had left and held nothing.
    is_active: bool,
    identity: Option<GroupIdentity>,
    /// Whether another group may take the recorded one's place.
    is_released: bool,
    floor: u64,
    stops: Vec<pb::Stop>,
    pending: Vec<pb::Stop>,
}

impl Model {
    fn take(&mut self, step: Step, controllers: &mut Controllers) -> Result<(), Broken> {
        let join =
            pb::Groups { groups: vec![pb::Group { group: GROUP, addresses: vec!["group:1".to_owned()] }] };
        let leave = pb::GroupIds { groups: vec![GROUP] };
        let (change, is_valid) = match step {
            Step::JoinOrLeave if self.is_joined => (Of::Leave(leave), true),
            Step::JoinOrLeave => (Of::Join(join), self.pending.is_empty()),
            Step::Resize { age } => {
                let config = self.config.saturating_sub(age);
                let change =
                    if self.is_joined { resize::Change::Leave(leave) } else { resize::Change::Join(join) };
                (Of::Resize(pb::Resize { config, change: Some(change) }), config == self.config)
            }
            Step::BeginStop { age } => {
                let config = self.config.saturating_sub(age);
                let id = self.stops.len() as u64;
                let stop = pb::Stop { group: GROUP, config, id, phase: StopPhase::Pending.into() };
                (Of::Stop(stop), config == self.config && !self.is_joined)
            }
            Step::EndStop { nth, phase } => match self.stops.iter().nth_back(nth) {
                Some(stop) => (Of::Stop(pb::Stop { phase: phase.into(), ..*stop }), true),
                None => return Ok(()),
            },
            Step::Report { sender, claim, holds, version } => {
                let sender = Some(Identities { group: Some(sender), ..Identities::default() });
                let report = pb::Report {
                    group: GROUP,
                    reached: self.config,
                    holds,
                    sender,
                    claim: claim.into(),
                    node: 0,
                    version,
                    receiving_since: 0,
                    handover: None,
                };
                controllers.report(report);
                return self.check_report(report, &controllers.registry(GROUP));
            }
        };
        let result = controllers.change(change.clone());
        require!(
            result.is_ok() == is_valid,
            "ctrler.refused",
            "the {controller} is at config {config} with {stops} of {group}, and {actual} a command to {command}, which \
             it must {expected}",
            controller = CONTROLLER,
            actual = if is_valid { "rejects" } else { "accepts" },
            command = configs::change(&change),
            config = ConfigNum(self.config),
            stops = count(self.pending.len(), "pending stop"),
            group = GroupId(GROUP),
            expected = if is_valid { "accept" } else { "reject" }
        );
        if is_valid {
            self.changed(&change);
        }
        Ok(())
    }

    fn changed(&mut self, change: &Of) {
        let Of::Stop(stop) = change else {
            self.config += 1;
            self.is_joined ^= true;
            self.is_active = true;
            // A start command overrides all earlier stop commands.
            self.pending.clear();
            return;
        };
        match stop.phase() {
            StopPhase::Pending => {
                self.stops.push(*stop);
                self.pending.push(*stop);
            }
            // With one group, all pending stops have the same config, so none outdates another.
            StopPhase::Succeeded | StopPhase::Failed => self.pending.retain(|other| other.id != stop.id),
            StopPhase::Overridden => self.pending.clear(),
        }
    }

    fn check_report(&mut self, report: pb::Report, found: &pb::Registry) -> Result<(), Broken> {
        let sender = report.sender.and_then(|sender| sender.group).unwrap_or_default();
        let claim = report.claim();
        let same_branch = self.identity.filter(|old| (old.id, old.nonce) == (sender.id, sender.nonce));
        let is_admitted = self.is_active
            && match (self.identity, claim) {
                (None, _) => true,
                _ if same_branch.is_some() => true,
                (Some(old), Claim::None) => {
                    self.is_released && (old.id != sender.id || sender.epoch > old.epoch)
                }
                (Some(old), _) if old.id == sender.id => sender.epoch > old.epoch,
                (Some(_), _) => self.is_released || claim == Claim::DataLost,
            };

        let floor = found.version_floor.unwrap_or_default();
        let reached = self.floor.max(report.version);
        let is_recovery = self.identity.is_some_and(|old| old.id == sender.id);
        let has_lost_versions =
            same_branch.is_none() && (claim == Claim::DataLost || (is_recovery && self.floor != 0));
        let (is_right, bound, limit) = match claim {
            _ if !is_admitted || report.version == 0 => (floor == self.floor, "", self.floor),
            Claim::None => (floor == reached, "", reached),
            _ if has_lost_versions => (floor > reached, "more than ", reached),
            _ => (floor == self.floor, "", self.floor),
        };
        require!(
            is_right,
            "version.rises",
            "after a report of {group}, the {controller}'s version floor is {actual} instead of {expected}; \
             it was {old} before",
            group = GroupId(GROUP),
            controller = CONTROLLER,
            actual = floor,
            expected = format!("{bound}{limit}"),
            old = self.floor
        );
        self.floor = floor;

        if is_admitted && claim != Claim::None {
            let epoch = sender.epoch.max(same_branch.unwrap_or_default().epoch);
            self.identity = Some(GroupIdentity { epoch, ..sender });
            self.is_released = false;
        }
        if is_admitted && !self.is_joined && !report.holds {
            self.is_active = false;
            self.is_released = self.identity.is_some();
        }
        let record = &found.groups[0];
        let expected = pb::Registration {
            identity: self.identity,
            released: self.is_released,
            active: self.is_active,
            ..record.clone()
        };
        require!(
            *record == expected,
            "fencing.handover",
            "the {controller} records {group} as {actual} instead of {expected}",
            controller = CONTROLLER,
            group = GroupId(GROUP),
            actual = registration(record),
            expected = registration(&expected)
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use eraft_base::mutants::MutantId;

    use super::*;

    #[test]
    fn controller_records_match_the_model_unless_they_have_a_mutant() {
        let oracle = |mutants| (0..100).find_map(|seed| run(seed, mutants).err()).map(|(oracle, _)| oracle);
        assert_eq!(oracle(Mutants::default()), None);
        assert_eq!(oracle(Mutants::with(MutantId::AutoscaleJoinIgnoresPendingStop)), Some("ctrler.refused"));
        assert_eq!(oracle(Mutants::with(MutantId::FencingEpochNotRecorded)), Some("fencing.handover"));
    }
}
