//! Starts the parts of eraft and LevelDB that exist once per process, on a host that never fails.

use eraft_base::mutants::Mutants;
use eraft_node::process::logging::{self, FileOptions, LogFile, LogFormat};
use eraft_testbed::Error;

pub async fn process(mutants: Mutants) -> Result<(), Error> {
    mutants.activate_in_process();
    eraft_storage::leveldb::use_small_value_files();
    start_compaction_thread()
}

/// Like [`process`], and logs the events of all hosts to a file that is rotated often.
///
/// The scenario must not stop a node in the middle of an instant, as `node.crash_at_sync` and disk errors do. The node might
/// hold the lock of the log's queue, which all hosts share.
pub async fn process_with_log(mutants: Mutants, level: &str, format: LogFormat) -> Result<(), Error> {
    let file =
        LogFile::open(FileOptions { path: "/tmp/eraft.log".into(), bytes_max: 8 << 10, files_max: 3 })?;
    logging::start_to(Some(file), level, format)?;
    process(mutants).await
}

/// LevelDB compacts all databases of a process on one thread, which it starts on first use.
fn start_compaction_thread() -> Result<(), Error> {
    let (mut error, everything) = (std::ptr::null_mut(), std::ptr::null());
    // SAFETY: The path is a C string, and the database is used only if it was opened. Null bounds select all keys.
    unsafe {
        let options = leveldb_sys::leveldb_options_create();
        leveldb_sys::leveldb_options_set_create_if_missing(options, 1);
        let database = leveldb_sys::leveldb_open(options, c"/tmp/empty".as_ptr(), &raw mut error);
        if database.is_null() {
            return Err("LevelDB cannot create a database".into());
        }
        leveldb_sys::leveldb_compact_range(database, everything, 0, everything, 0);
    }
    Ok(())
}
