//! The ways in which programs report to the tracer: a file whose writes are traced, and the SDKs' library.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use libc::{F_SEAL_GROW, F_SEAL_SEAL, F_SEAL_SHRINK, F_SEAL_WRITE};

use super::Files;
use super::contents::Contents;
use super::disk::{File, Kind, Name, ROOT, Storage};
use crate::kernel::interface::{Event, Host};
use crate::kernel::native::sdk_library;

/// The description of the bytes that are reported without an open file.
const NO_DESCRIPTION: usize = usize::MAX;

impl File {
    pub(super) fn sdk_library() -> Self {
        let bytes = sdk_library::contents();
        Self {
            contents: Contents::durable(&bytes, bytes.len()),
            seals: Some(F_SEAL_SEAL | F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_WRITE),
            ..Self::new(Kind::Regular, 0o555, Storage::Embedded, 0)
        }
    }
}

impl Files {
    pub fn install_report_file(&mut self, host: Host, path: &Path) {
        self.install(host, path, File::new(Kind::Regular, 0o666, Storage::Report, 0));
        // Any user may replace it.
        if let Some(directory) = path.parent().filter(|_| self.disks[host].is_container()) {
            self.install_directory(host, directory, 0o777);
        }
    }

    pub fn install_sdk_library(&mut self, host: Host) {
        self.install(host, Path::new(sdk_library::PATH), File::sdk_library());
    }

    /// Reports a message of the library as one line. Not every SDK escapes the control characters in its strings.
    pub fn report_message(&mut self, message: &[u8]) {
        let (host, bytes) = (self.host(), message.iter().map(|byte| *byte.max(&b' ')));
        self.trace(Event::Reported(host, NO_DESCRIPTION, &bytes.chain(*b"\n").collect::<Vec<_>>()));
    }

    /// Makes each regular file that gets this path a report file.
    pub fn follow_report_path(&mut self, host: Host, path: &Path) {
        self.disks[host].report_path = path.iter().skip(1).map(|name| name.as_bytes().to_vec()).collect();
    }

    /// The name that the followed path currently leads to.
    pub(super) fn report_file_name(&self, host: Host) -> Option<Name> {
        let disk = &self.disks[host];
        let (last, parents) = disk.report_path.split_last()?;
        let child = |directory, name: &Vec<u8>| disk.names.get(&(directory, name.clone())).copied();
        Some((parents.iter().try_fold(ROOT, child)?, last.clone()))
    }

    /// Turns an ordinary file at the followed path into a report file, and reports what it already contains.
    pub(super) fn adopt_report_file(&mut self, host: Host) {
        let name = self.report_file_name(host);
        let Some(inode) = name.and_then(|name| self.disks[host].names.get(&name).copied()) else { return };
        let file = self.inode((host, inode));
        if file.kind == Kind::Regular
            && matches!(file.storage, Storage::Disk | Storage::Memory)
            && file.source.is_none()
        {
            let bytes = file.contents.read(0..file.contents.len());
            (file.storage, file.contents) = (Storage::Report, Contents::volatile());
            self.trace(Event::Reported(host, NO_DESCRIPTION, &bytes));
            self.trace(Event::Reported(host, NO_DESCRIPTION, &[]));
        }
    }
}
