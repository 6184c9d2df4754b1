//! The types of the arguments in the table of calls.

pub(super) use crate::kernel::abi::{Fd, Text};

pub(super) trait Argument {
    /// What the handler gets.
    type Value;

    fn decode(word: usize) -> Self::Value;
}

macro_rules! integers {
    ($($type:ty => $value:ty;)*) => {$(
        impl Argument for $type {
            type Value = $value;

            #[inline]
            fn decode(word: usize) -> $value {
                word as $value
            }
        }
    )*};
}

/// An address in the caller's memory.
pub(super) struct Address;
/// Bits without names.
pub(super) struct Flags;
/// Permissions.
pub(super) struct Mode;

integers! {
    i32 => i32;
    u32 => u32;
    i64 => i64;
    usize => usize;
    Address => usize;
    Flags => i32;
    Mode => u32;
}

impl Argument for Fd {
    type Value = Self;

    #[inline]
    fn decode(word: usize) -> Self {
        Self(word as i32)
    }
}

impl Argument for Text {
    type Value = Self;

    fn decode(word: usize) -> Self {
        Self(word)
    }
}
