//! Reads the traces of release 0.1.8 and earlier. A record has its time, and then each other field after its length.

use std::io::{self, Read};

use super::{Record, read_framed};

pub(super) const MAGIC: &[u8; 8] = b"eraft-tr";

fn read_text(source: &mut impl Read) -> io::Result<String> {
    String::from_utf8(read_framed(source)?).map_err(io::Error::other)
}

pub(super) fn read_record(source: &mut impl Read) -> io::Result<Record> {
    let mut at_ns = [0; 8];
    source.read_exact(&mut at_ns)?;
    Ok(Record {
        at_ns: u64::from_le_bytes(at_ns),
        node: read_text(source)?,
        kind: read_text(source)?,
        payload: read_framed(source)?,
        text: read_text(source)?,
    })
}

#[cfg(test)]
mod tests {
    use crate::trace::{Reader, Record};

    #[test]
    fn reader_reads_a_trace_of_release_0_1_8() {
        let file = b"eraft-tr\x02\0\0\0\x07\0\0\0\0\0\0\0\
            \x02\0\0\0\0\0\0\0n1\x04\0\0\0\0\0\0\0step\x01\0\0\0\0\0\0\0\xff\x02\0\0\0\0\0\0\0ok";
        let mut reader = Reader::new(&file[..]).unwrap();
        let expected = Record {
            at_ns: 7,
            node: "n1".into(),
            kind: "step".into(),
            payload: vec![0xff],
            text: "ok".into(),
        };
        assert_eq!([reader.read(), reader.read()], [Ok(Some(expected)), Ok(None)]);
    }
}
