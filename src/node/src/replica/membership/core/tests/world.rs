//! Machines that run the membership core, and an operator who handles their data directories.
//!
//! After each act, all processes connect to each other as the transport does, and every majority commits one entry. Raft itself is
//! reduced to that step, so a history is the list of committed entries.

mod controllers;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use super::super::inputs::{
    Claim, Dial, DiscoveryHello, DiscoveryReply, DiscoveryRequest, MembersChanged, PeerHello, ProbingInput,
    RecordStored, Silence, Start, StreamEnded, TryBootstrap, Unreachable, WithAnswers,
};
use super::super::*;
pub(super) use controllers::Controllers;
use eraft_base::types::GroupId;
use eraft_env::names::{one_dialable, written};
use eraft_proto::admin::{MemberStatus, Status};
use eraft_proto::status::{MemberRole, NodeRole};
use eraft_raft::MemberRecord;

const NODES: [u64; 3] = [1, 2, 3];
const FIRST_GROUP: pb::GroupIdentity = pb::GroupIdentity { id: 7, epoch: 0, nonce: 0 };
/// The site at which a group begins, the one to which its nodes move, and the one of a copy of the whole group.
pub(super) const HOME: char = 'a';
const MOVED: char = 'b';
pub(super) const COPY: char = 'c';
/// An act takes long enough for a stopped node to count as silent.
const ACT_TAKES: Duration = Duration::from_secs(3);
/// A replaced member is recorded in one round, joins in the next, and catches up in the third.
const ROUNDS: usize = 3;

/// The machine of a node at a site, such as `a1`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Machine(pub char, pub u64);

impl Machine {
    fn address(self) -> SocketAddr {
        SocketAddr::from(([10, 0, self.0 as u8 - b'a', self.1 as u8], 1))
    }
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.0, self.1)
    }
}

/// The group with which a world begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Shape {
    /// Three voters, which list each other.
    Plain,
    /// Three voters, of which n1 has started alone and still lists only itself.
    Grown,
    /// Three voters of a shard group, with controllers.
    Sharded,
    /// The only voter n1, and the learner n3, which an operator has added.
    WithLearner,
}

/// What an operator does. A node that gets another directory is started on it, with the flags that it had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Act {
    Stop(Machine),
    Start(Machine),
    StopSite(char),
    StartSite(char),
    Wipe(Machine),
    /// Restores the directory that the machine had at the beginning.
    Restore(Machine),
    RestoreSite,
    /// Runs `eraft data recover`.
    Recover(Machine),
    /// Like [`Self::Recover`], at a new address that the other members do not know.
    RecoverElsewhere(Machine),
    /// Makes the learners of this leader voters.
    Promote(Machine),
    /// Restores the controllers to a time before the group joined.
    RestoreControllers,
    /// Restores the controllers and the other group to that time.
    RollBackCluster,
    /// Starts a copy of the directory at a new address. The original is left as it is.
    Copy(Machine),
    Move(Machine),
    MoveSite,
    /// Copies all directories to machines with a list of their own, and starts none of them.
    CopySite,
    /// Like [`Self::CopySite`], followed by `eraft data clone`.
    CloneSite,
    /// Lets a minute pass.
    Wait,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Directory {
    store: StoreId,
    cluster_name: String,
    identities: pb::Identities,
    pub fenced_by: Option<pb::GroupIdentity>,
    /// `None` in an empty directory.
    members: Option<Membership>,
    /// The number of the act after which each entry was committed, and its leader.
    pub history: Vec<(usize, Machine)>,
    /// Whether the operator has given a reason to fence this directory. No core knows this.
    pub may_be_fenced: bool,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Host {
    pub directory: Directory,
    /// The machines in `--cluster`.
    list: Vec<Machine>,
    /// Whether the node starts with `--join`.
    joins: bool,
    pub process: Option<MembershipCore>,
    is_leader: bool,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct World {
    shape: Shape,
    mutants: Mutants,
    /// `None` in an unsharded cluster.
    pub controllers: Option<Controllers>,
    pub hosts: BTreeMap<Machine, Host>,
    snapshots: BTreeMap<Machine, Directory>,
    pub acts: usize,
    now: Moment,
    /// The last store ID, process ID, group ID or nonce.
    serial: u64,
    /// Whether a node has admitted one on the other side of a copy of the whole group.
    pub has_crossed: bool,
    /// Whether the operator has done something that RECOVERY.md lists.
    pub may_diverge: bool,
    /// The machines that the operator's last act has left unable to tell their group from a new one.
    may_bootstrap: BTreeSet<Machine>,
    /// Whether any other machine has bootstrapped a group.
    pub has_wrong_bootstrap: bool,
    /// The rejections and fences since the last act.
    pub events: BTreeSet<String>,
    /// The types of the inputs that have fenced a node since the last act.
    pub fencing_inputs: BTreeSet<&'static str>,
}

impl World {
    pub fn new(shape: Shape, mutants: Mutants) -> Self {
        let has_learner = shape == Shape::WithLearner;
        let mut at_home = NODES.map(|node| Machine(HOME, node)).to_vec();
        at_home.retain(|machine| !has_learner || machine.1 != 2);
        let first = at_home[0];
        let record = |it: &Machine| {
            (NodeId(it.1), MemberRecord { store: StoreId(it.1), address: written(it.address()) })
        };
        let mut members = Membership::founded(at_home.iter().map(record).collect());
        if has_learner {
            members.learners = members.voters.split_off(&NodeId(2));
        }
        let mut hosts = BTreeMap::new();
        let mut snapshots = BTreeMap::new();
        for &machine in &at_home {
            let directory = Directory {
                store: StoreId(machine.1),
                cluster_name: "eraft".to_owned(),
                identities: pb::Identities { group: Some(FIRST_GROUP), ..Default::default() },
                fenced_by: None,
                members: Some(members.clone()),
                history: vec![(0, first); 2],
                may_be_fenced: false,
            };
            let has_started_alone = machine == first && matches!(shape, Shape::Grown | Shape::WithLearner);
            // The copy of an only voter would lead alone.
            let mut snapshot = Directory { may_be_fenced: has_started_alone, ..directory.clone() };
            snapshot.history.truncate(1);
            if has_started_alone && !has_learner {
                snapshot.members = Some(Membership::founded([record(&first)].into()));
            }
            snapshots.insert(machine, snapshot);
            let list = if has_started_alone { vec![machine] } else { at_home.clone() };
            let joins = members.learners.contains(&NodeId(machine.1));
            hosts.insert(machine, Host { directory, list, joins, process: None, is_leader: false });
        }
        let mut world = Self {
            shape,
            mutants,
            controllers: (shape == Shape::Sharded).then_some(Controllers::Record(FIRST_GROUP)),
            hosts,
            snapshots,
            acts: 0,
            now: Moment::default(),
            serial: NODES.len() as u64,
            has_crossed: false,
            may_diverge: false,
            may_bootstrap: BTreeSet::new(),
            has_wrong_bootstrap: false,
            events: BTreeSet::new(),
            fencing_inputs: BTreeSet::new(),
        };
        at_home.into_iter().for_each(|machine| world.start(machine));
        world.settle();
        world
    }

    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    fn host(&mut self, machine: Machine) -> &mut Host {
        self.hosts.get_mut(&machine).expect("the machine exists")
    }

    fn core(&self, machine: Machine) -> Option<&MembershipCore> {
        self.hosts.get(&machine)?.process.as_ref()
    }

    pub fn at_site(&self, site: char) -> Vec<Machine> {
        self.hosts.keys().copied().filter(|machine| machine.0 == site).collect()
    }

    /// Whether a directory can be copied or moved, which takes a new machine.
    pub fn may_leave(&self, machine: Machine) -> bool {
        machine.0 == HOME && !self.hosts.contains_key(&Machine(MOVED, machine.1))
    }

    /// Whether `machine` began as the only voter. Its copy would be a copy of all voters, which the manual lists as unnoticeable.
    pub fn is_first_voter_alone(&self, machine: Machine) -> bool {
        self.shape == Shape::WithLearner && machine.1 == 1
    }

    /// Whether `machine` leads a group whose learners all have its log.
    pub fn may_promote(&self, machine: Machine) -> bool {
        let Host { directory, is_leader, .. } = &self.hosts[&machine];
        let Some(members) = &directory.members else { return false };
        let has_caught_up = |learner: &NodeId| {
            let is_learner = |host: &&Host| members.store_of(*learner) == Some(host.directory.store);
            self.hosts
                .values()
                .filter(is_learner)
                .any(|host| host.process.is_some() && host.directory.history == directory.history)
        };
        *is_leader && !members.learners.is_empty() && members.learners.iter().all(has_caught_up)
    }

    /// Whether all members are still at home with data, and `site` is unused.
    pub fn may_copy_site_to(&self, site: char) -> bool {
        let has_data = |machine: &Machine| self.hosts[machine].directory.members.is_some();
        self.at_site(HOME).iter().filter(|it| has_data(it)).count() == NODES.len()
            && self.at_site(MOVED).is_empty()
            && self.at_site(site).is_empty()
    }

    pub fn may_move_site(&self) -> bool {
        self.may_copy_site_to(MOVED)
    }

    pub fn may_restore(&self, machine: Machine) -> bool {
        self.snapshots.contains_key(&machine)
    }

    pub fn may_recover(&self, machine: Machine) -> bool {
        self.hosts[&machine].directory.members.is_some()
    }

    pub fn perform(&mut self, act: Act) {
        self.acts += 1;
        self.now = self.now.after(ACT_TAKES);
        self.events.clear();
        self.fencing_inputs.clear();
        self.apply(act);
        self.excuse_new_clusters();
        self.settle();
    }

    /// Excuses the act that RECOVERY.md lists as starting all nodes of one list on empty disks. This runs before the processes
    /// react, and consults no core, so a node cannot excuse itself by bootstrapping.
    fn excuse_new_clusters(&mut self) {
        let machines = self.hosts.keys().copied();
        self.may_bootstrap = machines.filter(|machine| self.looks_like_new_cluster(*machine)).collect();
        for machine in self.may_bootstrap.clone() {
            self.host(machine).directory.may_be_fenced = true;
            self.may_diverge = true;
        }
    }

    /// Whether all machines in the list of `machine` run on empty directories, and no running member connects to one of them.
    fn looks_like_new_cluster(&self, machine: Machine) -> bool {
        let runs_empty = |host: &Host| host.process.is_some() && host.directory.members.is_none();
        let is_new = |listed: &Machine| self.hosts.get(listed).is_some_and(runs_empty);
        let host = &self.hosts[&machine];
        !host.joins && host.list.iter().all(|listed| is_new(listed) && !self.is_expected(*listed))
    }

    /// Whether another member that runs and is not fenced has recorded the address of `machine`.
    fn is_expected(&self, machine: Machine) -> bool {
        let address = written(machine.address());
        let name = &self.hosts[&machine].directory.cluster_name;
        self.hosts.iter().any(|(other, Host { directory, process, .. })| {
            // A recovery extends the cluster's name, so the members that it has replaced lack the new one.
            let is_of_cluster = is_same_side(*other, machine) && directory.cluster_name.starts_with(name);
            let is_peer = is_of_cluster && other.1 != machine.1;
            let is_serving = process.is_some() && directory.fenced_by.is_none();
            let record =
                directory.members.as_ref().and_then(|members| members.records.get(&NodeId(machine.1)));
            is_peer && is_serving && record.is_some_and(|record| record.address == address)
        })
    }

    fn apply(&mut self, act: Act) {
        match act {
            Act::Stop(machine) => self.host(machine).process = None,
            Act::Start(machine) => self.start(machine),
            Act::StopSite(site) => self.at_site(site).into_iter().for_each(|it| self.apply(Act::Stop(it))),
            Act::StartSite(site) => self.at_site(site).into_iter().for_each(|it| self.start(it)),
            Act::Wipe(machine) => {
                let store = StoreId(self.next_serial());
                let old = &mut self.host(machine).directory;
                *old = Directory {
                    store,
                    cluster_name: old.cluster_name.clone(),
                    identities: pb::Identities::default(),
                    fenced_by: None,
                    members: None,
                    history: Vec::new(),
                    may_be_fenced: old.may_be_fenced,
                };
                self.start(machine);
            }
            Act::Restore(machine) => {
                self.host(machine).directory = self.snapshots[&machine].clone();
                self.may_diverge = true;
                self.start(machine);
            }
            Act::RestoreSite => {
                self.apply(Act::StopSite(HOME));
                self.at_site(HOME).into_iter().for_each(|it| self.apply(Act::Restore(it)));
            }
            Act::Recover(machine) => self.recover(machine),
            Act::RecoverElsewhere(machine) => {
                let target = self.copy_to_new_address(machine);
                self.hosts.remove(&machine);
                self.recover(target);
            }
            Act::Promote(leader) => {
                let mut members = self.hosts[&leader].directory.members.clone().expect("it leads");
                members.voters.append(&mut members.learners);
                self.set_members(leader, &members);
            }
            Act::RestoreControllers => self.controllers = Some(Controllers::LostJoin),
            Act::RollBackCluster => {
                self.controllers = Some(Controllers::RolledBack);
                let originals = self.hosts.iter_mut().filter(|(machine, _)| machine.0 != COPY);
                let directories = originals.map(|(_, host)| &mut host.directory);
                directories.chain(self.snapshots.values_mut()).for_each(|it| it.may_be_fenced = true);
            }
            Act::Copy(machine) => {
                let target = self.copy_to_new_address(machine);
                self.start(target);
            }
            Act::Move(machine) => {
                let target = self.copy_to_new_address(machine);
                self.hosts.remove(&machine);
                self.start(target);
            }
            Act::MoveSite => {
                self.copy_site(MOVED);
                self.hosts.retain(|machine, _| machine.0 != HOME);
                self.apply(Act::StartSite(MOVED));
            }
            Act::CopySite => self.copy_site(COPY),
            Act::CloneSite => {
                self.copy_site(COPY);
                let id = self.next_serial();
                for machine in self.at_site(COPY) {
                    let directory = &mut self.host(machine).directory;
                    directory.cluster_name = "clone".to_owned();
                    directory.identities.group.get_or_insert_default().id = id;
                }
            }
            Act::Wait => self.now = self.now.after(Duration::from_secs(60)),
        }
    }

    /// Returns the new machine, which does not run yet.
    fn copy_to_new_address(&mut self, machine: Machine) -> Machine {
        let target = Machine(MOVED, machine.1);
        let mut host = Host { process: None, ..self.hosts[&machine].clone() };
        host.list.iter_mut().filter(|listed| **listed == machine).for_each(|listed| *listed = target);
        self.hosts.insert(target, host);
        target
    }

    fn copy_site(&mut self, site: char) {
        for machine in self.at_site(HOME) {
            let list = NODES.map(|node| Machine(site, node)).to_vec();
            let host = Host { list, process: None, ..self.hosts[&machine].clone() };
            self.hosts.insert(Machine(site, machine.1), host);
        }
    }

    fn recover(&mut self, survivor: Machine) {
        let nonce = self.next_serial();
        for (machine, host) in &mut self.hosts {
            host.directory.may_be_fenced |= *machine != survivor && is_same_side(*machine, survivor);
        }
        self.snapshots.values_mut().for_each(|snapshot| snapshot.may_be_fenced |= survivor.0 != COPY);
        let (id, acts) = (NodeId(survivor.1), self.acts);
        let directory = &mut self.host(survivor).directory;
        let group = directory.identities.group.get_or_insert_default();
        let known = directory.fenced_by.take().map_or(0, |by| by.epoch).max(group.epoch);
        (group.epoch, group.nonce) = (known + 1, nonce);
        directory.cluster_name =
            format!("{}~{}", crate::replica::cluster_name(&directory.cluster_name), group.epoch);
        let record = MemberRecord { store: directory.store, address: written(survivor.address()) };
        let removed = NODES.map(NodeId).into_iter().filter(|node| *node != id).collect();
        directory.members = Some(Membership { removed, ..Membership::founded([(id, record)].into()) });
        directory.history.push((acts, survivor));
        self.may_diverge = true;
        self.start(survivor);
    }

    /// Starts or restarts the process on `machine`.
    fn start(&mut self, machine: Machine) {
        let run = self.next_serial();
        let service = if self.shape == Shape::Sharded { Service::Shard(GroupId(100)) } else { Service::Kv };
        let mutants = self.mutants;
        let Host { directory, list, joins, process, is_leader } = self.host(machine);
        // A node that has joined uses its list only for discovery.
        let has_joined = *joins && directory.members.is_some();
        let listed = list.iter().filter(|it| !has_joined || **it == machine);
        let nodes: BTreeMap<_, _> = listed.map(|it| (NodeId(it.1), it.address())).collect();
        let addresses = nodes.iter().map(|(node, address)| (*node, written(*address))).collect();
        let identity =
            Identity { cluster_id: directory.cluster_name.clone(), service, id: NodeId(machine.1), nodes };
        let phase = match &directory.members {
            Some(members) => Phase::Member(known(members)),
            None => Phase::Discovering(Bootstrap::new(identity.id, directory.store, addresses, mutants)),
        };
        let record = pb::GroupRecord {
            identities: Some(directory.identities),
            fenced_by: directory.fenced_by,
            held_version: 0,
        };
        *process = Some(
            MembershipCore::at(identity, directory.store, phase, *joins, mutants)
                .with_run_id(run)
                .restored(record),
        );
        *is_leader = false;
        let last = Index(directory.history.len() as u64);
        if let Some(exit) = self.decide(machine, Start { last }) {
            self.exit(machine, &exit);
        }
    }

    fn exit(&mut self, machine: Machine, exit: &Exit) {
        self.events.insert(format!("{machine:?} exits: {}", kind_of(exit)));
        self.host(machine).process = None;
    }

    fn running_at(&self, address: SocketAddr) -> Option<Machine> {
        self.hosts
            .iter()
            .find(|(machine, host)| machine.address() == address && host.process.is_some())
            .map(|it| *it.0)
    }

    fn status(&self, machine: Machine) -> Status {
        let Host { directory, process, is_leader, .. } = &self.hosts[&machine];
        let core = process.as_ref().expect("it runs");
        let status =
            Status { node_id: machine.1, cluster_id: directory.cluster_name.clone(), ..Status::default() };
        let Some(members) = core.members() else {
            return Status { role: NodeRole::Waiting.name().to_owned(), ..status };
        };
        let member = |(id, record): (&NodeId, &MemberRecord)| MemberStatus {
            id: id.0,
            address: record.address.clone(),
            role: if members.learners.contains(id) { MemberRole::Learner } else { MemberRole::Voter }
                .name()
                .to_owned(),
            ..MemberStatus::default()
        };
        Status {
            store: core.store.0,
            run: core.run,
            commit: directory.history.len() as u64,
            leader: if *is_leader { machine.1 } else { 0 },
            members: members.records.iter().map(member).collect(),
            identities: Some(core.identities()),
            fenced_by: core.fenced_by(),
            ..status
        }
    }

    /// Gives `input` to the core on `machine`, and stores its fence.
    fn step<I: Input>(&mut self, machine: Machine, input: I) -> I::Decision {
        let Host { directory, process, is_leader, .. } = self.host(machine);
        let core = process.as_mut().expect("it runs");
        let (decision, _) = core.step(input);
        if let Some(by) = core.fenced_by()
            && directory.fenced_by.replace(by).is_none()
        {
            *is_leader = false;
            let fence = Fence::decode(directory.identities.of_group(), by);
            self.events.insert(format!("{machine:?} is fenced: {}", kind_of(&fence)));
            self.fencing_inputs.insert(std::any::type_name::<I>());
        }
        decision
    }

    /// Like [`Self::step`], and performs the core's probes.
    fn decide<I: ProbingInput>(&mut self, machine: Machine, input: I) -> I::Decision {
        let mut answers = Answers::none(self.now);
        loop {
            let probes = match self.step(machine, WithAnswers(input, &answers)) {
                Ok(decision) => return decision,
                Err(Ask(probes)) => probes,
            };
            let answer = |probe: Probe| (probe, self.running_at(probe.address).map(|it| self.status(it)));
            answers.statuses.extend(probes.into_iter().map(answer));
        }
    }

    /// The processes that take part in a group.
    fn active(&self) -> Vec<Machine> {
        self.hosts.keys().copied().filter(|machine| self.is_active(*machine)).collect()
    }

    fn is_active(&self, machine: Machine) -> bool {
        self.hosts[&machine]
            .process
            .as_ref()
            .is_some_and(|core| core.is_initialized() && core.fenced_by().is_none())
    }

    fn settle(&mut self) {
        for _ in 0..ROUNDS {
            let before = self.hosts.clone();
            let mut streams = BTreeSet::new();
            for from in self.active() {
                for peer in NODES.into_iter().filter(|peer| *peer != from.1) {
                    // The transport alternates between a peer's two addresses.
                    streams.extend(
                        self.connect(from, peer).or_else(|| self.connect(from, peer)).map(|to| (from, to)),
                    );
                }
            }
            self.hosts
                .keys()
                .copied()
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|machine| self.discover(machine));
            self.hosts.values_mut().for_each(|host| host.is_leader = false);
            let mut followers = BTreeSet::new();
            for leader in self.active() {
                if !followers.contains(&leader) {
                    followers.extend(self.lead(leader, &streams));
                }
            }
            self.consult_controllers();
            if self.hosts == before {
                return;
            }
        }
    }

    /// Opens a stream to the member `peer`. Returns the machine that has admitted it.
    fn connect(&mut self, from: Machine, peer: u64) -> Option<Machine> {
        if !self.is_active(from) {
            return None;
        }
        let peer = NodeId(peer);
        let core = self.core(from)?;
        let recorded = &core.members()?.records.get(&peer)?.address;
        let configured = core.identity.nodes.get(&peer).copied().or(one_dialable(recorded))?;
        let dial = Dial { peer, configured, next: core.way_to(peer, configured) };
        let hello = core.hello_to_member(peer);
        match self.decide(from, dial) {
            Err(rejection) => self.end_stream(from, &rejection),
            Ok(address) => {
                if let Some(to) = self.running_at(address)
                    && self.greet(from, to, &hello)
                {
                    return Some(to);
                }
            }
        }
        if self.core(from).is_some() {
            self.step(from, Unreachable(peer));
        }
        None
    }

    /// Sends `hello`, and returns whether the receiver has admitted it.
    fn greet(&mut self, from: Machine, to: Machine, hello: &pb::Hello) -> bool {
        self.decide(to, Claim(hello));
        match self.decide(to, PeerHello(hello)) {
            Admission::Admit { .. } => {
                self.has_crossed |= !is_same_side(from, to);
                return true;
            }
            Admission::Wait => {}
            Admission::Reject(rejection) => {
                self.end_stream(from, &rejection);
                if self.core(from).is_some() {
                    self.events.insert(format!("{to:?} rejects {from:?}: {}", kind_of(&rejection)));
                    self.decide(from, Silence { peer: NodeId(hello.to), address: to.address() });
                }
            }
        }
        false
    }

    /// Gives the text of `rejection` to the core on `machine`. An act takes longer than any patience, so the core gets none.
    fn end_stream(&mut self, machine: Machine, rejection: &Rejection) {
        self.step(
            machine,
            StreamEnded { reason: &rejection.to_string(), now: self.now, patience: Duration::ZERO },
        );
        if let Some(exit) = self.core(machine).and_then(MembershipCore::exit) {
            self.exit(machine, &exit);
        }
    }

    /// Lets a node with an empty directory ask for its group, and join or bootstrap one.
    fn discover(&mut self, machine: Machine) {
        let Some(core) = self.core(machine).filter(|core| !core.is_initialized()) else { return };
        for peer in core.discovery_peers() {
            let address = self.core(machine).and_then(|core| core.discovery_address(peer));
            let asked = address.and_then(|address| self.running_at(address));
            let reply = asked.map_or(Reply::Silent, |asked| self.ask_for_group(machine, peer, asked));
            if let Some(place) = self.step(machine, DiscoveryReply { from: peer, reply }) {
                let identities = self.hosts[&asked.expect("it has answered")].directory.identities;
                return self.join(machine, &place.membership, identities);
            }
        }
        if let Some(NewGroup { place, .. }) = self.step(machine, TryBootstrap) {
            let group = Some(pb::GroupIdentity { id: self.next_serial(), epoch: 0, nonce: 0 });
            self.join(machine, &place.membership, pb::Identities { group, ..Default::default() });
            self.events.insert(format!("{machine:?} bootstraps a group"));
            self.has_wrong_bootstrap |= !self.may_bootstrap.contains(&machine);
        }
    }

    /// Sends a discovery request for `peer` to the machine `asked`.
    fn ask_for_group(&mut self, machine: Machine, peer: NodeId, asked: Machine) -> Reply {
        let core = self.core(machine).expect("it runs");
        let hello = core.hello(peer);
        let question = core.founding().expect("it has no group").newcomer().clone();
        let Ok(from) = self.step(asked, DiscoveryHello(&hello)) else { return Reply::Refused };
        let request = DiscoveryRequest { from, question: &question, address: &hello.address, now: self.now };
        self.step(asked, request).map_or(Reply::Refused, Reply::Answered)
    }

    fn join(&mut self, machine: Machine, members: &Membership, identities: pb::Identities) {
        self.host(machine).directory.identities = identities;
        self.step(
            machine,
            RecordStored(pb::GroupRecord { identities: Some(identities), ..Default::default() }),
        );
        self.set_members(machine, members);
    }

    fn set_members(&mut self, machine: Machine, members: &Membership) {
        self.host(machine).directory.members = Some(members.clone());
        self.step(machine, MembersChanged(known(members)));
    }

    /// If a majority would elect `leader`, commits the act's entry and the records that are due. Returns its followers.
    fn lead(&mut self, leader: Machine, streams: &BTreeSet<(Machine, Machine)>) -> Vec<Machine> {
        let Directory { members, mut history, .. } = self.hosts[&leader].directory.clone();
        let mut members = members.expect("it is a member");
        let follows = |peer: &Machine| {
            let theirs = &self.hosts[peer].directory;
            streams.contains(&(leader, *peer))
                && streams.contains(&(*peer, leader))
                && members.store_of(NodeId(peer.1)) == Some(theirs.store)
                && history.starts_with(&theirs.history)
        };
        let followers: Vec<Machine> = self.active().into_iter().filter(follows).collect();
        let is_voter = |machine: &Machine| members.voters.contains(&NodeId(machine.1));
        let votes = followers.iter().filter(|follower| is_voter(follower)).count() + 1;
        if !is_voter(&leader) || 2 * votes <= members.voters.len() {
            return Vec::new();
        }
        let (now, acts) = (self.now, self.acts);
        let is_silent = |node: NodeId| !followers.iter().any(|follower| follower.1 == node.0);
        let records = self.core(leader).expect("it runs").updated_records(&members, now, is_silent);
        if records.is_some() || history.last().is_none_or(|(act, _)| *act < acts) {
            history.push((acts, leader));
        }
        members.records = records.map_or(members.records, |(records, _)| records);
        for machine in followers.iter().chain([&leader]) {
            self.host(*machine).directory.history.clone_from(&history);
            self.set_members(*machine, &members);
        }
        self.host(leader).is_leader = true;
        followers
    }
}

/// Whether both machines belong to the original, or both to the copy of the whole group.
pub(super) fn is_same_side(one: Machine, other: Machine) -> bool {
    (one.0 == COPY) == (other.0 == COPY)
}

fn known(members: &Membership) -> Known {
    Known { members: members.clone(), committed: (members.clone(), Term(1)) }
}

/// The name of an enum's variant.
fn kind_of(value: &impl fmt::Debug) -> String {
    format!("{value:?}").chars().take_while(char::is_ascii_alphabetic).collect()
}

/// The events since the last act, and one line with the state and the number of entries of each machine.
impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.events.iter().try_for_each(|event| writeln!(f, "{event}"))?;
        let describe = |(machine, host): (&Machine, &Host)| {
            let state = match &host.process {
                None => "down",
                Some(core) if core.fenced_by().is_some() => "fenced",
                Some(core) if !core.is_initialized() => "waiting",
                Some(_) if host.is_leader => "leader",
                Some(_) => "up",
            };
            format!("{machine:?} {state} {}", host.directory.history.len())
        };
        write!(f, "{}", self.hosts.iter().map(describe).collect::<Vec<_>>().join(" | "))
    }
}
