//! The pointer file, which names the current state store and records whether it can be trusted.
//!
//! A corrupt store is replaced with an empty one until a snapshot arrives; the log and the vote are kept. The corrupt
//! store is also kept until then, because the replica does not yet know whether another member survives. Corruption
//! inside a store is detected only on read, and a read can also fail transiently. A replica that cannot read its state
//! therefore marks the store as suspect and exits, and the next start verifies the whole store before deciding.

use crate::replica::ReplicaError;
use eraft_storage::{StorageError, Volume};

/// The file's name.
const POINTER_FILE: &str = "state";

/// The known integrity of a state store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// No corruption is known.
    Whole,
    /// A read or a consistency check has failed. The store is verified before it is used again.
    Suspect,
    /// The store was created empty to replace a corrupt one, so there may be a gap between the state and the start of
    /// the log.
    Rebuilding,
}

/// The store that holds the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StatePointer {
    pub number: u64,
    pub trust: Trust,
}

impl StatePointer {
    /// Points to store `number`, which is intact.
    pub fn whole(number: u64) -> Self {
        Self { number, trust: Trust::Whole }
    }

    /// Reads the file in `volume`. Without one, the state is in the first store.
    pub async fn read(volume: &dyn Volume) -> Result<Self, ReplicaError> {
        match volume.read_file(POINTER_FILE).await? {
            None => Ok(Self::whole(0)),
            Some(bytes) => Self::parse(&bytes).ok_or_else(|| {
                let found = bytes.escape_ascii();
                ReplicaError::Inconsistent(format!(
                    "the state pointer file has the invalid content \"{found}\""
                ))
            }),
        }
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok()?;
        let (name, trust) = match text.split_once(' ') {
            None => (text, Trust::Whole),
            Some((name, "suspect")) => (name, Trust::Suspect),
            Some((name, "rebuilding")) => (name, Trust::Rebuilding),
            Some(_) => return None,
        };
        Some(Self { number: store_number(name)?, trust })
    }

    /// Replaces the file by this pointer, durably.
    pub async fn write(self, volume: &dyn Volume) -> Result<(), StorageError> {
        let word = match self.trust {
            Trust::Whole => "",
            Trust::Suspect => " suspect",
            Trust::Rebuilding => " rebuilding",
        };
        let text = self.store() + word;
        volume.replace_file(POINTER_FILE, text.into_bytes()).await
    }

    /// The name of the store.
    pub fn store(self) -> String {
        store_name(self.number)
    }

    /// The name of the corrupt store that is kept during a rebuild, if it is among `stores`. Its number precedes that
    /// of the current store.
    pub fn damaged(self, stores: &[String]) -> Option<String> {
        let before = self.number.checked_sub(1).filter(|_| self.trust == Trust::Rebuilding);
        before.map(store_name).filter(|name| stores.contains(name))
    }

    /// Points to the store that was set aside as corrupt, if it is among `stores`.
    pub fn fallback(self, stores: &[String]) -> Option<Self> {
        self.damaged(stores).map(|_| Self { number: self.number - 1, trust: Trust::Suspect })
    }

    /// Abandons the rebuild, and durably makes the [fallback](Self::fallback) the intact state.
    pub async fn fall_back(self, volume: &dyn Volume) -> Result<Self, StorageError> {
        // This store may hold a partial snapshot, and the restored pointer would not account for it.
        volume.remove(&store_name(self.number + 1)).await?;
        let whole = Self::whole(self.number - 1);
        whole.write(volume).await?;
        Ok(whole)
    }
}

/// The error message for a `store` that exists although the pointer file does not name it.
pub(crate) fn is_gone(store: &str) -> String {
    format!(
        "the file {POINTER_FILE:?}, which names the current state store, is missing or out of date; recreate \
         it with the content {store}"
    )
}

/// The name of the `number`-th state store.
pub(crate) fn store_name(number: u64) -> String {
    format!("state.{number}")
}

/// The number in the name of a state store.
pub(crate) fn store_number(name: &str) -> Option<u64> {
    name.strip_prefix("state.")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_storage::memory::MemoryVolume;

    #[tokio::test]
    async fn a_pointer_reads_back_as_it_was_written_and_nonsense_is_refused() {
        let volume = MemoryVolume::default();
        assert_eq!(StatePointer::read(&volume).await.unwrap(), StatePointer::whole(0));
        for trust in [Trust::Whole, Trust::Suspect, Trust::Rebuilding] {
            let pointer = StatePointer { number: 7, trust };
            pointer.write(&volume).await.unwrap();
            assert_eq!(StatePointer::read(&volume).await.unwrap(), pointer);
        }
        for nonsense in ["", "state", "state.x", "state.3 lost", "\u{e4}"] {
            volume.replace_file(POINTER_FILE, nonsense.into()).await.unwrap();
            assert!(StatePointer::read(&volume).await.is_err(), "{nonsense:?}");
        }
    }
}
