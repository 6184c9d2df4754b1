//! Creates files that only their owner can read. Histories, witnesses and timelines contain the values of the system under test.

use std::fs::File;
use std::io;
use std::path::Path;

/// Like [`File::create`]. An existing file keeps its mode.
pub fn create_private(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.write(true).create(true).truncate(true).open(path)
}
