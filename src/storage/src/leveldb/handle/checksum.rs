//! Gives LevelDB the CRC32C instructions of the CPU.
//!
//! LevelDB uses them only through a library that its bundled build lacks, and otherwise looks up every byte in a table. Its function is
//! alone in one object of a static library, so the linker leaves that object out if the program defines the function. Where the
//! symbol has another name, LevelDB keeps its own function. The checksums are the same.

/// `leveldb::crc32c::Extend(uint32_t, const char*, size_t)`: the checksum of the data that has the checksum `crc`, followed by `data`.
///
/// # Safety
///
/// Unless `length` is zero, `data` must be readable for `length` bytes.
#[unsafe(export_name = "_ZN7leveldb6crc32c6ExtendEjPKcm")]
unsafe extern "C" fn extend(crc: u32, data: *const u8, length: usize) -> u32 {
    if length == 0 {
        return crc;
    }
    #[cfg(test)]
    tests::BYTES.set(tests::BYTES.get() + length);
    // SAFETY: the caller guarantees this.
    crc32c::crc32c_append(crc, unsafe { std::slice::from_raw_parts(data, length) })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::super::{Database, Sizes, WriteBatch};

    thread_local! {
        /// The number of bytes that this thread has passed to [`super::extend`].
        pub static BYTES: Cell<usize> = const { Cell::new(0) };
    }

    #[test]
    fn leveldb_computes_its_checksums_with_the_replacement() {
        let directory = tempfile::tempdir().unwrap();
        let database = Database::for_test(directory.path(), Sizes::default());
        let mut batch = WriteBatch::new();
        batch.add(b"key", Some(&[7; 10_000]));
        BYTES.set(0);
        database.write_synced(&mut batch).unwrap();
        assert!(BYTES.get() >= 10_000, "only {} bytes", BYTES.get());
    }
}
