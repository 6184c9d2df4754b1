//! The users, groups and capabilities of processes.

use super::Files;
use crate::kernel::abi::USER;

/// The user and group IDs of a process. Each array has the real, the effective and the saved one.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    pub users: [u32; 3],
    pub groups: [u32; 3],
    pub supplementary: Vec<u32>,
    pub capabilities: Capabilities,
}

impl Default for Credentials {
    fn default() -> Self {
        Self {
            users: [USER; 3],
            groups: [USER; 3],
            supplementary: Vec::new(),
            capabilities: Capabilities::default(),
        }
    }
}

/// The default is that of a user without privileges.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Capabilities {
    pub effective: u64,
    pub permitted: u64,
    pub inheritable: u64,
    pub ambient: u64,
    /// Those that are missing from the bounding set.
    pub dropped: u64,
    pub secure_bits: i32,
}

impl Files {
    pub fn credentials(&self, process: usize) -> &Credentials {
        &self.contexts[process].credentials
    }

    pub fn credentials_mut(&mut self, process: usize) -> &mut Credentials {
        &mut self.contexts[process].credentials
    }

    /// Whether the caller has a capability, which is given as its bit.
    pub fn is_capable(&self, capability: u64) -> bool {
        self.credentials(self.caller()).capabilities.effective & capability != 0
    }
}
