//! The part of HPACK's Huffman code that covers URLs (RFC 7541, appendix B).

/// Each code length up to 13 bits, with its symbols. The code is canonical, so this order determines the codes.
const SYMBOLS: [(usize, &[u8]); 8] = [
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, b"&*,;XZ"),
    (10, b"!\"()?"),
    (11, b"'+|"),
    (12, b"#>"),
    (13, b"\0$@[]~"),
];

/// Yields each row of [`SYMBOLS`] with the code of its first symbol.
fn rows() -> impl Iterator<Item = (usize, &'static [u8], usize)> {
    SYMBOLS.into_iter().scan((0, 0), |(next, previous_bits), (bits, symbols)| {
        let first = *next << (bits - *previous_bits);
        (*next, *previous_bits) = (first + symbols.len(), bits);
        Some((bits, symbols, first))
    })
}

/// Decodes `bytes` up to the padding, or up to the first symbol with a longer code.
pub(super) fn decode(bytes: &[u8]) -> Vec<u8> {
    let read = |start: usize, bits: usize| {
        (start..start + bits)
            .try_fold(0, |code, at| Some(2 * code + usize::from((bytes.get(at / 8)? >> (7 - at % 8)) & 1)))
    };
    let mut text = Vec::new();
    let mut at = 0;
    while let Some((bits, symbol)) = rows()
        .find_map(|(bits, symbols, first)| Some((bits, *symbols.get(read(at, bits)?.checked_sub(first)?)?)))
    {
        text.push(symbol);
        at += bits;
    }
    text
}

/// Replaces each symbol of `bytes` with the last one of its code length. That keeps the encoded and the decoded length, and
/// leaves no colon, bracket or percent sign.
pub(super) fn overwrite(bytes: &mut [u8]) {
    let mut at = 0;
    for symbol in decode(bytes) {
        let Some((bits, symbols, first)) = rows().find(|(_, symbols, _)| symbols.contains(&symbol)) else {
            return;
        };
        let code = first + symbols.len() - 1;
        for shift in (0..bits).rev() {
            let mask = 0x80 >> (at % 8);
            bytes[at / 8] =
                if (code >> shift) & 1 == 1 { bytes[at / 8] | mask } else { bytes[at / 8] & !mask };
            at += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The encodings are from appendix C of RFC 7541.
    #[test]
    fn huffman_overwrite_keeps_both_lengths() {
        assert_eq!(decode(b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff"), b"www.example.com");
        let mut url = *b"\x9d\x29\xad\x17\x18\x63\xc7\x8f\x0b\x97\xc8\xe9\xae\x82\xae\x43\xd3";
        assert_eq!(decode(&url), b"https://www.example.com");
        overwrite(&mut url);
        assert_eq!(decode(&url), b"uttutzuuzzzutztuuututtu");
    }
}
