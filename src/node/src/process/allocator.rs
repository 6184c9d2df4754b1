//! Tunes the C library's allocator for large values.

/// Makes glibc keep freed memory for reuse. By default it returns buffers of a few hundred KiB to the kernel immediately, and
/// the page faults of the next buffer then cost more than copying the value.
pub fn retain_large_buffers() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    for (parameter, bytes) in [(libc::M_MMAP_THRESHOLD, 4 << 20), (libc::M_TRIM_THRESHOLD, 32 << 20)] {
        // SAFETY: mallopt has no preconditions. If it rejects a value, the default stays in effect.
        unsafe { libc::mallopt(parameter, bytes) };
    }
}
