//! The lock on the folder of a campaign that runs forever.

use std::fs::File;
use std::path::Path;

use eraft_testbed_core::results;

#[cfg_attr(not(madsim), allow(dead_code, reason = "only the commands use it"))]
/// Locks a folder for one campaign. The lock lasts while the returned file is open.
pub(crate) fn claim(folder: &Path) -> Result<File, String> {
    let file = File::open(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    if results::claim(&file) {
        Ok(file)
    } else {
        let why = "another campaign is writing here; wait for it to finish, or choose another --out";
        Err(format!("{}: {why}", folder.display()))
    }
}
