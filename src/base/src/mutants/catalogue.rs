//! The list of all mutants.
//!
//! `scripts/test/no-mutants` extracts the names from this file, so each entry must have its group, its name and
//! the words `caught by` or `found by` on one line.

#[cfg(feature = "mutants")]
use super::{Layer, Mutant};

/// Generates [`MutantId`] and `CATALOGUE` from one list, so that they have the same entries in the same
/// order.
macro_rules! catalogue {
    ($($mutant:ident = $group:literal . $name:literal, caught by $oracle:literal at [$($layer:ident),+],
        $description:literal, seen in $seen_in:literal;)+
     @production
     $($real:ident = $real_group:literal . $real_name:literal, found by $real_oracle:literal,
        $real_description:literal, seen in $real_seen_in:literal;)+) => {
        /// Identifies a mutant.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum MutantId {
            $(#[doc = $description] $mutant,)+
            $(#[doc = $real_description] $real,)+
        }

        /// The mutants that `eraft-sim` runs, grouped by subsystem.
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

        /// The mutants that only the simulation of the production build runs. They have no [`Layer`], and are activated with
        /// [`Mutants::activate_in_process`](super::Mutants::activate_in_process).
        #[cfg(feature = "mutants")]
        pub const PRODUCTION_CATALOGUE: &[Mutant] = &[
            $(Mutant {
                mutant: MutantId::$real,
                id: concat!($real_group, ".", $real_name),
                group: $real_group,
                description: $real_description,
                oracle: $real_oracle,
                layers: &[],
                seen_in: $real_seen_in,
            },)+
        ];
    };
}

catalogue! {
    ElectionVoteNotDurable = "election"."vote_not_durable", caught by "raft.vote_once"
        at [Core, Model, Simulation],
        "A node grants a vote without persisting it, so after a crash it can vote again in the same term.",
        seen in "hashicorp/raft#661, wenweihu86/raft-java#57";
    ElectionVoteWithoutLogCheck = "election"."vote_without_log_check", caught by "raft.leader_completeness"
        at [Unit, Core],
        "A node votes for a candidate whose log is less up to date than its own.",
        seen in "ktoso/akka-raft#51";
    ElectionVoteTwice = "election"."vote_twice", caught by "raft.vote_once"
        at [Unit, Core, Model, Simulation],
        "A node that has already voted in this term also votes for a second candidate.",
        seen in "hazelcast/hazelcast#16643, etcd-io/etcd#2461, ktoso/akka-raft#56";
    ElectionVoteRequestedBeforeDurable = "election"."vote_requested_before_durable", caught by
        "raft.vote_once" at [Unit, Core],
        "A candidate sends RequestVote before its term and its own vote are durable.",
        seen in "ongardie/raft.tla#5: an unpersisted term allows two leaders in one term";
    ElectionStaleVoteCounted = "election"."stale_vote_counted", caught by "raft.quorum"
        at [Unit, Core, Model],
        "A candidate counts a vote from an earlier term.",
        seen in "andreev-io/little-raft#44, ktoso/akka-raft#46, eatonphil/raft-rs#3";
    ElectionNoStepDown = "election"."no_step_down", caught by "raft.election_safety" at [Unit, Core, Model],
        "A leader that sees a higher term adopts the term but does not step down.",
        seen in "class of camunda/camunda#1068 and xnnyygn/xraft#33: two leaders in one term";
    ElectionNoPreVote = "election"."no_pre_vote", caught by "raft.pre_vote" at [Unit, Core],
        "A node skips PreVote, so it can depose a healthy leader when it returns from a partition.",
        seen in "canonical/raft#65, tarantool/tarantool#6654, apache/ratis#161";
    ElectionNoCheckQuorum = "election"."no_check_quorum", caught by "raft.check_quorum" at [Unit, Core],
        "A leader that has lost its quorum does not step down, and accepts proposals that it cannot commit.",
        seen in "allengeorge/libraft#6, valkey-io/valkey#3916";
    ElectionTransferToLagging = "election"."transfer_to_lagging", caught by "raft.transfer" at [Unit, Core],
        "A leader sends TimeoutNow before the transfer target has caught up. The target loses the election, \
         which leaves the group without a leader.",
        seen in "redpanda-data/redpanda#2606, hashicorp/raft#487";
    ElectionTransferVoteWithoutLogCheck = "election"."transfer_vote_without_log_check", caught by
        "raft.leader_completeness" at [Unit, Core],
        "Voters skip the log check during a leadership transfer, so a delayed TimeoutNow can elect a node \
         that lacks committed entries.",
        seen in "class of eBay/NuRaft#185: committed entries rolled back";
    ElectionProposalsDuringTransfer = "election"."proposals_during_transfer", caught by "raft.transfer"
        at [Unit, Core],
        "A leader accepts proposals during a leadership transfer, so the target may never catch up.",
        seen in "hashicorp/raft#581";
    ElectionStaleTimeoutNow = "election"."stale_timeout_now", caught by "raft.pre_vote" at [Unit, Core],
        "A node acts on a TimeoutNow from an earlier term and deposes a healthy leader.",
        seen in "class of tikv/raft-rs#234 and databendlabs/openraft#1806";
    ElectionTransferToStateless = "election"."transfer_to_stateless", caught by "raft.transfer"
        at [Unit, Core],
        "A member that has lost its state machine accepts a leadership transfer, although it cannot apply \
         entries or serve requests.",
        seen in "this project: see src/raft/scripts/transfer_to_lost_state";
    ElectionTimerNotRandomised = "election"."timer_not_randomised", caught by "sim.liveness" at [Simulation],
        "Election timeouts are not randomized, so elections repeatedly end in split votes.",
        seen in "goraft/raft#13, class of baidu/braft#464";
    ElectionTimeoutFixed = "election"."timeout_fixed", caught by "availability.progress" at [Simulation],
        "Election timeouts never grow, so no leader is elected while a vote takes longer than the timeout.",
        seen in "this project: no leader was elected on disks with an fsync of 1.2 s";
    ElectionLeaderTimeoutFixed = "election"."leader_timeout_fixed", caught by "availability.progress" at [Simulation],
        "A leader that has committed nothing gives a majority no more time in its next term, so every leader steps down.",
        seen in "this project: no leader lasted on slow disks and links";
    ElectionNoLeaderStickiness = "election"."no_leader_stickiness", caught by "raft.pre_vote"
        at [Unit, Core, Simulation],
        "A node grants a pre-vote although it still hears its leader, so one follower with a bad link can \
         depose a healthy leader.",
        seen in "Raft dissertation, 4.2.3 and 9.6";

    FailoverResetIsEvidence = "failover"."reset_is_evidence", caught by "availability.leader" at [Simulation],
        "A follower treats a closed connection as the death of its leader, so a connection reset deposes a \
         healthy leader.",
        seen in "no public report known";
    FailoverEvidenceIgnored = "failover"."evidence_ignored", caught by "availability.failover"
        at [Simulation],
        "A follower waits for its election timeout although its leader refuses connections.",
        seen in "this project: a killed leader caused an outage of one election timeout";
    FailoverSlowLeaderStays = "failover"."slow_leader_stays", caught by "availability.progress" at [Simulation],
        "A leader with a slow disk or link keeps its role, so every write waits for it.",
        seen in "this project: one slow disk of three delayed every write";
    FailoverSlowMajorityIgnored = "failover"."slow_majority_ignored", caught by "availability.progress"
        at [Simulation],
        "A slow leader hands over although the other members are as slow, so the leadership flaps.",
        seen in "no public report known";

    FoundingEmptyDiskVotes = "founding"."empty_disk_votes", caught by "raft.leader_completeness"
        at [Core, Simulation],
        "A member that restarts with an empty disk rejoins and votes, although it has lost its log and its \
         earlier votes.",
        seen in "this project: a replaced disk lost acknowledged writes; lni/dragonboat#256";
    FoundingByPart = "founding"."part_of_list", caught by "raft.founding" at [Model],
        "A majority of the initial members bootstraps a group without waiting for the rest, which may hold \
         existing data.",
        seen in "hashicorp/raft#122";
    FoundingStoresNotCompared = "founding"."stores_not_compared", caught by "raft.founding" at [Model],
        "The bootstrapping node does not compare the store IDs in a reply with its own, so it accepts a \
         reply that refers to a replaced disk.",
        seen in "no public report known";
    FoundingNameNotDurable = "founding"."name_not_durable", caught by "sim.liveness" at [Simulation],
        "A data directory gets a new store ID at every start, so it no longer matches the ID in the group's \
         membership.",
        seen in "no public report known";
    FoundingOtherGroupHeard = "founding"."other_group_heard", caught by "raft.quorum" at [Unit, Simulation],
        "A node accepts messages from another group that has the same name and lists the node's address.",
        seen in "this project; cockroachdb/cockroach#15801, cockroachdb/cockroach#13807";
    FoundingClaimIgnored = "founding"."claim_ignored", caught by "sim.liveness" at [Simulation],
        "An empty node that lists only itself bootstraps a group, although its old group still contacts it.",
        seen in "this project: 106 of 433 acknowledged writes were lost";
    FoundingStrangerKept = "founding"."stranger_kept", caught by "sim.script" at [Unit, Simulation],
        "The record of a member that was accidentally started with an empty data directory never expires, so \
         that directory can replace the real one much later.",
        seen in "this project: a member that had once started with its disk unmounted was replaced at its \
         next restart";
    FoundingSnapshotAwaited = "founding"."snapshot_awaited", caught by "sim.liveness" at [Simulation],
        "A leader waits for a member to confirm a snapshot, although the member has restarted with an empty disk.",
        seen in "this project: the replaced disk was admitted only after a minute";
    FoundingOwnListOnly = "founding"."own_list_only", caught by "sim.liveness" at [Unit, Simulation],
        "A node connects to a peer only at its locally configured address, and never at the address in the \
         group's membership.",
        seen in "this project; hashicorp/raft#419";

    ReplicationCommitOldTerm = "replication"."commit_old_term", caught by "raft.commit_current_term"
        at [Unit, Core, Model, Simulation],
        "A leader commits entries of earlier terms by counting replicas.",
        seen in "Raft figure 8; logcabin/logcabin#44, async-raft/async-raft#108, canonical/raft#220";
    ReplicationQuorumOffByOne = "replication"."quorum_off_by_one", caught by "raft.ack_durable"
        at [Unit, Core, Model, Simulation],
        "A leader commits an entry with one acknowledgement less than a majority.",
        seen in "eRaft: half of an even-sized group can commit";
    ReplicationLeaderCountsBeforePersisted = "replication"."leader_counts_before_persisted", caught by
        "raft.ack_durable" at [Unit, Core, Model, Simulation],
        "A leader counts its own entries towards the quorum before they are durable.",
        seen in "etcd-io/etcd#14370";
    ReplicationTruncateOnEveryAppend = "replication"."truncate_on_every_append", caught by "raft.ack_durable"
        at [Unit, Core, Model, Simulation],
        "A follower truncates its log on every AppendEntries, so a delayed duplicate removes acknowledged \
         entries.",
        seen in "lerna-stack/akka-entity-replication#152, vesoft-inc/nebula#5905, class of \
         databendlabs/openraft#511";
    ReplicationCommitBeyondMatched = "replication"."commit_beyond_matched", caught by
        "raft.state_machine_safety" at [Unit, Core, Simulation],
        "A follower advances its commit index past the last entry that is known to match the leader's log.",
        seen in "scylladb/scylladb#9965, atomix/copycat#265";
    ReplicationMedianOfEvenGroup = "replication"."median_of_even_group", caught by "raft.ack_durable"
        at [Core, Model],
        "The commit index is the upper median of the match indexes, so half of an even number of voters can \
         commit an entry.",
        seen in "class of databendlabs/openraft#1802 and async-raft/async-raft#143; eRaft";
    ReplicationMatchFromRejection = "replication"."match_from_rejection", caught by "raft.ack_durable"
        at [Core],
        "A leader treats an index that a follower rejected as acknowledged.",
        seen in "class of adjoint-io/raft#130 and adjoint-io/raft#86";
    ReplicationNoConsistencyCheck = "replication"."no_consistency_check", caught by "raft.log_matching"
        at [Unit, Core, Model],
        "A follower accepts AppendEntries without checking the term of the preceding entry.",
        seen in "ktoso/akka-raft#32, ktoso/akka-raft#59";
    ReplicationBacktrackingStopsShort = "replication"."backtracking_stops_short", caught by "raft.liveness"
        at [Unit, Core],
        "After a rejected AppendEntries, the leader retries the same index forever instead of backtracking.",
        seen in "cubefs/cubefs#2428, KanishJebaMathewM/Truxify#11252";
    ReplicationApplyBeforePersisted = "replication"."apply_before_persisted", caught by "raft.ack_durable"
        at [Unit, Core],
        "A node applies a committed entry before the entry is locally durable, so its state machine can be \
         ahead of its log.",
        seen in "class of cockroachdb/cockroach#88699 and sile/noraft#27";

    SnapshotOlderInstalled = "snapshot"."older_installed", caught by "raft.monotonic" at [Unit, Core],
        "A follower installs a snapshot that is older than its current state.",
        seen in "databendlabs/openraft#543, etcd-io/etcd#1837, eBay/NuRaft#407";
    SnapshotConflictingTailKept = "snapshot"."conflicting_tail_kept", caught by "raft.log_matching"
        at [Unit, Core],
        "A follower keeps the log entries after a snapshot although its log conflicts with the snapshot's \
         last entry.",
        seen in "hashicorp/raft#704, databendlabs/openraft#559; figure 13, rule 6";
    SnapshotSessionsMissing = "snapshot"."sessions_missing", caught by "raft.state_machine_safety"
        at [Simulation],
        "A follower stores a received snapshot without the client sessions, so it executes retried requests \
         again.",
        seen in "class of atomix/atomix#341 and atomix/atomix#1101";
    SnapshotLogCutTooFar = "snapshot"."log_cut_too_far", caught by "sim.exit" at [Simulation],
        "The log is compacted up to the applied index before that state is durable, so a crash loses \
         entries.",
        seen in "class of hashicorp/raft#85 and hashicorp/raft#86";
    SnapshotLogResetFirst = "snapshot"."log_reset_first", caught by "sim.exit" at [Simulation],
        "The log is reset to a snapshot before the snapshot is installed, so a crash between the two steps \
         loses the state.",
        seen in "class of hashicorp/raft#85: a gap between the state machine and the start of the log";
    SnapshotOldStoreKept = "snapshot"."old_store_kept", caught by "resource.disk" at [Simulation],
        "A node does not delete its previous state store after it installs a snapshot.",
        seen in "no public report known";
    SnapshotLogNotKept = "snapshot"."log_not_kept", caught by "driver.premises" at [Simulation],
        "A leader compacts the entries that follow a snapshot while it sends that snapshot.",
        seen in "no public report known";
    SnapshotRestartMissed = "snapshot"."restart_missed", caught by "sim.liveness" at [Simulation],
        "A leader misses that a follower has restarted between the last chunk of a snapshot and the wait for its confirmation.",
        seen in "this project: the follower stayed behind for a minute";
    SnapshotLogNeverCompacted = "snapshot"."log_never_compacted", caught by "resource.log" at [Simulation],
        "A node does not compact its log when the log exceeds its size limit.",
        seen in "no public report known";

    DiskTornTailAccepted = "disk"."torn_tail_accepted", caught by "kv.durability" at [Unit],
        "Recovery does not truncate a torn record at the end of the write-ahead log, so later writes are \
         lost at the next restart.",
        seen in "pmcfadin/cqlite#1390, amelielabs/amelie#17";
    DiskFullIsSuccess = "disk"."full_is_success", caught by "raft.vote_once" at [Simulation],
        "A write that fails because the disk is full is treated as successful.",
        seen in "JDRaftKeeper/RaftKeeper#287, class of cockroachdb/cockroach#32631";
    DiskRenameBeforeSync = "disk"."rename_before_sync", caught by "sim.exit" at [Simulation],
        "A node switches to a received snapshot before the snapshot's last write is durable.",
        seen in "RedisLabs/redisraft#548, ArcadeData/arcadedb#4830";
    DiskReplyBeforeSync = "disk"."reply_before_sync", caught by "raft.ack_durable" at [Simulation],
        "The driver sends replies before the write that they depend on is durable.",
        seen in "robustmq/robustmq#2039, deventlab/d-engine#447";
    DiskChecksumIgnored = "disk"."checksum_ignored", caught by "raft.state_machine_safety"
        at [Unit, Simulation],
        "Checksums are not verified, so corruption on disk goes undetected.",
        seen in "eRaft: with default options, LevelDB opens a log with a bit flip and silently drops entries";
    DiskDamagedLogWiped = "disk"."damaged_log_wiped", caught by "raft.vote_once" at [Simulation],
        "A replica with a corrupt log restarts with an empty log under the same ID, and can vote twice in a \
         term.",
        seen in "lni/dragonboat#256, cockroachdb/cockroach#756";
    DiskStateAndIndexInTwoBatches = "disk"."state_and_index_in_two_batches", caught by
        "raft.state_machine_safety" at [Simulation],
        "The applied index is written in a separate batch before the keys, so a crash between the two writes \
         loses applied entries.",
        seen in "etcd-io/etcd#13766; eRaft does not persist its applied index";

    KvNoDedup = "kv"."no_dedup", caught by "kv.exactly_once" at [Unit, Model, Simulation],
        "A retried request is executed again although its session has a cached reply.",
        seen in "tidwall/summitdb#5, databendlabs/openraft#2095, fluree/db#1839";
    KvDedupWithoutSession = "kv"."dedup_without_session", caught by "kv.linearizable" at [Unit, Simulation],
        "Replies are cached by sequence number alone, so a client can receive another client's reply.",
        seen in "class of ydb-platform/nbs#2033";
    KvDedupNotReplicated = "kv"."dedup_not_replicated", caught by "raft.state_machine_safety" at [Simulation],
        "Only one node caches replies, so a retried request is executed again after a failover.",
        seen in "class of ShahriyarR/py-distributed-kv#7: only the node that received a request caches its \
         reply";
    KvReplyOfAnother = "kv"."reply_of_another", caught by "kv.linearizable" at [Unit, Simulation],
        "Replies are matched to proposals by log index alone, so a proposal whose entry was overwritten \
         receives another entry's reply.",
        seen in "eRaft: replies are matched by log index alone";
    KvReplyBeforeLog = "kv"."reply_before_log", caught by "kv.linearizable" at [Simulation],
        "The result of a compare-and-swap is computed when the command is proposed instead of when it is \
         applied.",
        seen in "proposed in etcd-io/etcd#4226";
    KvEvictedExecuted = "kv"."evicted_executed", caught by "kv.sessions_bounded" at [Unit, Model],
        "A request from an unknown or evicted session is executed in a new session instead of being \
         rejected.",
        seen in "atomix/copycat#140";
    KvReadWithoutBarrier = "kv"."read_without_barrier", caught by "raft.read_index"
        at [Core, Model, Simulation],
        "A leader serves reads from its local state without confirming its leadership with a quorum.",
        seen in "etcd-io/etcd#741 (found by Jepsen), deventlab/d-engine#381";
    KvReadIndexBeforeOwnTermCommit = "kv"."read_index_before_own_term_commit", caught by "raft.read_index"
        at [Core, Simulation],
        "A new leader serves reads at its commit index before it has committed an entry of its own term.",
        seen in "etcd-io/etcd#7331, RedisLabs/redisraft#22";
    KvReadByLease = "kv"."read_by_lease", caught by "raft.read_index" at [Core],
        "A leader skips ReadIndex if it has heard from a quorum since its last quorum check. This lease is \
         unsafe when clocks drift.",
        seen in "tikv/tikv#964, sofastack/sofa-jraft#34";
    KvReadJoinsRound = "kv"."read_joins_round", caught by "raft.read_index" at [Core],
        "A read joins a heartbeat round that is already in flight, so replies that were sent before the read \
         arrived confirm it.",
        seen in "no public report known";
    KvStaleRoundEchoed = "kv"."stale_round_echoed", caught by "raft.read_index" at [Core],
        "A follower answers a heartbeat of an earlier term with that heartbeat's round, which can confirm a \
         later read if the sender has been re-elected.",
        seen in "this project: a reply to an old heartbeat allowed a stale read";

    AsyncCancelledAnswersAnother = "async"."cancelled_answers_another", caught by "kv.linearizable"
        at [Simulation],
        "A client immediately reuses the ID of a cancelled request, so a late reply is delivered to the \
         wrong request.",
        seen in "appcues/mojito#32, ledgetech/lua-resty-http#138";
    AsyncPersistErrorIgnored = "async"."persist_error_ignored", caught by "raft.state_machine_safety"
        at [Simulation],
        "A failed disk write is treated as successful.",
        seen in "JDRaftKeeper/RaftKeeper#321, class of dotnet/dotNext#100";
    AsyncPanicSwallowed = "async"."panic_swallowed", caught by "sim.liveness" at [Simulation],
        "The task that receives a snapshot fails without notifying the driver, which then waits forever.",
        seen in "pingcap/tiflash#8988, class of databendlabs/openraft#2116";
    AsyncDropIsDelivery = "async"."drop_is_delivery", caught by "raft.ack_durable" at [Simulation],
        "An AppendEntries message that is dropped because the peer's queue is full counts as acknowledged.",
        seen in "class of rabbitmq/ra#202 and etcd-io/etcd#2227";
    AsyncStaleTimeout = "async"."stale_timeout", caught by "raft.monotonic" at [Unit],
        "A timer that was reset still fires at its original deadline, so a follower starts an election \
         although the leader is healthy.",
        seen in "eRaft: a stale timer turns a leader into a candidate";
    AsyncDeadlineWithoutTimer = "async"."deadline_without_timer", caught by "sim.no_lost_wakeup"
        at [Simulation],
        "A client waits for a reply without a timeout, so it hangs if the reply is lost on an otherwise \
         healthy connection.",
        seen in "the MIT 6.824 labs warn about calls without a timeout; no public report known";
    AsyncSilentConnectionKept = "async"."silent_connection_kept", caught by "sim.liveness"
        at [Unit, Simulation],
        "A client keeps using an unresponsive connection until the kernel's TCP timeout closes it, after \
         about 15 minutes.",
        seen in "cortexproject/cortex#2278, kubernetes/client-go#374";
    AsyncNoBackoff = "async"."no_backoff", caught by "resource.retries" at [Simulation],
        "A client's pauses between the attempts of a request do not grow.",
        seen in "no public report known";
    AsyncSlowTransferCut = "async"."slow_transfer_cut", caught by "sim.liveness" at [Simulation],
        "Every attempt of a request has the same time limit, however slow the link is.",
        seen in "this project: a value of 1 MB could not be written over 4 Mbit/s";

    MembersInOneStep = "members"."in_one_step", caught by "raft.adjacent_majorities"
        at [Core, Model, Simulation],
        "A membership change skips joint consensus, so the old and new voters can form disjoint majorities.",
        seen in "wenweihu86/raft-java#27, redpanda-data/redpanda#17675";
    MembersJointLeftEarly = "members"."joint_left_early", caught by "raft.adjacent_majorities"
        at [Core, Model, Simulation],
        "A leader leaves joint consensus before the joint membership is committed.",
        seen in "camunda/camunda#62842";
    MembersChangesOverlap = "members"."changes_overlap", caught by "raft.adjacent_majorities"
        at [Core, Model],
        "A membership change starts while another is in progress, which drops the outgoing voters of the \
         first change.",
        seen in "RedisLabs/redisraft#20";
    MembersLearnersDecide = "members"."learners_decide", caught by "raft.ack_durable"
        at [Core, Model, Simulation],
        "A leader counts learners towards the commit quorum.",
        seen in "Mininglamp-OSS/octo-im#43";
    MembersLearnersElect = "members"."learners_elect", caught by "raft.quorum" at [Core, Model, Simulation],
        "A candidate requests votes from learners, and counts each in place of a voter that has not replied.",
        seen in "Mininglamp-OSS/octo-im#43";
    MembersJointByUnion = "members"."joint_by_union", caught by "raft.ack_durable" at [Core, Model],
        "During joint consensus, a leader commits with one majority of all old and new voters instead of a \
         majority of each set.",
        seen in "async-raft/async-raft#62";
    MembersCommittedElect = "members"."committed_elect", caught by "raft.liveness"
        at [Core, Model, Simulation],
        "A candidate counts votes against its last committed membership instead of the latest one in its \
         log.",
        seen in "camunda/camunda#62837";
    MembersClientKeepsList = "members"."client_keeps_list", caught by "sim.liveness" at [Simulation],
        "A client never discovers members that were added after it started.",
        seen in "etcd-io/etcd#5920";
    MembersAddressesNotReported = "members"."addresses_not_reported", caught by "sim.liveness" at [Simulation],
        "The controllers learn a group's new addresses only from an operator's command.",
        seen in "this project: a healthy group became unreachable after its nodes had moved";
    MembersClientKeepsConfig = "members"."client_keeps_config", caught by "sim.liveness" at [Simulation],
        "A client does not refresh its config while the owner of a shard waits for the data.",
        seen in "this project: a rollback ended locks, with no node down";
    MembersQuorumUnchecked = "members"."quorum_unchecked", caught by "sim.liveness" at [Simulation],
        "A leader removes a voter because the others responded recently, although one has just failed.",
        seen in "this project: the group took no writes until the failed member returned";
    MembersReportedEarly = "members"."reported_early", caught by "admin.members" at [Simulation],
        "`eraft member` reports a change as soon as the leader has appended it, so the operator may stop a node that is still needed.",
        seen in "this project, up to release 0.1.8";

    CtrlerHashOrder = "ctrler"."rebalance_by_hash_order", caught by "ctrler.deterministic"
        at [Unit, Core, Simulation],
        "Shard assignment depends on hash map iteration order, which differs between processes.",
        seen in "a common mistake in the MIT 6.824 shard controller; eRaft B32 iterates over a Go map";
    CtrlerMovesTooMany = "ctrler"."moves_too_many", caught by "ctrler.minimal" at [Unit, Core, Simulation],
        "Rebalancing reassigns all shards from scratch, and so moves more shards than necessary.",
        seen in "eRaft: its test for minimal shard movement checks groups that do not exist";
    CtrlerLeaveDropsShard = "ctrler"."leave_drops_shard", caught by "ctrler.balanced"
        at [Unit, Core, Simulation],
        "When a group leaves, one of its shards is left without an owner.",
        seen in "class of eRaft B10: shards are assigned to a group that does not exist";
    CtrlerOldQueryGetsLatest = "ctrler"."old_query_gets_latest", caught by "ctrler.deterministic"
        at [Unit, Core, Simulation],
        "A query for an old config returns the latest config.",
        seen in "eRaft B2: after a restart, replicas return different configs for the same query";
    CtrlerDuplicateJoin = "ctrler"."duplicate_join_accepted", caught by "ctrler.refused"
        at [Unit, Core, Simulation],
        "A group that has already joined can join again with different addresses.",
        seen in "eRaft B18: a repeated Join creates a config but ignores the new servers";

    ShardkvServeBeforeArrival = "shardkv"."serve_before_arrival", caught by "shard.position"
        at [Unit, Core, Model, Simulation],
        "The new owner serves a shard before its data has arrived.",
        seen in "the tests of MIT 6.824 lab 4 check for it; no public report known";
    ShardkvDeleteBeforeCommit = "shardkv"."delete_before_commit", caught by "shard.no_loss"
        at [Unit, Core, Model, Simulation],
        "The new owner tells the old owner to delete a shard before the migration is complete.",
        seen in "class of scalien/scaliendb#122, apache/couchdb-documentation#192";
    ShardkvSessionsNotMoved = "shardkv"."sessions_not_moved", caught by "kv.exactly_once"
        at [Unit, Core, Model, Simulation],
        "A shard migrates without its client sessions, so the new owner executes retried requests again.",
        seen in "the tests of MIT 6.824 lab 4 check for it; no public report known";
    ShardkvSkipConfig = "shardkv"."skip_config", caught by "shard.config_order" at [Unit, Core, Model],
        "A group adopts a config without first adopting the earlier ones.",
        seen in "MIT 6.824 lab 4, TestMissChange; no public report known";
    ShardkvPullFromNewer = "shardkv"."pull_from_newer", caught by "shard.no_loss"
        at [Unit, Core, Model, Simulation],
        "The old owner answers a pull from its latest ownership period instead of the requested one. If the \
         shard is migrating back to it, that data is still empty.",
        seen in "a similar bug in eRaft stores data under the wrong shard";
    ShardkvDeleteReturned = "shardkv"."delete_returned", caught by "shard.no_loss"
        at [Unit, Core, Model, Simulation],
        "Deleting the old copy of a shard also deletes the current copy, if the shard has since moved back \
         to the group.",
        seen in "class of nuclia/nucliadb#3022";
    ShardkvNeverDeletes = "shardkv"."never_deletes", caught by "shard.no_loss"
        at [Unit, Core, Model, Simulation],
        "The old owner removes its record of a migrated shard but never deletes the shard's keys.",
        seen in "eRaft B29: keys that a snapshot omitted stayed in the store and reappeared";
    ShardkvWriteWhileBePulling = "shardkv"."write_while_be_pulling", caught by "shard.single_owner"
        at [Unit, Core, Model, Simulation],
        "The old owner accepts writes to a shard while the new owner is pulling it.",
        seen in "class of mongodb/mongo#1819";
    ShardkvPullWhileServed = "shardkv"."pull_while_served", caught by "shard.single_owner"
        at [Unit, Core, Model, Simulation],
        "The old owner sends a shard's data to the new owner but continues to serve the shard.",
        seen in "apache/kvrocks#3147: the old and the new owner of a slot both serve it";
    ShardkvUnaffectedBlocked = "shardkv"."unaffected_blocked", caught by "sim.liveness" at [Unit, Core],
        "A group adopts no new config while any shard is migrating, so one unavailable source blocks all \
         later migrations.",
        seen in "eRaft, kophy/6.824#3";
    ShardkvLiveWriteLost = "shardkv"."live_write_lost", caught by "shard.no_loss"
        at [Unit, Core, Model, Simulation],
        "A value that is written while its shard is being copied is not sent to the new owner again.",
        seen in "a hazard of every pre-copy migration; no public report known";
    ShardkvLiveDeleteLost = "shardkv"."live_delete_lost", caught by "shard.no_loss"
        at [Unit, Core, Simulation],
        "A key that is deleted while its shard is being copied reappears at the new owner.",
        seen in "a hazard of every pre-copy migration; no public report known";
    ShardkvLiveStaleChunk = "shardkv"."live_stale_chunk", caught by "availability.handover"
        at [Unit, Core, Model, Simulation],
        "The new owner inserts a delayed or duplicated chunk, which overwrites newer values.",
        seen in "a hazard of every pre-copy migration; no public report known";
    ShardkvLiveSessionsEarly = "shardkv"."live_sessions_early", caught by "shard.no_loss"
        at [Unit, Core, Model, Simulation],
        "Client sessions are copied only with the bulk of a shard, so the new owner lacks the replies to \
         later requests.",
        seen in "a hazard of every pre-copy migration; no public report known";

    RoomStaysShort = "room"."stays_short", caught by "sim.script" at [Simulation],
        "A group that ran low on disk space continues to reject writes after space is freed.",
        seen in "etcd-io/etcd#9992, etcd-io/etcd#16779";
    RoomFollowersIgnored = "room"."followers_ignored", caught by "resource.reserve" at [Simulation],
        "A leader accepts writes although the followers that it needs for a quorum are low on disk space.",
        seen in "no public report known";
    RoomSnapshotUnchecked = "room"."snapshot_unchecked", caught by "resource.space" at [Simulation],
        "A member receives a snapshot beside its state without regard to the free space, so it fills its disk and starts over.",
        seen in "this project, up to release ae153d3e";
    RoomStateNeverDiscarded = "room"."state_never_discarded", caught by "resource.space" at [Simulation],
        "A member keeps its outdated state although the snapshot that it needs fits only in place of that state.",
        seen in "this project, up to release ae153d3e";
    RoomMajorityAssumed = "room"."majority_assumed", caught by "resource.space" at [Simulation],
        "A member deletes its state to make space for a snapshot, without asking whether a majority has a newer one.",
        seen in "no public report known";
    RoomMoveUnchecked = "room"."move_unchecked", caught by "resource.space" at [Simulation],
        "A group pulls shards until its disks reach their reserve, so that its own shards become unwritable.",
        seen in "this project, up to release ae153d3e";
    RoomExhaustedMemberFed = "room"."exhausted_member_fed", caught by "resource.space" at [Simulation],
        "A member that is almost out of disk space keeps leading or receiving entries, until it exits.",
        seen in "this project, up to release ae153d3e";
    RoomHandoverPaused = "room"."handover_paused", caught by "resource.space" at [Simulation],
        "A leader that is almost out of disk space obeys the pause after its last handover, so it keeps leading until it exits.",
        seen in "this project, up to release 355b9a68";
    RoomFrozenBeforeCheck = "room"."frozen_before_check", caught by "resource.space" at [Simulation],
        "A group has a shard frozen before it knows whether the shard fits, so that nobody serves a shard that does not.",
        seen in "no public report known";
    RoomDeletesRefused = "room"."deletes_refused", caught by "sim.script" at [Simulation],
        "A group that is low on disk space also rejects deletes, so clients cannot free any space.",
        seen in "openzfs/zfs#5843, openvstorage/alba#573";

    CompareAnotherEntry = "compare"."another_entry", caught by "sim.script" at [Simulation],
        "The consistency check hashes only a replica's flushed state, so replicas are compared at different \
         log indexes.",
        seen in "no public report known";
    CompareLeaderIsRight = "compare"."leader_is_right", caught by "raft.monotonic" at [Simulation],
        "The consistency check trusts the leader instead of the majority, so healthy replicas discard their \
         state if the leader is corrupt.",
        seen in "cockroachdb/cockroach#837 warns about this risk";
    CompareShortageIsCorruption = "compare"."shortage_is_corruption", caught by "raft.monotonic" at [Unit],
        "A replica that runs out of file descriptors or memory during a consistency check reports its state as \
         corrupt, and discards it.",
        seen in "this project: one failed open made a follower delete its intact state";
    CompareIntactStateDeleted = "compare"."intact_state_deleted", caught by "kv.durability" at [Unit],
        "A repair deletes the intact state that it replaces, although that may be the only copy of acknowledged writes.",
        seen in "this project, up to release ae153d3e";
    CompareDifferentStays = "compare"."different_stays", caught by "sim.script" at [Simulation],
        "A replica whose state hash differs from the majority's is reported, but keeps its state.",
        seen in "no public report known";

    UpgradeHoldIgnored = "upgrade"."hold_ignored", caught by "admin.upgrade" at [Unit, Simulation],
        "A group finishes a held upgrade as soon as all members run the new release, so none can return to the previous one.",
        seen in "this project: the last restart of a rolling upgrade could not be undone";
    UpgradeHoldNotDurable = "upgrade"."hold_not_durable", caught by "admin.upgrade" at [Unit, Simulation],
        "The hold of an upgrade is not persisted, so a restart without the flag finishes the upgrade.",
        seen in "no public report known";
    UpgradeHoldNotShared = "upgrade"."hold_not_shared", caught by "admin.upgrade" at [Unit, Simulation],
        "Only the member that was started with the hold stores it, so the upgrade finishes once that member or its disk is gone.",
        seen in "this project, up to release 355b9a68";
    UpgradeHeldAfterFinish = "upgrade"."held_after_finish", caught by "admin.upgrade" at [Unit, Simulation],
        "A node that is restarted with the flag holds an upgrade that its group has already finished.",
        seen in "no public report known";
    FencingPeerIdUnchecked = "fencing"."peer_id_unchecked", caught by "fencing.foreign" at [Simulation],
        "A node accepts messages from a group that has the same name and member IDs but a different \
         identity.",
        seen in "this project: a node followed the leader of a foreign group";
    FencingByAnyone = "fencing"."by_anyone", caught by "fencing.foreign" at [Simulation],
        "A member accepts a later epoch from any node at a peer's address, so an unrelated recovered cluster \
         can fence it.",
        seen in "no public report known";
    FencingLaterEpochIgnored = "fencing"."later_epoch_ignored", caught by "fencing.superseded"
        at [Simulation],
        "After a forced recovery, the old members keep serving although they can reach the recovered node.",
        seen in "this project: two clients won the same compare-and-set after a forced recovery";
    FencingControllersIgnored = "fencing"."controllers_ignored", caught by "fencing.superseded"
        at [Simulation],
        "The old members of a shard group keep serving although the controllers have recorded a later epoch.",
        seen in "no public report known";
    FencingNewOwnerIgnored = "fencing"."new_owner_ignored", caught by "kv.linearizable" at [Unit],
        "While the controllers are down, a group on old disks serves a shard that another group reports as its own.",
        seen in "this project: a group on an old disk lost the writes of a client with an old config";
    FencingHandoverUnrecorded = "fencing"."handover_unrecorded", caught by "admin.directories" at [Simulation],
        "The controllers do not learn that a handover has ended, so an old owner that is restored from disk snapshots serves the shard again.",
        seen in "this project: a restored group acknowledged writes while the new owner was down, and they were lost";
    FencingHandoverUnchecked = "fencing"."handover_unchecked", caught by "admin.directories" at [Unit, Simulation],
        "While the controllers are down, a restarted node serves the shards that it is handing over.",
        seen in "this project: a restored group acknowledged writes while the new owner was down, and they were lost";
    FencingRestartAwaitsControllers = "fencing"."restart_awaits_controllers", caught by "admin.directories" at [Unit, Simulation],
        "While the controllers are down, a restarted node serves none of its shards, although a confirmed member is running.",
        seen in "no public report known";
    FencingServesUnconfirmed = "fencing"."serves_unconfirmed", caught by "admin.directories" at [Simulation],
        "A restarted group serves its shards if the controllers have not answered within 3 s.",
        seen in "this project: a restored group acknowledged writes to shards that it had handed over, and they were lost";
    FencingMemberConfigIgnored = "fencing"."member_config_ignored", caught by "kv.linearizable" at [Unit],
        "A member that kept running confirms restored members, although it has adopted a later config than theirs.",
        seen in "no public report known";
    FencingNotDurable = "fencing"."not_durable", caught by "fencing.superseded" at [Simulation],
        "The fence is not persisted, so a fenced member serves requests again after a restart.",
        seen in "no public report known";
    FencingEpochNotRecorded = "fencing"."epoch_not_recorded", caught by "sim.liveness" at [Simulation],
        "The controllers acknowledge the new epoch of a recovered group but do not record it.",
        seen in "no public report known";
    FencingOwnerUnchecked = "fencing"."owner_unchecked", caught by "fencing.handover" at [Simulation],
        "A group pulls shards although the controllers have recorded a later epoch for it.",
        seen in "this project: old members took the shards that moved to their recovered group";
    FencingCopyEndsLeases = "fencing"."copy_ends_leases", caught by "fencing.superseded" at [Simulation],
        "A force-recovered copy of a group ends leases and transactions although the controllers have not recorded it.",
        seen in "this project: the copy deleted the keys of live leases in other groups";
    FencingRequestUnchecked = "fencing"."request_unchecked", caught by "shard.no_loss" at [Simulation],
        "Old members answer a pull that was meant for the recovered group, and return stale data.",
        seen in "no public report known";

    GatewayUnknownAsNotExecuted = "gateway"."unknown_as_not_executed", caught by "kv.linearizable"
        at [Simulation],
        "A gateway reports a write whose outcome is unknown as not executed.",
        seen in "no public report known";
    GatewayIdempotencyKeyIgnored = "gateway"."idempotency_key_ignored", caught by "gateway.idempotency"
        at [Simulation],
        "A write's idempotency key is ignored, so a retry through another node is executed again.",
        seen in "no public report known";
    GatewayResetIgnored = "gateway"."reset_ignored", caught by "gateway.watch_liveness" at [Simulation],
        "After a failover or a shard migration, a change feed continues at the new leader without waking its \
         watchers, which miss the writes in between.",
        seen in "no public report known";
    GatewayClusterUnchecked = "gateway"."cluster_unchecked", caught by "gateway.watch_order" at [Simulation],
        "A gateway forwards requests to a node of another cluster that has taken over a member's address.",
        seen in "this project: a gateway acknowledged a write into another cluster";
    GatewayMembersNotFollowed = "gateway"."members_not_followed", caught by "sim.liveness" at [Simulation],
        "An idle gateway keeps the addresses that it started with, and loses its cluster when those members are replaced.",
        seen in "this project: a gateway answered 503 after a member replacement";
    GatewayUnchangedUnconfirmed = "gateway"."unchanged_unconfirmed", caught by "gateway.watch_order" at [Simulation],
        "A long poll that was not notified reports the key as unchanged, without asking the leader.",
        seen in "this project: a partitioned gateway answered 304 for a key that had changed";
    GatewayWatchStaysSilent = "gateway"."watch_stays_silent", caught by "gateway.watch_liveness" at [Simulation],
        "A watch stays open and silent while its gateway cannot reach a leader.",
        seen in "this project: a watch on a fenced node never ended";

    TxnLatePrepareKept = "txn"."late_prepare_kept", caught by "txn.locks_end" at [Simulation],
        "A prepare that arrives after its rollback keeps its locks, because the primary has no record to answer with.",
        seen in "tikv/tikv#1649";
    TxnRollbackForgotten = "txn"."rollback_forgotten", caught by "txn.serializable" at [Simulation],
        "The primary answers that a transaction is aborted without recording it, and later commits it.",
        seen in "tikv/tikv#7364";
    TxnCommitRemovedEarly = "txn"."commit_removed_early", caught by "txn.serializable" at [Simulation],
        "The primary drops a commit before all shards have resolved it, and the missing record reads as an abort.",
        seen in "cockroachdb/cockroach#104309";
    LeaseDeposedLeaderClock = "lease"."deposed_leader_clock", caught by "lease.not_early" at [Simulation],
        "The lease clock keeps running on the previous leader's readings, so a failover ends leases early.",
        seen in "class of etcd-io/etcd#15247";
    LeaseRenewedByFailover = "lease"."renewed_by_failover", caught by "lease.expires" at [Simulation],
        "A new leader restarts the lease clock, which extends every lease.",
        seen in "etcd-io/etcd#17132";
    LeaseAttachAfterEnd = "lease"."attach_after_end", caught by "lease.expires" at [Simulation],
        "A key, such as a lock, is attached to a lease that has already ended.",
        seen in "etcd-io/etcd#11456";
    LeaseDeletesNewOwner = "lease"."deletes_new_owner", caught by "lease.not_early" at [Simulation],
        "An ended lease deletes a key that has since been overwritten by another owner.",
        seen in "oxia-db/oxia#534";
    LeaseCleanupMissesKey = "lease"."cleanup_misses_key", caught by "lease.expires" at [Simulation],
        "The cleanup of an ended lease ignores a key that a committed transaction is still attaching.",
        seen in "oxia-db/oxia#742";
    WatchTrimDropsEvent = "watch"."trim_drops_event", caught by "watch.events" at [Simulation],
        "A watch whose next event has just been trimmed continues without it, and without an error.",
        seen in "etcd-io/etcd#18089";
    WatchProgressOvertakes = "watch"."progress_overtakes", caught by "watch.events" at [Simulation],
        "A reply advances the watch's cursor past events that did not fit into the reply.",
        seen in "etcd-io/etcd#15220";
    VersionRewinds = "version"."rewinds", caught by "version.rises" at [Simulation],
        "Versions and event numbers only count writes, so a restore or a forced recovery reuses them.",
        seen in "kubernetes/kubernetes#107457";
    VersionRepeatsAfterRecovery = "version"."repeats_after_recovery", caught by "version.rises" at [Unit, Simulation],
        "A forced recovery does not raise versions, so they repeat if a clock has been ahead.",
        seen in "this project: a stale conditional write succeeded";
    VersionRepeatsAfterRestore = "version"."repeats_after_restore", caught by "version.rises" at [Simulation],
        "A restore raises versions only if its backup has some, and only as far as one forced recovery does.",
        seen in "this project: a restored cluster repeated fencing tokens";
    WatchCursorSurvivesRecovery = "watch"."cursor_survives_recovery", caught by "watch.events" at [Unit, Simulation],
        "A cursor from the history that a forced recovery has lost stays valid, although the shard does not keep its prefix.",
        seen in "this project: a watch silently missed all later writes";
    ShardkvStaleConfirmation = "shardkv"."stale_confirmation", caught by "shard.no_loss" at [Simulation],
        "A delayed confirmation of an earlier handover deletes a shard that has since moved back to the group.",
        seen in "MIT 6.824 lab 4, challenge 1; no public report known";
    LeaseLostKeepsKeys = "lease"."lost_keeps_keys", caught by "lease.expires" at [Simulation],
        "A shard never asks whether the leases of its keys still exist.",
        seen in "this project: a lock was held forever after another group lost its data";
    TxnNeedsEveryMember = "txn"."needs_every_member", caught by "txn.locks_end" at [Simulation],
        "A leader refuses the first transaction until it has heard from every member.",
        seen in "this project: one dead member blocked all locks";
    FencingRouteUnchecked = "fencing"."route_unchecked", caught by "gateway.watch_order" at [Simulation],
        "A node executes requests from replaced members, and requests that are meant for another epoch of its group.",
        seen in "this project: a write that was forwarded to a replaced member was lost";
    GatewayForwardsBeforeJoin = "gateway"."forwards_before_join", caught by "fencing.foreign" at [Simulation],
        "A node whose group has not joined forwards requests to the cluster of the first controller that answers.",
        seen in "this project: an acknowledged write went to another cluster";
    TxnReadIsRecorded = "txn"."read_is_recorded", caught by "resource.sessions" at [Simulation],
        "A transaction that only reads keeps its idempotency key, so its values are stored for ten minutes.",
        seen in "this project: reads filled a disk past its reserve";
    TxnRetrySharesLocks = "txn"."retry_shares_locks", caught by "txn.serializable" at [Unit],
        "Two attempts with one idempotency key share the read locks at their primary, so both can commit.",
        seen in "this project: a hazard of shared locks";
    LeaseGuardsPostponeExpiry = "lease"."guards_postpone_expiry", caught by "lease.expires" at [Unit],
        "Transactions keep locking a key that is due, so it never expires.",
        seen in "this project: a key of 4 s lasted 23 s under guarded writes";
    LeaseKeptByOtherWriter = "lease"."kept_by_other_writer", caught by "txn.serializable" at [Unit, Simulation],
        "A put that keeps a key's deadline also keeps its lease, so a former holder writes under its successor's lock.",
        seen in "this project: the clients' `update` in release 0.1.8";
    LeaseLastWaiterFirst = "lease"."last_waiter_first", caught by "txn.locks_end" at [Simulation],
        "A lock goes to the waiter that has arrived last.",
        seen in "this project: waiters raced for a lock, and most starved";
    LeaseQueueStarvesOthers = "lease"."queue_starves_others", caught by "txn.locks_end" at [Unit, Simulation],
        "A lock always goes to its queue, so a client that waits for the missing key never gets it.",
        seen in "this project: a client of release 0.1.3 came first, and ran after 42 later ones";
    TxnWaitsForDeadGroup = "txn"."waits_for_dead_group", caught by "availability.clients" at [Simulation],
        "A coordinator keeps its locks in healthy groups while it waits for a group that is down.",
        seen in "this project: a dead group blocked a healthy group's key for 40 s";
    TxnReadersSkipQueue = "txn"."readers_skip_queue", caught by "txn.fairness" at [Simulation],
        "A prepare that only reads does not queue behind a waiting writer, so overlapping shared locks starve the writer.",
        seen in "no public report known";
    WatchPollOfOtherPrefix = "watch"."poll_of_other_prefix", caught by "watch.events" at [Simulation],
        "A watch shares the long poll of another watch of its client, whose reply omits the events of its own prefix.",
        seen in "no public report known";
    WatchHandoverUnannounced = "watch"."handover_unannounced", caught by "watch.last_write" at [Simulation],
        "The entry that hands a lock to the next waiter does not wake the watchers of its key.",
        seen in "no public report known";
    BackupDeadlineDropped = "backup"."deadline_dropped", caught by "admin.backup" at [Simulation],
        "A backup omits the deadlines of keys, so a restore makes them permanent.",
        seen in "this project: imports made expiring keys permanent";
    BackupRestoreOverwritesNewKey = "backup"."restore_overwrites_new_key", caught by "admin.backup" at [Unit, Simulation],
        "A restore of missing keys writes unconditionally after its check, and overwrites a key that was created in between.",
        seen in "no public report known";
    BackupRestoreRevivesExpired = "backup"."restore_revives_expired", caught by "admin.backup" at [Unit, Simulation],
        "A restore counts a key's remaining time to live from the restore, so keys that have expired since the save return.",
        seen in "this project: release 0.1.8";
    BackupResumeDropsConsent = "backup"."resume_drops_consent", caught by "admin.copies" at [Simulation],
        "The options that resume a restore into the saved cluster lack `into_existing`, so the cluster refuses them.",
        seen in "this project: the library's `RestoreError::resume`";
    FencingCheckFailsOpen = "fencing"."check_fails_open", caught by "fencing.guards" at [Simulation],
        "A group accepts any group's part in a shard handover if the controllers do not answer.",
        seen in "no public report known";
    CopiesClientsReachOriginal = "copies"."clients_reach_original", caught by "admin.directories" at [Simulation],
        "A copy of a sharded cluster starts beside its original, and sends its clients to the groups in the copied config.",
        seen in "this project: deletes at a staging clone removed keys from the original";
    CopiesFormerControllersForgotten = "copies"."former_controllers_forgotten", caught by "admin.directories" at [Unit],
        "A shard node takes a client for that of a copy if it still uses an address that the controllers have left.",
        seen in "this project: after a forced recovery of the controllers, operators were told to clone a healthy node";
    CopiesPayloadsNotCompared = "copies"."payloads_not_compared", caught by "admin.directories" at [Unit],
        "A follower acknowledges an entry without storing it, because it has another with the same index and term.",
        seen in "this project: a write was lost after a restore of disk snapshots had reused a term";
    CopiesHashesNotCompared = "copies"."hashes_not_compared", caught by "admin.directories" at [Simulation],
        "A follower takes its log to match that of a new leader, although a restore has reused the term of its last entry.",
        seen in "this project: acknowledged writes were missing after a restore of disk snapshots";
    CopiesSecondOwnerIgnored = "copies"."second_owner_ignored", caught by "kv.linearizable" at [Unit],
        "A group keeps serving after the rest of its cluster was restored to a time before it joined.",
        seen in "this project: a gateway's writes went to a group that the restored cluster did not know";
    CopiesOldAddressIsProxy = "copies"."old_address_is_proxy", caught by "admin.directories" at [Simulation],
        "A group takes an address that it has given up for a proxy, and leaves it in the config.",
        seen in "this project: a change of IP addresses ended in an outage";
    CopiesContradictionOnlyLogged = "copies"."contradiction_only_logged", caught by "admin.directories" at [Simulation],
        "A member that ignores its leader's entries, because it has committed others, reports that it is ready.",
        seen in "this project: a restored member stalled, and `inspect` blamed the others";
    CopiesMemberAheadUnnoticed = "copies"."member_ahead_unnoticed", caught by "admin.directories" at [Unit, Simulation],
        "A member that has committed more than its leader's log holds looks ready until the next write.",
        seen in "this project, up to release ae153d3e";
    CopiesContradictedMemberCampaigns = "copies"."contradicted_member_campaigns", caught by "admin.directories" at [Unit, Simulation],
        "A member whose committed entries its leader lacks is elected after that leader's crash, and hides acknowledged writes.",
        seen in "this project, up to release ae153d3e";
    CopiesFormerAddressesDialed = "copies"."former_addresses_dialed", caught by "admin.directories" at [Simulation],
        "A node whose whole list is new dials the recorded addresses, and so enters the group that it was copied from.",
        seen in "this project: a cloned node displaced a member of the original";
    AutoscaleStartKeepsGeneration = "autoscale"."start_keeps_generation", caught by "admin.autoscale" at [Simulation],
        "A start command has the same generation as an earlier stop command, so a delayed stop hits a group that has joined again.",
        seen in "this project: a hazard of commands that outlive their scaler";
    AutoscaleStopsBeforeHandover = "autoscale"."stops_before_handover", caught by "admin.autoscale" at [Simulation],
        "The scaler stops a group as soon as it has left, while the other groups still need its data.",
        seen in "this project: a hazard of asynchronous migration";
    AutoscaleTransactionsNotCounted = "autoscale"."transactions_not_counted", caught by "admin.load" at [Simulation],
        "Transactions do not count as load, so the scaler removes groups from a busy cluster.",
        seen in "this project: a cluster shrank under a load of transactions";
    AutoscaleLeasesNotCounted = "autoscale"."leases_not_counted", caught by "admin.load" at [Simulation],
        "Grants, renewals and revocations of leases do not count as load.",
        seen in "this project: the load counters had their own list of operations";
    AutoscaleJoinIgnoresPendingStop = "autoscale"."join_ignores_pending_stop", caught by "admin.autoscale" at [Simulation],
        "The controllers accept a manual join of a group whose stop command is still pending.",
        seen in "this project: a delayed stop took a manually joined group offline";
    AutoscaleOutdatedPlanAccepted = "autoscale"."outdated_plan_accepted", caught by "ctrler.refused" at [Simulation],
        "The controllers accept a join, a leave or moves that were planned for an earlier config.",
        seen in "this project: a hazard of operators that pause between their check and their action";
    AutoscaleReserveIgnored = "autoscale"."reserve_ignored", caught by "admin.autoscale" at [Simulation],
        "The autoscaler gives shards to a group whose disks have reached their reserve.",
        seen in "this project: 8 of 10 writes were rejected after a scale-in";
    ClientAttemptTimeoutFixed = "client"."attempt_timeout_fixed", caught by "availability.progress"
        at [Unit, Simulation],
        "A client abandons an attempt after a fixed time, although the leader is alive and only slow.",
        seen in "this project: with an fsync of 1.2 s, no new client could write";
    ClientStuckLeaderAwaited = "client"."stuck_leader_awaited", caught by "availability.clients" at [Unit],
        "A client waits until its deadline for a node that claims to lead, although another member has succeeded it.",
        seen in "no public report known";
    ClientDeletionIgnoresUnanswered = "client"."deletion_ignores_unanswered", caught by "kv.prefix_deletion" at [Unit, Simulation],
        "An interrupted deletion by prefix does not count its unanswered requests, and reports fewer keys than are gone.",
        seen in "this project: the command reported 0 keys although 4,096 were gone";
    ClientDeletionSkipsFailedBatch = "client"."deletion_skips_failed_batch", caught by "kv.prefix_deletion" at [Unit, Simulation],
        "A deletion by prefix continues after a batch that has failed, and succeeds although keys remain.",
        seen in "no public report known";

    @production
    BackupBuildsOnOtherCluster = "backup"."builds_on_other_cluster", found by "restore",
        "A backup of another cluster becomes the latest incremental backup of a directory.",
        seen in "this project: restoring the directory then loaded no key, and succeeded";
    BackupSplitsTransaction = "backup"."splits_transaction", found by "restore",
        "A backup reads its groups one after another although transactions are running, and contains part of one.",
        seen in "this project: backups were consistent only per group before transactions existed";
    BackupPruneUnverified = "backup"."prune_unverified", found by "prune",
        "Prune deletes an intact backup without verifying the newer backup that supersedes it.",
        seen in "this project: the only remaining backup was corrupt";
    OperatorGroupNotPinned = "operator"."group_not_pinned", found by "foreign_cluster",
        "A member command follows the new node's address into another cluster, and changes that cluster.",
        seen in "this project: a mistyped address removed a member of another cluster";
    ClientTrustsNamedNodes = "client"."trusts_named_nodes", found by "linearizability",
        "A client sends requests to an address that a member has named, even if that node is in another cluster.",
        seen in "this project: another cluster acknowledged a write during a failover";
    ListenerNoHandshakeDeadline = "listener"."no_handshake_deadline", found by "recovery",
        "A node never closes a connection whose caller sends nothing, or only one byte.",
        seen in "this project: silent connections kept their file descriptors indefinitely";
    ListenerIgnoresPauses = "listener"."ignores_pauses", found by "panic",
        "A node or gateway executes the writes that have waited in its sockets while it was paused.",
        seen in "this project: 29 of 40 acknowledged appends were executed again after a pause of 11 minutes";
    TlsRenewalUnchecked = "tls"."renewal_unchecked", found by "recovery",
        "A node switches to a renewed certificate that its peers and clients reject.",
        seen in "this project: the mistake stayed hidden until connections were reopened";
    EtcdProgressOvertakesEvents = "etcd"."progress_overtakes_events", found by "watch",
        "A progress request is answered while a watch of the stream still catches up.",
        seen in "etcd, issue 15220";
    EtcdWatchGoesBackwards = "etcd"."watch_goes_backwards", found by "watch",
        "A lagging member reports progress to a revision before the start of a watch.",
        seen in "etcd, issue 15271";
    EtcdEventRepeated = "etcd"."event_repeated", found by "watch",
        "A watch that catches up in several steps gets the last revision of a step again.",
        seen in "etcd, issue 17247";
    EtcdStarvedStreamLosesEvent = "etcd"."starved_stream_loses_event", found by "watch",
        "A watch whose stream is full skips the revision that did not fit.",
        seen in "etcd, issue 17529";
    EtcdCompactionDropsDeletion = "etcd"."compaction_drops_deletion", found by "watch",
        "A compaction deletes the deletion events at its own revision.",
        seen in "etcd, issues 18089 and 19179";
    EtcdFutureWatchGetsOlderEvents = "etcd"."future_watch_gets_older_events", found by "watch",
        "A watch that starts at a future revision gets the events before it.",
        seen in "etcd, issue 20221";
    EtcdRevisionFromLiveKeys = "etcd"."revision_from_live_keys", found by "revisions",
        "A restarted member recomputes its revision from its keys, and so forgets the last deletions.",
        seen in "etcd, issues 13766 and 17780";
    EtcdTxnSplitsReplicas = "etcd"."txn_splits_replicas", found by "revisions",
        "Only the member that replies fails a Txn that reads a compacted revision; the others apply its writes.",
        seen in "etcd, issue 18667";
    EtcdStaleReadAfterPause = "etcd"."stale_read_after_pause", found by "linearizability",
        "A member that believes that it leads serves a linearizable read without confirming that.",
        seen in "etcd, issue 20418";
    EtcdDeposedLeaderRevokes = "etcd"."deposed_leader_revokes", found by "lease",
        "A deposed leader still expires leases by its own timers, although they have been renewed.",
        seen in "etcd, issue 12528";
    EtcdDeposedLeaderRenews = "etcd"."deposed_leader_renews", found by "lease",
        "A member that believes that it leads acknowledges a renewal without logging it.",
        seen in "etcd, issue 15247";
    EtcdWriteRepeatedBlindly = "etcd"."write_repeated_blindly", found by "revisions",
        "A member repeats a write after a leader change, before it knows that the first attempt is void.",
        seen in "Raft dissertation, section 6.3";
    EtcdBarrierRestarts = "etcd"."barrier_restarts", found by "recovery",
        "A read gives up on its read index after an election timeout, so a lagging follower answers none.",
        seen in "this project: release 0.1.5";
    EtcdLostProposalAwaited = "etcd"."lost_proposal_awaited", found by "recovery",
        "A member does not repeat a renewal or a proposal of its own that the network has lost.",
        seen in "this project: release 0.1.5";
    EtcdLockOutlivesLease = "etcd"."lock_outlives_lease", found by "lock",
        "A waiter gets the lock although its lease has ended.",
        seen in "Jepsen, etcd 3.4.3";
    EtcdRestoreRepeatsRevisions = "etcd"."restore_repeats_revisions", found by "revisions",
        "A restore adds a fixed gap to a recent revision, so two restores of a snapshot get the same one.",
        seen in "this project: release 0.1.5";
    EtcdUpdatedAddressIgnored = "etcd"."updated_address_ignored", found by "recovery",
        "Members keep using the old peer address after MemberUpdate.",
        seen in "this project: release 0.1.5 could not move a member";
    StorageViewHoldsSnapshot = "storage"."view_holds_snapshot", found by "model",
        "A view holds one of LevelDB's snapshots, so a later compaction can undo a deletion.",
        seen in "this project: release 0.1.6";
    StorageSplitKeysIgnored = "storage"."split_keys_ignored", found by "model",
        "A store opens with a tombstone and its value in neighboring tables, and a compaction separates them.",
        seen in "LevelDB, commit 13e3c4e";
}
