//! Describes the bytes of a packet for the timeline.

/// Only this much of a packet is shown.
const SHOWN_BYTES_MAX: usize = 600;
/// The types of HTTP/2 frames.
const FRAMES: [&str; 9] =
    ["DATA", "HEADERS", "PRIORITY", "RST_STREAM", "SETTINGS", "PUSH", "PING", "GOAWAY", "WINDOW_UPDATE"];

/// Text is shown as it is, so that its first word becomes the message's kind. Other data gets the name of its protocol.
pub(super) fn describe(data: &[u8]) -> String {
    let head = &data[..data.len().min(SHOWN_BYTES_MAX)];
    let is_text = |byte: &u8| !byte.is_ascii_control() || byte.is_ascii_whitespace();
    if head.iter().all(is_text) && head.is_ascii() {
        let text = String::from_utf8_lossy(head).split_whitespace().collect::<Vec<_>>().join(" ");
        return if head.len() < data.len() { text + " …" } else { text };
    }
    let protocol = match *data {
        [20..=23, 3, 1..=4, ..] => "TLS",
        [0, high, low, kind @ 0..=8, ..]
            if usize::from(u16::from_be_bytes([high, low])) + 9 <= data.len() =>
        {
            FRAMES[usize::from(kind)]
        }
        _ => "binary",
    };
    format!("{protocol}, {} bytes: {}", data.len(), head[..head.len().min(80)].escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn describe_names_text_and_binary_protocols() {
        assert_eq!(describe(b"GET /a HTTP/1.1\r\nhost: n1\r\n"), "GET /a HTTP/1.1 host: n1");
        assert!(describe(&[23, 3, 3, 0, 1, 9]).starts_with("TLS, 6 bytes"));
        assert!(describe(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).starts_with("SETTINGS"));
        assert!(describe(&[0xff; 5_000]).starts_with("binary, 5000 bytes"));
    }
}
