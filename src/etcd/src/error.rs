//! The errors that clients get. Clients recognize those that start with `etcdserver:` by their text, so never reword them.

use eraft_machine::view::ViewError;
use tonic::Code;

macro_rules! errors {
    ($($name:ident $(($($field:ty),+))? = $code:ident $text:literal,)+) => {
        #[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
        pub enum Error {
            $(#[error($text)] $name $(($($field),+))?,)+
        }

        impl Error {
            pub fn code(&self) -> Code {
                match self {
                    $(Self::$name { .. } => Code::$code,)+
                }
            }
        }
    };
}

errors! {
    EmptyKey = InvalidArgument "etcdserver: key is not provided",
    KeyNotFound = InvalidArgument "etcdserver: key not found",
    ValueProvided = InvalidArgument "etcdserver: value is provided",
    LeaseProvided = InvalidArgument "etcdserver: lease is provided",
    TooManyOperations = InvalidArgument "etcdserver: too many operations in txn request",
    DuplicateKey = InvalidArgument "etcdserver: duplicate key given in txn request",
    RequestTooLarge = InvalidArgument "etcdserver: request is too large",
    Compacted = OutOfRange "etcdserver: mvcc: required revision has been compacted",
    FutureRevision = OutOfRange "etcdserver: mvcc: required revision is a future revision",
    NoSpace = ResourceExhausted "etcdserver: mvcc: database space exceeded",
    TooManyRequests = ResourceExhausted "etcdserver: too many requests",
    LeaseNotFound = NotFound "etcdserver: requested lease not found",
    LeaseExists = FailedPrecondition "etcdserver: lease already exists",
    LeaseTtlTooLarge = OutOfRange "etcdserver: too large lease TTL",
    MemberNotFound = NotFound "etcdserver: member not found",
    MemberBadUrls = InvalidArgument "etcdserver: given member URLs are invalid",
    PeerUrlExists = FailedPrecondition "etcdserver: Peer URLs already exists",
    MemberNotLearner = FailedPrecondition "etcdserver: can only promote a learner member",
    LearnerBehind = FailedPrecondition "etcdserver: can only promote a learner member which is in sync with leader",
    BadTransferee = FailedPrecondition "etcdserver: bad leader transferee",
    AuthNotEnabled = FailedPrecondition "etcdserver: authentication is not enabled",
    NotLeader = FailedPrecondition "etcdserver: not leader",
    NoLeader = Unavailable "etcdserver: no leader",
    LeaderChanged = Unavailable "etcdserver: leader changed",
    Unhealthy = Unavailable "etcdserver: unhealthy cluster",
    Stopped = Unavailable "etcdserver: server stopped",
    Timeout = Unavailable "etcdserver: request timed out",
    DeadlineExceeded = DeadlineExceeded "context deadline exceeded",
    SessionExpired = Unknown "mutex: session is expired",
    NotElected = Unknown "election: not leader",
    NobodyElected = Unknown "election: no leader",
    MissingLeaderKey = Unknown "\"leader\" field must be provided",
    WithoutCode(Box<Error>) = Unknown "{0}",
    UnknownService = NotFound "unknown service",
    MessageTooLarge(usize, usize) = ResourceExhausted "grpc: received message larger than max ({0} vs. {1})",
    ResponseTooLarge = ResourceExhausted
        "eraft-etcd: the response would exceed 512 MiB, but any writes of the request took effect; read in pages with a limit",
    Malformed(String) = InvalidArgument "eraft-etcd: cannot decode the request: {0}",
    PeerScheme(String) = InvalidArgument
        "eraft-etcd: {0} and the other peer URLs differ in their scheme; use https for all members or none",
    Unsupported(String) = Unimplemented "eraft-etcd: {0} is not supported; see docs/operate/ETCD.md",
    Refused(String) = FailedPrecondition "eraft-etcd: {0}",
    Storage(ViewError) = Unavailable "eraft-etcd: cannot read the store: {0}",
}

pub type Result<T> = std::result::Result<T, Error>;

impl From<ViewError> for Error {
    fn from(error: ViewError) -> Self {
        Self::Storage(error)
    }
}
