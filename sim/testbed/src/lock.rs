//! Locks a mutex whose holder may have panicked, as the tested code often does.
//!
//! The testbed keeps the standard mutex: parking_lot has one table of waiters for the whole process, which the tested code may share.

use std::sync::{Mutex, MutexGuard, PoisonError};

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
