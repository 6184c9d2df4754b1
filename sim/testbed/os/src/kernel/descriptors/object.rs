//! The interface of a kind of open file description.

use std::any::{Any, TypeId};
use std::ops::Deref;

use libc::{EINVAL, EIO, EPOLLIN, EPOLLOUT};

use super::{Descriptors, Id, with_synonyms};
use crate::kernel::abi::{Buffer, Call, Result, errno};
use crate::kernel::layer::Layer;

/// The methods describe one object. The functions operate on the description `id`, with the state of the kind's subsystem.
pub(crate) trait Object: Any {
    /// The lowest subsystem that has everything that the functions need.
    type Subsystem: Layer
    where
        Self: Sized;

    /// The value of `st_mode`.
    fn mode(&self) -> u32 {
        0o600
    }

    /// The value of `st_ino`, if it is shared with other descriptions.
    fn inode(&self) -> Option<usize> {
        None
    }

    /// The result of `F_GETFL`, without `O_NONBLOCK`.
    fn flags(&self) -> i32 {
        libc::O_RDWR
    }

    /// Takes the flags of `F_SETFL`.
    fn set_flags(&mut self, _flags: i32) {}

    /// Whether `epoll` accepts it.
    fn can_wait(&self) -> bool {
        true
    }

    /// Whether `splice` accepts it. Anonymous descriptors, such as those of `eventfd`, have no file type and no data to move.
    fn can_splice(&self) -> bool {
        self.mode() & libc::S_IFMT != 0
    }

    /// The `EPOLL*` events that hold.
    fn readiness(&self, _all: &Descriptors, _id: Id) -> i32 {
        with_synonyms(EPOLLIN | EPOLLOUT)
    }

    /// Whether it is released when its host stops. Otherwise it stays usable, because statics may refer to it.
    fn ends_with_host(&self) -> bool {
        false
    }

    /// Whether a peer still needs it after it has been released.
    fn outlives_release(&self) -> bool {
        false
    }

    fn read(_kernel: &mut Self::Subsystem, _id: Id, _call: &mut Call, _buffers: &[Buffer]) -> Result
    where
        Self: Sized,
    {
        errno(EINVAL)
    }

    fn write(_kernel: &mut Self::Subsystem, _id: Id, _call: &mut Call, _buffers: &[Buffer]) -> Result
    where
        Self: Sized,
    {
        errno(EINVAL)
    }

    /// Returns `None` for a request that the kind does not have.
    fn ioctl(
        _kernel: &mut Self::Subsystem,
        _id: Id,
        _call: &Call,
        _request: libc::Ioctl,
        _argument: usize,
    ) -> Option<Result>
    where
        Self: Sized,
    {
        None
    }

    /// The process with an ID has closed one of the descriptors.
    fn flush(_kernel: &mut Self::Subsystem, _id: Id, _process: usize)
    where
        Self: Sized,
    {
    }

    /// The last descriptor has been closed, or the host has stopped. After a power loss, it `is_silent`.
    fn release(_kernel: &mut Self::Subsystem, _id: Id, _is_silent: bool)
    where
        Self: Sized,
    {
    }

    /// A check that it has scheduled is due.
    fn ring(_kernel: &mut Self::Subsystem, _id: Id)
    where
        Self: Sized,
    {
    }
}

type Transfer = fn(&mut dyn Layer, Id, &mut Call, &[Buffer]) -> Result;
type Control = fn(&mut dyn Layer, Id, &Call, libc::Ioctl, usize) -> Option<Result>;

/// The functions of an [`Object`], for a caller that does not know its kind.
pub(super) struct Operations {
    read: Transfer,
    write: Transfer,
    pub ioctl: Control,
    pub flush: fn(&mut dyn Layer, Id, usize),
    pub release: fn(&mut dyn Layer, Id, bool),
    ring: fn(&mut dyn Layer, Id),
}

impl Operations {
    fn of<T: Object>() -> &'static Self {
        &const {
            Self {
                read: |kernel, id, call, buffers| T::read(kernel.get(), id, call, buffers),
                write: |kernel, id, call, buffers| T::write(kernel.get(), id, call, buffers),
                ioctl: |kernel, id, call, request, argument| {
                    T::ioctl(kernel.get(), id, call, request, argument)
                },
                flush: |kernel, id, process| T::flush(kernel.get(), id, process),
                release: |kernel, id, is_silent| T::release(kernel.get(), id, is_silent),
                ring: |kernel, id| T::ring(kernel.get(), id),
            }
        }
    }
}

/// An object of any kind. It keeps the type, because asking the object would cost an indirect call on every access.
pub(super) struct Boxed {
    object: Box<dyn Object>,
    kind: TypeId,
    operations: &'static Operations,
}

impl Boxed {
    pub fn new<T: Object>(object: T) -> Self {
        Self { object: Box::new(object), kind: TypeId::of::<T>(), operations: Operations::of::<T>() }
    }

    #[inline]
    pub fn downcast_ref<T: Object>(&self) -> Option<&T> {
        // SAFETY: `kind` is the type of the object.
        (self.kind == TypeId::of::<T>()).then(|| unsafe { &*(&raw const *self.object).cast() })
    }

    #[inline]
    pub fn downcast_mut<T: Object>(&mut self) -> Option<&mut T> {
        // SAFETY: `kind` is the type of the object.
        (self.kind == TypeId::of::<T>()).then(|| unsafe { &mut *(&raw mut *self.object).cast() })
    }

    pub fn set_flags(&mut self, flags: i32) {
        self.object.set_flags(flags);
    }
}

impl Deref for Boxed {
    type Target = dyn Object;

    #[inline]
    fn deref(&self) -> &dyn Object {
        &*self.object
    }
}

/// `kernel` must be a subsystem at or above that of every kind. This holds for all functions that take a [`Layer`].
#[inline]
pub(super) fn operations(kernel: &mut dyn Layer, id: Id) -> &'static Operations {
    kernel.get::<Descriptors>().all[id].object.operations
}

#[inline]
pub(crate) fn read(kernel: &mut dyn Layer, id: Id, call: &mut Call, buffers: &[Buffer]) -> Result {
    (operations(kernel, id).read)(kernel, id, call, buffers)
}

#[inline]
pub(crate) fn write(kernel: &mut dyn Layer, id: Id, call: &mut Call, buffers: &[Buffer]) -> Result {
    (operations(kernel, id).write)(kernel, id, call, buffers)
}

pub(crate) fn ring(kernel: &mut dyn Layer, id: Id) {
    (operations(kernel, id).ring)(kernel, id);
}

/// What remains of an object that has been released.
pub(super) struct Closed;

impl Object for Closed {
    type Subsystem = Descriptors;

    fn can_splice(&self) -> bool {
        true
    }

    fn read(_: &mut Descriptors, _: Id, _: &mut Call, _: &[Buffer]) -> Result {
        errno(EIO)
    }

    fn write(_: &mut Descriptors, _: Id, _: &mut Call, _: &[Buffer]) -> Result {
        errno(EIO)
    }
}
