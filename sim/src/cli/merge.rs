//! The `merge` command, which combines the results of a campaign's shards.

use std::io::Write;
use std::path::PathBuf;

use clap::Args;

use super::Failure;
use super::fuzz::{Ci, verdict_of};
use super::output::{self, Output, Stream};
use super::summary::{self, Statistics};
use crate::fuzz::{Build, Summary, merge, results, summarise};

#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes are those of `fuzz`: 0 for a pass, 1 for a violation, 5 if the campaign is undecided or \
                  vacuous, or if a shard is missing or incomplete.\n\nExample:\n  \
                  cargo sim merge shard-1 shard-2 shard-3 --junit fuzz.xml"
)]
pub(super) struct Arguments {
    /// The directories that `fuzz --shard I/N --out DIR` wrote.
    #[arg(required = true)]
    directories: Vec<PathBuf>,
    #[command(flatten)]
    ci: Ci,
    /// Output format of the summary.
    #[arg(short, long, value_enum, env = "ERAFT_OUTPUT")]
    output: Option<Output>,
}

pub(super) fn execute(arguments: &Arguments, out: &mut impl Write) -> Result<u8, Failure> {
    arguments.ci.prepare()?;
    let (head, runs, lacking) = merge(&arguments.directories)?;
    if let Some(build) = results::common_build(&arguments.directories)?.filter(|it| *it != Build::current()) {
        let warning = format!("eraft-sim: warning: these are the results of {build}, not of this build");
        output::line(&mut Stream(std::io::stderr()), warning)?;
    }
    let summary = Summary { is_interrupted: !lacking.is_empty(), ..summarise(&head, &runs) };
    let options = arguments.directories.iter().find_map(|it| results::options_in(it).transpose());
    let statistics = Statistics::of(&head, &runs).with_options(options.transpose()?);
    arguments.ci.tell(&runs, &summary, &statistics)?;
    match Output::or_default(arguments.output) {
        Output::Json => output::json(out, &statistics.with(&summary))?,
        Output::Table | Output::Plain => {
            for finding in &summary.findings.findings {
                super::run::print(out, &finding.first)?;
                writeln!(out)?;
            }
            // Missing shards are reported in the error below.
            let whole = Summary { is_interrupted: false, ..summary.clone() };
            let mut facts = summary::facts(&whole, &statistics, None, arguments.ci.details);
            facts.extend(statistics.options().map(|options| ("options", options)));
            output::facts(out, &facts)?;
        }
    }
    let code = verdict_of(&summary, &statistics).exit_code();
    if lacking.is_empty() { Ok(code) } else { Err(Failure { code, message: lacking.join("; ") }) }
}
