//! A member's advertised address.

use std::net::SocketAddr;

use eraft_base::types::StoreId;
use eraft_env::names::one_dialable;
use eraft_raft::MemberRecord;

/// Whether the member of `record` has moved to `address`, which it advertises with the store ID `store`. A local
/// address such as 127.0.0.1 never replaces a non-local one, because a node may be configured with a local address for
/// itself.
pub(crate) fn has_moved(record: &MemberRecord, store: StoreId, address: &str) -> bool {
    let is_news = address != record.address && (!is_local(address) || is_local(&record.address));
    is_news && store != StoreId(0) && record.store == store && one_dialable(address).is_some()
}

/// Whether `address` is empty or names whichever machine uses it, as 127.0.0.1, 0.0.0.0 and localhost do.
fn is_local(address: &str) -> bool {
    match address.parse::<SocketAddr>() {
        Ok(address) => address.ip().is_loopback() || address.ip().is_unspecified(),
        Err(_) => address.is_empty() || address.starts_with("localhost:"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_says_itself_where_it_has_moved_and_nobody_moves_to_each_machine_itself() {
        let record = |address: &str| MemberRecord { store: StoreId(7), address: address.to_owned() };
        let moves = |from: &str, to: &str| has_moved(&record(from), StoreId(7), to);
        assert!(moves("127.0.0.1:1", "db1:1") && moves("db1:1", "10.0.0.1:2") && moves("", "db1:1"));
        assert!(moves("127.0.0.1:1", "127.0.0.1:2"), "a cluster on one machine");
        assert!(
            !moves("db1:1", "127.0.0.1:1") && !moves("db1:1", "localhost:1") && !moves("db1:1", "0.0.0.0:1")
        );
        assert!(!moves("db1:1", "db1:1") && !moves("db1:1", "") && !moves("db1:1", "nonsense"));
        assert!(!has_moved(&record("db1:1"), StoreId(8), "db2:1"), "another data directory");
    }
}
