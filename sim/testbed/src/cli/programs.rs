//! The command line of `eraft-testbed`. The name of a test is the path of its test file, or those of its Compose files.

use std::io::{ErrorKind, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, CommandFactory, FromArgMatches, Parser};
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::output;
use eraft_testbed_core::output::Stream;

use super::{Command, artifacts, crash, inspect};
use crate::campaign::paths;
use crate::compose;
use crate::execution::request::Attachment;
use crate::execution::test::{Test, WORKER_VARIABLE};
use crate::images;
use crate::programs;
use crate::recording::artifact::Artifact;
use crate::warnings::{Level, Levels, Warning};

const FILE_HELP: &str = "The test file (TOML) or Compose file (YAML) that describes the test";

#[derive(Debug, Args)]
#[group(skip)]
struct Files {
    /// A Compose file, in place of FILE. Repeat the option to merge several files, as Compose does.
    #[arg(
        short = 'f',
        long = "file",
        value_name = "COMPOSE_FILE",
        conflicts_with = "test",
        display_order = 0
    )]
    files: Vec<String>,
}

impl Files {
    /// The name of the test, given the positional argument.
    fn name(&self, file: Option<String>) -> String {
        file.unwrap_or_else(|| compose::name(&self.files))
    }
}

/// Reads a test in the command's own process, which alone reports the warnings about its files.
fn load(name: &str, has_details: bool) -> Result<Test, Failure> {
    let mut warnings = Vec::new();
    let test = programs::load(name, &mut warnings);
    warnings.extend(images::take_warnings());
    let levels = test.as_ref().map(|it| it.config.warnings.clone()).unwrap_or_default();
    if let Some(Warning { id, text }) = warnings.iter().find(|it| levels.of(it.id) >= Level::Undecided) {
        return Err(Failure::usage(format!("{text}; the test denies this warning{}", id.tag())));
    }
    print_warnings(&warnings, &levels, has_details);
    test
}

fn print_warnings(warnings: &[Warning], levels: &Levels, has_details: bool) {
    for line in warnings.iter().filter_map(|warning| levels.line(warning, has_details)) {
        let _ = writeln!(std::io::stderr(), "{line}");
    }
}

fn check_outputs<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Result<(), Failure> {
    let result = paths.into_iter().try_for_each(|path| images::check_output(path));
    result.map_err(|error| Failure::usage(error.to_string()))
}

#[derive(Debug, Args)]
struct ImageOptions {
    /// A directory of image archives and OCI layouts, or one of them, in which images are looked up. It can be repeated.
    #[arg(long, global = true, value_name = "DIRECTORY", help_heading = "Images")]
    images: Vec<PathBuf>,
    /// Run an artifact on the images that have its names today, and not on the recorded ones, to confirm a fix.
    #[arg(long, global = true, help_heading = "Images")]
    current_images: bool,
}

/// Run one seed with the programs' output, and write its artifact even if it passes.
#[derive(Debug, Parser)]
#[command(name = "run")]
struct Run {
    #[arg(value_name = "FILE", help = FILE_HELP, required_unless_present = "files")]
    test: Option<String>,
    #[command(flatten)]
    files: Files,
    /// The seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Print every system call.
    #[arg(long)]
    strace: bool,
    /// Let a system call that is not simulated return the usual error, and list all such calls at the end.
    #[arg(long)]
    continue_on_unknown: bool,
    /// Print the notes too, which are otherwise shown only if the run fails.
    #[arg(long)]
    details: bool,
    /// The directory for the artifact. The default is target/testbed.
    #[arg(long, value_name = "DIRECTORY")]
    out: Option<PathBuf>,
}

impl Run {
    fn execute(self) -> Result<ExitCode, Failure> {
        let (test, out) = (load(&self.files.name(self.test), self.details)?, &mut Stream(std::io::stdout()));
        check_outputs(&self.out)?;
        let mut case = test.case(self.seed);
        case.plan.continues_on_unknown = self.continue_on_unknown;
        test.show_output();
        let outcome = test.execute(&case, &Attachment::Replay { strace: self.strace, pcap: None })?;
        artifacts::print_run_with(out, &case.plan, &outcome, self.details || outcome.violation.is_some())?;
        let artifact = Artifact::new(&test.config.name, self.seed, &case, &outcome);
        let directory = self.out.unwrap_or_else(paths::artifacts);
        paths::create_out(&directory)?;
        let path = directory.join(artifact.file_name());
        artifact.write(&path)?;
        output::line(out, format!("  {}", paths::command("explain", &path)))?;
        Ok(outcome.exit_code().into())
    }
}

/// Write a commented test file to start from.
#[derive(Debug, Parser)]
#[command(name = "init")]
struct Init {
    /// The file to create.
    #[arg(default_value = "test.toml")]
    file: PathBuf,
}

impl Init {
    fn execute(self) -> Result<ExitCode, Failure> {
        let written = std::fs::File::create_new(&self.file)
            .and_then(|mut it| it.write_all(include_bytes!("init.toml")));
        written.map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => {
                Failure::usage(format!("{} exists already; name another file", self.file.display()))
            }
            _ => Failure::usage(format!("cannot write {}: {error}", self.file.display())),
        })?;
        let next = paths::command("fuzz", &self.file);
        output::line(&mut Stream(std::io::stdout()), format!("wrote {}; try `{next}`", self.file.display()))?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Print a shell completion script.
#[derive(Debug, Parser)]
#[command(name = "completion")]
#[command(after_help = "Examples:
  eraft-testbed completion bash > ~/.local/share/bash-completion/completions/eraft-testbed
  eraft-testbed completion zsh > ~/.zfunc/_eraft-testbed")]
struct Completion {
    /// The shell to generate the script for.
    shell: clap_complete::Shell,
}

impl Completion {
    fn execute(self) -> Result<ExitCode, Failure> {
        // The generator panics if it cannot write.
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut parser(), "eraft-testbed", &mut script);
        Stream(std::io::stdout())
            .write_all(eraft_checker::internal::text::completion_script(&script).as_bytes())?;
        Ok(ExitCode::SUCCESS)
    }
}

/// The main function of the command `eraft-testbed`.
pub fn main() -> ExitCode {
    run().unwrap_or_else(super::print_error)
}

pub(super) fn parser() -> clap::Command {
    let all = Command::command();
    // `keep` saves a regression for `cargo test`, which does not run these tests.
    let commands = all.get_subcommands().filter(|command| command.get_name() != "keep").cloned();
    let file = |it: clap::Arg| it.required_unless_present("files").value_name("FILE").help(FILE_HELP);
    ImageOptions::augment_args(clap::Command::new("eraft-testbed"))
        .bin_name(paths::invocation())
        .version(env!("CARGO_PKG_VERSION"))
        .about("Tests unmodified programs on a simulated Linux kernel, with seeded faults and exact replay")
        .after_help(all.get_after_help().cloned().unwrap_or_default())
        .subcommands([Init::command(), crash::Arguments::command(), Run::command()])
        .subcommands(commands)
        .subcommand(Completion::command())
        .subcommand_required(true)
        .arg_required_else_help(true)
        .mut_subcommand("fuzz", |fuzz| Files::augment_args(fuzz.mut_arg("test", file)))
        .mut_subcommand("replay", |replay| replay.mut_arg("gdb", |it| it.hide(true)))
}

fn parsed<T: FromArgMatches>(matches: &clap::ArgMatches) -> T {
    T::from_arg_matches(matches).unwrap_or_else(|error| error.exit())
}

/// Explains what takes the place of an option of `docker compose`.
fn replaced_option(error: &clap::Error) -> Option<Failure> {
    let option = error.get(clap::error::ContextKind::InvalidArg)?.to_string();
    let fix = match option.as_str() {
        "--profile" => "set the variable COMPOSE_PROFILES",
        "-p" | "--project-name" => "set the variable COMPOSE_PROJECT_NAME",
        "--env-file" => "export its variables, or put them into .env beside the first Compose file",
        _ => return None,
    };
    let is_crash_test = std::env::args_os().nth(1).is_some_and(|it| it == "crash");
    (!is_crash_test)
        .then(|| Failure::usage(format!("there is no option {option}; for a Compose file, {fix}")))
}

fn run() -> Result<ExitCode, Failure> {
    if let Ok(name) = std::env::var(WORKER_VARIABLE) {
        return super::serve(&programs::load(&name, &mut Vec::new())?);
    }
    let matches = parser()
        .try_get_matches()
        .map_err(|error| replaced_option(&error).unwrap_or_else(|| error.exit()))?;
    let options = parsed::<ImageOptions>(&matches);
    images::configure(options.images);
    match matches.subcommand() {
        Some(("init", matches)) => return parsed::<Init>(matches).execute(),
        Some(("run", matches)) => return parsed::<Run>(matches).execute(),
        Some(("completion", matches)) => return parsed::<Completion>(matches).execute(),
        Some(("crash", matches)) => {
            let code = parsed::<crash::Arguments>(matches).execute(&mut Stream(std::io::stdout()));
            // These are left only if an error has come before the summary, and they may explain that error.
            print_warnings(&images::take_warnings(), &Levels::default(), false);
            return code.map(ExitCode::from);
        }
        _ => {}
    }
    let mut command = parsed::<Command>(&matches);
    if let (Command::Fuzz(arguments), Some((_, matches))) = (&mut command, matches.subcommand()) {
        arguments.test = Some(parsed::<Files>(matches).name(arguments.test.take()));
    }
    let test = match &command {
        Command::Fuzz(arguments) => {
            let test = arguments.test.as_deref().map(|name| load(name, arguments.details)).transpose()?;
            let directory = arguments.directory();
            check_outputs(arguments.corpus.iter().chain(&arguments.junit).chain([&directory]))?;
            test
        }
        Command::Replay(artifacts::Replay { artifact, .. })
        | Command::Shrink(artifacts::Shrink { artifact, .. })
        | Command::Inspect(inspect::Arguments { artifact, .. })
        | Command::Explain(artifacts::Explain { artifact, .. }) => {
            let Artifact { test, environment, .. } = Artifact::read(artifact)?;
            images::pin(
                environment.filter(|_| !options.current_images).map(|it| it.images).unwrap_or_default(),
            );
            let hint = |failure: Failure| {
                if std::path::Path::new(compose::files(&test).first().unwrap_or(&test.as_str())).is_file() {
                    return failure;
                }
                let origin =
                    format!("{} names this file; run the command where `fuzz` ran", artifact.display());
                Failure::usage(format!("{} ({origin})", failure.message))
            };
            Some(load(&test, true).map_err(hint)?)
        }
        Command::Merge(_) | Command::Keep(_) => None,
    };
    super::execute(command, test.as_slice())
}
