//! Three or five members of `eraft-etcd`, and a client that calls all of them over gRPC.
//!
//! The client records every request, reply and watch response. One watch of all keys, the *witness*, reports the changes of each
//! revision, including those of requests that got no reply. After the faults, `audit` checks the record against a model that shares
//! no code with the server.
//!
//! | Oracle | Fails if |
//! |---|---|
//! | `revisions` | no request explains a revision, a write takes effect twice or not at all, a reply differs from the model's, or the members' hashes differ |
//! | `linearizability` | a request misses a revision or a compaction that was known when it was sent |
//! | `watch` | events are missing, repeated, reordered or early, or a progress notification overtakes them or goes backwards |
//! | `lease` | a lease ends within its TTL after an acknowledged renewal was sent, or an abandoned lease does not end |
//! | `lock` | Lock or Campaign succeeds with a key that is not the oldest of its queue |
//! | `recovery` | a member fails a request after the faults, while it only lags, or after one lost call to its leader |

mod audit;
mod client;
mod host;
mod leases;
mod locks;
mod model;
mod operations;
mod operator;
mod prelude;
mod relay;
mod replay;
pub mod restores;
pub mod slow_disks;
mod watches;

use std::time::Duration;

use eraft_base::mutants::Mutants;
use eraft_testbed::{Sim, Test, oracles};

use crate::setup;

const CLIENT_PORT: u16 = 2379;
/// The setting that enables TLS for clients and peers. Such a run costs as much as six others.
const TLS: (&str, [bool; 20]) = {
    let mut values = [false; 20];
    values[19] = true;
    ("tls", values)
};

/// The name of an oracle, and its message.
type Violation = (&'static str, String);

pub fn test(name: &str, mutants: Mutants) -> Test {
    Sim::tokio(name)
        .setup(move || setup::process(mutants))
        .nodes([3, 3, 3, 3, 3, 5], host::serve)
        .clients(1, client::run)
        .script(prelude::run)
        .fault_phase(Duration::from_secs(3))
        .operations(80)
        // Each request has a shorter timeout, but a final operation also waits for the audit.
        .timeout(Duration::from_secs(60))
        .faults(["*"])
        .actions(["restart"])
        .check(oracles::recovers_within(Duration::from_secs(1)))
        .into()
}

/// The time since the start of the run. Unlike the clocks of the hosts, it never drifts.
fn now() -> Duration {
    Duration::from_nanos(eraft_testbed_os::kernel::now())
}
