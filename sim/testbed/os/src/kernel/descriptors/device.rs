//! `/dev/null`, `/dev/zero` and `/dev/urandom`.

use super::{Descriptors, Id, Object};
use crate::kernel::abi::{Buffer, Call, Result, capacity};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Device {
    Null,
    Zero,
    Random,
}

impl Object for Device {
    type Subsystem = Descriptors;

    fn mode(&self) -> u32 {
        libc::S_IFCHR | 0o666
    }

    fn can_wait(&self) -> bool {
        *self == Self::Random
    }

    fn read(kernel: &mut Descriptors, id: Id, call: &mut Call, buffers: &[Buffer]) -> Result {
        let device = *kernel.expect::<Self>(id)?;
        let mut bytes = vec![0; if device == Self::Null { 0 } else { capacity(buffers) }];
        if device == Self::Random {
            crate::ambient::fill(&mut bytes);
        }
        Ok(call.memory.scatter(buffers, &bytes))
    }

    fn write(_: &mut Descriptors, _: Id, _: &mut Call, buffers: &[Buffer]) -> Result {
        Ok(capacity(buffers))
    }
}
