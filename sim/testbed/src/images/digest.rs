//! The SHA-256 digests by which the parts of an image name each other.

use std::fmt;
use std::io::{self, Read};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::error::invalid;

/// It consists of 64 hexadecimal digits, so it is a safe file name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) struct Digest(String);

impl Digest {
    /// The prefix `sha256:` is optional.
    pub fn parse(text: &str) -> Option<Self> {
        let hex = text.strip_prefix("sha256:").unwrap_or(text);
        let is_valid = hex.len() == 64 && hex.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
        is_valid.then(|| Self(hex.to_owned()))
    }

    pub fn of(bytes: &[u8]) -> Self {
        Self::finish(Sha256::new_with_prefix(bytes))
    }

    fn finish(hasher: Sha256) -> Self {
        Self(data_encoding::HEXLOWER.encode(&hasher.finalize()))
    }

    pub fn hex(&self) -> &str {
        &self.0
    }

    pub fn verify(&self, found: &Self) -> io::Result<()> {
        if self == found {
            Ok(())
        } else {
            Err(invalid(format!("its digest is {found}, but should be {self}")))
        }
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "sha256:{}", self.0)
    }
}

impl TryFrom<String> for Digest {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text).ok_or_else(|| format!("`{text:.140}` is not a SHA-256 digest"))
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.to_string()
    }
}

/// Hashes the bytes that are read through it.
pub(super) struct Hashed<R>(R, Sha256);

impl<R: Read> Hashed<R> {
    pub fn new(reader: R) -> Self {
        Self(reader, Sha256::new())
    }

    /// Reads the remaining bytes, and compares the digest of all.
    pub fn verify(mut self, expected: &Digest) -> io::Result<()> {
        io::copy(&mut self, &mut io::sink())?;
        expected.verify(&Digest::finish(self.1))
    }
}

impl<R: Read> Read for Hashed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|count| self.1.update(&buffer[..*count]))
    }
}
