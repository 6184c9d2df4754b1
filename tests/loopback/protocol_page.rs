//! Checks the numbers in proto/README.md, from which clients in other languages are written, against the code.

use eraft_machine::ctrler::shard_of;
use eraft_node::replica::FORMAT_VERSION;
use eraft_proto::kv::RefusedReason;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const PAGE: &str = include_str!("../../proto/README.md");

fn hex(text: &str) -> u64 {
    u64::from_str_radix(text.strip_prefix("0x").expect(text), 16).expect(text)
}

#[test]
fn protocol_page_states_the_format_number() {
    assert!(PAGE.contains(&format!("`format_version` to **{FORMAT_VERSION}**")));
}

#[test]
fn protocol_page_seed_and_vectors_match_the_key_hash() {
    let seed = hex(PAGE.split("seed = ").nth(1).and_then(|rest| rest.split(')').next()).expect("a seed"));
    let rows = PAGE.lines().skip_while(|line| !line.starts_with("| Key | Hash |")).skip(2);
    let rows: Vec<&str> = rows.take_while(|line| line.starts_with('|')).collect();
    assert!(rows.len() >= 4, "{rows:?}");
    for row in rows {
        let cells: Vec<&str> = row.split('|').map(|cell| cell.trim().trim_matches('`')).collect();
        let ["", key, hash, of_10, of_4096, ""] = cells[..] else { panic!("{row}") };
        let (key, count) =
            key.split_once("` × ").map_or((key, 1), |(key, count)| (key, count.parse().unwrap()));
        let key = key.trim_matches('"').repeat(count);
        assert_eq!(xxh3_64_with_seed(key.as_bytes(), seed), hex(hash), "{row}");
        for (shards, shard) in [(10, of_10), (4096, of_4096)] {
            assert_eq!(shard_of(key.as_bytes(), shards).0.to_string(), shard, "{row}");
            assert_eq!((hex(hash) % shards as u64).to_string(), shard, "{row}");
        }
    }
}

#[test]
fn protocol_page_covers_every_refusal_reason() {
    for reason in (1..256).filter_map(|number| RefusedReason::try_from(number).ok()) {
        let name = reason.as_str_name().trim_start_matches("REFUSED_");
        assert!(PAGE.contains(&format!("`{name}`")), "{name}");
    }
}
