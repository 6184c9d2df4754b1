//! A loss of power: what a process had written and not synced is gone.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use eraft::env::random::Draw;

use super::{Control, Count};

/// Cuts off what was not synced in the files below `folder`; their process has ended. With `torn` a part of it may have
/// reached the disk. Returns how many bytes are lost.
pub fn lose_power(control: &Control, folder: &Path, mut torn: Option<&mut Draw>) -> io::Result<u64> {
    if control.count(Count::LostTrack) > 0 {
        let why = "the node has opened too many files to tell what was synced: take fewer --minutes";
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
