//! Decides which acknowledged writes a forced recovery must keep. The tests include this file, so it uses nothing else.

/// A term and a log index.
pub type Position = (u64, u64);

/// The reason why an acknowledged write may have to survive a recovery.
#[derive(Clone, Copy, Debug)]
pub enum Write {
    /// It was committed before the recovery began, in this term and at this index or earlier.
    Before(Position),
    /// The recovered group acknowledged it, or any node did after the old members had had time to learn of the recovery.
    After,
    /// It ran during the recovery, or on the old members.
    Unprotected,
}

/// The rule by which a write must still exist.
#[derive(Debug, PartialEq)]
pub enum Promise {
    NoRecovery,
    DeclaredEntries,
    SingleGroup,
}

impl Write {
    /// Returns `None` if the write may be lost. `last` is the last entry that the recovery has declared, if there was one.
    pub fn promise(self, last: Option<Position>) -> Option<Promise> {
        match (last, self) {
            (None, _) => Some(Promise::NoRecovery),
            (Some(last), Self::Before((term, index))) if term <= last.0 && index <= last.1 => {
                Some(Promise::DeclaredEntries)
            }
            (Some(_), Self::After) => Some(Promise::SingleGroup),
            (Some(_), Self::Before(_) | Self::Unprotected) => None,
        }
    }
}
