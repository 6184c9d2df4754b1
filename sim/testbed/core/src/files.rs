//! Reads, writes and names artifacts, the JSON files from which a failed run can be replayed. A corpus is a directory of
//! artifacts that are replayed as regression tests.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};

use serde::Serialize;

/// The size limit of an artifact file. Most are below 1 MB, but a plan lists every operation.
pub const FILE_BYTES_MAX: usize = 1 << 30;

/// Why an artifact cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArtifactError {
    /// An I/O error.
    #[error("{0}")]
    Io(String),
    /// The file is not an artifact, or is corrupt.
    #[error("{0}")]
    Malformed(String),
    /// A different artifact with this name exists. It is not overwritten.
    #[error(
        "{0}: a different artifact with this name exists; remove it to replace it, or rename it to keep both"
    )]
    Taken(String),
}

/// Converts text to a safe file name. In particular, most commands would parse a leading `-` as an option.
pub fn file_word(text: &str) -> String {
    let words = text.split(|character: char| !character.is_alphanumeric());
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-")
}

/// Quotes a file name for the shell if necessary.
pub fn shell_word(name: &str) -> Cow<'_, str> {
    shlex::try_quote(name).unwrap_or(Cow::Borrowed(name))
}

/// Formats a JSON error so that it can follow the file's name.
pub fn malformed_at(error: serde_json::Error) -> String {
    format!(":{}:{}: not an artifact: {error}", error.line(), error.column())
}

/// Serializes an artifact as indented JSON.
pub fn json_text(artifact: &impl Serialize) -> Result<String, ArtifactError> {
    let text = serde_json::to_string_pretty(artifact);
    text.map(|text| text + "\n").map_err(|error| ArtifactError::Malformed(error.to_string()))
}

/// Creates a directory for artifacts, with its parents.
pub fn create_directory(directory: &Path) -> Result<(), ArtifactError> {
    std::fs::create_dir_all(directory)
        .map_err(|error| ArtifactError::Io(format!("{}: {error}", directory.display())))
}

/// Writes a file, and removes it again if the write fails.
pub fn write_text(path: &Path, text: &str) -> Result<(), ArtifactError> {
    let failed = |error: std::io::Error| ArtifactError::Io(format!("{}: {error}", path.display()));
    let mut file = File::create(path).map_err(failed)?;
    file.write_all(text.as_bytes()).map_err(|error| {
        // A partial artifact is useless, and the disk may be full.
        if path.is_file() {
            let _ = std::fs::remove_file(path);
        }
        failed(error)
    })
}

/// Reads an artifact file. An oversized regular file is rejected without being read.
pub fn read_text(path: &Path) -> io::Result<String> {
    let too_large = || io::Error::new(ErrorKind::FileTooLarge, "the file exceeds the size limit of 1 GiB");
    let file = File::open(path)?;
    if file.metadata()?.len() > FILE_BYTES_MAX as u64 {
        return Err(too_large());
    }
    let mut bytes = Vec::new();
    if file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)? > FILE_BYTES_MAX {
        return Err(too_large());
    }
    crate::text::decode(&bytes)
}

/// Lists the artifacts of a corpus, sorted by name.
pub fn corpus(directory: &Path) -> Result<Vec<PathBuf>, ArtifactError> {
    let named = |error: io::Error| ArtifactError::Io(format!("{}: {error}", directory.display()));
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(named)? {
        let path = entry.map_err(named)?.path();
        if path.extension().is_some_and(|extension| extension == "json") {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

/// Adds an artifact to a corpus. Never replaces a different artifact of the same name.
pub fn add_to_corpus(directory: &Path, name: &str, text: &str) -> Result<PathBuf, ArtifactError> {
    let path = directory.join(name);
    if std::fs::read(&path).is_ok_and(|existing| existing != text.as_bytes()) {
        return Err(ArtifactError::Taken(path.display().to_string()));
    }
    create_directory(directory)?;
    write_text(&path, text)?;
    Ok(path)
}
