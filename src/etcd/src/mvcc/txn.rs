//! Put, DeleteRange and Txn. All changes of one request share one new revision.

use bytes::Bytes;

use super::Edit;
use super::layout::{self, Span};
use super::read::{self, Versions};
use crate::error::{Error, Result};
use crate::proto::internal::{EventId, Record, Stamp};
use crate::proto::pb::request_op::Request;
use crate::proto::pb::response_op::Response;
use crate::proto::{KeyValue, pb};
use eraft_base::mutants::{Mutants, mutate};

impl Edit<'_> {
    pub fn txn(&mut self, request: &pb::TxnRequest) -> Result<pb::TxnResponse> {
        let (mut branches, mut requests) = (Vec::new(), Vec::new());
        self.choose(request, &mut branches, &mut requests)?;
        for request in &requests {
            if let Request::RequestPut(put) = request {
                if (put.ignore_value || put.ignore_lease) && self.stamp(&put.key)?.is_none() {
                    return Err(Error::KeyNotFound);
                }
                self.check_lease(put.lease)?;
            }
        }
        for request in &requests {
            mutate!(Mutants::of_process(), (), EtcdTxnSplitsReplicas if self.room.is_none() => break);
            match request {
                Request::RequestRange(range) if range.revision > self.meta.revision => {
                    return Err(Error::FutureRevision);
                }
                Request::RequestRange(range) if range.revision != 0 && range.revision < self.meta.floor => {
                    return Err(Error::Compacted);
                }
                _ => {}
            }
        }
        let response = self.execute(request, &mut branches.into_iter())?;
        Ok(pb::TxnResponse { header: self.meta.header(), ..response })
    }

    /// Evaluates all comparisons, also nested ones, before anything is written. Collects their results and the chosen requests.
    fn choose<'a>(
        &self,
        txn: &'a pb::TxnRequest,
        branches: &mut Vec<bool>,
        chosen: &mut Vec<&'a Request>,
    ) -> Result<()> {
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded = succeeded && read::holds(&self.view, &self.meta, compare)?;
        }
        branches.push(succeeded);
        for request in branch(txn, succeeded) {
            match request {
                Request::RequestTxn(nested) => self.choose(nested, branches, chosen)?,
                other => chosen.push(other),
            }
        }
        Ok(())
    }

    fn execute(
        &mut self,
        txn: &pb::TxnRequest,
        branches: &mut std::vec::IntoIter<bool>,
    ) -> Result<pb::TxnResponse> {
        let (succeeded, mut responses) = (branches.next().unwrap_or_default(), Vec::new());
        for request in branch(txn, succeeded) {
            let response = match request {
                Request::RequestRange(range) => Response::ResponseRange(self.range_for_reply(range)?),
                Request::RequestPut(put) => Response::ResponsePut(self.write(put)?),
                Request::RequestDeleteRange(delete) => {
                    Response::ResponseDeleteRange(self.delete_range(delete)?)
                }
                Request::RequestTxn(nested) => Response::ResponseTxn(self.execute(nested, branches)?),
            };
            responses.push(pb::ResponseOp { response: Some(response) });
        }
        Ok(pb::TxnResponse { header: Some(Default::default()), succeeded, responses })
    }

    /// Only the replica that replies reads the range, so its size must not affect the writes.
    fn range_for_reply(&mut self, request: &pb::RangeRequest) -> Result<pb::RangeResponse> {
        let Some(room) = &mut self.room else { return Ok(Default::default()) };
        match read::range(&self.view, &self.meta, request, room) {
            Err(Error::ResponseTooLarge) => {
                self.room = None;
                Ok(Default::default())
            }
            result => result,
        }
    }

    fn previous(&mut self, is_wanted: bool, key: &Bytes, range_end: &Bytes) -> Result<Vec<KeyValue>> {
        if !is_wanted {
            return Ok(Vec::new());
        }
        let request =
            pb::RangeRequest { key: key.clone(), range_end: range_end.clone(), ..Default::default() };
        Ok(self.range_for_reply(&request)?.kvs)
    }

    pub(super) fn put(&mut self, request: &pb::PutRequest) -> Result<pb::PutResponse> {
        self.check_lease(request.lease)?;
        self.write(request)
    }

    fn check_lease(&self, id: i64) -> Result<()> {
        if id == 0 || read::lease(&self.view, id)?.is_some() { Ok(()) } else { Err(Error::LeaseNotFound) }
    }

    fn write(&mut self, request: &pb::PutRequest) -> Result<pb::PutResponse> {
        let old = self.stamp(&request.key)?;
        let kept = || old.ok_or(Error::KeyNotFound);
        let value =
            if request.ignore_value { kept()?.load(&self.view)?.value } else { request.value.clone() };
        let lease = if request.ignore_lease { kept()?.lease } else { request.lease };
        let prev_kv = self.previous(request.prev_kv, &request.key, &Bytes::new())?.pop();
        let EventId { revision, ordinal } = self.begin_change(&request.key, old);
        let (create_revision, version) =
            old.map_or((revision, 1), |old| (old.create_revision, old.version + 1));
        let stamp = Stamp { create_revision, mod_revision: revision, ordinal, version, lease };
        self.insert(&stamp, request.key.clone(), value.clone());
        self.changes.push(stamp.with(request.key.clone(), value));
        Ok(pb::PutResponse { header: self.meta.header(), prev_kv })
    }

    /// Stores a version as the current one of its key.
    pub(super) fn insert(&mut self, stamp: &Stamp, key: Bytes, value: Bytes) {
        self.view.put(layout::live(&key), stamp);
        if stamp.lease != 0 {
            self.view.put(layout::attachment(stamp.lease, &key), &());
        }
        self.store_event(stamp.event(), stamp.with(key, value), false);
    }

    pub(super) fn delete_range(
        &mut self,
        request: &pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse> {
        let prev_kvs = self.previous(request.prev_kv, &request.key, &request.range_end)?;
        let span = Span::of(&request.key, &request.range_end);
        let (mut versions, mut found) =
            (Versions::new(&self.view, &self.meta, span, self.meta.revision)?, Vec::new());
        while let Some(version) = versions.next()? {
            found.push(version);
        }
        let deleted = found.len() as i64;
        found.into_iter().for_each(|(key, stamp)| self.delete(key, stamp));
        Ok(pb::DeleteRangeResponse { header: self.meta.header(), deleted, prev_kvs })
    }

    pub(super) fn delete(&mut self, key: Bytes, old: Stamp) {
        let id = self.begin_change(&key, Some(old));
        self.view.delete(layout::live(&key));
        let change = KeyValue { key, mod_revision: id.revision, ..KeyValue::default() };
        self.store_event(id, change.clone(), true);
        self.changes.push(change);
    }

    pub(super) fn stamp(&self, key: &[u8]) -> Result<Option<Stamp>> {
        Ok(layout::get(&self.view, &layout::live(key))?)
    }

    /// Moves the `old` version of `key` to the history, and returns the ID of the event that replaces it.
    fn begin_change(&mut self, key: &[u8], old: Option<Stamp>) -> EventId {
        self.meta.revision += i64::from(self.changes.is_empty());
        if let Some(old) = old {
            if old.mod_revision < self.meta.revision {
                self.view.put(layout::history(key, self.meta.revision), &old);
            } else if let Some(put) = self.changes.get(old.ordinal as usize) {
                self.store_event(old.event(), put.clone(), true);
            }
            if old.lease != 0 {
                self.view.delete(layout::attachment(old.lease, key));
            }
        }
        EventId { revision: self.meta.revision, ordinal: self.changes.len() as u64 }
    }

    pub(super) fn store_event(&mut self, id: EventId, kv: KeyValue, is_transient: bool) {
        self.view.put(layout::event(id), &Record { kv: Some(kv), is_transient });
    }
}

pub fn branch(txn: &pb::TxnRequest, succeeded: bool) -> impl Iterator<Item = &Request> {
    if succeeded { &txn.success } else { &txn.failure }.iter().filter_map(|op| op.request.as_ref())
}
