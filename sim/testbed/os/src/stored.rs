//! The types of the kernel that tests, plans and results store. They also exist in a build without the kernel.

use serde::{Deserialize, Serialize};

/// The guarantees that a file system gives for unsynced changes at a power loss. `docs/testbed/DISK.md` has the rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum DiskModel {
    /// What both ext4 and XFS guarantee with their default options. Overwrites persist in any order, while appends to a file
    /// and changes to directories keep theirs.
    #[default]
    Linux,
    /// Only what a sync promises. An unsynced append can leave zeros or garbage, changes to directories persist in any
    /// order, and a new file needs a sync of its directory.
    Posix,
}

/// A set of system calls. Each includes the ones before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// Those that transfer data, or that use the name of a file that is not mounted.
    #[default]
    Data,
    /// Those that other threads can affect or observe.
    Shared,
    /// Also those that only concern the caller, such as reads of mounted files.
    All,
}

/// The instruction at which a thread is held back, as seen from its last system call or hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// A hash of the name of an executable or a library.
    pub file: u32,
    /// The address of a breakpoint in that file's headers. With 0, there are only steps.
    pub address: u64,
    /// The number of times that the thread passes the breakpoint first.
    pub skipped: u64,
    /// The number of instructions that it executes after the breakpoint.
    pub steps: u64,
}

/// The point of a [`Place`] at which each process is held once, whichever thread reaches it first and after whichever call.
pub const ANY_POINT: u64 = 0;

/// How a run chooses the instructions at which threads are held back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holding {
    /// At most about this many functions of each executable and library get a breakpoint.
    pub functions: u64,
    /// A typical process is held at this many breakpoints when it first reaches them, and at no more than half of them.
    pub first_holds: u64,
    /// The same for holds when it reaches one of them again.
    pub later_holds: u64,
    /// The mean number of system calls for each breakpoint that is armed again, and then leads to a hold.
    pub calls_per_site: u64,
    /// The share of the holds after which the thread is held again, unless it makes a system call first.
    pub repeat_percent: u64,
    /// The most times that threads pass such a breakpoint before the hold.
    pub passes_max: u64,
    /// The most instructions that a thread executes between a breakpoint and its hold.
    pub steps_max: u64,
    /// The longest hold.
    pub hold_us_max: u64,
}

/// What a file on a disk holds.
#[derive(Debug, Serialize, Deserialize)]
pub enum Saved {
    /// It is a directory, whose entries are listed separately.
    Directory,
    /// The bytes of a regular file.
    File(Vec<u8>),
    /// The target of a symbolic link.
    Link(Vec<u8>),
}

/// The number of positions that one change of a file has in a [`Loss`]. It is the size of a page.
pub const CHANGE_POSITIONS: u64 = 4_096;

/// Some unsynced changes that a crash undoes. It also undoes what the disk model cannot keep without them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Loss {
    /// What is lost of them.
    pub kind: LossKind,
    /// The inode of the file, except for [`LossKind::Names`].
    pub file: usize,
    /// The position of the first change. Changes to directories are numbered. The n-th change of a file, which is a new length
    /// or a write within one page, has the n-th range of [`CHANGE_POSITIONS`], with one position for each byte.
    pub from: u64,
    /// The position after the last change.
    pub to: u64,
}

/// What a [`Loss`] undoes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LossKind {
    /// Changes to directories.
    Names,
    /// The bytes that writes have stored.
    Data,
    /// All changes of the length from the first position on.
    Length,
    /// Both of these.
    Changes,
    /// All appended bytes from the first position on, but not the length.
    Zeros,
    /// The zeros in new blocks whose data is lost.
    Garbage,
    /// The old bytes in the rest of the page in which a truncation ends, although the truncation itself is lost.
    Tail,
    /// The last pages of a write that a kill has ended.
    Torn,
}

/// How closely the check of a crash test has looked at what its command has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Attention {
    /// Not at all.
    #[default]
    None,
    /// It has listed a directory whose entries have changed, or passed through a changed one.
    Listed,
    /// It has looked up a changed file or name.
    Examined,
    /// It has opened a changed file.
    Opened,
}
