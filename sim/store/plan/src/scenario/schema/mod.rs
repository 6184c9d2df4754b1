//! The JSON schema of scenario files, which editors use for completion, documentation and validation.
//!
//! The schema is derived with `schemars` and checked in as `sim/scenario.schema.json`. Only tests compile the
//! generator, so it adds nothing to the build time of the simulator. A test fails when the file is out of date.
//!
//! The schema rejects the same keys as the parser. Checks that need the whole scenario, such as an unknown node or a
//! fault after the fault phase, are left to the parser. The schema targets Taplo, the TOML language server of most
//! editors: it uses draft 7, and no `allOf` around a table's properties, because Taplo offers no completions there.

#[cfg(test)]
pub(super) mod tables;
#[cfg(test)]
mod tests;
#[cfg(test)]
pub(super) mod transforms;
#[cfg(test)]
pub(super) mod values;

/// Returns the JSON schema of scenario files.
pub fn schema() -> serde_json::Value {
    serde_json::from_str(include_str!("../../../../../scenario.schema.json"))
        .expect("a test generates this file")
}
