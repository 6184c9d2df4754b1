//! Finds container images, and unpacks them into a cache.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use eraft_testbed_os::tree::Tree;

pub(crate) struct Image {
    /// The digest of its configuration, as in `sha256:…`, which Docker calls its ID.
    pub digest: String,
    pub tree: Arc<Tree>,
    pub config: ImageConfig,
}

/// How the programs of an image start. An empty value is not set.
#[derive(Clone, Debug, Default)]
pub(crate) struct ImageConfig {
    pub entrypoint: Vec<String>,
    pub command: Vec<String>,
    pub environment: Vec<(String, String)>,
    pub user: String,
    pub directory: PathBuf,
    pub volumes: Vec<PathBuf>,
    /// A program and its arguments. The form `CMD-SHELL` begins with `/bin/sh -c`.
    pub healthcheck: Vec<String>,
    pub health_interval: Option<Duration>,
    pub stop_signal: String,
}

/// The reason why an image or a real path cannot be used, with the fix.
#[derive(Debug)]
pub(crate) struct ImageError; // SKELETON

impl std::fmt::Display for ImageError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("images cannot be read") // SKELETON
    }
}

/// Opens an image by its name, or by the path of its archive or layout relative to `directory`. `build` is the command that
/// would build it, if a Compose file says how.
pub(crate) fn open(
    _reference: &str,
    _directory: &Path,
    _build: Option<&str>,
) -> Result<Arc<Image>, ImageError> {
    Err(ImageError) // SKELETON
}

/// The tree of a real file or directory, for a bind mount, and a hash of it. A missing path gives an empty directory.
pub(crate) fn tree_of(_path: &Path) -> Result<(Arc<Tree>, u64), ImageError> {
    Err(ImageError) // SKELETON
}
