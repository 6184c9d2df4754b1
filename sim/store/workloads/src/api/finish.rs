//! The checks of API clients that need a cluster without faults. They take the place of the final reads.
//!
//! A check that cannot be completed returns an error. It is then repeated, and violates sim.liveness if it never completes.

use std::time::Duration;

use bytes::Bytes;
use eraft_base::addresses::Addresses;
use eraft_base::limits::Limit;
use eraft_base::types::NodeId;
use eraft_client::{ErrorCode, Topology, discover};
use eraft_env::caller::Caller;
use eraft_proto::kv::mutation::Operation;
use eraft_proto::kv::{self as pb, RefusedReason, reply};
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::scenario::places::{self, Place};
use eraft_sim_plan::schedule::OperationKind;
use eraft_sim_pure::diagnosis::Statement;
use eraft_sim_pure::oracles::{API_REFUSAL, API_STATUS};
use eraft_sim_pure::reference::Reply;
use eraft_sim_pure::statement;
use madsim::time::sleep;

use super::ApiClient;
use super::frontend::Frontend;
use super::inputs::Inputs;
use super::protocol::request;

/// The size at which a page of a scan is full.
const PAGE_BYTES_MAX: usize = 512 << 10;

impl ApiClient {
    /// Runs the check that stands for the final read of key `number`.
    pub(super) async fn finish(&self, inputs: &mut Inputs<'_>, number: u64) -> Result<(), Statement> {
        let has_keys = !self.world.runs_application();
        match number {
            0 if has_keys => self.scan_as_stream(Bytes::new()).await,
            0 => self.query(Bytes::new()).await,
            1 => self.check_close(inputs, Frontend::Client).await,
            2 if has_keys => self.check_close(inputs, Frontend::Store).await,
            3 => self.check_stale_reads(inputs).await,
            4 => self.check_discovery(inputs).await,
            5 if self.limits.requests_per_second > 0 => self.check_rate_limit().await,
            6 => self.check_invalid_requests().await,
            7 if has_keys => self.check_invalid_calls().await,
            8 if has_keys => self.check_full_page().await,
            _ => self.read_once(inputs).await,
        }
    }

    /// In some runs, scans across a value that fills a page, so that the page of one shard ends before the others.
    async fn check_full_page(&self) -> Result<(), Statement> {
        let has_small_chunks = self.world.plan.configuration.cluster.snapshot_chunk_bytes < 4_096
            || Limit::FrameBytes.lowered().is_some();
        if has_small_chunks || self.world.draws.draw("full page", 0, 0).chance(0.6) {
            return Ok(());
        }
        let key = |number: u64| Bytes::from(format!("z/{number}"));
        for number in 1..8 {
            self.write(Frontend::Store, Operation::Put(pb::Put { key: key(number), value: Bytes::new() }))
                .await?;
        }
        self.put_directly(key(0), vec![b'.'; PAGE_BYTES_MAX].into()).await?;
        self.scan_as_stream("z/".into()).await?;
        self.write(Frontend::Store, Operation::Delete(pb::Delete { key: key(0) })).await.map(drop)
    }

    /// Checks that `close` closes the session of the last write, and that the next write succeeds.
    async fn check_close(&self, inputs: &mut Inputs<'_>, frontend: Frontend) -> Result<(), Statement> {
        inputs.key = inputs.any_key();
        let delete = inputs.plain(OperationKind::Delete);
        let session = self.write(frontend, delete.clone()).await?.ok_or("a delete was refused")?;
        self.close(frontend).await;
        if !self.calls(|calls| calls.has_replied(session, None, &Reply::Closed)) {
            return Err(statement!("`close` of {frontend} left its session open", frontend));
        }
        self.write(frontend, delete).await.map(drop)
    }

    /// Checks that no replica redirects a stale read to its leader.
    async fn check_stale_reads(&self, inputs: &Inputs<'_>) -> Result<(), Statement> {
        let (key, shard) = (inputs.key.clone(), self.shard_of(&inputs.key));
        let reads = match self.world.runs_application() {
            true => vec![pb::request::Operation::Read(pb::Read { query: key, stale: true })],
            false => vec![
                pb::request::Operation::Get(pb::Get { key, stale: true }),
                pb::request::Operation::Scan(pb::Scan { stale: true, pairs_max: 1, ..Default::default() }),
            ],
        };
        let requests: Vec<_> = reads.into_iter().map(|read| request(read, shard)).collect();
        let is_redirect = |outcome: &Option<reply::Outcome>| match outcome {
            Some(reply::Outcome::Refused(it)) => {
                it.reason() == RefusedReason::RefusedNotLeader && it.leader != 0
            }
            _ => false,
        };
        for node in self.nodes_of(shard) {
            // Some nodes stay partitioned.
            if self
                .exchange(node, Some(self.new_caller()), requests.clone())
                .await
                .unwrap_or_default()
                .iter()
                .any(is_redirect)
            {
                return Err(statement!("{node} redirects stale reads to its leader", node));
            }
        }
        Ok(())
    }

    /// Checks that the address of a leader is enough to find the cluster.
    async fn check_discovery(&self, inputs: &mut Inputs<'_>) -> Result<(), Statement> {
        let (_, nodes) = inputs.draw.pick(&self.world.places()).cloned().ok_or("there is no group")?;
        let leader = self.world.leader_of(&nodes).ok_or("there is no leader")?;
        let endpoint = Addresses::new(vec![places::address(leader).to_string()]).expect("it is an address");
        let env = self.world.client_surroundings("discovery", self.number);
        let topology = discover(&endpoint, &env, self.deadline).await.map_err(|error| error.to_string())?;
        let (place, found) = match &topology {
            Topology::Single(found) => (Place::Alone, found),
            Topology::Sharded(found) => (Place::Ctrlers, found),
        };
        let nodes = self.world.nodes_of(place);
        let is_node =
            |address: &String| nodes.iter().any(|node| places::address(*node).to_string() == *address);
        // A node reports the address in its own list for a member that it cannot reach.
        let is_right = found.as_slice().iter().all(is_node) || self.world.plans(ActionKind::OpsOtherList);
        let what = || statement!("discovery at {leader}", leader);
        let wrong = || {
            statement!(
                "found the addresses {actual}, which are not those of {nodes}",
                actual = found.to_string(),
                nodes
            )
        };
        self.check(API_STATUS, what, is_right.then_some(()).ok_or_else(wrong));
        Ok(())
    }

    /// Checks the rate limit against a token bucket that holds the requests of one second.
    async fn check_rate_limit(&self) -> Result<(), Statement> {
        let node = self.world.leader_of(&self.nodes_of(None)).ok_or("there is no leader")?;
        let (rate, mut earlier) = (self.limits.requests_per_second as f64, Duration::ZERO);
        let (first, second) = (self.new_caller(), self.new_caller());
        for (caller, pause_ms) in [(&first, 0), (&second, 0), (&second, 400), (&second, 1_300)] {
            let pause = Duration::from_millis(pause_ms);
            sleep(pause).await;
            let begun = self.world.time.elapsed();
            // The leader may be on a link that stays too slow for a burst. The other checks require liveness.
            let Ok((admitted, limited)) = self.flood(node, caller).await else { break };
            // A caller's first round finds a full bucket, and each round leaves it empty.
            let refilled =
                |idle: Duration| if pause_ms == 0 { rate } else { rate * idle.as_secs_f64().min(1.0) };
            let during = rate * (self.world.time.elapsed() - begun).as_secs_f64();
            let (least, most) = (refilled(pause) - 1.0, refilled(begun - earlier) + during + 2.0);
            let fits = admitted as f64 <= most && 2.0 * rate - limited as f64 >= least;
            let what = || statement!("the rate limit of {node}", node);
            let wrong = || {
                statement!(
                    "admitted {actual} requests of one caller after a pause of {pause_ms} ms, but must \
                     admit {expected}",
                    actual = admitted,
                    expected = format!("{least:.0} to {most:.0}")
                )
            };
            self.check(API_REFUSAL, what, fits.then_some(()).ok_or_else(wrong));
            if limited == 0 {
                break;
            }
            earlier = begun;
        }
        Ok(())
    }

    /// Sends two seconds' worth of requests in one burst. Returns how many were admitted, and how many were rate limited.
    async fn flood(&self, node: NodeId, caller: &Caller) -> Result<(usize, usize), Statement> {
        // A request without time is refused right after its admission, so it costs little.
        let get = request(pb::request::Operation::Get(pb::Get::default()), None);
        let requests =
            vec![pb::Request { deadline_ms: 0, ..get }; 2 * self.limits.requests_per_second as usize];
        let outcomes = self.exchange(node, Some(caller.clone()), requests).await?;
        let is_limited = |outcome: &reply::Outcome| match outcome {
            reply::Outcome::Refused(it) => it.error_code() == ErrorCode::RateLimited,
            _ => false,
        };
        let (limited, admitted): (Vec<_>, Vec<_>) = outcomes.into_iter().flatten().partition(is_limited);
        Ok((admitted.len(), limited.len()))
    }
}
