//! A system call in progress.

use std::any::Any;
use std::collections::VecDeque;

use libc::MSG_PEEK;

use super::{Buffer, Fd, Memory, Plain, Result, Text, capacity};

/// A call that blocks is executed again with the same value.
pub(crate) struct Call {
    pub number: i64,
    pub arguments: [usize; 6],
    /// The address after the `syscall` instruction, or 0.
    pub resume: usize,
    pub memory: Memory,
    /// The time of the caller's monotonic clock at which the call stops waiting.
    pub deadline: Option<u64>,
    /// The number of bytes that have been transferred.
    pub progress: usize,
    /// The number of messages that have been transferred.
    pub messages: usize,
    /// What the handler keeps for its next attempt. No signal interrupts a call that has kept something.
    pub kept: Option<Box<dyn Any>>,
    /// The descriptor that a waiting `open` has created. An interruption closes it.
    pub opened: Option<Fd>,
    /// Whether it is made again after every signal handler.
    pub always_restarts: bool,
    /// The address of the signal mask that applies while the call waits, or 0.
    pub mask: usize,
    /// The address at which an interrupted call stores its remaining time, or 0, and the nanoseconds per unit.
    pub remainder: (usize, u64),
    /// The number of earlier executions.
    pub attempts: u32,
}

impl Call {
    #[inline]
    pub fn new(number: i64, arguments: [usize; 6], resume: usize, memory: Memory) -> Self {
        let (deadline, progress, messages, kept, opened, always_restarts, mask, attempts) =
            Default::default();
        let remainder = (0, 1);
        Self {
            number,
            arguments,
            resume,
            memory,
            deadline,
            progress,
            messages,
            kept,
            opened,
            always_restarts,
            mask,
            remainder,
            attempts,
        }
    }

    pub fn text(&self, text: Text) -> Result<Vec<u8>> {
        self.memory.string(text.0)
    }

    /// Stores the result of a call that then returns 0.
    pub fn reply<T: Plain>(&self, address: usize, value: T) -> Result {
        self.memory.write(address, value);
        Ok(0)
    }

    /// Continues to fill the buffers from a stream. Returns the number of bytes that it has removed from the stream.
    #[inline(always)]
    pub fn receive_stream(&mut self, stream: &mut VecDeque<u8>, buffers: &[Buffer], flags: i32) -> usize {
        if flags & MSG_PEEK != 0 {
            self.progress = self.memory.scatter(buffers, stream.make_contiguous());
            return 0;
        }
        let (before, mut skipped) = (self.progress, self.progress);
        for (address, length) in buffers {
            let rest = (address + skipped.min(*length), length.saturating_sub(skipped));
            if !stream.as_slices().1.is_empty() {
                stream.make_contiguous();
            }
            let count = self.memory.scatter(&[rest], stream.as_slices().0);
            if count == stream.len() {
                stream.clear();
            } else {
                stream.drain(..count);
            }
            (self.progress, skipped) = (self.progress + count, skipped.saturating_sub(*length));
        }
        self.progress - before
    }

    /// Like [`Self::receive_stream`], but it only counts the bytes. The buffers are not accessed, so their addresses may be null.
    pub fn discard_stream(&mut self, stream: &mut VecDeque<u8>, buffers: &[Buffer], flags: i32) -> usize {
        if flags & MSG_PEEK != 0 {
            self.progress = stream.len().min(capacity(buffers));
            return 0;
        }
        let count = stream.len().min(capacity(buffers).saturating_sub(self.progress));
        stream.drain(..count);
        self.progress += count;
        count
    }
}
