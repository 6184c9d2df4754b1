//! Tells a shortage of the process from a fault of the data.

use std::fmt::Display;

/// The C library's messages for `EMFILE` and `ENFILE`, `ENOMEM`, `ENOBUFS`, `EAGAIN` and `EACCES`. musl words two of them differently.
const CAUSES: [&str; 7] = [
    "Too many open files",
    "No file descriptors available",
    "Cannot allocate memory",
    "Out of memory",
    "No buffer space available",
    "Resource temporarily unavailable",
    "Permission denied",
];

/// Whether an operation failed for lack of file descriptors, memory or permission. Such an error says nothing about the data, so it must
/// never be treated as corruption.
///
/// Only the text can tell, because LevelDB reports no error numbers, and a view's error is a string.
pub fn is_resource_error(error: &impl Display) -> bool {
    // The standard library reports a failed allocation in lower case.
    let text = error.to_string().to_lowercase();
    CAUSES.iter().any(|cause| text.contains(&cause.to_lowercase()))
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn resource_errors_are_shortages_and_not_device_errors() {
        for number in [libc::EMFILE, libc::ENFILE, libc::ENOMEM, libc::ENOBUFS, libc::EAGAIN, libc::EACCES] {
            assert!(is_resource_error(&io::Error::from_raw_os_error(number)), "{number}");
        }
        assert!(is_resource_error(&io::Error::from(io::ErrorKind::OutOfMemory)));
        for number in [libc::EIO, libc::ENOENT, libc::EBADMSG] {
            assert!(!is_resource_error(&io::Error::from_raw_os_error(number)), "{number}");
        }
    }
}
