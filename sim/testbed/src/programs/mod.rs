//! The engine for unmodified programs, which run as traced processes on the simulated kernel.

mod client;
mod container;
mod contents;
mod crash_points;
mod crash_watch;
mod engine;
mod facts;
mod giving_up;
mod hangs;
mod hints;
mod inbox;
mod installation;
mod launch;
mod lines;
mod lookup;
mod maelstrom;
mod maelstrom_services;
mod missing;
mod models;
mod objects;
mod outages;
mod overlap;
mod periods;
mod processes;
mod properties;
mod restart_limit;
mod restart_loops;
mod run;
mod runner;
pub(crate) mod scripts;
mod setup;
mod stacks;
mod statements;
mod supervisor;
mod survey;
mod templates;
mod users;
mod volumes;

use std::path::Path;
use std::sync::Arc;

pub(crate) use contents::can_copy;
use eraft_testbed_core::failure::Failure;
use installation::Installation;
pub(crate) use lookup::shim;
use models::{CasRegisters, Model};
use objects::Linearizable;
use run::Run;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::compose::{self, Composed};
use crate::description::config::Config;
use crate::description::programs::{Invalid, ModelName, ProgramTest, Protocol};
use crate::description::test_file::{self, Mistake, Outline};
use crate::description::workload::Workload;
use crate::description::workloads::{ListAppend, Lists, NoOperations, Registers, RwRegister, Transactions};
use crate::execution::test::Test;
use crate::hosts::{Client, Main, erased};
use crate::secrets;
use crate::warnings::Warning;

/// Reads the test with a name: the path of a test file, or [those](compose::name) of Compose files. The warnings about these
/// files are added to `warnings`, also if the test is invalid, because they may explain that.
pub(crate) fn load(name: &str, warnings: &mut Vec<Warning>) -> Result<Test, Failure> {
    let files = compose::files(name);
    let composed = if files.is_empty() {
        let text =
            test_file::read(Path::new(name)).map_err(|error| Failure::usage(format!("{name}: {error}")))?;
        let Some(own) = test_file::parse(&text).ok().filter(|test| !test.compose.is_empty()) else {
            return parse(name, &text).map_err(|mistake| Failure::usage(mistake.describe(name, &text)));
        };
        Composed::of_test_file(name, &own, &Outline::new(&text), compose::environment())
    } else {
        Composed::of_files(&files, compose::environment())
    };
    let composed = composed.map_err(|error| Failure::usage(error.to_string()))?;
    warnings.extend_from_slice(&composed.warnings);
    composed.variables.iter().for_each(|(name, value)| secrets::add(name, value));
    let mut test = build(files.first().unwrap_or(&name), &composed.test)
        .map_err(|invalid| Failure::usage(composed.locate(invalid).to_string()))?;
    // Unlike the files' text, the description includes the values of variables.
    let description = serde_json::to_vec(&composed.test).unwrap_or_default();
    test.source_digest = test.source_digest.map(|copies| xxh3_64_with_seed(&description, copies));
    name.clone_into(&mut test.config.name);
    Ok(test)
}

fn parse(path: &str, text: &str) -> Result<Test, Mistake> {
    let mut test = build(path, &test_file::parse(text)?).map_err(|invalid| Mistake::locate(invalid, text))?;
    test.source_digest = test.source_digest.map(|copies| xxh3_64_with_seed(text.as_bytes(), copies));
    Ok(test)
}

/// Makes a test from its description. Its name is the `path` of the file from which workers and artifacts read it.
pub(crate) fn build(path: &str, test: &ProgramTest) -> Result<Test, Invalid> {
    test.check()?;
    let (installation, commands) = Installation::new(Path::new(path), test)?;
    let finish = match test.model.unwrap_or(ModelName::Register) {
        _ if test.protocol == Protocol::Maelstrom => maelstrom::test,
        _ if test.clients.is_none() => without_clients,
        ModelName::Register => with_model::<Registers>,
        ModelName::CasRegister => with_model::<CasRegisters>,
        ModelName::List => with_model::<Lists>,
        ModelName::ListAppend => with_model::<Transactions<ListAppend>>,
        ModelName::RwRegister => with_model::<Transactions<RwRegister>>,
        ModelName::Set => with_model::<Linearizable<objects::Set>>,
        ModelName::Queue => with_model::<Linearizable<objects::Queue>>,
        ModelName::Counter => with_model::<Linearizable<objects::Counter>>,
        ModelName::Bank => with_model::<Linearizable<objects::Bank>>,
    };
    let passed = test.tables().flat_map(|(_, hosts)| &hosts.pass_env).filter_map(std::env::var_os);
    let digest =
        passed.fold(installation.digest(), |digest, it| xxh3_64_with_seed(it.as_encoded_bytes(), digest));
    let mut test = finish(test.config(path, commands)?, installation);
    test.source_digest = Some(digest);
    Ok(test)
}

/// The words of a shell's command line, without regard to its quotes. The value in `name=value` is a further word.
pub(crate) fn words(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split(|it| lookup::is_separator(it) || it == '<');
    words.flat_map(|word| std::iter::once(word).chain(word.split_once('=').map(|(_, value)| value)))
}

fn with_clients<W: Workload>(
    config: Config,
    installation: Installation,
    client: fn(Arc<Run>) -> Main<Client<W>>,
) -> Test {
    let installation = Arc::new(installation);
    Test::new::<W>(config, move |job, observer| engine::run(job, &installation, client, observer))
}

fn with_model<M: Model>(mut config: Config, installation: Installation) -> Test {
    config.read_back = models::read_back::<M>(&installation.test);
    with_clients::<M>(config, installation, |run| erased(move |client| client::run(client, run.clone())))
}

fn without_clients(config: Config, installation: Installation) -> Test {
    with_clients::<NoOperations>(config, installation, |_| erased(|_| async { Ok(()) }))
}

#[cfg(test)]
mod tests;
