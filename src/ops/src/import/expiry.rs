//! Reads the expiry that a record states, and decides what becomes of it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use eraft_machine::txn::{TTL_MS_MAX, check_ttl};

use super::json::Field;
use super::records::{Fields, is_known};
use super::{Format, ImportOptions};
use crate::loader::{Deadlines, Lifetime};
use crate::text::shown;

/// The years from 2001 to 2286 in seconds. As milliseconds they are in 1970, so the keys would be skipped as expired.
const SECONDS_SINCE_1970: std::ops::Range<u64> = 1_000_000_000..10_000_000_000;

/// What a record says about its key's expiry. The default is a permanent key.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Expiry {
    /// The deadline, in milliseconds since the Unix epoch.
    pub at_ms: Option<u64>,
    /// The time that was left when the record was written. 0 means that the key had expired.
    pub left_ms: Option<u64>,
    /// Whether the key has a lease. The times are then those of the lease, which its owner may have renewed.
    pub is_leased: bool,
    /// The reason why the expiry cannot be read.
    pub problem: Option<String>,
}

/// What becomes of a key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fate {
    Written(Lifetime),
    /// The key is written without the expiry that it had.
    MadePermanent,
    SkippedAsExpired,
    SkippedAsLeased,
}

impl Expiry {
    /// Reads the fields of a record in `form`.
    pub(super) fn of(fields: &Fields, form: Format) -> Self {
        Self::parse(fields, form).unwrap_or_else(|problem| Self { problem: Some(problem), ..Self::default() })
    }

    fn parse(fields: &Fields, form: Format) -> Result<Self, String> {
        let field = |name: &str| fields.get(name).filter(|field| **field != Field::Null);
        let is_about_expiry = |name: &&String| {
            let lower = name.to_ascii_lowercase();
            let has_word = |word: &str| ["ttl", "pttl", "ttlms"].contains(&word) || word.contains("expir");
            lower.split(|c: char| !c.is_ascii_alphabetic()).any(has_word) && field(name).is_some()
        };
        if let Some(name) = fields.keys().filter(|name| !is_known(name, form)).find(is_about_expiry) {
            return Err(format!(
                "the field {} is about its expiry, but is not part of this format",
                shown(name.as_bytes())
            ));
        }
        match form {
            Format::Eraft => {
                let ms = |name, is_valid: fn(u64) -> bool| match field(name) {
                    None => Ok(None),
                    Some(Field::Integer(ms)) => u64::try_from(*ms).ok().filter(|ms| is_valid(*ms)).map(Some).ok_or(()),
                    Some(_) => Err(()),
                };
                let left_ms = ms("ttl_ms", |ms| check_ttl(ms).is_ok())
                    .map_err(|()| "`ttl_ms` must be a whole number of milliseconds, from 1 ms to 10 years")?;
                let at_ms = ms("expires_at_ms", |ms| !SECONDS_SINCE_1970.contains(&ms))
                    .map_err(|()| "`expires_at_ms` must be a whole number of milliseconds since 1970, and not of seconds")?;
                Ok(Self { at_ms, left_ms, is_leased: field("lease").or(field("lease_id")).is_some(), problem: None })
            }
            Format::Etcd => {
                let is_set = |id: &Field| *id != Field::Integer(0) && !matches!(id, Field::Text(id) if id == "0");
                Ok(Self { is_leased: field("lease").is_some_and(is_set), ..Self::default() })
            }
            Format::Redis => {
                let at_ms = field("expiration").map(|time| {
                    let end = timestamp(time).ok_or("`expiration` must be a time such as \"2030-01-31T12:00:00+01:00\"")?;
                    Ok::<_, &str>(end.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64))
                });
                let left_ms = match field("ttl") {
                    // Redis reports -1 for a permanent key, -2 for one that is gone, and 0 for one with less than a second.
                    None | Some(Field::Integer(-1)) => None,
                    Some(Field::Integer(seconds @ -2..)) => Some((*seconds as f64 * 1e3) as u64),
                    Some(Field::Float(seconds)) if *seconds >= 0.0 => Some((seconds * 1e3).ceil() as u64),
                    _ => return Err("`ttl` must be a number of seconds, or -1 if the key does not expire".to_owned()),
                };
                Ok(Self { at_ms: at_ms.transpose()?, left_ms, ..Self::default() })
            }
            Format::Rdbtools => Err("the output of redis-rdb-tools does not say which keys expire, unlike a dump for --from redis".to_owned()),
        }
    }

    /// Applies the `options` at `now_ms`. The error names the options that resolve it.
    pub(super) fn fate(&self, options: &ImportOptions, now_ms: u64) -> Result<Fate, String> {
        let ImportOptions { deadlines, keep_ttl, skip_leased, .. } = *options;
        let counts_from_now = keep_ttl || deadlines == Deadlines::Restart;
        if *self == Self::default() {
            return Ok(Fate::Written(Lifetime::Permanent));
        } else if self.is_leased && skip_leased {
            return Ok(Fate::SkippedAsLeased);
        } else if deadlines == Deadlines::Drop {
            return Ok(Fate::MadePermanent);
        } else if let Some(problem) = &self.problem {
            return Err(format!("{problem}; to make all keys permanent instead, add --drop-ttl"));
        } else if self.is_leased && !(counts_from_now && self.left_ms.is_some()) {
            let problem = "it has a lease, so its expiry is unknown; add --skip-leased to leave such keys out, or --drop-ttl to make \
                           all keys permanent";
            return if keep_ttl { Ok(Fate::SkippedAsLeased) } else { Err(problem.to_owned()) };
        }
        let lifetime = match (self.at_ms, self.left_ms) {
            (_, Some(0)) => return Ok(Fate::SkippedAsExpired),
            (_, Some(left_ms)) if deadlines == Deadlines::Restart => Lifetime::For(left_ms),
            // A clock that is behind that of the source must not prolong the key's life beyond the time that it had left.
            (Some(at_ms), left_ms) => {
                Lifetime::Until(at_ms.min(now_ms.saturating_add(left_ms.unwrap_or(u64::MAX))))
            }
            (None, Some(left_ms)) if counts_from_now => Lifetime::For(left_ms),
            (None, _) => {
                return Err("the input states its remaining time but not its deadline, so it may have expired since; add \
                            --restart-ttl to count that time from now, or --drop-ttl to make all keys permanent"
                    .to_owned());
            }
        };
        let is_too_long = matches!(lifetime, Lifetime::For(ms) if ms > TTL_MS_MAX)
            || matches!(lifetime, Lifetime::Until(ms) if ms.saturating_sub(now_ms) > TTL_MS_MAX);
        if is_too_long {
            return Err("its time to live exceeds the limit of 10 years; shorten or remove it".to_owned());
        }
        Ok(if lifetime.has_ended(now_ms) { Fate::SkippedAsExpired } else { Fate::Written(lifetime) })
    }
}

/// Parses a time in the format of RFC 3339, with any offset from UTC.
fn timestamp(field: &Field) -> Option<SystemTime> {
    let Field::Text(text) = field else { return None };
    if text.ends_with('Z') {
        return humantime::parse_rfc3339(text).ok();
    }
    let (local, offset) = text.split_at_checked(text.len().checked_sub("+00:00".len())?)?;
    let time = humantime::parse_rfc3339(&format!("{local}Z")).ok()?;
    let (hours, minutes) = offset.get(1..)?.split_once(':')?;
    let number = |digits: &str, end: u64| digits.parse::<u64>().ok().filter(|number| *number < end);
    let shift = Duration::from_secs(number(hours, 24)? * 3_600 + number(minutes, 60)? * 60);
    match offset.as_bytes()[0] {
        b'+' => time.checked_sub(shift),
        b'-' => time.checked_add(shift),
        _ => None,
    }
}
