//! The users of processes, and their rights to files.

use super::Files;
use crate::kernel::abi::USER;

/// The user and group IDs of a process. Each array has the real, the effective and the saved one.
#[derive(Clone, Debug)]
#[allow(dead_code)] // SKELETON
pub(crate) struct Credentials {
    pub users: [u32; 3],
    pub groups: [u32; 3],
    pub supplementary: Vec<u32>,
}

impl Default for Credentials {
    fn default() -> Self {
        Self { users: [USER; 3], groups: [USER; 3], supplementary: Vec::new() }
    }
}

#[allow(dead_code)] // SKELETON
impl Files {
    pub fn credentials(&self, process: usize) -> &Credentials {
        &self.contexts[process].credentials
    }

    pub fn credentials_mut(&mut self, process: usize) -> &mut Credentials {
        &mut self.contexts[process].credentials
    }

    /// The image of a host, if it has one.
    pub fn container(&self, host: crate::kernel::Host) -> Option<&crate::kernel::Container> {
        self.setups[host].container.as_ref()
    }
}
