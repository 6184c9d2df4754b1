//! The limits on the size of an image or a bind mount.

use std::io::{self, ErrorKind};

pub(super) const BYTES_MAX: u64 = 16 << 30;
pub(super) const FILES_MAX: u64 = 1_000_000;
pub(super) const LAYERS_MAX: usize = 500;
/// The limit for an index, a manifest or a configuration, and for the headers of one entry of a tar archive.
pub(super) const METADATA_BYTES_MAX: u64 = 8 << 20;

pub(super) fn exceeded(limit: impl std::fmt::Display) -> io::Error {
    io::Error::new(ErrorKind::FileTooLarge, format!("it exceeds the limit of {limit}"))
}

/// Counts files before they are read, so that a huge one is refused immediately.
#[derive(Default)]
pub(super) struct Usage {
    pub files: u64,
    pub bytes: u64,
}

impl Usage {
    pub fn add_file(&mut self, bytes: u64) -> io::Result<()> {
        (self.files, self.bytes) = (self.files + 1, self.bytes.saturating_add(bytes));
        match self {
            _ if self.files > FILES_MAX => Err(exceeded(format!("{FILES_MAX} files"))),
            _ if self.bytes > BYTES_MAX => {
                Err(exceeded(format!("{} GiB of unpacked files", BYTES_MAX >> 30)))
            }
            _ => Ok(()),
        }
    }
}
