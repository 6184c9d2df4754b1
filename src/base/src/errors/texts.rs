//! Maps error messages to codes. No other module may match on the text of an eraft error.
//!
//! A node's refusal carries its code, so the patterns are a fallback for errors that exist only as text: the refusals of 0.1.8
//! nodes, the results that session records store, and the messages of gRPC statuses, unknown outcomes, peers and admin calls.
//! Apply them where such a text is decoded, as `kv::Refused::error_code` does, and pass the code on from there.
//!
//! A pattern matches a whole message, and `*` stands for any text. The first matching pattern decides. The crate that
//! produces a message has a test that checks its code.

use std::borrow::Cow;

use super::ErrorCode::{self, *};

/// Messages that must never change. Either peers and clients of released versions recognize them by their text, or session
/// records store them, so that they are part of the replicated state.
pub(super) const PINNED: &[(&str, ErrorCode)] = &[
    // Recognized by released versions.
    ("* is no member of the group any more", MemberRemoved),
    ("* on the same data directory, or on a copy of it", DuplicateMember),
    ("another snapshot is being received", SnapshotInProgress),
    ("the key is of another shard", WrongShard),
    ("the group takes only deletes: its keys and values have reached the --quota of *", QuotaExceeded),
    ("the group's idempotency records have reached their limit of *", QuotaExceeded),
    ("the group takes only deletes: *", DiskSpaceLow),
    // Stored in session records.
    ("the key would have * bytes; at most * are allowed", KeyTooLarge),
    ("the value would have * bytes; at most * are allowed", ValueTooLarge),
    ("the reply would have * bytes; at most * are allowed", ReplyTooLarge),
    ("the config would have * bytes; at most * are allowed", ConfigTooLarge),
    ("this group keeps keys; configs are made by the controllers", WrongService),
    ("this group runs an application", WrongService),
    ("the controllers keep no keys", WrongService),
    ("the command holds no change", InvalidChange),
    ("no group is named", InvalidChange),
    ("group 0 is nobody; group ids start at 1", InvalidChange),
    ("group * is named twice", InvalidChange),
    ("it would change nothing", NoChange),
    ("group * is not joined", GroupNotJoined),
    ("group * is joined already; update its addresses instead", GroupAlreadyJoined),
    ("group *: there are no addresses", InvalidAddress),
    ("group *: there are * addresses; a group has at most * members", InvalidAddress),
    ("group *: address * is *, it should be HOST:PORT", InvalidAddress),
    ("group *: * is there twice", InvalidAddress),
    ("group *: * is an address of group * already", AddressInUse),
    ("shard * does not exist; there are *, 0 to *", ShardNotFound),
    ("shard * is pinned to group * already", ShardAlreadyPinned),
    ("shard * is not pinned", ShardNotPinned),
    ("* shards: the number must be 1 to *", InvalidShardCount),
    ("the number of shards is * and cannot be changed", ShardCountFixed),
    ("config * is not there; * to * are kept", ConfigNotFound),
    ("the moves were planned for config *, but the latest is *", InvalidChange),
];

/// Other messages. Nodes and clients of the previous release recognize them by these patterns, so a new wording must still match.
pub(super) const CURRENT: &[(&str, ErrorCode)] = &[
    ("the key has * bytes; at most * are allowed", KeyTooLarge),
    ("the value has * bytes; at most * are allowed", ValueTooLarge),
    ("the command has * bytes; at most * are allowed", RequestTooLarge),
    ("the request has * bytes; at most * are allowed", RequestTooLarge),
    ("the batch has * puts and * bytes; at most *", RequestTooLarge),
    ("the answer has * bytes; at most * are allowed", ReplyTooLarge),
    ("this client exceeded the node's per-client rate limit *", RateLimited),
    ("the node is overloaded: *", Overloaded),
    ("this request needs a later version on *", UpgradeRequired),
    ("the request is incomplete, or needs a later version", UpgradeRequired),
    ("a transaction has locked the key*", KeyLocked),
    ("the session was closed", SessionExpired),
    ("the session is not open", SessionExpired),
    ("* sessions are open, and none is idle", TooManySessions),
    ("number * is *, the lowest one that is not acknowledged", InvalidSequence),
    ("cluster mismatch: this node belongs to cluster *, not *", WrongCluster),
    ("the request is for *, but this node belongs to *", WrongCluster),
    ("* needs a certificate with the role *", PermissionDenied),
    ("the caller claims to be *, but its certificate was issued to *", PermissionDenied),
    ("this node requires TLS; *", TlsRequired),
    ("the node's certificate *", TlsFailed),
    ("the node does not use TLS; *", TlsFailed),
    ("the node requires a client certificate; *", TlsFailed),
    ("the node does not trust the CA of *", TlsFailed),
    ("* or an intermediate CA has expired or is not valid yet; *", TlsFailed),
    ("* lacks the extended key usage clientAuth, *", TlsFailed),
    ("the node does not have TLS enabled for peers", TlsFailed),
    ("the node rejected * with the TLS alert *", TlsFailed),
    ("the TLS handshake failed: *", TlsFailed),
    ("this node is a key-value node*", WrongService),
    ("this node does not store keys", WrongService),
    ("this node is a controller and *", WrongService),
    ("this node is not sharded and *", WrongService),
    ("this node runs a custom application and *", WrongService),
    ("this node belongs to group * of a sharded cluster; *", WrongService),
    (HTTP_NOT_FOUND, NotANode),
    ("this node is not the leader", NotLeader),
    ("leadership is being transferred to *", TransferInProgress),
    ("a leadership transfer to * is already in progress", TransferInProgress),
    ("the request deadline was exceeded", DeadlineExceeded),
    ("this node is unavailable: *", NodeUnavailable),
    ("this node is fenced*", Fenced),
    ("the shard belongs to another group (config *)", ShardMoved),
    ("the shard is still migrating to this group (config *)", ShardMigrating),
    ("no group has joined the cluster", ShardUnassigned),
    ("shard * is not assigned to any group", ShardUnassigned),
    ("another membership change or a leadership transfer is in progress", ChangeInProgress),
    ("* is not a member; the members are *", MemberNotFound),
    ("cannot promote *: it has not connected to the group yet", MemberNotConnected),
    ("the group already has * members; the limit is *", TooManyMembers),
    ("the change would leave the group without voters", NoVoters),
    ("*: the group would lose its quorum*", QuorumAtRisk),
    ("the group has not recorded its membership yet, *", MembershipNotRecorded),
    ("the target is not a voting member of the group", NotVoter),
    ("the target did not take over within an election timeout; *", TransferTimedOut),
];

/// The message that tonic reports when a plain HTTP server answers a gRPC call.
const HTTP_NOT_FOUND: &str = "grpc-status header missing, mapped from HTTP status code 404";

/// Clearer wording for messages that cannot be changed at their source. Each `*` on the right is replaced with the text
/// that the corresponding `*` on the left matched.
pub(super) const REWORDED: &[(&str, &str)] = &[
    ("the key is of another shard", "the key does not belong to the requested shard"),
    (
        "this group keeps keys; configs are made by the controllers",
        "this group stores keys; send config changes to the controllers",
    ),
    ("this group runs an application", "this group runs a custom state machine and stores no keys"),
    ("the controllers keep no keys", "the controllers store no keys; send key requests to the shard groups"),
    ("the command holds no change", "the request contains no config change"),
    ("no group is named", "the request does not specify a group"),
    ("group 0 is nobody; group ids start at 1", "0 is not a valid group ID; group IDs start at 1"),
    ("it would change nothing", "the request would change nothing"),
    ("group *: there are no addresses", "group *: the address list is empty"),
    ("group *: * is there twice", "group *: duplicate address *"),
    ("config * is not there; * to * are kept", "config * does not exist; configs * to * are available"),
    (HTTP_NOT_FOUND, "the address belongs to an HTTP server, not to a node; is it the node's --admin port?"),
];

/// The context that the client puts before the error of its last attempt, besides the node's address.
const CLIENT_PREFIXES: &[&str] = &[
    "no node accepted the request before the deadline; last attempt: ",
    "no answer before the deadline; last attempt: ",
    "an earlier attempt may have been executed; last attempt: ",
    "cannot connect: ",
];

/// The end of the hint that the client appends if it does not know the leader's address.
const CLIENT_HINT: &str = ", so add its address to the list of nodes";

/// Returns the code of `message`, in its original or its reworded form.
pub(super) fn code_of(message: &str) -> Option<ErrorCode> {
    let (_, cause, _) = split_context(message);
    let reworded = REWORDED.iter().find(|(_, shown)| captures(shown, cause).is_some());
    let cause = reworded.map_or(cause, |(original, _)| original);
    let mut patterns = PINNED.iter().chain(CURRENT);
    patterns.find(|(pattern, _)| captures(pattern, cause).is_some()).map(|(_, code)| *code)
}

/// Returns `message` as it should be shown to people. The result has the same code. Never send it to another node or
/// store it in the replicated state.
pub fn for_display(message: &str) -> Cow<'_, str> {
    let (before, cause, after) = split_context(message);
    let found = REWORDED.iter().find_map(|(pattern, shown)| Some((shown, captures(pattern, cause)?)));
    let Some((shown, values)) = found else { return message.into() };
    let values = values.into_iter().chain([""]);
    let cause: String = shown.split('*').zip(values).flat_map(|(literal, value)| [literal, value]).collect();
    format!("{before}{cause}{after}").into()
}

/// Splits `message` into the client's leading context, the original error, and the client's trailing hints.
fn split_context(message: &str) -> (&str, &str, &str) {
    let mut rest = message;
    while let Some(inner) = strip_context(rest) {
        rest = inner;
    }
    let mut cause = rest;
    while let Some((inner, _leader)) = cause.strip_suffix(CLIENT_HINT).and_then(|text| text.rsplit_once("; "))
    {
        cause = inner;
    }
    (&message[..message.len() - rest.len()], cause, &rest[cause.len()..])
}

/// Removes one of the [`CLIENT_PREFIXES`], or a leading `HOST:PORT: `.
fn strip_context(message: &str) -> Option<&str> {
    CLIENT_PREFIXES.iter().find_map(|prefix| message.strip_prefix(prefix)).or_else(|| {
        let (word, rest) = message.split_once(' ')?;
        let (_host, port) = word.strip_suffix(':')?.rsplit_once(':')?;
        port.parse::<u16>().is_ok().then_some(rest)
    })
}

/// Returns the text that each `*` of `pattern` matches, or `None` if `text` does not match.
fn captures<'a>(pattern: &str, text: &'a str) -> Option<Vec<&'a str>> {
    // A text is compared with over a hundred patterns, and the first byte rules out most of them.
    if pattern.bytes().next().is_some_and(|first| first != b'*' && text.bytes().next() != Some(first)) {
        return None;
    }
    let mut literals = pattern.split('*');
    let mut rest = text.strip_prefix(literals.next()?)?;
    let Some(last) = literals.next_back() else { return rest.is_empty().then(Vec::new) };
    rest = rest.strip_suffix(last)?;
    let mut values = Vec::new();
    for literal in literals {
        let (value, after) = rest.split_once(literal)?;
        values.push(value);
        rest = after;
    }
    values.push(rest);
    Some(values)
}
