//! Simulates a power failure by discarding the data that a process wrote but did not fsync.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use eraft_env::random::Draw;

use super::{Control, Count};

/// Truncates the files under `folder` to their fsynced length. Their process must have exited. With `torn`, a
/// random prefix of the unsynced data survives. Returns the number of bytes lost.
pub fn lose_power(control: &Control, folder: &Path, mut torn: Option<&mut Draw>) -> io::Result<u64> {
    if control.count(Count::LostTrack) > 0 {
        let why = "the node has opened too many files to track what was synced; reduce --minutes";
        return Err(io::Error::other(why));
    }
    let synced = control.synced();
    let mut lost = 0;
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        let mut entries: Vec<_> = fs::read_dir(&folder)?.collect::<Result<_, _>>()?;
        entries.sort_by_key(fs::DirEntry::file_name);
        for entry in entries {
            let about = entry.metadata()?;
            if about.is_dir() {
                folders.push(entry.path());
            } else if let Some(kept) = synced.get(&about.ino()).filter(|kept| **kept < about.len()) {
                let kept = torn.as_mut().map_or(*kept, |draw| draw.between(*kept, about.len()));
                OpenOptions::new().write(true).open(entry.path())?.set_len(kept)?;
                lost += about.len() - kept;
            }
        }
    }
    Ok(lost)
}
