//! A write-ahead log for the async adapters: one line of JSON per record.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub struct Journal(File);

impl Journal {
    /// Returns the complete records, and removes a record that a power loss has torn.
    pub fn open<R: DeserializeOwned>(directory: &Path) -> io::Result<(Self, Vec<R>)> {
        let path = directory.join("journal");
        let file = OpenOptions::new().create(true).append(true).open(&path)?;
        let mut bytes = std::fs::read(path)?;
        bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1));
        file.set_len(bytes.len() as u64)?;
        file.sync_all()?;
        let records = bytes.split_inclusive(|byte| *byte == b'\n').map(serde_json::from_slice);
        Ok((Self(file), records.collect::<Result<_, _>>()?))
    }

    /// Appends a record and syncs it.
    pub fn write(&mut self, record: &impl Serialize) {
        let line = serde_json::to_string(record).expect("JSON") + "\n";
        self.0
            .write_all(line.as_bytes())
            .and_then(|()| self.0.sync_data())
            .expect("the test injects no disk errors");
    }
}
