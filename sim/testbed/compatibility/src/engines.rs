//! The storage engines that take long to build.

use std::path::Path;

use eraft_testbed::Error;
use heed::types::Bytes;
use rusqlite::OptionalExtension;

use crate::engine::{Engine, Open};

pub const DURABLE: [(&str, Open); 4] = [
    ("sqlite-journal", |path, syncs| sqlite(path, "delete", if syncs { "extra" } else { "off" })),
    ("sqlite-wal", |path, syncs| sqlite(path, "wal", if syncs { "full" } else { "off" })),
    ("lmdb", lmdb),
    ("fjall", fjall),
];

fn sqlite(directory: &Path, journal_mode: &str, synchronous: &str) -> Result<Box<dyn Engine>, Error> {
    let connection = rusqlite::Connection::open(directory.join("db"))?;
    connection.execute_batch(&format!(
        "pragma synchronous = {synchronous}; pragma journal_mode = {journal_mode}; pragma wal_autocheckpoint = 20;
         create table if not exists pairs(key integer primary key, value blob)"
    ))?;
    Ok(Box::new(connection))
}

impl Engine for rusqlite::Connection {
    fn get(&self, key: u64) -> Result<Option<Vec<u8>>, Error> {
        Ok(self
            .query_row("select value from pairs where key = ?", [key.cast_signed()], |row| row.get(0))
            .optional()?)
    }

    fn commit(&mut self, writes: &[(u64, Vec<u8>)]) -> Result<(), Error> {
        let transaction = self.transaction()?;
        for (key, value) in writes {
            transaction.execute("insert or replace into pairs values(?, ?)", (key.cast_signed(), value))?;
        }
        Ok(transaction.commit()?)
    }
}

fn lmdb(directory: &Path, syncs: bool) -> Result<Box<dyn Engine>, Error> {
    let flags = if syncs { heed::EnvFlags::empty() } else { heed::EnvFlags::NO_SYNC };
    // SAFETY: Only LMDB changes the files. Without syncs they can be corrupt, which that test is meant to show.
    let environment = unsafe { heed::EnvOpenOptions::new().map_size(16 << 20).flags(flags).open(directory)? };
    let created =
        environment.create_databases_and_commit(environment.write_txn()?, |opener, transaction| {
            opener
                .create_database::<Bytes, Bytes>(transaction, None)
                .map(heed::CommitOrAbort::<_, ()>::Commit)
        })?;
    Ok(Box::new((environment, created.unwrap_commit())))
}

impl Engine for (heed::Env, heed::Database<'static, Bytes, Bytes>) {
    fn get(&self, key: u64) -> Result<Option<Vec<u8>>, Error> {
        let transaction = self.0.read_txn()?;
        Ok(self.1.get(&transaction, &key.to_be_bytes())?.map(<[u8]>::to_vec))
    }

    fn commit(&mut self, writes: &[(u64, Vec<u8>)]) -> Result<(), Error> {
        let mut transaction = self.0.write_txn()?;
        for (key, value) in writes {
            self.1.put(&mut transaction, &key.to_be_bytes(), value)?;
        }
        Ok(transaction.commit()?)
    }
}

fn fjall(directory: &Path, syncs: bool) -> Result<Box<dyn Engine>, Error> {
    let database = fjall::Database::builder(directory.join("db")).open()?;
    let keyspace =
        database.keyspace("pairs", || fjall::KeyspaceCreateOptions::default().max_memtable_size(32 << 10))?;
    Ok(Box::new((
        database,
        keyspace,
        if syncs { fjall::PersistMode::SyncAll } else { fjall::PersistMode::Buffer },
    )))
}

impl Engine for (fjall::Database, fjall::Keyspace, fjall::PersistMode) {
    fn get(&self, key: u64) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.1.get(key.to_be_bytes())?.map(|value| value.to_vec()))
    }

    fn commit(&mut self, writes: &[(u64, Vec<u8>)]) -> Result<(), Error> {
        let mut batch = self.0.batch().durability(Some(self.2));
        for (key, value) in writes {
            batch.insert(&self.1, key.to_be_bytes(), value.as_slice());
        }
        Ok(batch.commit()?)
    }
}

pub fn sled(directory: &Path, _syncs: bool) -> Result<Box<dyn Engine>, Error> {
    Ok(Box::new(sled::open(directory.join("db"))?))
}

impl Engine for sled::Db {
    fn get(&self, key: u64) -> Result<Option<Vec<u8>>, Error> {
        Ok(sled::Tree::get(self, key.to_be_bytes())?.map(|value| value.to_vec()))
    }

    fn commit(&mut self, writes: &[(u64, Vec<u8>)]) -> Result<(), Error> {
        let mut batch = sled::Batch::default();
        for (key, value) in writes {
            batch.insert(&key.to_be_bytes(), value.as_slice());
        }
        self.apply_batch(batch)?;
        Ok(self.flush().map(drop)?)
    }
}
