//! The drills of each `replica.*` fault.

mod access;
mod capacity;
mod catch_up;
mod consistency;
mod event_loop;
mod log;
mod metrics;
mod receive;
mod send;
mod startup;
mod stopping;
mod throttle;
mod tracing;
mod transfer;
mod transport;

use futures_util::future::BoxFuture;

use super::bench::Bench;
use super::expect::Verdict;
use crate::scenario::FaultKind;

/// The name of a drill, and its function.
type Drill = (&'static str, for<'a> fn(&'a mut Bench) -> BoxFuture<'a, Verdict>);

macro_rules! drills {
    ($($module:ident::$drill:ident),+ $(,)?) => {
        const { &[$((concat!(stringify!($module), ".", stringify!($drill)), |bench| Box::pin($module::$drill(bench)))),+] }
    };
}

/// Returns the drills of a fault.
pub(super) fn of(kind: FaultKind) -> &'static [Drill] {
    match kind {
        FaultKind::ReplicaRequests => drills![
            stopping::requests_in_flight,
            stopping::final_flush,
            event_loop::batching,
            event_loop::group_commit,
            event_loop::full_inbox,
            event_loop::flushing,
            event_loop::deferred_reads,
            event_loop::time_slices,
            event_loop::timers,
            transfer::replies,
            transfer::drain,
        ],
        FaultKind::ReplicaStatus => drills![
            capacity::quota,
            capacity::low_space,
            capacity::member_roles,
            catch_up::follower,
            catch_up::leader,
            consistency::leader,
            consistency::follower,
            consistency::periodic,
        ],
        FaultKind::ReplicaStorage => drills![
            startup::directories,
            startup::invalid_options,
            startup::embedded,
            startup::recovery,
            log::full,
            log::compaction,
            log::regression,
        ],
        FaultKind::ReplicaSnapshots => drills![
            receive::resume,
            receive::partial_is_deleted,
            receive::invalid_streams,
            receive::silence,
            receive::corrupt_store,
            send::resume,
            send::retention,
            send::failures,
        ],
        FaultKind::ReplicaThrottle => drills![throttle::pauses],
        FaultKind::ReplicaProtocol => drills![
            access::roles,
            access::client_streams,
            access::older_member,
            transport::invalid_streams,
            transport::reconnection,
            metrics::round_trips,
            metrics::latency,
            metrics::codes,
            metrics::gateway,
            tracing::leader,
            tracing::follower,
        ],
        _ => &[],
    }
}
