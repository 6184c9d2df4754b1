//! Checks that each error code keeps its identity in every form in which a client can receive it.

use eraft::env::random::Draw;
use eraft::errors::ErrorCode;

use crate::world::World;
use crate::world::contracts::{Checked, same};

pub(super) fn check(_: &World, _: &mut Draw) -> Checked {
    for code in ErrorCode::ALL.iter().copied() {
        let name = code.to_string();
        same("the code of a name", ErrorCode::from_name(&name), Some(code))?;
        same("a code in JSON", serde_json::to_value(code).ok(), Some(name.into()))?;
    }
    same("the code of an unknown name", ErrorCode::from_name("no_such_code"), None)
}
