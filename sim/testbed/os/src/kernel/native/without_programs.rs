//! Takes the place of the modules that decode instructions. Without the feature `programs`, the only traced processes are the
//! nodes of Rust services, which have no real files to execute.

pub(crate) mod source {
    pub(crate) struct Source;

    impl Source {
        pub fn new(_: &super::super::elf::Elf) -> Self {
            Self
        }

        pub fn function(&self, _: u64) -> Option<String> {
            None
        }

        pub fn frames(&self, _: u64) -> Vec<super::super::binary::Frame> {
            Vec::new()
        }
    }
}

pub(crate) mod instructions {
    pub(crate) fn of_function(_: &[u8], _: u64) -> Vec<(u64, super::super::binary::Sort)> {
        Vec::new()
    }

    pub(crate) fn find_trapped(_: &std::path::Path) -> Vec<(usize, super::super::Trapped)> {
        Vec::new()
    }

    pub(crate) fn changed_random(_: Vec<u8>) -> Option<(usize, usize, usize)> {
        None
    }
}

pub(crate) mod accesses {
    use crate::kernel::abi::Memory;

    pub(crate) struct Accesses;

    impl Accesses {
        pub fn new() -> Self {
            Self
        }

        pub fn of_next(
            &mut self,
            _: &Memory,
            _: &libc::user_regs_struct,
        ) -> Option<super::super::cycle::Effect> {
            None
        }
    }
}

pub(crate) mod steps {
    use super::super::tracee::{Stopped, Tracee};

    pub(crate) fn advance(_: &mut Tracee, _: u64) -> Result<u64, Stopped> {
        Ok(0)
    }
}
