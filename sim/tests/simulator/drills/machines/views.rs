//! Checks ranges, pages, batches and digests against plain filters and sums over a map.

use eraft_base::mutants::Mutants;
use eraft_env::random::Draw;
use eraft_machine::kv::ETag;
use eraft_machine::view::{Batch, KeyRange, Pair, View as _, Within, collect};
use eraft_machine::{StateDigest, hash_delta, hash_deltas};
use xxhash_rust::xxh3::xxh3_64;

use super::{Paged, Pairs, first_page, page_limit, short_bytes, write};
use crate::drills::{Checked, Choose as _, in_case, same};

/// The SHA-256 hash of `abc`, from FIPS 180-2.
const ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

pub(super) fn check(_: Mutants, draw: &mut Draw) -> Checked {
    let mut view = Paged { pairs: Pairs::new(), page_max: draw.count(1..=4) };
    for _ in 0..60 {
        check_batch(&mut view.pairs, draw)?;
        check_range(&view, draw)?;
    }
    let tag = ETag::of(b"abc");
    same("an ETag", (tag.to_string(), format!("{tag:?}")), (ABC.to_owned(), format!("ETag({ABC})")))?;
    let texts = [ABC.to_uppercase(), ABC[2..].to_owned(), format!("{ABC}00"), ABC.replace('f', "g")];
    same("parsed ETags", texts.map(|text| text.parse().ok()), [Some(tag), None, None, None])
}

fn digest(pairs: &Pairs) -> StateDigest {
    let hash = |(key, value): (&Vec<u8>, &Vec<u8>)| {
        xxh3_64(&[&(key.len() as u64).to_le_bytes()[..], key, value].concat())
    };
    let bytes = pairs.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
    StateDigest { hash: pairs.iter().map(hash).fold(0, u64::wrapping_add), keys: pairs.len() as u64, bytes }
}

fn check_batch(pairs: &mut Pairs, draw: &mut Draw) -> Checked {
    let (mut inner, mut batch, mut writes, prefix) =
        (Batch::new(), Batch::new(), Vec::new(), short_bytes(draw, 1));
    for _ in 0..draw.below(6) {
        let (key, value) = (short_bytes(draw, 2), draw.chance(0.7).then(|| short_bytes(draw, 3)));
        writes.push(([&prefix[..], &key].concat(), value.clone()));
        match value {
            Some(value) => inner.put(key, value),
            None => inner.delete(key),
        }
    }
    batch.extend_within(&prefix, inner);
    let bytes = writes.iter().flat_map(|(key, value)| key.iter().chain(value.iter().flatten())).count();
    same("a batch", (&batch.writes, batch.is_empty(), batch.bytes()), (&writes, writes.is_empty(), bytes))?;
    let is_apart = |key: &[u8]| key.len() == 2;
    let apart = |pairs: &Pairs| pairs.keys().filter(|key| is_apart(key)).count() as i64;
    let (before, apart_before) = (digest(pairs), apart(pairs));
    let (delta, deltas) = (hash_delta(pairs, &batch), hash_deltas(pairs, &batch, is_apart));
    write(pairs, &batch);
    in_case(&batch, same("the digest", delta.clone().map(|delta| before.after(delta)), Ok(digest(pairs))))?;
    in_case(&batch, same("the deltas", deltas, delta.map(|delta| (delta, apart(pairs) - apart_before))))?;
    let sum = pairs.iter().fold(StateDigest::default(), |sum, (key, value)| sum.with(key, value));
    same("the digest of all pairs", sum, digest(pairs))
}

fn check_range(view: &Paged, draw: &mut Draw) -> Checked {
    let (outer, prefix) = (short_bytes(draw, 1), draw.chance(0.7).then(|| short_bytes(draw, 2)));
    let (after, limit) = (draw.chance(0.5).then(|| short_bytes(draw, 2)), page_limit(draw));
    let range = prefix.as_deref().map_or(KeyRange::all(), KeyRange::prefix);
    let range = after.as_ref().map_or(range.clone(), |after| range.after(after));
    let matching = |outer: &[u8]| -> Vec<Pair> {
        let inner = view
            .pairs
            .iter()
            .filter_map(|(key, value)| Some((key.strip_prefix(outer)?.to_vec(), value.clone())));
        let is_in =
            |key: &Vec<u8>| prefix.iter().all(|it| key.starts_with(it)) && after.iter().all(|it| key > it);
        inner.filter(|(key, _)| is_in(key)).collect()
    };
    let (case, expected) = ((&outer, &range, limit), first_page(matching(&[]).into_iter(), limit));
    in_case(case, same("a page", view.pairs.page(&range, limit), Ok(expected.0.clone())))?;
    in_case(case, same("the collected pairs", collect(view, range.clone(), limit), Ok(expected)))?;
    // The bytes of the prefix may end a page early, but must not change what is collected.
    let within = Within::new(view, &outer);
    let expected = first_page(matching(&outer).into_iter(), limit);
    in_case(case, same("the pairs within a prefix", collect(&within, range.clone(), limit), Ok(expected)))?;
    let key = short_bytes(draw, 1);
    let value = view.pairs.get(&[&outer[..], &key].concat()).cloned();
    let peeked = within.peek(&key).map(|value| value.map(|value| value.into_owned()));
    same("a value within a prefix", (within.get(&key), peeked), (Ok(value.clone()), Ok(value)))
}
