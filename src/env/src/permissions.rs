//! The permissions of a limited certificate, and the one check that compares an access with them.
//!
//! A request that names only a lease or a transaction still reaches keys: revoking a lease deletes its keys, and deciding a
//! transaction writes them. The node that receives such a request cannot see those keys, because they may be in other shards. The
//! ID therefore carries a *tag*, a hash of the permissions under which it was created, and a limited caller may use only IDs
//! with its own tag. The callers that share a tag have the same permissions, so they gain nothing from each other's IDs.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use eraft_machine::kv::ETag;
use eraft_machine::view::redacted;

/// Stands for all keys. An empty value does not, because an unset variable produces one.
pub const ALL_KEYS: &str = "*";

/// The number of bytes of a key that an error message shows.
const SHOWN_BYTES_MAX: usize = 128;

/// The number of prefixes that an error message lists.
const SHOWN_RULES_MAX: usize = 8;

/// The permission for the keys that start with one prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    /// The empty prefix matches all keys.
    pub prefix: Bytes,
    /// Whether the keys may be written as well as read. There is no write-only rule, because conditions reveal values.
    pub may_write: bool,
}

impl Rule {
    fn covers(&self, prefix: &[u8], is_write: bool) -> bool {
        prefix.starts_with(&self.prefix) && (self.may_write || !is_write)
    }
}

/// Something that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access<'a> {
    /// Reads a key.
    Read(&'a [u8]),
    /// Writes a key.
    Write(&'a [u8]),
    /// Reads all keys with a prefix.
    ReadPrefix(&'a [u8]),
    /// Writes all keys with a prefix.
    WritePrefix(&'a [u8]),
    /// Creates a lease whose ID has the caller's tag.
    NewLease,
    /// Uses the lease with this ID.
    Lease(u64),
    /// Takes part in the two-phase commit whose ID has this upper half.
    Transaction(u64),
    /// Does something that no limited certificate may do. Holds its description.
    Unlimited(&'static str),
}

impl Access<'_> {
    /// Describes the access for a log line, which must not reveal a key.
    pub(crate) fn redacted(self) -> String {
        match self {
            Self::Read(key) => format!("reading the key {}", redacted(key)),
            Self::Write(key) => format!("writing the key {}", redacted(key)),
            Self::ReadPrefix(prefix) => format!("reading the prefix {}", redacted(prefix)),
            Self::WritePrefix(prefix) => format!("writing the prefix {}", redacted(prefix)),
            Self::NewLease | Self::Lease(_) => "using this lease".to_owned(),
            Self::Transaction(_) => "taking part in this transaction".to_owned(),
            Self::Unlimited(what) => what.to_owned(),
        }
    }
}

/// The keys that a limited certificate may read and write. Clones are cheap.
///
/// The text form is a URI query such as `write=app/&read=config/`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Permissions {
    /// Sorted, and no rule covers another, so that equal permissions have equal tags.
    rules: Arc<[Rule]>,
    tag: u32,
}

impl Permissions {
    /// Allows each access that one of `rules` allows.
    pub fn new(rules: impl IntoIterator<Item = Rule>) -> Self {
        let mut all: Vec<Rule> = rules.into_iter().collect();
        all.sort();
        all.dedup();
        let is_needed = |rule: &&Rule| {
            !all.iter().any(|other| other != *rule && other.covers(&rule.prefix, rule.may_write))
        };
        let untagged = Self { rules: all.iter().filter(is_needed).cloned().collect(), tag: 0 };
        let [a, b, c, d, ..] = *ETag::of(untagged.to_string().as_bytes()).as_bytes();
        Self { tag: u32::from_be_bytes([a, b, c, d]), ..untagged }
    }

    /// Returns the ID of a new lease or transaction: the tag, followed by the lower half of `random`.
    pub fn tagged(&self, random: u64) -> u64 {
        (u64::from(self.tag) << 32) | (random & u64::from(u32::MAX))
    }

    /// Whether these permissions include `access`.
    pub fn allows(&self, access: Access<'_>) -> bool {
        let covers = |prefix, is_write| self.rules.iter().any(|rule| rule.covers(prefix, is_write));
        match access {
            Access::Read(key) | Access::ReadPrefix(key) => covers(key, false),
            Access::Write(key) | Access::WritePrefix(key) => covers(key, true),
            Access::NewLease => self.may_write(),
            Access::Lease(id) => self.may_write() && self.tagged(id) == id,
            Access::Transaction(id) => self.tagged(id) == id,
            Access::Unlimited(_) => false,
        }
    }

    fn may_write(&self) -> bool {
        self.rules.iter().any(|rule| rule.may_write)
    }

    /// Lists the rules for people, so that the text can follow the word "may".
    pub fn describe(&self) -> String {
        let describe = |rule: &Rule| {
            let verb = if rule.may_write { "read and write" } else { "read" };
            format!("{verb} {}", keys_with(&rule.prefix))
        };
        let mut rules: Vec<String> = self.rules.iter().take(SHOWN_RULES_MAX).map(describe).collect();
        if self.rules.len() > SHOWN_RULES_MAX {
            rules.push(format!("use {} more prefixes", self.rules.len() - SHOWN_RULES_MAX));
        }
        rules.join(", and ")
    }

    /// Explains why `holder` is denied `access`. Clients of all releases map the words "needs a certificate with the role" to
    /// the code `permission_denied`.
    pub(crate) fn denial(&self, access: Access<'_>, holder: &str) -> String {
        let what = match access {
            Access::Read(key) => format!("reading the key {}", quoted(key)),
            Access::Write(key) => format!("writing the key {}", quoted(key)),
            Access::ReadPrefix(prefix) => format!("reading {}", keys_with(prefix)),
            Access::WritePrefix(prefix) => format!("writing {}", keys_with(prefix)),
            Access::Lease(id) if self.may_write() => format!("using the lease {id:016x}"),
            Access::Lease(_) | Access::NewLease => "using leases and locks".to_owned(),
            Access::Transaction(_) => "taking part in this transaction".to_owned(),
            Access::Unlimited(what) => what.to_owned(),
        };
        let limit = match access {
            Access::Lease(_) if self.may_write() => {
                "use leases that were granted with the same permissions".to_owned()
            }
            Access::Transaction(_) => {
                "use transactions that were started with the same permissions".to_owned()
            }
            _ => self.describe(),
        };
        format!(
            "{what} needs a certificate with the role client or with other permissions; {holder} may only {limit}"
        )
    }
}

/// Quotes and escapes `key`, which a caller has chosen, for an error message to that caller.
fn quoted(key: &[u8]) -> String {
    let shown = &key[..key.len().min(SHOWN_BYTES_MAX)];
    let rest = if shown.len() < key.len() { "..." } else { "" };
    match str::from_utf8(shown) {
        Ok(text) => format!("{text:?}{rest}"),
        Err(_) => format!("\"{}\"{rest}", shown.escape_ascii()),
    }
}

fn keys_with(prefix: &[u8]) -> String {
    if prefix.is_empty() {
        "all keys".to_owned()
    } else {
        format!("the keys that start with {}", quoted(prefix))
    }
}

/// The bytes of a prefix that are percent-encoded.
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/').remove(b':');

/// The tag is a hash of this text, so changing the text would take all leases away from their holders.
impl fmt::Display for Permissions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, Rule { prefix, may_write }) in self.rules.iter().enumerate() {
            f.write_str(if position == 0 { "" } else { "&" })?;
            f.write_str(if *may_write { "write=" } else { "read=" })?;
            f.write_str(if prefix.is_empty() { ALL_KEYS } else { "" })?;
            write!(f, "{}", percent_encode(prefix, ESCAPED))?;
        }
        Ok(())
    }
}

/// The reason why a parameter is not a valid rule. Each variant holds the parameter.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidRule {
    /// The parameter has another name, or no value. Ignoring it could ignore a restriction of a later release.
    #[error("{0:?} is not a permission; use read=PREFIX or write=PREFIX")]
    Unknown(String),
    /// The value is empty.
    #[error("{0:?} has an empty prefix; use {ALL_KEYS} for all keys")]
    Empty(String),
    /// The value looks like a pattern.
    #[error("{0:?} has a wildcard in its prefix; remove it, or write %2A for the character")]
    Wildcard(String),
    /// The value is not percent-encoded correctly.
    #[error("{0:?} has a % without two hexadecimal digits; write %25 for the character")]
    Encoding(String),
}

impl FromStr for Permissions {
    type Err = InvalidRule;

    fn from_str(query: &str) -> Result<Self, InvalidRule> {
        query.split('&').map(rule).collect::<Result<Vec<_>, _>>().map(Self::new)
    }
}

fn rule(parameter: &str) -> Result<Rule, InvalidRule> {
    let Some((name @ ("read" | "write"), value)) = parameter.split_once('=') else {
        return Err(InvalidRule::Unknown(parameter.to_owned()));
    };
    let prefix = match value {
        "" => return Err(InvalidRule::Empty(parameter.to_owned())),
        ALL_KEYS => Bytes::new(),
        _ if value.contains(ALL_KEYS) => return Err(InvalidRule::Wildcard(parameter.to_owned())),
        _ => percent_decoded(value).ok_or_else(|| InvalidRule::Encoding(parameter.to_owned()))?,
    };
    Ok(Rule { prefix, may_write: name == "write" })
}

/// Returns `None` if a `%` starts no escape. The library would keep such a `%`, and so turn a typo into another prefix.
fn percent_decoded(text: &str) -> Option<Bytes> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    text.split('%').skip(1).all(is_escape).then(|| percent_decode_str(text).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Draws;
    use eraft_base::errors::ErrorCode;

    fn parsed(query: &str) -> Permissions {
        query.parse().expect("valid permissions")
    }

    /// The digits are the start of `printf 'write=app/&read=config/' | sha256sum`.
    #[test]
    fn tag_depends_only_on_the_allowed_accesses_and_never_changes() {
        let id = |query| parsed(query).tagged(u64::MAX);
        assert_eq!(id("write=app/&read=config/"), 0x3b81_7d4a_ffff_ffff);
        assert_eq!(id("read=config%2f&read=app/&write=app/x&write=app/"), id("write=app/&read=config/"));
        assert_ne!(id("write=app/&write=config/"), id("write=app/&read=config/"));
    }

    #[test]
    fn display_escapes_the_same_bytes_in_every_release() {
        assert_eq!(parsed("read=aZ9-._~/:%2a%20%26%ff+").to_string(), "read=aZ9-._~/:%2A%20%26%FF%2B");
    }

    #[test]
    fn parser_rejects_each_parameter_that_it_does_not_fully_understand() {
        for (query, error) in [
            ("", InvalidRule::Unknown(String::new())),
            ("read", InvalidRule::Unknown("read".into())),
            ("write=a&deny=a/b", InvalidRule::Unknown("deny=a/b".into())),
            ("write=", InvalidRule::Empty("write=".into())),
            ("read=a/*", InvalidRule::Wildcard("read=a/*".into())),
            ("read=a%2", InvalidRule::Encoding("read=a%2".into())),
            ("read=%+2", InvalidRule::Encoding("read=%+2".into())),
        ] {
            assert_eq!(query.parse::<Permissions>(), Err(error), "{query}");
        }
    }

    #[test]
    fn permissions_survive_their_text_and_any_text_parses_without_a_panic() {
        let mut site = Draws::new(1, "permissions").site("case", 0);
        for _ in 0..2_000 {
            let mut draw = site.next();
            let rules: Vec<Rule> = (0..draw.between(1, 3))
                .map(|_| Rule {
                    prefix: (0..draw.below(4)).map(|_| b"a/*%&=# \0\xff"[draw.below(10) as usize]).collect(),
                    may_write: draw.chance(0.5),
                })
                .collect();
            let permissions = Permissions::new(rules);
            assert_eq!(permissions.to_string().parse(), Ok(permissions));

            let pieces = ["read=", "write=", "&", "%", "2", "f", "*", "é", "="];
            let text: String = (0..draw.below(6)).map(|_| pieces[draw.below(9) as usize]).collect();
            if let Ok(permissions) = text.parse::<Permissions>() {
                assert_eq!(permissions.to_string().parse(), Ok(permissions), "{text}");
            }
        }
    }

    #[test]
    fn denial_is_one_short_line_with_the_code_permission_denied() {
        let key = b"line\n\xff".repeat(1_000);
        let many = (0..100).map(|number| format!("write={number}/")).collect::<Vec<_>>().join("&");
        for permissions in [parsed("read=*"), parsed(&many)] {
            for access in [
                Access::Read(&key),
                Access::Write(b"a\nb"),
                Access::ReadPrefix(b""),
                Access::WritePrefix(&key),
                Access::NewLease,
                Access::Lease(1),
                Access::Transaction(1),
                Access::Unlimited("restoring a backup"),
            ] {
                let denial = permissions.denial(access, "anna");
                assert!(denial.len() < 1_000 && !denial.contains('\n'), "{denial}");
                assert_eq!(ErrorCode::from_message(&denial), Some(ErrorCode::PermissionDenied), "{denial}");
            }
        }
    }
}
