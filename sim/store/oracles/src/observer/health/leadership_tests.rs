//! Tests of availability.leader, availability.catch_up and availability.clients.

use eraft_client::Outcome;
use eraft_raft::RequestId;
use eraft_sim_plan::scenario::places::Place;

use super::super::calls::check;
use super::super::clients::{Clients, Group, Route, Via};
use super::super::disturbances::{NEVER, Subject};
use super::super::testing::{Node, message, plan};
use super::*;

const HEARTBEAT: Duration = Duration::from_millis(50);

/// The leader n1 with its follower n2, while n3 is down.
struct Fixture {
    leader: Node,
    leadership: Leadership,
    disturbances: Disturbances,
    bounds: Bounds,
    usage: BTreeMap<NodeId, Usage>,
    now: Duration,
}

impl Fixture {
    fn new() -> Self {
        let mut disturbances = Disturbances::new(NEVER);
        [1, 2].into_iter().for_each(|node| disturbances.started(NodeId(node), Duration::ZERO));
        Self {
            leader: Node::leader(),
            leadership: Leadership::default(),
            disturbances,
            bounds: Bounds::new(&plan("").configuration),
            usage: [(NodeId(2), Usage { applied: Index(1), ..Usage::default() })].into(),
            now: Duration::ZERO,
        }
    }

    fn protected() -> Self {
        let mut fixture = Self::new();
        fixture.run(3, true).unwrap();
        assert!(fixture.leadership.protected_heartbeats > 0);
        fixture
    }

    fn step(&mut self, input: Input) -> Result<(), Violation> {
        let effects = self.leader.step(input.clone());
        let Self { now, leader, bounds, usage, leadership, disturbances } = self;
        let step = Step { now: *now, input: &input, effects: &effects, raft: &leader.raft, bounds, usage };
        leadership.stepped(&step, disturbances)
    }

    /// Sends heartbeats for `seconds`.
    fn run(&mut self, seconds: u32, is_answered: bool) -> Result<(), Violation> {
        for _ in 0..20 * seconds {
            self.now += HEARTBEAT;
            self.step(Input::Timeout(Timer::Heartbeat))?;
            if is_answered {
                self.step(message(2, 1, Body::HeartbeatReply { round: 0, lacks_state: false }))?;
            }
        }
        Ok(())
    }

    fn disturb_follower(&mut self) {
        self.disturbances.add(Subject::Party(Party::Node(NodeId(2))), self.now, HEARTBEAT);
    }

    fn depose(&mut self) -> Result<(), Violation> {
        self.step(message(3, 2, Body::HeartbeatReply { round: 0, lacks_state: false }))
    }
}

#[test]
fn leadership_must_outlast_a_reset_until_a_timer_can_expire() {
    let after_reset = |delay: Duration, has_other_fault: bool| {
        let mut fixture = Fixture::protected();
        let healthy = fixture.leadership.healthy_voters(fixture.now, &fixture.disturbances);
        fixture.disturb_follower();
        fixture.leadership.reset(healthy, fixture.now + HEARTBEAT, &fixture.disturbances);
        if has_other_fault {
            fixture.disturb_follower();
        }
        fixture.now += delay;
        fixture.depose()
    };
    assert_eq!(after_reset(HEARTBEAT / 2, false).unwrap_err().oracle, "availability.leader");
    assert!(after_reset(HEARTBEAT, false).is_ok() && after_reset(HEARTBEAT / 2, true).is_ok());
}

#[test]
fn leadership_must_last_while_a_majority_is_healthy() {
    let violation = Fixture::protected().depose().unwrap_err();
    assert_eq!(violation.oracle, "availability.leader");
    assert!(
        violation.message.contains("term 2 from n3, although its majority (n1 and n2)"),
        "{}",
        violation.message
    );
}

#[test]
fn leadership_may_end_after_a_fault_on_the_majority_or_a_transfer() {
    let mut disturbed = Fixture::protected();
    disturbed.disturb_follower();
    disturbed.run(1, true).unwrap();
    assert_eq!(disturbed.depose(), Ok(()), "the streams have not settled yet");

    let mut transferred = Fixture::protected();
    transferred.step(Input::Transfer { id: RequestId(1), to: NodeId(2) }).unwrap();
    transferred.run(9, true).unwrap();
    assert_eq!(transferred.depose(), Ok(()), "TimeoutNow may arrive at any time");
}

#[test]
fn catch_up_requires_a_healthy_follower_to_reply_and_to_apply() {
    assert_eq!(Fixture::new().run(60, true), Ok(()));
    let silent = Fixture::new().run(60, false).unwrap_err();
    assert_eq!(silent.oracle, "availability.catch_up");
    let mut lagging = Fixture::new();
    lagging.usage.clear();
    assert!(lagging.run(60, true).unwrap_err().message.contains("n2 has applied only entry 0 of 1"));
}

#[test]
fn clients_must_be_served_in_time_once_they_have_found_a_protected_leader() {
    let (mut fixture, mut clients) = (Fixture::protected(), Clients::default());
    let route = Route { place: Place::Alone, epoch: 0 };
    let mut operate = |fixture: &mut Fixture, seconds, outcome: Outcome<()>| {
        let ticket = clients.start(fixture.now, (1, Via::Client), None, Some(route), &fixture.bounds);
        fixture.run(seconds, true).unwrap();
        let group = Group { route, leadership: &fixture.leadership, is_former_owner: false };
        let is_ok = matches!(outcome, Outcome::Ok(()));
        clients
            .end(fixture.now, ticket, is_ok, Some(group), &fixture.disturbances, &fixture.bounds)
            .map_or(Ok(()), |(_, bound)| check(&outcome, fixture.now - ticket.started, bound))
    };
    assert_eq!(operate(&mut fixture, 3, Outcome::Ok(())), Ok(()), "the client was searching for the leader");
    assert_eq!(operate(&mut fixture, 1, Outcome::Ok(())), Ok(()));
    assert!(operate(&mut fixture, 3, Outcome::Ok(())).unwrap_err().starts_with("was too slow"));
    assert!(operate(&mut fixture, 1, Outcome::Unknown(String::new())).is_err());
    fixture.disturb_follower();
    assert_eq!(operate(&mut fixture, 3, Outcome::Ok(())), Ok(()));
}
