//! Tests of the put that keeps a key's deadline.

use super::*;

fn keep(key: &'static str) -> pb::Operation {
    pb::Operation { value: "kept".into(), ..op(Action::PutKeepTtl, key) }
}

#[test]
fn put_keep_ttl_leaves_the_deadline_unchanged() {
    let mut shard = Shard::default();
    shard.execute(&[pb::Operation { ttl_ms: 1_000, ..put("a") }]);
    shard.tick(0);
    shard.tick(400);
    let results = shard.execute(&[keep("a"), keep("new")]).results;
    assert_eq!([results[0].ttl_ms, results[1].ttl_ms], [600, 0]);
    shard.prepare(1, false, &[keep("a")]);
    shard.tick(300);
    shard.step(Kind::Resolve(decide(1, Decision::Then)));
    shard.tick(300);
    assert_eq!(shard.item("a").value, "kept");
    shard.tick(1);
    assert!(!shard.has("a") && shard.has("new"));
}

fn spares_a_leased_key(mutants: Mutants) -> bool {
    let mut shard = Shard { mutants, ..Shard::default() };
    shard.step(Kind::Grant(pb::Grant { lease: 7, ttl_ms: 1_000 }));
    shard.execute(&leased("a"));
    let failure = shard.execute(&[put("b"), keep("a")]).failure();
    let vote = shard.prepare(1, false, &[keep("a")]).unwrap().then.unwrap().failure();
    shard.step(Kind::Resolve(decide(1, Decision::Abort)));
    [failure, vote] == [Failure::KeyLeased; 2] && shard.item("a").value == "v" && !shard.has("b")
}

#[test]
fn put_keep_ttl_fails_on_a_leased_key() {
    assert!(spares_a_leased_key(Mutants::default()));
    #[cfg(feature = "mutants")]
    assert!(!spares_a_leased_key(Mutants::with(eraft_base::mutants::MutantId::LeaseKeptByOtherWriter)));
}

#[test]
fn put_keep_ttl_accepts_no_lease_and_no_time_to_live() {
    for operation in [pb::Operation { lease: 7, ..keep("a") }, pb::Operation { ttl_ms: 1, ..keep("a") }] {
        assert_eq!(check(&branch(&[operation])), Err(Invalid::Malformed));
    }
}
