//! The small files in which a replica records that its data has differed from its group's. Earlier releases ignore them.

use super::pointer::store_number;
use crate::replica::ReplicaError;
use eraft_base::types::Index;
use eraft_storage::{StorageError, Volume};

/// Holds the replica's commit index while a leader contradicts it, and is empty afterwards.
const CONTRADICTED_FILE: &str = "contradicted";

/// Holds the highest committed entry that the replica has acknowledged and lost, and is empty once its log has that entry again.
const LOST_FILE: &str = "lost";

/// Names the intact state stores that repairs have replaced, one per line.
const REPLACED_FILE: &str = "replaced";

/// Reads the words of `file`, each of which `parse` must accept.
async fn read<T>(
    volume: &dyn Volume,
    file: &str,
    parse: fn(&str) -> Option<T>,
) -> Result<Vec<T>, ReplicaError> {
    let bytes = volume.read_file(file).await?.unwrap_or_default();
    let words =
        std::str::from_utf8(&bytes).ok().and_then(|text| text.split_whitespace().map(parse).collect());
    words.ok_or_else(|| {
        ReplicaError::Inconsistent(format!(
            "the file {file:?} has the invalid content \"{}\"; copy the data directory to a safe place, and delete that file",
            bytes.escape_ascii()
        ))
    })
}

async fn read_index(volume: &dyn Volume, file: &str) -> Result<Option<Index>, ReplicaError> {
    Ok(read(volume, file, |word| word.parse().ok().map(Index)).await?.pop())
}

async fn write_index(volume: &dyn Volume, file: &str, index: Option<Index>) -> Result<(), StorageError> {
    let text = index.map(|index| index.0.to_string()).unwrap_or_default();
    volume.replace_file(file, text.into_bytes()).await
}

pub(crate) async fn read_contradicted(volume: &dyn Volume) -> Result<Option<Index>, ReplicaError> {
    read_index(volume, CONTRADICTED_FILE).await
}

pub(crate) async fn write_contradicted(
    volume: &dyn Volume,
    commit: Option<Index>,
) -> Result<(), StorageError> {
    write_index(volume, CONTRADICTED_FILE, commit).await
}

pub(crate) async fn read_lost(volume: &dyn Volume) -> Result<Option<Index>, ReplicaError> {
    read_index(volume, LOST_FILE).await
}

pub(crate) async fn write_lost(volume: &dyn Volume, lost: Option<Index>) -> Result<(), StorageError> {
    write_index(volume, LOST_FILE, lost).await
}

/// Returns the replaced stores that are among `stores`, and that precede the state store with the number `current`.
pub(crate) async fn read_replaced(
    volume: &dyn Volume,
    stores: &[String],
    current: u64,
) -> Result<Vec<String>, ReplicaError> {
    let numbers = read(volume, REPLACED_FILE, store_number).await?;
    let is_replaced = |store: &&String| {
        store_number(store).is_some_and(|number| number < current && numbers.contains(&number))
    };
    Ok(stores.iter().filter(is_replaced).cloned().collect())
}

pub(crate) async fn write_replaced(volume: &dyn Volume, stores: &[String]) -> Result<(), StorageError> {
    volume.replace_file(REPLACED_FILE, stores.join("\n").into_bytes()).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_storage::memory::MemoryVolume;

    #[tokio::test]
    async fn replaced_stores_exclude_deleted_ones_and_one_whose_repair_was_interrupted() {
        let volume = MemoryVolume::default();
        let names =
            |numbers: &[u64]| -> Vec<String> { numbers.iter().map(|it| format!("state.{it}")).collect() };
        write_replaced(&volume, &names(&[0, 2, 3])).await.unwrap();
        assert_eq!(read_replaced(&volume, &names(&[1, 2, 3]), 3).await.unwrap(), names(&[2]));
    }

    #[tokio::test]
    async fn invalid_file_is_an_error_that_names_it() {
        let volume = MemoryVolume::default();
        for content in [&b"-1"[..], b"\xff", b"99999999999999999999"] {
            volume.replace_file(CONTRADICTED_FILE, content.to_vec()).await.unwrap();
            let error = read_contradicted(&volume).await.unwrap_err().to_string();
            assert!(error.contains("\"contradicted\" has the invalid content"), "{error}");
        }
    }
}
