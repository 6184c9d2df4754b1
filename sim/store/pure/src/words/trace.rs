//! Readable descriptions of commands and write batches, for traces.

use bytes::Bytes;
use data_encoding::HEXLOWER;
use eraft_machine::view::Batch;

use super::command;
use crate::places::Place;

/// How `Debug` begins a command in an entry of the log.
const COMMAND: &str = "Command(b\"";

/// `text`, which has the entries of a group at `place` as `Debug` prints them, with their commands in words.
pub fn commands(place: Place, text: &str) -> String {
    let mut spelled = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find(COMMAND) {
        spelled.push_str(&rest[..at]);
        let Some((bytes, after)) = unescaped(&rest[at + COMMAND.len()..]) else {
            // The text was cut off in the middle of it.
            return spelled + "a command";
        };
        spelled.push_str(&command::words(place, &bytes));
        rest = after.strip_prefix(')').unwrap_or(after);
    }
    spelled + rest
}

/// The bytes of a literal up to its closing quote, and the text after it.
fn unescaped(literal: &str) -> Option<(Bytes, &str)> {
    let mut bytes = Vec::new();
    let mut rest = literal.as_bytes();
    loop {
        let (byte, length) = match rest {
            [b'"', ..] => return Some((bytes.into(), &literal[literal.len() - rest.len() + 1..])),
            [b'\\', b'x', ..] => {
                (u8::from_str_radix(std::str::from_utf8(rest.get(2..4)?).ok()?, 16).ok()?, 4)
            }
            [b'\\', b'n', ..] => (b'\n', 2),
            [b'\\', b'r', ..] => (b'\r', 2),
            [b'\\', b't', ..] => (b'\t', 2),
            [b'\\', b'0', ..] => (0, 2),
            [b'\\', byte, ..] => (*byte, 2),
            [byte, ..] => (*byte, 1),
            [] => return None,
        };
        bytes.push(byte);
        rest = &rest[length..];
    }
}

/// The writes of a batch in words.
pub fn writes(batch: &Batch) -> String {
    let one = |(key, value): &(Vec<u8>, Option<Vec<u8>>)| match value {
        None => format!("{} deleted", key_name(key)),
        Some(value) => match legible(value) {
            Some(text) => format!("{} = {text}", key_name(key)),
            None => format!("{} = {} bytes", key_name(key), value.len()),
        },
    };
    batch.writes.iter().map(one).collect::<Vec<_>>().join(", ")
}

/// The name of a key. Keys begin with a letter and a slash that say what they are; any bytes may follow.
fn key_name(key: &[u8]) -> String {
    match (legible(key), key) {
        (Some(text), _) => text.to_owned(),
        (None, [kind, b'/', rest @ ..]) if kind.is_ascii_graphic() => {
            format!("{}/{}", *kind as char, HEXLOWER.encode(rest))
        }
        (None, key) => HEXLOWER.encode(key),
    }
}

fn legible(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| !text.chars().any(char::is_control))
}

#[cfg(test)]
mod tests {
    use eraft_messages::kv;
    use eraft_raft::Payload;
    use prost::Message as _;

    use super::*;

    #[test]
    fn commands_and_writes_are_read_and_not_spelled_in_bytes() {
        let delete = kv::mutation::Operation::Delete(kv::Delete { key: "k\"\\7".into() });
        let mutation = Some(kv::Mutation { operation: Some(delete) });
        let execute = kv::Execute { sequence: 9, mutation, ..Default::default() };
        let operation = Some(kv::command::Operation::Execute(execute));
        let command = kv::Command { time_ms: 1_234_567, operation, ..Default::default() }.encode_to_vec();
        let text = format!("a {:?}, {:?} b", Payload::Command(command.into()), Payload::Noop);
        assert_eq!(commands(Place::Alone, &text), "a delete k\"\\7 (number 9), Noop b");
        assert_eq!(commands(Place::Alone, &text[..text.len() - 12]), "a a command");
        let mut batch = Batch::new();
        batch.put("k/k3", "c1.7,");
        batch.put([b's', b'/', 0xff, 1], [0, 1, 2]);
        batch.delete("k/k4");
        assert_eq!(writes(&batch), "k/k3 = c1.7,, s/ff01 = 3 bytes, k/k4 deleted");
    }
}
