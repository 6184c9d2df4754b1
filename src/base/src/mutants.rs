//! Planted bugs: the testbed's own exam.
//!
//! A mutant is a small bug that is switched on by the configuration of one node, never by a global, so runs with
//! different mutants share a process. A line `planted!(…)` stands where the bug would sit; in a `match` it is an arm that
//! asks `mutants.is(MutantId::…)`.
//!
//! - Without the feature `mutants`, [`Mutants`] has no size, `is` is the constant `false`, and neither an id nor a
//!   description exists: a release binary holds no trace of them. `Debug` of [`MutantId`] is gated for that reason.
//! - `Mutants` prints the same in both builds as long as no mutant is active, so golden output does not change.

mod active;
#[cfg(feature = "mutants")]
mod naming;

pub use active::Mutants;
#[cfg(feature = "mutants")]
pub use naming::UnknownMutant;

/// Where a mutant can be seen, cheapest first.
#[cfg(feature = "mutants")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Layer {
    /// Golden scripts, unit and property tests of one module.
    Unit,
    /// The random scheduler over several pure cores.
    Core,
    /// The model checker over the pure core.
    Model,
    /// The simulated cluster: driver, services, disk, network.
    Simulation,
}

/// What is known of a mutant.
#[cfg(feature = "mutants")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mutant {
    /// Which one.
    pub mutant: MutantId,
    /// Its stable name, `group.name`.
    pub id: &'static str,
    /// The part of the system that it sits in.
    pub group: &'static str,
    /// What the planted bug does.
    pub description: &'static str,
    /// The oracle that catches it at its cheapest layer, most often, as the committed exam says.
    pub oracle: &'static str,
    /// Where it can be seen, cheapest first.
    pub layers: &'static [Layer],
    /// Where the real world had it.
    pub seen_in: &'static str,
}

/// One list makes the ids and the catalogue, so that neither can lack an entry of the other.
macro_rules! catalogue {
    ($($mutant:ident = $group:literal . $name:literal, caught by $oracle:literal at [$($layer:ident),+],
        $description:literal, seen in $seen_in:literal;)+) => {
        /// Names a planted bug.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum MutantId {
            $(#[doc = $description] $mutant,)+
        }

        /// Every mutant, in the order of its group.
        #[cfg(feature = "mutants")]
        pub const CATALOGUE: &[Mutant] = &[
            $(Mutant {
                mutant: MutantId::$mutant,
                id: concat!($group, ".", $name),
                group: $group,
                description: $description,
                oracle: $oracle,
                layers: &[$(Layer::$layer),+],
                seen_in: $seen_in,
            },)+
        ];
    };
}

catalogue! {
    ElectionVoteNotDurable = "election"."vote_not_durable", caught by "raft.vote_once" at [Core, Model, Simulation],
        "A vote is answered before it is on disk; after a crash the node votes again in the same term.",
        seen in "hashicorp/raft#661, wenweihu86/raft-java#57";
    ElectionVoteWithoutLogCheck = "election"."vote_without_log_check", caught by "raft.leader_completeness" at
        [Unit, Core],
        "A vote is granted to a candidate whose log lacks entries of the voter's.",
        seen in "ktoso/akka-raft#51";
    ElectionVoteTwice = "election"."vote_twice", caught by "raft.vote_once" at [Unit, Core, Model, Simulation],
        "The vote already given in this term is forgotten when a second candidate asks.",
        seen in "hazelcast/hazelcast#16643, etcd-io/etcd#2461, ktoso/akka-raft#56";
    ElectionVoteRequestedBeforeDurable = "election"."vote_requested_before_durable", caught by "raft.vote_once" at
        [Unit, Core],
        "A candidate asks for votes while its term and its own vote are still on their way to the disk.",
        seen in "ongardie/raft.tla#5: with the term not persisted, a term has two leaders";
    ElectionStaleVoteCounted = "election"."stale_vote_counted", caught by "raft.quorum" at
        [Unit, Core, Model],
        "A vote that was given in an earlier term is counted in the current one.",
        seen in "andreev-io/little-raft#44, ktoso/akka-raft#46, eatonphil/raft-rs#3";
    ElectionNoStepDown = "election"."no_step_down", caught by "raft.election_safety" at
        [Unit, Core, Model],
        "A leader that hears of a later term takes the term over and goes on leading.",
        seen in "class of camunda/camunda#1068 and xnnyygn/xraft#33: two leaders in one term";
    ElectionNoPreVote = "election"."no_pre_vote", caught by "raft.pre_vote" at [Unit, Core],
        "A node raises its term at its timeout without asking whether it would win; one that was cut off deposes a \
         working leader when it comes back.",
        seen in "canonical/raft#65, tarantool/tarantool#6654, apache/ratis#161";
    ElectionNoCheckQuorum = "election"."no_check_quorum", caught by "raft.check_quorum" at [Unit, Core],
        "A leader that hears no quorum leads on, and takes proposals that it can never commit.",
        seen in "allengeorge/libraft#6, valkey-io/valkey#3916";
    ElectionTransferToLagging = "election"."transfer_to_lagging", caught by "raft.transfer" at [Unit, Core],
        "The target of a transfer is told to campaign although its log lacks entries; it loses, and nobody leads.",
        seen in "redpanda-data/redpanda#2606, hashicorp/raft#487";
    ElectionTransferVoteWithoutLogCheck = "election"."transfer_vote_without_log_check", caught by
        "raft.leader_completeness" at [Unit, Core],
        "A vote that the leader wants is given without a look at the log; an order that came late elects a node \
         without committed entries.",
        seen in "class of eBay/NuRaft#185: committed entries rolled back";
    ElectionProposalsDuringTransfer = "election"."proposals_during_transfer", caught by "raft.transfer" at
        [Unit, Core],
        "Proposals are taken while leadership is on its way, so the target never catches up.",
        seen in "hashicorp/raft#581";
    ElectionStaleTimeoutNow = "election"."stale_timeout_now", caught by "raft.pre_vote" at [Unit, Core],
        "An order to campaign is obeyed although it is of an earlier term: a working leader is deposed.",
        seen in "class of tikv/raft-rs#234 and databendlabs/openraft#1806";
    ElectionTransferToStateless = "election"."transfer_to_stateless", caught by "raft.transfer" at [Unit, Core],
        "A member that has lost its state takes over when it is told to; it leads, and can neither apply nor answer.",
        seen in "this project: see scenarios/regressions/LEDGER.md";
    ElectionTimerNotRandomised = "election"."timer_not_randomised", caught by "sim.liveness" at [Simulation],
        "Every node waits equally long for a leader, so they ask for votes at the same time, again and again.",
        seen in "goraft/raft#13, class of baidu/braft#464";
    FoundingEmptyDiskVotes = "founding"."empty_disk_votes", caught by "raft.leader_completeness" at [Core, Simulation],
        "A member that comes back with an empty disk takes its old place, and votes as if it had forgotten nothing.",
        seen in "this project: a replaced disk lost acknowledged writes; lni/dragonboat#256";
    FoundingByPart = "founding"."part_of_list", caught by "raft.founding" at [Model],
        "A majority of the list founds the group, without the node that has the data.",
        seen in "hashicorp/raft#122";
    FoundingStoresNotCompared = "founding"."stores_not_compared", caught by "raft.founding" at [Model],
        "An answer counts whichever data directories its sender has met, so one that was given to an earlier disk does.",
        seen in "no public report known";
    FoundingNameNotDurable = "founding"."name_not_durable", caught by "sim.liveness" at [Simulation],
        "A data directory gets another name at each start, and nobody knows it by the name that the group has recorded.",
        seen in "no public report known";
    FoundingOtherGroupHeard = "founding"."other_group_heard", caught by "raft.quorum" at [Unit, Simulation],
        "A node listens to members of another group that has the same name and the node's address in its list.",
        seen in "this project; cockroachdb/cockroach#15801, cockroachdb/cockroach#13807";
    FoundingStrangerKept = "founding"."stranger_kept", caught by "sim.script" at [Unit, Simulation],
        "An empty directory in which a member was started by mistake may take its place long after nobody uses it any more.",
        seen in "this project: a member whose disk had not been mounted once was given up at its next restart";
    FoundingOwnListOnly = "founding"."own_list_only", caught by "sim.liveness" at [Unit, Simulation],
        "A member is looked for where this node's own list says, and never where the group has recorded it.",
        seen in "this project; hashicorp/raft#419";
    ReplicationCommitOldTerm = "replication"."commit_old_term", caught by "raft.commit_current_term" at
        [Unit, Core, Model, Simulation],
        "Entries of earlier terms are committed by counting their replicas.",
        seen in "Raft figure 8; logcabin/logcabin#44, async-raft/async-raft#108, canonical/raft#220";
    ReplicationQuorumOffByOne = "replication"."quorum_off_by_one", caught by "raft.ack_durable" at
        [Unit, Core, Model, Simulation],
        "One member less than a majority commits an entry.",
        seen in "eRaft: half of an even number of members commits";
    ReplicationLeaderCountsBeforePersisted = "replication"."leader_counts_before_persisted", caught by
        "raft.ack_durable" at [Unit, Core, Model, Simulation],
        "A leader counts its own log towards the majority before that part of it is on disk.",
        seen in "etcd-io/etcd#14370";
    ReplicationTruncateOnEveryAppend = "replication"."truncate_on_every_append", caught by "raft.ack_durable" at
        [Unit, Core, Model, Simulation],
        "A follower cuts its log at every append; a delayed duplicate removes entries it has acknowledged.",
        seen in "lerna-stack/akka-entity-replication#152, vesoft-inc/nebula#5905, class of databendlabs/openraft#511";
    ReplicationCommitBeyondMatched = "replication"."commit_beyond_matched", caught by "raft.state_machine_safety" at
        [Unit, Core, Simulation],
        "A follower takes over the leader's commit index beyond the prefix on which the two logs agree.",
        seen in "scylladb/scylladb#9965, atomix/copycat#265";
    ReplicationMedianOfEvenGroup = "replication"."median_of_even_group", caught by "raft.ack_durable" at
        [Core, Model],
        "The commit index is the upper median: in a group of even size half of the members commit an entry.",
        seen in "class of databendlabs/openraft#1802 and async-raft/async-raft#143; eRaft";
    ReplicationMatchFromRejection = "replication"."match_from_rejection", caught by "raft.ack_durable" at
        [Core],
        "The position that a follower rejected is taken for one that it holds.",
        seen in "class of adjoint-io/raft#130 and adjoint-io/raft#86";
    ReplicationNoConsistencyCheck = "replication"."no_consistency_check", caught by "raft.log_matching" at
        [Unit, Core, Model],
        "A follower appends after an entry of another term than the one that the leader names.",
        seen in "ktoso/akka-raft#32, ktoso/akka-raft#59";
    ReplicationBacktrackingStopsShort = "replication"."backtracking_stops_short", caught by "raft.liveness" at
        [Unit, Core],
        "After a rejection the leader tries the same place again, for ever.",
        seen in "cubefs/cubefs#2428, KanishJebaMathewM/Truxify#11252";
    ReplicationApplyBeforePersisted = "replication"."apply_before_persisted", caught by "raft.ack_durable" at
        [Unit, Core],
        "A committed entry is applied before it is durable here; the state runs ahead of the log.",
        seen in "class of cockroachdb/cockroach#88699 and sile/noraft#27";
    SnapshotOlderInstalled = "snapshot"."older_installed", caught by "raft.monotonic" at [Unit, Core],
        "A snapshot that is older than the state is installed over it.",
        seen in "databendlabs/openraft#543, etcd-io/etcd#1837, eBay/NuRaft#407";
    SnapshotConflictingTailKept = "snapshot"."conflicting_tail_kept", caught by "raft.log_matching" at [Unit, Core],
        "Entries after a snapshot's position stay although the log holds another term there.",
        seen in "hashicorp/raft#704, databendlabs/openraft#559; figure 13, rule 6";
    SnapshotSessionsMissing = "snapshot"."sessions_missing", caught by "raft.state_machine_safety" at [Simulation],
        "A received snapshot is stored without its sessions; a retry after it is executed again.",
        seen in "class of atomix/atomix#341 and atomix/atomix#1101";
    SnapshotLogCutTooFar = "snapshot"."log_cut_too_far", caught by "sim.exit" at [Simulation],
        "The log is compacted up to what is applied, durable or not; after a crash entries are missing.",
        seen in "class of hashicorp/raft#85 and hashicorp/raft#86";
    SnapshotLogResetFirst = "snapshot"."log_reset_first", caught by "sim.exit" at [Simulation],
        "The log is reset to a snapshot before the state is switched to it; a crash between loses the state.",
        seen in "class of hashicorp/raft#85: a log that begins after the state ends";
    DiskTornTailAccepted = "disk"."torn_tail_accepted", caught by "kv.durability" at [Unit],
        "A torn record at the end of a log is left there; what is written after it is lost at the next start.",
        seen in "pmcfadin/cqlite#1390, amelielabs/amelie#17";
    DiskFullIsSuccess = "disk"."full_is_success", caught by "raft.vote_once" at [Simulation],
        "A write for which there was no space counts as done.",
        seen in "JDRaftKeeper/RaftKeeper#287, class of cockroachdb/cockroach#32631";
    DiskRenameBeforeSync = "disk"."rename_before_sync", caught by "sim.exit" at [Simulation],
        "The name of the state is switched to a received snapshot while its last write is under way.",
        seen in "RedisLabs/redisraft#548, ArcadeData/arcadedb#4830";
    DiskReplyBeforeSync = "disk"."reply_before_sync", caught by "raft.ack_durable" at [Simulation],
        "The driver sends the replies of a write while it is still under way.",
        seen in "robustmq/robustmq#2039, deventlab/d-engine#447";
    DiskChecksumIgnored = "disk"."checksum_ignored", caught by "raft.state_machine_safety" at
        [Unit, Simulation],
        "Nobody compares checksums: a bit that has turned on the disk is read as it is.",
        seen in "eRaft: LevelDB with its defaults opens a log with a flipped bit, and entries are gone from the middle";
    DiskDamagedLogWiped = "disk"."damaged_log_wiped", caught by "raft.vote_once" at [Simulation],
        "A replica whose log is damaged starts with an empty one under its old id, and votes again.",
        seen in "lni/dragonboat#256, cockroachdb/cockroach#756";
    DiskStateAndIndexInTwoBatches = "disk"."state_and_index_in_two_batches", caught by "raft.state_machine_safety" at
        [Simulation],
        "The applied index is written in a batch of its own, before the keys; a crash between them loses applied entries.",
        seen in "etcd-io/etcd#13766; eRaft keeps no applied index at all";
    KvNoDedup = "kv"."no_dedup", caught by "kv.exactly_once" at [Unit, Model, Simulation],
        "A retried request is executed again although its reply is in its session.",
        seen in "tidwall/summitdb#5, databendlabs/openraft#2095, fluree/db#1839";
    KvDedupWithoutSession = "kv"."dedup_without_session", caught by "kv.linearizable" at [Unit, Simulation],
        "Replies are remembered by number alone: a request gets the reply of another client's request.",
        seen in "class of ydb-platform/nbs#2033";
    KvDedupNotReplicated = "kv"."dedup_not_replicated", caught by "raft.state_machine_safety" at [Simulation],
        "Only one node remembers the replies; after a change of leaders a retry is executed again.",
        seen in "class of ShahriyarR/py-distributed-kv#7: replies are cached where the request came in";
    KvReplyOfAnother = "kv"."reply_of_another", caught by "kv.linearizable" at [Unit, Simulation],
        "A request that waits for an index gets the reply of whatever is applied there.",
        seen in "eRaft: replies are handed out by index alone";
    KvReplyBeforeLog = "kv"."reply_before_log", caught by "kv.linearizable" at [Simulation],
        "The outcome of a compare-and-swap is computed when it is proposed, and told when it is applied.",
        seen in "proposed in etcd-io/etcd#4226";
    KvEvictedExecuted = "kv"."evicted_executed", caught by "kv.sessions_bounded" at [Unit, Model],
        "A request of a session that is not in the table is executed, in a new one.",
        seen in "atomix/copycat#140";
    KvReadWithoutBarrier = "kv"."read_without_barrier", caught by "raft.read_index" at [Core, Model, Simulation],
        "A node that believes to lead answers a read from its memory without asking a majority.",
        seen in "etcd-io/etcd#741 (found by Jepsen), deventlab/d-engine#381";
    KvReadIndexBeforeOwnTermCommit = "kv"."read_index_before_own_term_commit", caught by "raft.read_index" at
        [Core, Simulation],
        "A new leader serves reads at its commit index before it has committed an entry of its own term.",
        seen in "etcd-io/etcd#7331, RedisLabs/redisraft#22";
    KvReadByLease = "kv"."read_by_lease", caught by "raft.read_index" at [Core],
        "A leader that heard a quorum since its last check answers reads without asking it: a lease on clocks that may \
         run apart.",
        seen in "tikv/tikv#964, sofastack/sofa-jraft#34";
    AsyncCancelledAnswersAnother = "async"."cancelled_answers_another", caught by "kv.linearizable" at [Simulation],
        "The number of a request that was given up is used again at once; its late answer goes to another request.",
        seen in "appcues/mojito#32, ledgetech/lua-resty-http#138";
    AsyncPersistErrorIgnored = "async"."persist_error_ignored", caught by "raft.state_machine_safety" at [Simulation],
        "A failed write counts as done.",
        seen in "JDRaftKeeper/RaftKeeper#321, class of dotnet/dotNext#100";
    AsyncPanicSwallowed = "async"."panic_swallowed", caught by "sim.liveness" at [Simulation],
        "The task that receives a snapshot ends without a word, and the node waits for it for ever.",
        seen in "pingcap/tiflash#8988, class of databendlabs/openraft#2116";
    AsyncDropIsDelivery = "async"."drop_is_delivery", caught by "raft.ack_durable" at [Simulation],
        "An append that the full queue to a peer drops counts as acknowledged.",
        seen in "class of rabbitmq/ra#202 and etcd-io/etcd#2227";
    AsyncStaleTimeout = "async"."stale_timeout", caught by "raft.monotonic" at [Unit],
        "A timer that was armed again goes off at its first deadline: a node stands for election under a leader.",
        seen in "eRaft: a timer that was overtaken makes a leader a candidate";
    AsyncDeadlineWithoutTimer = "async"."deadline_without_timer", caught by "sim.no_lost_wakeup" at [Simulation],
        "A client that waits for an answer arms no timer: if the answer is lost on a stream that works, nothing wakes it.",
        seen in "the call without a timeout that the MIT 6.824 labs warn of; no public report known";
    AsyncSilentConnectionKept = "async"."silent_connection_kept", caught by "sim.liveness" at [Unit, Simulation],
        "A client stays with a connection that no longer answers, until the kernel gives it up after a quarter of an hour.",
        seen in "cortexproject/cortex#2278, kubernetes/client-go#374";
    MembersInOneStep = "members"."in_one_step", caught by "raft.adjacent_majorities" at [Core, Model, Simulation],
        "New voters decide at once, while others still go by the old ones: two majorities without a common node.",
        seen in "wenweihu86/raft-java#27, redpanda-data/redpanda#17675";
    MembersJointLeftEarly = "members"."joint_left_early", caught by "raft.adjacent_majorities" at
        [Core, Model, Simulation],
        "The second step of a change does not wait until the first one is committed.",
        seen in "camunda/camunda#62842";
    MembersChangesOverlap = "members"."changes_overlap", caught by "raft.adjacent_majorities" at [Core, Model],
        "A change begins while another one is under way, and forgets the old voters of that one.",
        seen in "RedisLabs/redisraft#20";
    MembersLearnersDecide = "members"."learners_decide", caught by "raft.ack_durable" at [Core, Model, Simulation],
        "Learners are counted when a leader looks for a majority that has an entry.",
        seen in "Mininglamp-OSS/octo-im#43";
    MembersLearnersElect = "members"."learners_elect", caught by "raft.quorum" at [Core, Model, Simulation],
        "Learners are asked for their votes, and each counts as that of a voter that has not answered.",
        seen in "Mininglamp-OSS/octo-im#43";
    MembersJointByUnion = "members"."joint_by_union", caught by "raft.ack_durable" at [Core, Model],
        "While the members change, a majority of old and new ones taken together commits, instead of one of each.",
        seen in "async-raft/async-raft#62";
    MembersCommittedElect = "members"."committed_elect", caught by "raft.liveness" at [Core, Model, Simulation],
        "A candidate counts the votes of the last members that it knows to be committed, and not of those at its log's end.",
        seen in "camunda/camunda#62837";
    MembersClientKeepsList = "members"."client_keeps_list", caught by "sim.liveness" at [Simulation],
        "A client never learns of members that came after it was started.",
        seen in "etcd-io/etcd#5920";
    CtrlerHashOrder = "ctrler"."rebalance_by_hash_order", caught by "ctrler.deterministic" at [Unit, Core, Simulation],
        "Which group gets which shard depends on the order of a hash map, which differs from process to process.",
        seen in "the classic mistake of the MIT 6.824 shard controller; eRaft B32 ranges over a Go map";
    CtrlerMovesTooMany = "ctrler"."moves_too_many", caught by "ctrler.minimal" at [Unit, Core, Simulation],
        "Rebalancing deals all shards out anew and moves those that could stay.",
        seen in "eRaft: its test that few shards move looks at groups that do not exist";
    CtrlerLeaveDropsShard = "ctrler"."leave_drops_shard", caught by "ctrler.balanced" at [Unit, Core, Simulation],
        "One shard of a group that leaves is given to nobody.",
        seen in "the same class as eRaft B10, where shards belong to a group that does not exist";
    CtrlerOldQueryGetsLatest = "ctrler"."old_query_gets_latest", caught by "ctrler.deterministic" at
        [Unit, Core, Simulation],
        "A question for an old config is answered with the latest one.",
        seen in "eRaft B2: replicas answered the same question with different configs after a restart";
    CtrlerDuplicateJoin = "ctrler"."duplicate_join_accepted", caught by "ctrler.refused" at [Unit, Core, Simulation],
        "A group that is joined may join again, with other addresses.",
        seen in "eRaft B18: a second Join makes a config, and forgets the new servers";
    ShardkvServeBeforeArrival = "shardkv"."serve_before_arrival", caught by "shard.position" at [Unit, Core, Model, Simulation],
        "The new owner serves a shard before its data has arrived.",
        seen in "MIT 6.824 lab 4, for which its tests look; no public report known";
    ShardkvDeleteBeforeCommit = "shardkv"."delete_before_commit", caught by "shard.no_loss" at [Unit, Core, Model, Simulation],
        "The old owner is told to delete while the data is still on its way.",
        seen in "class of scalien/scaliendb#122, apache/couchdb-documentation#192";
    ShardkvSessionsNotMoved = "shardkv"."sessions_not_moved", caught by "kv.exactly_once" at [Unit, Core, Model, Simulation],
        "The sessions of a shard stay behind when it moves; a retry at the new owner is executed again.",
        seen in "MIT 6.824 lab 4, for which its tests look; no public report known";
    ShardkvSkipConfig = "shardkv"."skip_config", caught by "shard.config_order" at [Unit, Core, Model],
        "A group adopts a config without those before it.",
        seen in "MIT 6.824 lab 4, TestMissChange; no public report known";
    ShardkvPullFromNewer = "shardkv"."pull_from_newer", caught by "shard.no_loss" at [Unit, Core, Model, Simulation],
        "A source answers with the data of its newest tenure, whatever tenure the question is about; if the shard is on its \
         way back, that is nothing yet.",
        seen in "class of eRaft: data of other shards under the wrong one";
    ShardkvDeleteReturned = "shardkv"."delete_returned", caught by "shard.no_loss" at [Unit, Core, Model, Simulation],
        "Deleting a shard's old data also deletes that of the same shard, which has come back.",
        seen in "class of nuclia/nucliadb#3022";
    ShardkvNeverDeletes = "shardkv"."never_deletes", caught by "shard.no_loss" at [Unit, Core, Model, Simulation],
        "The record of a copy that is not needed any more goes, and its keys stay.",
        seen in "eRaft B29: what a snapshot left out stayed in the store and came back";
    ShardkvWriteWhileBePulling = "shardkv"."write_while_be_pulling", caught by "shard.single_owner" at [Unit, Core, Model, Simulation],
        "The old owner accepts writes while the shard is being pulled from it.",
        seen in "class of mongodb/mongo#1819";
    ShardkvPullWhileServed = "shardkv"."pull_while_served", caught by "shard.single_owner" at [Unit, Core, Model, Simulation],
        "The old owner gives a shard's data out and goes on serving the shard.",
        seen in "apache/kvrocks#3147: the old node of a slot serves it beside the new one";
    ShardkvUnaffectedBlocked = "shardkv"."unaffected_blocked", caught by "sim.liveness" at [Unit, Core],
        "No config is adopted while any shard is on its way, so one dead source blocks all.",
        seen in "eRaft, kophy/6.824#3";
    RoomStaysShort = "room"."stays_short", caught by "sim.script" at [Simulation],
        "A group that was once short of room goes on refusing writes when there is room again.",
        seen in "etcd-io/etcd#9992, etcd-io/etcd#16779";
    RoomDeletesRefused = "room"."deletes_refused", caught by "sim.script" at [Simulation],
        "A group that is short of room refuses deletes, too, so nobody can make any.",
        seen in "openzfs/zfs#5843, openvstorage/alba#573";
    CompareAnotherEntry = "compare"."another_entry", caught by "sim.script" at [Simulation],
        "A replica sums up what is on its disk, which is the state as of an earlier entry than the others' sums.",
        seen in "no public report known";
    CompareLeaderIsRight = "compare"."leader_is_right", caught by "raft.monotonic" at [Simulation],
        "The leader's state is taken for the right one: if it is damaged, the others give theirs up.",
        seen in "the danger that cockroachdb/cockroach#837 warns of";
    CompareDifferentStays = "compare"."different_stays", caught by "sim.script" at [Simulation],
        "A replica whose state differs from the majority's is named, and goes on with it.",
        seen in "no public report known";
    FencingPeerIdUnchecked = "fencing"."peer_id_unchecked", caught by "fencing.foreign" at [Simulation],
        "A node accepts messages from a group with the same name and member IDs, but another identity.",
        seen in "this project: a node followed the leader of a foreign group";
    FencingByAnyone = "fencing"."by_anyone", caught by "fencing.foreign" at [Simulation],
        "A member accepts a later epoch from any node at a peer's address, so a recovered foreign cluster fences it.",
        seen in "no public report known";
    FencingLaterEpochIgnored = "fencing"."later_epoch_ignored", caught by "fencing.superseded" at [Simulation],
        "Old members keep serving although they can reach the survivor that was recovered from their group.",
        seen in "this project: two clients won the same compare-and-set after a forced recovery";
    FencingControllersIgnored = "fencing"."controllers_ignored", caught by "fencing.superseded" at [Simulation],
        "Old members of a shard group keep serving although the controllers record a later epoch.",
        seen in "no public report known";
    FencingNotDurable = "fencing"."not_durable", caught by "fencing.superseded" at [Simulation],
        "The fence is not written to disk, so a fenced member serves again after a restart.",
        seen in "no public report known";
    FencingEpochNotRecorded = "fencing"."epoch_not_recorded", caught by "sim.liveness" at [Simulation],
        "The controllers acknowledge the claim of a recovered group, but keep the earlier epoch on record.",
        seen in "no public report known";
    FencingOwnerUnchecked = "fencing"."owner_unchecked", caught by "fencing.handover" at [Simulation],
        "A group pulls shards although the controllers record a later epoch for it.",
        seen in "this project: old members took the shards that moved to their recovered group";
    FencingRequestUnchecked = "fencing"."request_unchecked", caught by "shard.no_loss" at [Simulation],
        "Old members answer a pull that was meant for the recovered group, and hand over stale data.",
        seen in "no public report known";
}

/// Plants a bug: what is behind the arrow happens only in a node that has this mutant. So the rule before it reads whole
/// without it, and a reader who wants to know the product may skip the line.
#[doc(hidden)]
#[macro_export]
macro_rules! planted {
    ($mutants:expr, $mutant:ident => $bug:expr) => {
        if $mutants.is($crate::mutants::MutantId::$mutant) {
            $bug
        }
    };
}
#[doc(hidden)]
pub use planted;

/// Evaluates to `correct`, or to the expression after the arrow in a node where that mutant is active.
///
/// `mutate!(mutants, majority(voters), ReplicationQuorumOffByOne => majority(voters) - 1)`
///
/// Without the calling crate's `mutants` feature, only `correct` is compiled. Put a long wrong expression into a function
/// of a `mutated` module that has `#[cfg(feature = "mutants")]`, so that the rule stays readable.
#[doc(hidden)]
#[macro_export]
macro_rules! mutate {
    ($mutants:expr, $correct:expr, $($mutant:ident => $wrong:expr),+ $(,)?) => {
        match $mutants {
            $(
                #[cfg(feature = "mutants")]
                mutants if mutants.is($crate::mutants::MutantId::$mutant) => $wrong,
            )+
            _ => $correct,
        }
    };
}
#[doc(hidden)]
pub use mutate;
