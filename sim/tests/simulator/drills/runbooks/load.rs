//! The runbook for a bulk load from a file of hexadecimal pairs, which bad input or a stalled node interrupts.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use eraft_base::untrusted;
use eraft_machine::kv::KEY_BYTES_CEILING;
use eraft_ops::ErrorKind::{OutcomeUnknown, Refused};
use eraft_ops::loader::Loader;
use eraft_ops::text::{byte_count, parse_hex, to_hex};

use super::Pairs;
use super::expect::{Fails as _, Succeeds as _};
use super::group::Group;
use super::sandbox::{Sandbox, expect_contents, key};
use crate::drills::{Checked, contains, ensure, same};

pub(super) async fn run(sandbox: &Sandbox) -> Checked {
    let group = Group::kv(sandbox, 1, 0);
    let mut connection = group.start_all().await?;
    connection.timeout = Duration::from_millis(300);
    let (mut loader, mut pairs) = (Loader::new(&connection), Pairs::new());

    // Keys repeat, and the last value of each must win. The load stops at a line that is one byte above the limit.
    let (count, mut file) = (sandbox.between(30, 60), String::new());
    for _ in 0..count {
        let (key, value) = (key(sandbox.between(0, 20)), sandbox.between(0, u64::MAX - 1).to_be_bytes());
        file += &format!("{} {}{}", to_hex(&key), to_hex(&value), sandbox.pick(&["\n", "\r\n"]));
        pairs.insert(key, Bytes::copy_from_slice(&value));
    }
    file += &format!("{} 00\n00 00\n", "0".repeat(1_021));
    let mut errors = Vec::new();
    for line in untrusted::lines(file.as_bytes(), byte_count("1KiB")?) {
        match line.as_ref().map(|line| line.split_once(' ')) {
            Ok(Some((key, value))) => {
                loader.put(parse_hex(key)?, parse_hex(value)?).await.succeeds("a load")?
            }
            Ok(None) => return Err(format!("a line was cut: {line:?}")),
            Err(error) => errors.push(error.kind()),
        }
    }
    same("the errors of the input", errors, vec![io::ErrorKind::FileTooLarge])?;
    same("invalid digits", ["abc", "+1", "0x"].map(|text| parse_hex(text).is_err()), [true; 3])?;
    loader.finish().await.succeeds("a load")?;
    expect_counts(&loader, (count, count, 0))?;
    expect_contents("after a load", &connection, &pairs).await?;

    // Writes that are in flight beside a rejected one complete, and no write starts after the rejection is known.
    let too_long = Bytes::from(vec![b'\n'; KEY_BYTES_CEILING + 1]);
    for key in [too_long.clone(), key(50), key(51)] {
        loader.put(key, "value".into()).await.succeeds("starting a write")?;
    }
    let rejected = loader.put(too_long, "value".into()).await;
    let printed = untrusted::message(&rejected.as_ref().err().map(ToString::to_string).unwrap_or_default());
    rejected.fails("loading an oversized key", Refused)?;
    ensure(printed.len() < 1_000 && !printed.contains('\n'), || {
        format!("an error quotes a whole key: {printed}")
    })?;
    pairs.extend([50, 51].map(|number| (key(number), Bytes::from("value"))));
    expect_counts(&loader, (count + 2, count, 0))?;
    expect_contents("after a rejected write", &connection, &pairs).await?;

    let stalled = sandbox.between(1, 6);
    group.node(1).machine.pause();
    for number in 0..stalled {
        loader.put(key(60 + number), "value".into()).await.succeeds("starting a write")?;
    }
    loader.finish().await.fails("loading into a paused node", OutcomeUnknown)?;
    group.node(1).machine.resume();
    expect_counts(&loader, (count + 2, count, stalled))
}

/// Checks the numbers of writes that are acknowledged, acknowledged in order, and of unknown outcome.
fn expect_counts(loader: &Loader, expected: (u64, u64, u64)) -> Checked {
    let counts = loader.counts();
    same("the counts of writes", (counts.written, counts.written_in_order, counts.unknown), expected)?;
    contains("the summary", &counts.to_string(), &expected.0.to_string())
}
