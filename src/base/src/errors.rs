//! Machine-readable error codes.
//!
//! Programs should branch on an [`ErrorCode`] and never on the text of an error. `docs/reference/ERRORS.md` lists all
//! codes.

#[cfg(test)]
mod tests;
mod texts;

use std::fmt;

pub use texts::for_display;

/// Defines [`ErrorCode`]. The doc comment of a variant is also its description at run time and in the manual.
macro_rules! error_codes {
    ($($(#[doc = $doc:literal])+ $variant:ident = $name:literal,)+) => {
        /// The cause of an error.
        ///
        /// A code's [name](Self::as_str) and meaning are stable. Later versions may add codes, and may return a more
        /// specific code for an error that is [`Rejected`](Self::Rejected) or [`Unavailable`](Self::Unavailable) today.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum ErrorCode {
            $($(#[doc = $doc])+ $variant,)+
        }

        impl ErrorCode {
            /// All codes of this version.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// Returns the stable name in snake case, such as `key_too_large`. A code is displayed and serialized as its
            /// name.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }

            /// Returns an explanation for people. The wording may change between versions.
            pub const fn description(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!($($doc),+).trim_ascii(),)+
                }
            }
        }
    };
}

error_codes! {
    /// The request was not executed, and repeating it will not help. No more specific code applies.
    Rejected = "rejected",
    /// The request was not executed, but may succeed later. No more specific code applies; typically, no node could be
    /// reached before the deadline.
    Unavailable = "unavailable",
    /// The request may have been executed, or may be executed later.
    OutcomeUnknown = "outcome_unknown",

    // The HTTP and typed gRPC APIs.
    /// The request is malformed, for example because a parameter or header has an invalid value.
    InvalidRequest = "invalid_request",
    /// The path is not part of the HTTP API.
    RouteNotFound = "route_not_found",
    /// The path does not support the HTTP method.
    MethodNotAllowed = "method_not_allowed",
    /// The request's body has a content encoding, such as gzip. Values are stored as they are sent.
    UnsupportedEncoding = "unsupported_encoding",
    /// The request's body arrived too slowly. Nothing was written.
    RequestTimeout = "request_timeout",
    /// A web page of another origin made the request.
    ForbiddenOrigin = "forbidden_origin",
    /// The host name of a plaintext request is not one of the server's own names and is not in `--allowed-hosts`.
    ForbiddenHost = "forbidden_host",
    /// The server has reached its limit of client connections, which follows from its open file limit.
    TooManyConnections = "too_many_connections",
    /// The key does not exist.
    KeyNotFound = "key_not_found",
    /// The condition of a write did not hold, so nothing was written.
    ConditionFailed = "condition_failed",
    /// The idempotency key was already used for a different request to the same key.
    IdempotencyKeyReused = "idempotency_key_reused",
    /// The request needs a feature that some node of the group does not have yet. Finish the rolling upgrade.
    UpgradeRequired = "upgrade_required",

    // Transactions, leases and prefix watches.
    /// A transaction across shards kept a key locked until the request's deadline. Nothing was written.
    KeyLocked = "key_locked",
    /// The lease has expired, was revoked, or never existed.
    LeaseNotFound = "lease_not_found",
    /// A put with `keep_ttl` met a key that belongs to a lease. Nothing was written.
    KeyLeased = "key_leased",
    /// The shard has reached its limit of leases and keys with a time to live.
    TooManyLeases = "too_many_leases",
    /// Events after the watch's cursor are no longer available. Start a new watch, and read the keys again.
    EventsGone = "events_gone",

    // Limits.
    /// The key exceeds the size limit.
    KeyTooLarge = "key_too_large",
    /// The value exceeds the size limit, or would exceed it after an append.
    ValueTooLarge = "value_too_large",
    /// The request exceeds the size limit for messages, for transactions, or for the commands of a custom state machine.
    RequestTooLarge = "request_too_large",
    /// The results of a transaction, or the reply of a custom state machine, exceed the size limit. Nothing was written.
    ReplyTooLarge = "reply_too_large",
    /// The group's data has reached its quota. Delete keys or raise `--quota`.
    QuotaExceeded = "quota_exceeded",
    /// Too many of the group's voters are low on disk space. Deletes are still accepted.
    DiskSpaceLow = "disk_space_low",
    /// The client exceeded the node's per-client rate limit, `--client-requests-max`.
    RateLimited = "rate_limited",
    /// The node has too many queued requests.
    Overloaded = "overloaded",

    // Sessions.
    /// The client's session has expired or was closed.
    SessionExpired = "session_expired",
    /// The group has reached its limit of open sessions.
    TooManySessions = "too_many_sessions",
    /// The request's sequence number is outside the session's window.
    InvalidSequence = "invalid_sequence",

    // Connections.
    /// The caller's certificate does not authorize the request.
    PermissionDenied = "permission_denied",
    /// The node requires TLS, and the caller connected without it.
    TlsRequired = "tls_required",
    /// The TLS handshake failed, for example because a certificate is missing, expired or not trusted.
    TlsFailed = "tls_failed",
    /// The node belongs to a different cluster, group or recovery epoch than the request names.
    WrongCluster = "wrong_cluster",
    /// The node does not serve this kind of request. For example, a controller stores no keys.
    WrongService = "wrong_service",
    /// The address belongs to an HTTP server, such as a node's admin port.
    NotANode = "not_a_node",

    // Availability.
    /// The node is not the leader. A client reports this code if it found no leader before its deadline.
    NotLeader = "not_leader",
    /// A leadership transfer is in progress.
    TransferInProgress = "transfer_in_progress",
    /// The request's deadline passed before the node started to execute it.
    DeadlineExceeded = "deadline_exceeded",
    /// The node has stopped or is rebuilding its state.
    NodeUnavailable = "node_unavailable",
    /// The node is fenced, because a forced recovery has replaced its group.
    Fenced = "fenced",
    /// The key does not belong to the shard that the request names. The client's config has a different number of shards
    /// than the cluster.
    WrongShard = "wrong_shard",
    /// The shard belongs to another group.
    ShardMoved = "shard_moved",
    /// The shard is still being migrated to its new owner.
    ShardMigrating = "shard_migrating",
    /// No group owns the shard, because no group is joined.
    ShardUnassigned = "shard_unassigned",

    // Config changes.
    /// The config change is empty, or names no group, group 0, or the same group twice.
    InvalidChange = "invalid_change",
    /// The config change would have no effect.
    NoChange = "no_change",
    /// The group is not in the latest config.
    GroupNotJoined = "group_not_joined",
    /// The group is already in the latest config.
    GroupAlreadyJoined = "group_already_joined",
    /// A group's address list is empty or too long, or contains a malformed or duplicate address.
    InvalidAddress = "invalid_address",
    /// The address belongs to another group.
    AddressInUse = "address_in_use",
    /// The shard does not exist.
    ShardNotFound = "shard_not_found",
    /// The shard is already pinned to the group.
    ShardAlreadyPinned = "shard_already_pinned",
    /// The shard is not pinned.
    ShardNotPinned = "shard_not_pinned",
    /// The number of shards is out of range.
    InvalidShardCount = "invalid_shard_count",
    /// The number of shards is already set and cannot be changed.
    ShardCountFixed = "shard_count_fixed",
    /// The config does not exist yet, or is no longer retained.
    ConfigNotFound = "config_not_found",
    /// The new config would exceed the size limit.
    ConfigTooLarge = "config_too_large",

    // Membership changes and leadership transfers.
    /// Another membership change or a leadership transfer must finish first.
    ChangeInProgress = "change_in_progress",
    /// The node is not a member of the group.
    MemberNotFound = "member_not_found",
    /// The member cannot be promoted, because it has not connected to the group yet.
    MemberNotConnected = "member_not_connected",
    /// The group already has the maximum number of members.
    TooManyMembers = "too_many_members",
    /// The membership change would leave the group without voters.
    NoVoters = "no_voters",
    /// After the membership change, the available voters would not form a quorum.
    QuorumAtRisk = "quorum_at_risk",
    /// The group has not recorded its membership yet. All members must be upgraded and running first.
    MembershipNotRecorded = "membership_not_recorded",
    /// The target of a leadership transfer is not a voter.
    NotVoter = "not_voter",
    /// The target of a leadership transfer did not take over in time. The leader is unchanged.
    TransferTimedOut = "transfer_timed_out",

    // Errors between the members of a group.
    /// The connecting node has been removed from the group.
    MemberRemoved = "member_removed",
    /// Another process already runs as this member, on the same data directory or on a copy of it.
    DuplicateMember = "duplicate_member",
    /// The node is already receiving another snapshot.
    SnapshotInProgress = "snapshot_in_progress",
}

impl ErrorCode {
    /// Returns the code with this [name](Self::as_str), or `None` if this version does not know the name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.as_str() == name)
    }

    /// Returns the code of an error that is available only as text: the message in a gRPC status, or the
    /// detail of an unknown outcome. If the client retried, this is the code of its last attempt. Returns `None` if the
    /// message has no specific code.
    ///
    /// Prefer the `code` method of a typed error where there is one.
    ///
    /// ```
    /// use eraft_base::errors::ErrorCode;
    ///
    /// assert_eq!(ErrorCode::from_message("group 9 is not joined"), Some(ErrorCode::GroupNotJoined));
    /// assert_eq!(ErrorCode::from_message("connection reset by peer"), None);
    /// ```
    pub fn from_message(message: &str) -> Option<Self> {
        texts::code_of(message)
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl serde::Serialize for ErrorCode {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}
