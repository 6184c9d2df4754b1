//! Entity tags, which identify values by their content.

use std::fmt;
use std::str::FromStr;

use sha2::{Digest as _, Sha256};

/// The SHA-256 hash of a value. Unlike versions, the tags of equal values are equal.
///
/// A tag is displayed and parsed as 64 hexadecimal digits, as `sha256sum` prints it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ETag([u8; 32]);

/// The error for text that is not an [`ETag`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an ETag consists of 64 hexadecimal digits, the SHA-256 hash of the value")]
#[non_exhaustive]
pub struct InvalidETag;

impl ETag {
    /// Returns the tag of `value`.
    pub fn of(value: &[u8]) -> Self {
        Self(Sha256::digest(value).into())
    }

    /// The bytes of the hash.
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Display for ETag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut digits = [0; 64];
        for (pair, byte) in digits.as_chunks_mut().0.iter_mut().zip(self.0) {
            *pair = [byte >> 4, byte & 15].map(|half| b"0123456789abcdef"[usize::from(half)]);
        }
        f.write_str(str::from_utf8(&digits).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for ETag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ETag({self})")
    }
}

impl FromStr for ETag {
    type Err = InvalidETag;

    fn from_str(text: &str) -> Result<Self, InvalidETag> {
        let mut hash = [0; 32];
        if text.len() != 2 * hash.len() {
            return Err(InvalidETag);
        }
        let digit = |digit: u8| char::from(digit).to_digit(16).ok_or(InvalidETag);
        for (byte, &[high, low]) in hash.iter_mut().zip(text.as_bytes().as_chunks().0) {
            *byte = (digit(high)? << 4 | digit(low)?) as u8;
        }
        Ok(Self(hash))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The example "abc" of FIPS 180-2, appendix B.1.
    #[test]
    fn etag_is_the_sha256_of_the_value() {
        let known = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(ETag::of(b"abc").to_string(), known);
        assert_eq!(known.to_uppercase().parse(), Ok(ETag::of(b"abc")));
    }

    proptest! {
        #[test]
        fn etag_parses_exactly_its_own_text(text in "[0-9a-f]{64}|[0-9a-f]{60}[+é0g]{2,4}|.{0,70}") {
            let is_valid = text.len() == 64 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
            let shown = text.parse::<ETag>().ok().map(|tag| tag.to_string());
            prop_assert_eq!(shown, is_valid.then(|| text.to_lowercase()));
        }
    }
}
