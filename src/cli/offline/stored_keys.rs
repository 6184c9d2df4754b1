//! Describes the stored records for `data dump`.

use std::collections::BTreeSet;

use eraft_machine::kv::{KvStatus, USER_PREFIX};
use eraft_machine::shardkv::{data_of_key, is_current_copy};
use eraft_machine::txn::{Expiring, lease_left_ms, load_state, ttl_left_ms};
use eraft_machine::view::{KeyRange, PageLimit, View, ViewError, Within};
use serde_json::{Value, json};

use crate::cli::keys::single::Text;

/// The fields that follow `key` and `value`, which keep their columns in text output.
pub(crate) const DETAILS: [&str; 7] =
    ["internal", "user_key", "ttl_ms", "expires_at_ms", "lease_id", "expiry_error", "outdated"];

/// The records of one state.
pub(crate) struct Records<'a> {
    view: &'a dyn View,
    service: &'a str,
    /// The prefix of each stored copy of a shard.
    shards: BTreeSet<Vec<u8>>,
}

impl<'a> Records<'a> {
    pub(crate) fn of(view: &'a dyn View, service: &'a str) -> Self {
        let mut records = Self { view, service, shards: BTreeSet::new() };
        let mut range = KeyRange { start: Vec::new(), end: None };
        // If this ends at corrupt data, the dump reports it when it gets there.
        while let Ok(page) = view.page(&range, PageLimit { pairs_max: 1, bytes_max: usize::MAX })
            && let Some((key, _)) = page.first()
        {
            let shard = records.split(key).map(|(shard, _)| shard);
            records.shards.extend(shard.map(<[u8]>::to_vec));
            let Some(start) =
                shard.map_or(Some([key, &[0][..]].concat()), |shard| KeyRange::prefix(shard).end)
            else {
                break;
            };
            range.start = start;
        }
        records
    }

    /// Splits a stored key into the prefix of its shard and the rest.
    fn split<'k>(&self, key: &'k [u8]) -> Option<(&'k [u8], &'k [u8])> {
        let rest = if self.service.starts_with("shard") { data_of_key(key)?.2 } else { key };
        Some(key.split_at(key.len() - rest.len()))
    }

    pub(crate) fn line(&self, key: &[u8], value: &[u8]) -> Value {
        let mut line = json!({ "what": "key", "key": Text(key), "value": Text(value) });
        let parts = self.split(key).filter(|_| self.service != "ctrler");
        match parts.and_then(|(shard, rest)| Some((shard, rest.strip_prefix(USER_PREFIX)?))) {
            None => line["internal"] = true.into(),
            Some((shard, key)) => {
                line["user_key"] = json!(Text(key));
                if let Some((number, born, _)) = data_of_key(shard)
                    && matches!(is_current_copy(self.view, number, born), Ok(false))
                {
                    line["outdated"] = true.into();
                }
                // The value is worth rescuing even if the records about it are corrupt.
                if self.add_expiry(&mut line, shard, key).is_err() {
                    line["expiry_error"] = "the key's expiry cannot be read".into();
                }
            }
        }
        line
    }

    fn add_expiry(&self, line: &mut Value, shard: &[u8], key: &[u8]) -> Result<(), ViewError> {
        let view = Within::new(self.view, shard);
        let (lease, deadline_ms) = Expiring::of(&view)?.lease_and_deadline(key)?;
        if deadline_ms != 0 {
            add_times(
                line,
                &view,
                ttl_left_ms(deadline_ms, load_state(&view)?.unwrap_or_default().clock_ms),
            )?;
        } else if lease != 0 {
            line["lease_id"] = format!("{lease:016x}").into();
            // The latest copy of a shard sorts last.
            for home in self.shards.iter().rev() {
                let home = Within::new(self.view, home);
                if let Some(left_ms) = lease_left_ms(&home, lease)? {
                    return add_times(line, &home, left_ms);
                }
            }
        }
        Ok(())
    }
}

/// Adds the time that was left at the last entry of `shard`, and the deadline that follows from that entry's time. The node may have
/// stopped long ago.
fn add_times(line: &mut Value, shard: &dyn View, left_ms: u64) -> Result<(), ViewError> {
    line["ttl_ms"] = left_ms.into();
    line["expires_at_ms"] = KvStatus::of(shard)?.time_ms.saturating_add(left_ms).into();
    Ok(())
}
