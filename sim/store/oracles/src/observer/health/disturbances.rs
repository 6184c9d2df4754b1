//! Tracks which nodes, clients and links are affected by faults, and until when.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use eraft_base::types::{GroupId, NodeId};
use eraft_env::link::Party;
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::exemptions::Exemption;

/// The end of a disturbance that has no duration.
pub(super) const NEVER: Duration = Duration::MAX;

/// The object of a disturbance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    /// Every party.
    Cluster,
    /// Every client.
    Clients,
    Party(Party),
    /// Both directions between two parties, the lower one first.
    Link(Party, Party),
}

impl Subject {
    pub(super) fn link(one: Party, other: Party) -> Self {
        Self::Link(one.min(other), one.max(other))
    }
}

/// All disturbances of one subject, merged.
#[derive(Clone, Copy, Debug, Default)]
struct Span {
    until: Duration,
    /// The longest time for which one of the faults has an effect after its end.
    aftermath: Duration,
    is_permanent: bool,
    /// False if the subject was only busy, or has only started.
    is_fault: bool,
}

/// The disturbances of a run so far.
#[derive(Debug)]
pub(super) struct Disturbances {
    spans: BTreeMap<Subject, Span>,
    running: BTreeSet<NodeId>,
    /// From this time on, nothing counts as healthy.
    excused_from: Duration,
    is_fault_phase: bool,
    /// The number of faults and exits so far.
    count: u64,
}

impl Disturbances {
    pub(super) fn new(excused_from: Duration) -> Self {
        Self {
            spans: BTreeMap::new(),
            running: BTreeSet::new(),
            excused_from,
            is_fault_phase: true,
            count: 0,
        }
    }

    /// Records a fault that lasts until `end`, or until the fault phase ends, and whose effects outlast it by `aftermath`.
    pub(super) fn add(&mut self, subject: Subject, end: Duration, aftermath: Duration) {
        self.count += 1;
        self.extend(subject, end, aftermath).is_fault = true;
    }

    /// Records that `node` is busy for `duration`, without any fault.
    pub(super) fn busy(&mut self, node: NodeId, now: Duration, duration: Duration) {
        self.extend(Subject::Party(Party::Node(node)), now, duration);
    }

    fn extend(&mut self, subject: Subject, end: Duration, aftermath: Duration) -> &mut Span {
        let span = self.spans.entry(subject).or_default();
        span.until = span.until.max(end.saturating_add(aftermath));
        span.aftermath = span.aftermath.max(aftermath);
        span
    }

    pub(super) fn disturb_permanently(&mut self, subject: Subject) {
        self.count += 1;
        let span = self.extend(subject, NEVER, Duration::ZERO);
        (span.is_permanent, span.is_fault) = (true, true);
    }

    pub(super) fn started(&mut self, node: NodeId, now: Duration) {
        self.running.insert(node);
        self.busy(node, now, Duration::ZERO);
    }

    pub(super) fn stopped(&mut self, node: NodeId) {
        self.count += 1;
        self.running.remove(&node);
    }

    /// Ends all faults that are not permanent.
    pub(super) fn end_faults(&mut self, now: Duration) {
        self.is_fault_phase = false;
        for span in self.spans.values_mut().filter(|span| !span.is_permanent) {
            span.until = span.until.min(now + span.aftermath);
        }
    }

    /// Returns a mark for [`Self::is_quiet_since`].
    pub(super) fn mark(&self) -> u64 {
        self.count
    }

    /// Whether no fault has started and no node has exited since `mark` was taken.
    pub(super) fn is_quiet_since(&self, mark: u64, now: Duration) -> bool {
        self.count == mark && now < self.excused_from
    }

    /// Whether a fault has affected the parties that `matter`, or a link between two of them, since `begun`.
    pub(super) fn had_fault(&self, begun: Duration, now: Duration, matters: impl Fn(Party) -> bool) -> bool {
        let mut spans = self.spans.iter().filter(|(subject, _)| match **subject {
            Subject::Cluster => true,
            Subject::Clients => false,
            Subject::Party(party) => matters(party),
            Subject::Link(one, other) => matters(one) && matters(other),
        });
        now >= self.excused_from || spans.any(|(_, span)| span.is_fault && span.until >= begun)
    }

    /// Like [`Self::had_fault`], for `gateway`, the controllers and the groups that are `owners` of its key.
    pub(super) fn had_fault_on_route(
        &self,
        gateway: NodeId,
        owners: &BTreeSet<GroupId>,
        begun: Duration,
        now: Duration,
    ) -> bool {
        let matters = |party| match party {
            Party::Node(node) => match Place::of(node) {
                Place::Group(group) => node == gateway || owners.contains(&group),
                _ => true,
            },
            Party::Client(_) => false,
        };
        Exemption::WatchUnavailable.applies(self.had_fault(begun, now, matters))
    }

    pub(super) fn is_fault_phase(&self) -> bool {
        self.is_fault_phase
    }

    /// Returns the time since which two parties and the link between them are healthy, or `None` if they are not.
    pub(super) fn healthy_since(&self, one: Party, other: Party, now: Duration) -> Option<Duration> {
        let until = |subject| self.spans.get(&subject).map_or(Duration::ZERO, |span| span.until);
        let of_party = |party| match party {
            Party::Node(node) if !self.running.contains(&node) => NEVER,
            Party::Node(_) => until(Subject::Party(party)),
            Party::Client(_) => until(Subject::Party(party)).max(until(Subject::Clients)),
        };
        let of_link = until(Subject::Cluster).max(until(Subject::link(one, other)));
        Some(of_link.max(of_party(one)).max(of_party(other)))
            .filter(|since| *since <= now && now < self.excused_from)
    }

    /// Whether a fault may have broken a connection between `client` and `node` without the client's knowledge.
    pub(super) fn was_ever_faulty(&self, client: Party, node: NodeId) -> bool {
        let node = Party::Node(node);
        [Subject::Party(client), Subject::Party(node), Subject::link(client, node)]
            .iter()
            .any(|subject| self.spans.get(subject).is_some_and(|span| span.is_fault))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn had_fault_ignores_unrelated_nodes_and_their_links() {
        let (at, [one, two, three]) = (Duration::from_secs, [1, 2, 3].map(|id| Party::Node(NodeId(id))));
        let mut disturbances = Disturbances::new(NEVER);
        disturbances.add(Subject::Party(three), at(5), at(0));
        disturbances.add(Subject::link(one, three), at(5), at(0));
        assert!(!disturbances.had_fault(at(1), at(9), |party| party != three));
        disturbances.add(Subject::link(one, two), at(5), at(0));
        assert!(disturbances.had_fault(at(1), at(9), |party| party != three));
    }

    #[test]
    fn disturbances_outlast_the_fault_phase_only_by_their_aftermath() {
        let at = Duration::from_secs;
        let [one, two, three] = [1, 2, 3].map(Party::Client);
        let mut disturbances = Disturbances::new(at(100));
        disturbances.add(Subject::link(two, one), NEVER, at(2));
        disturbances.disturb_permanently(Subject::Party(three));
        assert_eq!(disturbances.healthy_since(one, two, at(9)), None);
        disturbances.end_faults(at(10));
        let since = |other, now| disturbances.healthy_since(one, other, at(now));
        assert_eq!([since(two, 11), since(two, 12), since(two, 100)], [None, Some(at(12)), None]);
        assert_eq!([since(three, 50), since(Party::Node(NodeId(1)), 50)], [None, None]);
    }

    #[test]
    fn had_fault_on_route_excuses_only_watches_that_need_the_faulty_group_during_the_fault() {
        let at = Duration::from_secs;
        let [faulty, healthy] = [0, 1].map(eraft_sim_plan::scenario::places::group);
        let mut disturbances = Disturbances::new(NEVER);
        disturbances.add(Subject::Party(Party::Node(Place::Group(faulty).node(1))), at(15), at(0));
        let gateway = Place::Group(healthy).node(1);
        let is_excused =
            |owner, begun| disturbances.had_fault_on_route(gateway, &[owner].into(), at(begun), at(30));
        assert!(Exemption::WatchUnavailable.is_used_by(|| assert!(is_excused(faulty, 15))));
        assert!(!is_excused(faulty, 16), "the watch began after the fault");
        assert!(!is_excused(healthy, 15), "another group owns its key");
    }
}
