//! The reads of an API client, and their checks for api.read and api.status.

use std::time::Duration;

use bytes::Bytes;
use eraft_client::Page;
use eraft_proto::admin::StatusRequest;
use eraft_proto::admin::admin_client::AdminClient;
use eraft_proto::kv::ScanResult;
use eraft_sim_oracles::observer::calls::{Atomic, Calls, Moment, Range};
use eraft_sim_plan::scenario::places::Place;
use eraft_sim_pure::diagnosis::{Key, Statement};
use eraft_sim_pure::oracles::{API_READ, API_STATUS};
use eraft_sim_pure::statement;
use madsim::time::timeout;
use prost::Message as _;

use super::ApiClient;
use super::frontend::{Failure, Frontend, result_of};
use super::inputs::Inputs;
use super::refusals::Failed;

/// The maximum number of pages that one paged scan reads.
const PAGES_MAX: usize = 4;

/// A scan that returns this many pairs is taken to be endless, and is checked as far as it got.
const PAIRS_MAX: usize = 10_000;

/// How long a watch waits for its next value.
const WATCH_PATIENCE: Duration = Duration::from_millis(100);

impl ApiClient {
    /// Makes one read of the key.
    pub(super) async fn read_once(&self, inputs: &mut Inputs<'_>) -> Result<(), Statement> {
        if self.world.runs_application() {
            return self.query(inputs.range().prefix).await;
        }
        let (frontend, key) = (self.frontend(inputs, None), inputs.key.clone());
        let stale = frontend != Frontend::Client && inputs.draw.chance(0.3);
        let staleness = if stale { "stale " } else { "" };

        let what = || statement!("the {staleness}get of {key} through {frontend}", key = Key(&key), frontend);
        let (begun, result) = self.call(what().text(), self.get(frontend, key.clone(), stale)).await;
        match result {
            Ok(value) => self.check_value(what, &key, value, if stale { 0 } else { begun }).map(drop),
            Err(failure) => {
                self.check_failure(what, &Failed { frontend, key: &key, operation: None, begun }, &failure)
            }
        }
    }

    /// Makes one or more reads, in one of the ways that applications do.
    pub(super) async fn read_somehow(&self, inputs: &mut Inputs<'_>) -> Result<(), Statement> {
        match inputs.draw.below(100) {
            0..10 => self.check_status(inputs).await,
            _ if self.world.runs_application() => self.read_once(inputs).await,
            10..40 => self.scan_in_pages(inputs).await,
            40..50 => self.scan_as_stream(inputs.range().prefix).await,
            50..62 => self.read_at_position(inputs).await,
            62..65 => self.watch(inputs.key.clone()).await,
            _ => self.read_once(inputs).await,
        }
    }

    /// Checks that `key` has had `value` since the moment `earliest`. Returns the first such moment.
    fn check_value(
        &self,
        what: impl Fn() -> Statement,
        key: &Bytes,
        value: Option<Bytes>,
        earliest: Moment,
    ) -> Result<Moment, Statement> {
        let found =
            self.calls(|calls| calls.versions.check_value(key, value.as_ref(), &(earliest..=Moment::MAX)));
        self.check(API_READ, &what, found)
            .ok_or_else(|| statement!("{what} returned a wrong value", what = what()))
    }

    /// Runs the scan `reading` of `range`, and checks it. `traced` describes it in the trace.
    async fn check_scan(
        &self,
        traced: &str,
        frontend: Frontend,
        (range, atomic): (&Range, Atomic),
        reading: impl Future<Output = Result<Page, Failure>>,
    ) -> Result<Page, Statement> {
        let what = || statement!("{range} through {frontend}", range, frontend);
        match self.call(traced, reading).await {
            (begun, Ok(page)) => {
                let check = |calls: &mut Calls| {
                    calls.versions.check_scan(range, &page, atomic, &(begun..=Moment::MAX))
                };
                self.check(API_READ, what, self.calls(check));
                Ok(page)
            }
            (begun, Err(failure)) => {
                // A gateway checks the size of the key that a page continues after.
                let key = range.after.as_deref().unwrap_or_default();
                self.check_failure(what, &Failed { frontend, key, operation: None, begun }, &failure)?;
                Ok(Page::default())
            }
        }
    }

    async fn scan_in_pages(&self, inputs: &mut Inputs<'_>) -> Result<(), Statement> {
        let (mut frontend, mut range) = (self.frontend(inputs, None), inputs.range());
        if inputs.draw.chance(0.25) {
            let parts = self.client.parts().await.into_result()?;
            let count =
                if self.world.is_sharded() { self.world.plan.configuration.cluster.shards } else { 1 };
            let is_complete = parts.len() as u64 == count && parts.contains(&self.shard_of(&inputs.key));
            let wrong =
                || statement!("returned the shards {actual}, but the store has {count}", actual = parts);
            self.check(API_READ, || "`Client::parts`".into(), is_complete.then_some(()).ok_or_else(wrong));
            (frontend, range.shard) = (Frontend::Client, self.shard_of(&inputs.key));
        }
        for _ in 0..PAGES_MAX {
            let what = format!("{range} through {frontend}");
            let reading = self.page(frontend, range.clone());
            let mut page = self.check_scan(&what, frontend, (&range, Atomic::Shard), reading).await?;
            range.after = page.pairs.pop().filter(|_| page.more).map(|(key, _)| key);
            if range.after.is_none() {
                break;
            }
        }
        Ok(())
    }

    pub(super) async fn scan_as_stream(&self, prefix: Bytes) -> Result<(), Statement> {
        let range = Range::of(prefix.clone());
        let reading = async {
            let (mut scan, mut pairs) = (self.store.scan(prefix), Vec::new());
            while pairs.len() < PAIRS_MAX
                && let Some(pair) = scan.next().await
            {
                pairs.push(pair?);
            }
            Ok(Page { pairs, more: false })
        };
        let what = format!("{range} as a stream");
        self.check_scan(&what, Frontend::Store, (&range, Atomic::Key), reading).await.map(drop)
    }

    /// Asks the application for its keys that start with `prefix`.
    pub(super) async fn query(&self, prefix: Bytes) -> Result<(), Statement> {
        let range = Range::of(prefix.clone());
        let reading = async {
            let answer = ScanResult::decode(result_of(self.client.read(prefix).await)?);
            answer.map(page_of).map_err(|error| Failure::Unknown(error.to_string()))
        };
        let what = format!("{range} in the application");
        self.check_scan(&what, Frontend::Client, (&range, Atomic::Shard), reading).await.map(drop)
    }

    /// Follows `key` for a short time. Each value must be newer than the one before.
    async fn watch(&self, key: Bytes) -> Result<(), Statement> {
        let what = || statement!("the watch of {key}", key = Key(&key));
        let mut watch = self.store.watch(key.clone());
        let mut earliest = self.calls(Calls::now);
        for _ in 0..3 {
            let Ok(Some(value)) = timeout(WATCH_PATIENCE, watch.next()).await else { break };
            earliest = self.check_value(what, &key, value.map_err(|error| error.to_string())?, earliest)? + 1;
        }
        Ok(())
    }

    /// Compares the sizes in the status of some node with the log.
    async fn check_status(&self, inputs: &mut Inputs<'_>) -> Result<(), Statement> {
        let nodes: Vec<_> =
            self.world.node_ids().into_iter().filter(|id| Place::of(*id) != Place::Ctrlers).collect();
        let node = inputs.pick(&nodes);
        let asking = async {
            let status = AdminClient::new(self.dial(node).await?).get_status(StatusRequest {}).await;
            status.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
        };
        let status =
            timeout(self.deadline, asking).await.map_err(|_| "the status timed out".to_owned())??;
        let checked = self.calls(|calls| calls.check_status(Place::of(node), &status));
        self.check(API_STATUS, || statement!("the status of {node}", node), checked.map_err(Statement::from));
        Ok(())
    }
}

pub(super) fn page_of(result: ScanResult) -> Page {
    Page { pairs: result.pairs.into_iter().map(|pair| (pair.key, pair.value)).collect(), more: result.more }
}
