//! Decodes the text files that users edit.

use std::io::{self, ErrorKind, Read as _};

use encoding_rs_io::DecodeReaderBytesBuilder;

/// Decodes UTF-8, or UTF-16 with a byte order mark. The result has no byte order mark. An error names the line.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let mut decoded = Vec::new();
    DecodeReaderBytesBuilder::new()
        .utf8_passthru(true)
        .strip_bom(true)
        .build(bytes)
        .read_to_end(&mut decoded)?;
    let refuse = |before: &[u8], encoding: &str| {
        let line = before.split(|byte| *byte == b'\n').count();
        io::Error::new(
            ErrorKind::InvalidData,
            format!("line {line} of the file is not valid {encoding}; save it as UTF-8"),
        )
    };
    let text = String::from_utf8(decoded)
        .map_err(|error| refuse(&error.as_bytes()[..error.utf8_error().valid_up_to()], "UTF-8"))?;
    // The decoder replaces malformed UTF-16, whereas a file in UTF-8 may contain this character.
    match text.find(char::REPLACEMENT_CHARACTER).filter(|_| str::from_utf8(bytes).is_err()) {
        Some(at) => Err(refuse(&text.as_bytes()[..at], "UTF-16")),
        None => Ok(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decode_gives_the_same_text_for_each_byte_order_mark() {
        let (text, marked) = ("a = 'é𝄞'\r\n", "\u{feff}a = 'é𝄞'\r\n");
        let [little, big] = [u16::to_le_bytes, u16::to_be_bytes]
            .map(|order| Vec::from_iter(marked.encode_utf16().flat_map(order)));
        for bytes in [text.as_bytes(), marked.as_bytes(), &little, &big] {
            assert_eq!(decode(bytes).unwrap(), text);
        }
        assert_eq!(decode("\u{feff}\u{fffd}".as_bytes()).unwrap(), "\u{fffd}");
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn decode_names_the_line_of_a_malformed_character() {
        for (bytes, expected) in [
            (&b"a\ncaf\xe9"[..], "line 2 of the file is not valid UTF-8"),
            (b"\xef\xbb\xbf\xff", "line 1 of the file is not valid UTF-8"),
            (b"\xff\xfe\n\0\0\xd8a\0", "line 2 of the file is not valid UTF-16"),
            (b"\xff\xfe#\0#", "line 1 of the file is not valid UTF-16"),
        ] {
            assert_eq!(decode(bytes).unwrap_err().to_string(), format!("{expected}; save it as UTF-8"));
        }
    }
}
