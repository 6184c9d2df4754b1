//! The `new` command, which creates a scenario file from a template.

use std::fs::OpenOptions;
use std::io::{ErrorKind, Write};
use std::path::PathBuf;

use clap::Args;
use eraft_sim_plan::scenario::{schema, with_ending};
use eraft_sim_pure::invocation::program;

use super::Failure;
use crate::artifact::shell_word;

/// The JSON schema for editors, which is written next to each new scenario.
const SCHEMA_FILE: &str = "eraft-scenario.schema.json";

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  cargo sim new leader-cut-off\n  cargo sim run leader-cut-off.toml")]
pub(super) struct Arguments {
    /// The scenario's name, optionally with a directory. The file is written to NAME.toml.
    #[arg(value_name = "NAME")]
    name: PathBuf,
}

/// The new file's text after the line with its name.
const TEXT: &str = r#"
# Every key has a default, so omit those that you do not need. The seed determines all random choices.
[cluster]
nodes = 3                    # a number, a range [3, 5], or { choices = [3, 5] }

[workload]
clients = 3                  # concurrent clients that put, append, get, delete and compare-and-set
operations = 500             # maximum per client

[phases]
safety_ms = 10000            # duration of the fault phase; afterwards the cluster must make progress

# At 2 s, partition the leader from the other nodes for 3 s. `cargo sim list` shows all faults.
[[faults]]
at_ms = 2000
action = "net.partition"
target = "leader"
duration_ms = 3000

# A fault can also be triggered by an event: here a node loses power right after it votes.
[[faults]]
after = "vote"
action = "node.crash"
target = "there"
duration_ms = 1000

# A campaign of 100 seeds fails if an oracle is never exercised, and these runs are too short for a snapshot.
[checks]
skip = ["raft.snapshot"]

# Random faults give each seed a different schedule. They can replace or accompany the faults above.
# [random_faults]
# kinds = ["net.*", "node.*"]
# mean_interval_ms = 2000
"#;

pub(super) fn execute(arguments: &Arguments, out: &mut impl Write) -> Result<u8, Failure> {
    let asked = arguments.name.display();
    if arguments.name.file_name().is_none() || asked.to_string().ends_with('/') {
        return Err(Failure::usage(format!(
            "{asked}: expected a scenario name, not a directory; try {}",
            arguments.name.join("first").display()
        )));
    }
    let is_toml = arguments.name.extension().is_some_and(|extension| extension == "toml");
    let path = if is_toml { arguments.name.clone() } else { with_ending(&arguments.name) };
    let stem = path.file_stem().map(|stem| stem.to_string_lossy().into_owned()).unwrap_or_default();
    let failed = |error: std::io::Error| match error.kind() {
        ErrorKind::AlreadyExists => {
            Failure::usage(format!("{}: the file already exists; choose another name", path.display()))
        }
        _ => Failure::usage(format!("{}: {error}", path.display())),
    };
    if let Some(folder) = path.parent() {
        let named = |error| Failure::usage(format!("{}: {error}", folder.display()));
        std::fs::create_dir_all(folder).map_err(named)?;
    }
    let mut file = OpenOptions::new().write(true).create_new(true).open(&path).map_err(failed)?;
    let name = toml::Value::from(stem);
    let head = format!("#:schema ./{SCHEMA_FILE}\nname = {name}\nabout = \"What this scenario tests\"");
    write!(file, "{head}\n{TEXT}").map_err(failed)?;
    let schema_path = path.with_file_name(SCHEMA_FILE);
    std::fs::write(&schema_path, format!("{:#}\n", schema()))
        .map_err(|error| Failure::usage(format!("{}: {error}", schema_path.display())))?;
    let path = path.display().to_string();
    let word = shell_word(&path);
    super::output::line(out, format!("created {path}"))?;
    super::output::line(out, format!("run it once:    {} run {word}", program()))?;
    super::output::line(out, format!("run many seeds: {} fuzz {word} --seeds 0..100", program()))?;
    writeln!(
        out,
        "{SCHEMA_FILE} in the same directory enables completion and validation in editors with Taplo (Even Better TOML)"
    )?;
    Ok(0)
}

#[cfg(test)]
mod tests {
    use eraft_sim_plan::scenario::Scenario;

    use super::*;

    #[test]
    fn the_new_file_is_a_scenario_and_nothing_is_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let arguments = Arguments { name: directory.path().join("cut \"off\"") };
        let mut said = Vec::new();
        assert_eq!(execute(&arguments, &mut said).unwrap(), 0);
        let path = directory.path().join("cut \"off\".toml");
        let text = std::fs::read_to_string(&path).unwrap();
        let scenario = Scenario::parse("new.toml", &text).unwrap();
        assert_eq!((scenario.name.as_str(), scenario.faults.len()), ("cut \"off\"", 2));
        let named = text.lines().next().unwrap().strip_prefix("#:schema ./").unwrap();
        let schema = std::fs::read(directory.path().join(named)).unwrap();
        assert!(
            serde_json::from_slice::<serde_json::Value>(&schema).unwrap()["properties"]["faults"].is_object()
        );
        let refused = execute(&arguments, &mut said).unwrap_err();
        assert!(
            refused.code == 2 && refused.message.ends_with("the file already exists; choose another name"),
            "{refused:?}"
        );
        let with_random = text.replace("# [random_faults]\n# kinds", "[random_faults]\nkinds");
        let with_random = with_random.replace("# mean_interval_ms", "mean_interval_ms");
        assert!(Scenario::parse("new.toml", &with_random).unwrap().random_faults.is_some());
    }

    #[test]
    fn a_folder_is_made_and_is_no_name() {
        let directory = tempfile::tempdir().unwrap();
        let new = |name: &str| execute(&Arguments { name: directory.path().join(name) }, &mut Vec::new());
        assert_eq!(new("mine/first.toml").unwrap(), 0);
        assert!(directory.path().join("mine/first.toml").exists());
        for name in ["mine/", "mine/.."] {
            let refused = new(name).unwrap_err().message;
            assert!(refused.contains("expected a scenario name, not a directory"), "{refused}");
        }
    }
}
