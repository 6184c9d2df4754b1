//! The JSON schema of scenario files, which editors use for completion, documentation and validation.
//!
//! The schema is derived from [`File`](super::file::File) with `schemars` and checked in as `sim/scenario.schema.json`. Only tests compile the
//! generator, so it adds nothing to the build time of the simulator. A test fails when the file is out of date.
//!
//! The schema rejects the same keys as the parser. Checks that need the whole scenario, such as an unknown node or a
//! fault after the fault phase, are left to the parser. The schema targets Taplo, the TOML language server of most
//! editors: it uses draft 7, and no `allOf` around a table's properties, because Taplo offers no completions there.

#[cfg(test)]
pub(super) mod catalogues;
#[cfg(test)]
mod tests;
#[cfg(test)]
pub(super) mod transforms;
#[cfg(test)]
pub(super) mod values;

#[cfg(test)]
fn generator() -> schemars::SchemaGenerator {
    schemars::generate::SchemaSettings::draft07().into_generator()
}

/// The tables of settings that have the key `name`.
pub(super) fn tables_with(name: &str) -> Vec<String> {
    let schema = schema();
    let tables = schema["properties"].as_object().into_iter().flatten();
    let has_key = |table: &serde_json::Value| table["properties"].get(name).is_some();
    tables
        .filter(|(key, table)| *key != "random_faults" && has_key(table))
        .map(|(key, _)| key.clone())
        .collect()
}

/// Returns the JSON schema of scenario files.
pub fn schema() -> serde_json::Value {
    serde_json::from_str(include_str!("../../../../../scenario.schema.json"))
        .expect("a test generates this file")
}
