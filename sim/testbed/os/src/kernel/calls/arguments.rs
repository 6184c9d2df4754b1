//! The types of the arguments in the table of calls.

use crate::kernel::abi::{Call, names};
pub(super) use crate::kernel::abi::{Fd, Text};

/// A trace shows at most this much of a buffer.
const SHOWN_BYTES_MAX: usize = 48;

pub(super) trait Argument {
    /// What the handler gets.
    type Value;

    fn decode(word: usize) -> Self::Value;

    /// Describes the argument at a position of a call.
    fn show(call: &Call, place: usize) -> String;
}

macro_rules! arguments {
    ($($(#[$doc:meta] struct)? $type:ident: $value:ty, |$it:ident| $show:expr;)*) => {$(
        arguments!(@declare $type $(#[$doc])?);

        impl Argument for $type {
            type Value = $value;

            #[inline]
            fn decode(word: usize) -> $value {
                word as $value
            }

            fn show(call: &Call, place: usize) -> String {
                let $it = Self::decode(call.arguments[place]);
                $show
            }
        }
    )*};
    (@declare $type:ident #[$doc:meta]) => { #[$doc] pub(super) struct $type; };
    (@declare $type:ident) => {};
}

arguments! {
    i32: i32, |it| it.to_string();
    u32: u32, |it| it.to_string();
    i64: i64, |it| it.to_string();
    usize: usize, |it| it.to_string();
    /// An address in the caller's memory.
    struct Address: usize, |it| if it == 0 { "NULL".to_owned() } else { format!("{it:#x}") };
    /// Bits without names.
    struct Flags: i32, |it| if it == 0 { "0".to_owned() } else { format!("{it:#x}") };
    /// Permissions.
    struct Mode: u32, |it| format!("0{:o}", it & 0o177_777);
    /// The flags of `open`.
    struct OpenFlags: i32, |it| names::flags(names::OPEN_FLAGS, it);
    /// The flags of `send` and `recv`.
    struct MessageFlags: i32, |it| names::flags(names::MESSAGE_FLAGS, it);
    /// The flags of `clone`.
    struct CloneFlags: i32, |it| names::flags(names::CLONE_FLAGS, it & !libc::CSIGNAL);
    /// The number of a signal.
    struct Signal: i32, |it| names::of(names::SIGNALS, it);
    /// The ID of a clock.
    struct Clock: i32, |it| names::of(names::CLOCKS, it);
    /// A resource that has a limit.
    struct Resource: u32, |it| names::of(names::RESOURCES, it as i32);
    /// The operation of `futex`.
    struct Operation: i32, |it| names::of(names::FUTEX_OPERATIONS, it & libc::FUTEX_CMD_MASK);
    /// The command of `fcntl`.
    struct Command: i32, |it| names::of(names::FCNTL_COMMANDS, it);
    /// The request of `ioctl`.
    struct Request: i32, |it| names::of(names::IOCTL_REQUESTS, it);
    /// The option of `prctl`.
    struct Setting: i32, |it| names::of(names::PRCTL_OPTIONS, it);
    /// An address family.
    struct Family: i32, |it| names::of(names::FAMILIES, it);
    /// The type of a socket, with its flags.
    struct Type: i32, |it| names::of(names::SOCKET_TYPES, it & 0xf);
    /// The level of a socket option.
    struct Level: i32, |it| names::of(names::LEVELS, it);
}

/// A socket option, which follows its level.
pub(super) struct SocketOption;

impl Argument for SocketOption {
    type Value = i32;

    fn decode(word: usize) -> i32 {
        word as i32
    }

    fn show(call: &Call, place: usize) -> String {
        names::option((call.arguments[place - 1] as i32, call.arguments[place] as i32))
    }
}

/// The address of the bytes that a call sends, which their length follows.
pub(super) struct Data;

impl Argument for Data {
    type Value = usize;

    #[inline]
    fn decode(word: usize) -> usize {
        word
    }

    fn show(call: &Call, place: usize) -> String {
        let (address, length) = (call.arguments[place], call.arguments[place + 1]);
        // Unlike other ways to read, this one does not make the call fail at an invalid address.
        let byte = |offset| call.memory.read::<u8>(address.wrapping_add(offset)).ok();
        let (count, whole) =
            (length.min(SHOWN_BYTES_MAX), call.memory.read::<[u8; SHOWN_BYTES_MAX]>(address));
        let bytes = whole.map_or_else(|_| (0..count).map_while(byte).collect(), |it| it[..count].to_vec());
        format!("\"{}\"{}", bytes.escape_ascii(), if bytes.len() < length { "..." } else { "" })
    }
}

impl Argument for Fd {
    type Value = Self;

    #[inline]
    fn decode(word: usize) -> Self {
        Self(word as i32)
    }

    fn show(call: &Call, place: usize) -> String {
        match Self::decode(call.arguments[place]) {
            Self::CWD => "AT_FDCWD".to_owned(),
            Self(number) => number.to_string(),
        }
    }
}

impl Argument for Text {
    type Value = Self;

    fn decode(word: usize) -> Self {
        Self(word)
    }

    fn show(call: &Call, place: usize) -> String {
        let text = call.text(Self(call.arguments[place]));
        text.map_or_else(|_| Address::show(call, place), |text| format!("\"{}\"", text.escape_ascii()))
    }
}
