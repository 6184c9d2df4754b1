//! Creates files and directories that only their owner can use.
//!
//! The mode is set by the call that creates the entry, so no other user can open it in between. Existing entries keep their
//! mode: an operator, or Kubernetes for its `fsGroup`, may have given a group access on purpose. `handle/env.cc` does the same for
//! LevelDB's own files.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

/// The mode of a private directory.
pub(super) const DIRECTORY_MODE: u32 = 0o700;

/// Like [`File::options`].
pub fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600);
    options
}

/// Like [`File::create`].
pub fn create(path: &Path) -> io::Result<File> {
    options().write(true).create(true).truncate(true).open(path)
}

/// Like [`std::fs::create_dir`].
pub(super) fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(DIRECTORY_MODE).create(path)
}

/// Like [`std::fs::create_dir_all`].
pub fn create_directories(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)
}
