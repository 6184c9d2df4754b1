//! The operators' actions, including their mistakes. `mod.rs` explains an entry.

macro_rules! operations { ($next:ident $($rest:ident)*; $($earlier:tt)*) => { $next! { $($rest)*; $($earlier)* Operation {
    23: "ops.transfer" OpsTransfer {
        about: "transfer leadership to the target; counted only if the target then leads",
        ends: Ends::Immediately,
        rules: Rules { drawn: "mean_interval_ms = [100, 500]", random_targets: &[Follower, Random], ..NODES },
        // The oracles recognize it by the leader's inputs.
        impact: Impact::Nobody,
        describe: |target| format!("an operator requests a leadership transfer to {target}"),
    }
    30: "ops.members" OpsMembers {
        about: "change membership: add a spare node, remove a member, or do both in one step",
        parameters: {
            #[serde(default)]
            tool: bool = Flag {
                key: "tool",
                about: "Use the code of `eraft member`, with its retries and options, instead of asking the leader once for each step.",
            };
        },
        ends: Ends::Immediately,
        rules: Rules { needs: &[], drawn: "mean_interval_ms = [200, 600]", requires: &[SpareNodes], ..NODES },
        // The oracles recognize it by the leader's inputs.
        impact: Impact::Nobody,
        describe: |_| format!("an operator starts a membership change{}", if tool { " with `eraft member`" } else { "" }),
    }
    24: "ops.join" OpsJoin {
        about: "add a group to the sharded store",
        ends: Ends::Immediately,
        rules: Rules {
            needs: &[With(ActionKind::OpsLeave)],
            command: Some(|chooser| {
                let joined = &chooser.placement.joined;
                let others = (0..chooser.groups).map(places::group).filter(|group| !joined.contains(group));
                chooser.group(others.collect()).map(|group| CommandKind::Join([group].into()))
            }),
            ..PLACEMENT
        },
        impact: Impact::Nobody,
        describe: |command| format!("an operator runs: {command}"),
    }
    25: "ops.leave" OpsLeave {
        about: "remove a group from the sharded store",
        ends: Ends::Immediately,
        rules: Rules {
            command: Some(|chooser| match chooser.placement.joined.as_slice() {
                // The last group never leaves, because no shard could be served afterwards.
                [] | [_] => None,
                joined => chooser.group(joined.to_vec()).map(|group| CommandKind::Leave([group].into())),
            }),
            ..PLACEMENT
        },
        impact: Impact::Nobody,
        describe: |command| format!("an operator runs: {command}"),
    }
    26: "ops.move" OpsMove {
        about: "move a shard to another group and pin it there",
        ends: Ends::Immediately,
        rules: Rules {
            command: Some(|chooser| {
                let placement = chooser.placement;
                let shard = chooser.draw.below(placement.shards.len() as u64);
                let (owner, _) = *placement.shards.get(usize::try_from(shard).ok()?)?;
                let others = placement.joined.iter().copied().filter(|group| Some(*group) != owner);
                chooser.group(others.collect()).map(|group| CommandKind::Move(shard, group))
            }),
            ..PLACEMENT
        },
        impact: Impact::Nobody,
        describe: |command| format!("an operator runs: {command}"),
    }
    27: "ops.unpin" OpsUnpin {
        about: "unpin a shard",
        ends: Ends::Immediately,
        rules: Rules {
            needs: &[With(ActionKind::OpsMove)],
            command: Some(|chooser| {
                let pinned = (0..).zip(&chooser.placement.shards).filter(|(_, (_, is_pinned))| *is_pinned);
                let pinned: Vec<u64> = pinned.map(|(shard, _)| shard).collect();
                chooser.draw.pick(&pinned).map(|shard| CommandKind::Unpin(*shard))
            }),
            ..PLACEMENT
        },
        impact: Impact::Nobody,
        describe: |command| format!("an operator runs: {command}"),
    }
    28: "ops.rollback" OpsRollback {
        about: "roll the shard placement back to an earlier config",
        ends: Ends::Immediately,
        rules: Rules {
            needs: &[With(ActionKind::OpsMove)],
            command: Some(|chooser| {
                chooser.draw.pick(&chooser.placement.earlier).map(|config| CommandKind::Rollback(*config))
            }),
            ..PLACEMENT
        },
        impact: Impact::Nobody,
        describe: |command| format!("an operator runs: {command}"),
    }
    40: "ops.backup" OpsBackup {
        about: "save a full or incremental backup, verify it, and restore it into a new cluster",
        ends: Ends::Immediately,
        rules: Rules { oracles: |_| &[ADMIN_BACKUP], ..CLUSTER_WIDE },
        // Like the next operations, it outlasts its event, stops nodes at the end of the run, and keeps its connections and sessions.
        impact: Impact::ClusterPermanently,
        invalidates: [RESOURCE_IDLE],
        describe: |_| "an operator saves and restores a backup".to_owned(),
    }
    41: "ops.shutdown" OpsShutdown {
        about: "shut the node down gracefully, with a leadership transfer and a final flush",
        ends: Ends::ByRestart(Required),
        rules: Rules { oracles: |_| &[ADMIN_SHUTDOWN], ..ADMIN },
        impact: Impact::ClusterPermanently,
        invalidates: [RESOURCE_IDLE],
        describe: |target| format!("{target} shuts down gracefully"),
    }
    42: "ops.drain" OpsDrain {
        about: "drain the node, so that it gives up leadership, and later return it to service",
        ends: Ends::ByUndo(Required),
        rules: Rules { drawn: "mean_interval_ms = [150, 500]", oracles: |_| &[ADMIN_DRAIN], ..ADMIN },
        impact: Impact::ClusterPermanently,
        invalidates: [RESOURCE_IDLE],
        describe: |target| format!("an operator drains {target}"),
    }
    43: "ops.settings" OpsSettings {
        about: "change a timeout or the log limit of the running node, to a valid or an invalid value",
        ends: Ends::ByUndo(Required),
        rules: Rules { drawn: "mean_interval_ms = [100, 400]", oracles: |_| &[ADMIN_SETTINGS], ..ADMIN },
        impact: Impact::ClusterPermanently,
        invalidates: [RESOURCE_LOG, RESOURCE_IDLE],
        describe: |target| format!("an operator changes a setting of {target}"),
    }
    44: "ops.inspect" OpsInspect {
        about: "request the status of all nodes and diagnose the cluster",
        ends: Ends::Immediately,
        rules: Rules { oracles: |_| &[ADMIN_STATUS], ..CLUSTER_WIDE },
        impact: Impact::ClusterPermanently,
        invalidates: [RESOURCE_IDLE],
        describe: |_| "an operator inspects the cluster".to_owned(),
    }
    45: "ops.compare" OpsCompare {
        about: "start a consistency check of the replicas in the target's group",
        ends: Ends::Immediately,
        rules: Rules { needs: &[Followers], oracles: |_| &[ADMIN_COMPARE], ..ADMIN },
        impact: Impact::ClusterPermanently,
        invalidates: [RESOURCE_IDLE],
        describe: |target| format!("an operator asks {target} to compare the replicas"),
    }
    46: "ops.replace" OpsReplace {
        about: "empty the node's disk, declare it lost with `eraft member replace`, and restart the node",
        ends: Ends::ByRestart(Required),
        rules: Rules { needs: &[Followers], requires: &[FixedMembership], oracles: |_| &[ADMIN_CATCH_UP], ..ADMIN },
        impact: Impact::ClusterPermanently,
        invalidates: [RESOURCE_IDLE],
        describe: |target| format!("an operator replaces the disk of {target}"),
    }
    47: "ops.old_disk" OpsOldDisk {
        about: "copy the node's disk, and later restart the node on that older copy",
        ends: Ends::ByUndo(Required),
        rules: Rules { needs: &[Followers], requires: &[FixedMembership], oracles: |_| &[ADMIN_CATCH_UP], ..ADMIN },
        impact: Impact::ClusterPermanently,
        invalidates: [RESOURCE_IDLE],
        describe: |target| format!("the disk of {target} is copied, and later replaced with that copy"),
    }
    48: "ops.data_lost" OpsDataLost {
        about: "the target's shard group restarts on empty disks, and later with --data-lost; once in a run at most",
        ends: Ends::ByUndo(Required),
        rules: Rules { requires: &[ShardGroups, FixedMembership], oracles: |_| &[ADMIN_DATA_LOST], ..ADMIN },
        impact: Impact::ClusterPermanently,
        invalidates: [RESOURCE_IDLE],
        describe: |target| format!("the group of {target} loses all of its disks"),
    }
    49: "ops.bad_start" OpsBadStart {
        about: "start an isolated node on a copy of the target's disk, with a wrong identity or a damaged file",
        ends: Ends::Immediately,
        rules: Rules { needs: &[], drawn: "mean_interval_ms = 1000", requires: &[FixedMembership], oracles: |_| &[ADMIN_BAD_START], ..ADMIN },
        // It starts separate nodes.
        impact: Impact::Nobody,
        describe: |target| format!("an isolated node is started on a defective copy of the disk of {target}"),
    }
    144: "ops.directories" OpsDirectories {
        about: "wipe, copy, restore and move the data directories of a separate cluster, in a random order",
        ends: Ends::Immediately,
        rules: Rules { drawn: "mean_interval_ms = 2000", oracles: |_| &[ADMIN_DIRECTORIES], ..CLUSTER_WIDE },
        // It starts separate nodes.
        impact: Impact::Nobody,
        describe: |_| "an operator wipes, copies, restores and moves the data directories of a separate cluster".to_owned(),
    }
    181: "ops.restore_group" OpsRestoreGroup {
        about: "restore whole groups of a separate sharded cluster from disk snapshots, during moves and outages",
        ends: Ends::Immediately,
        rules: Rules { drawn: "mean_interval_ms = 2000", oracles: |_| &[ADMIN_DIRECTORIES], ..CLUSTER_WIDE },
        // It starts separate nodes.
        impact: Impact::Nobody,
        describe: |_| "an operator restores whole groups of a separate cluster from disk snapshots".to_owned(),
    }
    126: "ops.autoscale" OpsAutoscale {
        about: "start one of two autoscalers or a rebalancer, or kill and restart it, under a load that rises and falls; all groups but the first are standby",
        ends: Ends::Immediately,
        rules: Rules {
            needs: &[Standby],
            drawn: "mean_interval_ms = 1200",
            requires: &[ShardGroups, FixedMembership],
            oracles: |_| &[ADMIN_AUTOSCALE, ADMIN_LOAD],
            ..CLUSTER_WIDE
        },
        // It starts and stops groups for the rest of the run, and keeps its connections.
        impact: Impact::ClusterPermanently,
        invalidates: [RESOURCE_IDLE],
        describe: |_| "an autoscaler or the rebalancer starts or restarts".to_owned(),
    }
    191: "ops.upgrade" OpsUpgrade {
        about: "take a step of an upgrade from the previous log version, at which all nodes then start: upgrade the target, roll it back, or finish",
        parameters: {
            hold: bool = Flag {
                key: "hold",
                about: "The upgrade is held, so nodes may roll back until it is finished. The first such fault decides for the whole run.",
            };
        },
        ends: Ends::ByRestart(Required),
        rules: Rules { drawn: "mean_interval_ms = [150, 500]\nduration_ms = [5, 100]", oracles: |_| &[ADMIN_UPGRADE], ..ADMIN },
        impact: Impact::ClusterPermanently,
        invalidates: [RESOURCE_IDLE],
        describe: |target| format!("an operator takes a step of {} upgrade at {target}", if hold { "a held" } else { "an" }),
    }
    192: "ops.leaders" OpsLeaders {
        about: "spread the leaders over the machines, as if the nth members of all groups shared one",
        ends: Ends::Immediately,
        rules: Rules { needs: &[Peers], requires: &[ShardGroups], oracles: |_| &[ADMIN_LEADERS], ..CLUSTER_WIDE },
        impact: Impact::ClusterPermanently,
        invalidates: [RESOURCE_IDLE],
        describe: |_| "an operator rebalances the leaders".to_owned(),
    }
    140: "ops.stall" OpsStall {
        about: "pause the autoscalers, the rebalancer, backups, drains and member replacements between their checks and their actions",
        ends: Ends::ByUndo(Required),
        rules: Rules { needs: &[With(ActionKind::OpsBackup)], ..CLUSTER_WIDE },
        impact: Impact::Nobody,
        describe: |_| "the operator's tools pause between their checks and their actions".to_owned(),
    }
    32: "ops.other_list" OpsOtherList {
        about: "restart the node with a wrong node list: an extra node, a wrong address or a different order",
        ends: Ends::Immediately,
        rules: Rules { needs: &[Peers, SlowElections], ..NODES },
        impact: Impact::ClusterPermanently,
        describe: |target| format!("{target} is restarted with a wrong node list"),
    }
    33: "ops.no_mount" OpsNoMount {
        about: "restart the node on an empty directory, as if its disk were not mounted, and later on its own data",
        ends: Ends::ByUndo(Required),
        rules: Rules { needs: &[Followers], requires: &[FixedMembership], ..NODES },
        impact: Impact::ClusterPermanently,
        describe: |target| format!("{target} is restarted on an empty directory, as if its disk were not mounted"),
    }
    34: "ops.other_group" OpsOtherGroup {
        about: "reassign the node's machine to another group with the same name while its own group still lists it",
        ends: Ends::ByUndo(Required),
        rules: Rules { drawn: "duration_ms = [850, 1200]", requires: &[StandaloneGroup], ..NODES },
        impact: Impact::ClusterPermanently,
        describe: |target| format!("{target} is reassigned to another group with the same name"),
    }
    35: "ops.recover" OpsRecover {
        about: "the target's group is recovered from one member, and its old members return later; once in a run at most",
        ends: Ends::ByRestart(Required),
        rules: Rules {
            needs: &[Followers],
            requires: &[FixedMembership],
            is_opt_in: true,
            oracles: |cluster| match cluster.groups {
                0 => &[FENCING_SUPERSEDED],
                _ => &[FENCING_SUPERSEDED, FENCING_HANDOVER],
            },
            ..NODES
        },
        impact: Impact::ClusterPermanently,
        describe: |target| format!("the group of {target} is recovered from one member"),
    }
    36: "ops.other_cluster" OpsOtherCluster {
        about: "the node's address is reused by another cluster with the same name, which adds a member or is recovered",
        ends: Ends::ByUndo(Required),
        rules: Rules { drawn: "duration_ms = [420, 800]", requires: &[FixedMembership], is_opt_in: true, oracles: |_| &[FENCING_FOREIGN], ..NODES },
        impact: Impact::ClusterPermanently,
        describe: |target| format!("the address of {target} is reused by another cluster"),
    }
} } } }

pub(super) use operations;
