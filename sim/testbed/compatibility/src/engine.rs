//! The interface of a storage engine, and its implementation for redb, which CI runs.

use std::path::Path;

use eraft_testbed::Error;
use redb::{ReadableDatabase, ReadableTable};

pub trait Engine {
    fn get(&self, key: u64) -> Result<Option<Vec<u8>>, Error>;
    /// Applies the writes in one transaction.
    fn commit(&mut self, writes: &[(u64, Vec<u8>)]) -> Result<(), Error>;
}

/// Opens or creates a database in a directory. The second argument tells whether commits are synced.
pub type Open = fn(&Path, bool) -> Result<Box<dyn Engine>, Error>;

const TABLE: redb::TableDefinition<'_, u64, &[u8]> = redb::TableDefinition::new("pairs");

pub fn redb(directory: &Path, syncs: bool) -> Result<Box<dyn Engine>, Error> {
    let durability = if syncs { redb::Durability::Immediate } else { redb::Durability::None };
    Ok(Box::new((redb::Database::create(directory.join("db"))?, durability)))
}

impl Engine for (redb::Database, redb::Durability) {
    fn get(&self, key: u64) -> Result<Option<Vec<u8>>, Error> {
        match self.0.begin_read()?.open_table(TABLE) {
            Err(redb::TableError::TableDoesNotExist(_)) => Ok(None),
            table => Ok(table?.get(key)?.map(|value| value.value().to_vec())),
        }
    }

    fn commit(&mut self, writes: &[(u64, Vec<u8>)]) -> Result<(), Error> {
        let mut transaction = self.0.begin_write()?;
        transaction.set_durability(self.1)?;
        for (key, value) in writes {
            transaction.open_table(TABLE)?.insert(key, value.as_slice())?;
        }
        Ok(transaction.commit()?)
    }
}
