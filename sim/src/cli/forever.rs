//! `fuzz --forever`, an open-ended campaign that runs until it is interrupted.

use std::io::{IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use eraft_sim_pure::invocation::program;
use eraft_sim_pure::outcome::Verdict;
use indicatif::{ProgressBar, ProgressStyle};

use super::output::{self, Output, Stream};
use super::summary::{self, Statistics};
use super::{Failure, fuzz};
use crate::artifact::shell_word;
use crate::forever::{self, News, Onlooker, Sighting, State};
use crate::fuzz::{Campaign, Finding, Head, claim, results};
use crate::runner::{self, Simulate};

/// The interval between status lines when standard error is not a terminal.
const STATUS_EVERY: Duration = Duration::from_secs(60);
/// The state and the page are written at most this often, unless there is a new finding.
const WRITE_EVERY: Duration = Duration::from_secs(10);

/// Watches the clock and the stop signal, and shows how many runs there were.
struct Watch<'a> {
    campaign: &'a Campaign,
    begun: Instant,
    /// Seconds that the campaign had taken before.
    seconds_before: f64,
    bar: ProgressBar,
    runs: AtomicU64,
}

impl Onlooker for Watch<'_> {
    fn is_over(&self) -> bool {
        self.campaign.is_over(self.begun)
    }

    fn ran(&self) {
        self.runs.fetch_add(1, Ordering::Relaxed);
        self.bar.set_position(self.runs.load(Ordering::Relaxed));
    }

    fn seconds(&self) -> Option<f64> {
        Some(self.passed())
    }
}

impl Watch<'_> {
    fn passed(&self) -> f64 {
        self.seconds_before + self.begun.elapsed().as_secs_f64()
    }
}

/// Everything that a campaign writes, and where.
struct Desk<'a, W> {
    campaign: &'a Campaign,
    head: &'a Head,
    simulate: Simulate,
    output: Output,
    out: &'a mut W,
    written: Instant,
    said: Instant,
    /// The command that resumes the campaign.
    again: String,
}

/// The parts of a command line that a [`Campaign`] does not keep.
#[derive(Default)]
pub(super) struct Selection {
    /// The shell words that name the scenarios and settings.
    pub words: Vec<String>,
    /// The options for the summary.
    pub options: Vec<String>,
}

/// Runs the campaign until it is stopped. With `is_resumed`, continues the campaign in its output directory.
pub(super) fn execute(
    campaign: &Campaign,
    selection: Selection,
    is_resumed: bool,
    ci: &fuzz::Ci,
    simulate: Simulate,
    output: Output,
    out: &mut impl Write,
) -> Result<u8, Failure> {
    let head = Head::of(campaign);
    std::fs::create_dir_all(&campaign.out)
        .map_err(|error| Failure::usage(format!("{}: {error}", campaign.out.display())))?;
    let _lock = claim(&campaign.out).map_err(Failure::usage)?;
    if !is_resumed && let Some(path) = State::existing_path(&campaign.out, &head) {
        let why = "an earlier campaign is stored here; continue it with --resume, or choose another --out";
        return Err(Failure::usage(format!("{}: {why}", path.display())));
    }
    let file = campaign.out.join(results::file_name(campaign.shard));
    let is_ordinary = file.exists() && !results::is_continuous(&file);
    if is_resumed && is_ordinary && State::existing_path(&campaign.out, &head).is_none() {
        let why =
            "these results are not those of a continuous campaign; omit --forever, or choose another --out";
        return Err(Failure::usage(format!("{}: --resume: {why}", file.display())));
    }
    let known = if is_resumed { State::read(&campaign.out, &head, &campaign.sources)? } else { None };
    let mut state = known.unwrap_or_default();
    if is_ordinary {
        fuzz::keep_earlier_results(campaign)?;
    }
    // Write immediately, so that an unwritable directory is reported before hours of runs.
    state.write(&campaign.out, &head)?;
    let watch = Watch {
        campaign,
        begun: Instant::now(),
        seconds_before: state.seconds,
        bar: progress(),
        runs: AtomicU64::new(state.summary().runs),
    };
    let now = Instant::now();
    let again = command(campaign, selection.words);
    let mut desk =
        Desk { campaign, head: &head, simulate, output, out, written: now, said: now, again: again.clone() };
    let ended = desk.work(&watch, &mut state);
    watch.bar.finish_and_clear();
    state.seconds = watch.passed();
    let written = desk.save(&state, false);
    // On a full disk, for example, or after a run that broke the simulator.
    let page = ended.and(written).map_err(|Failure { code, message }| Failure {
        code,
        message: format!("{message}; the campaign stopped; resume it with: {again}"),
    })?;
    let summary = state.summary();
    let statistics = Statistics::default().with_options(Some(selection.options));
    ci.tell(&[], &summary, &statistics)?;
    let mut facts = summary::facts(&summary, &statistics, runner::peak_memory_bytes(), ci.details);
    // A continuous campaign does not count them.
    facts.retain(|(label, _)| *label != "exemptions");
    facts.extend(summary::scope_fact(campaign.scope()));
    match output {
        Output::Json => output::facts(&mut Stream(std::io::stderr().lock()), &facts)?,
        Output::Table | Output::Plain => {
            output::facts(out, &facts)?;
            output::facts(
                out,
                &[
                    ("findings", summary.findings.findings.len().to_string()),
                    ("page", page.display().to_string()),
                    ("resume", again),
                ],
            )?;
        }
    }
    // The counts of verdicts lack the findings of earlier builds.
    let findings = summary.findings.findings.iter().map(|finding| finding.first.verdict);
    Ok(Verdict::worst_exit_code(findings.chain([fuzz::verdict_of(&summary, &statistics)])))
}

impl<W: Write> Desk<'_, W> {
    fn work(&mut self, watch: &Watch<'_>, state: &mut State) -> Result<(), Failure> {
        if state.is_rerun_due {
            let news = forever::again(self.simulate, self.campaign, state, watch)?;
            self.tell(news, watch, state)?;
            state.is_rerun_due = watch.is_over();
        }
        while !watch.is_over() {
            let news = forever::round(self.simulate, self.campaign, state, watch)?;
            self.tell(news, watch, state)?;
        }
        Ok(())
    }

    /// Writes the state and the status page, and returns the path of the page.
    fn save(&self, state: &State, is_running: bool) -> Result<std::path::PathBuf, Failure> {
        state.write(&self.campaign.out, self.head)?;
        Ok(forever::write_page(
            &self.campaign.out,
            &forever::page(self.head, state, &self.again, is_running),
        )?)
    }

    /// Saves and reports new findings, and updates the state file and the status page.
    fn tell(&mut self, news: Vec<News>, watch: &Watch<'_>, state: &mut State) -> Result<(), Failure> {
        let is_due = !news.is_empty() || self.written.elapsed() >= WRITE_EVERY;
        for found in news {
            found.keep(self.simulate, state, &self.campaign.out)?;
            if let Some((finding, sighting)) = state.sighted().nth(found.place) {
                watch.bar.suspend(|| self.report(finding, sighting))?;
            }
        }
        if is_due {
            self.save(state, true)?;
            self.written = Instant::now();
        }
        let status = status(state);
        if watch.bar.is_hidden() && self.said.elapsed() >= STATUS_EVERY {
            self.said = Instant::now();
            super::output::line(
                &mut Stream(std::io::stderr()),
                format!("eraft-sim: {} runs, {status}", state.summary().runs),
            )?;
        }
        watch.bar.set_message(eraft_base::untrusted::escaped(&status).into_owned());
        Ok(())
    }

    fn report(&mut self, finding: &Finding, sighting: &Sighting) -> Result<(), Failure> {
        if self.output == Output::Json {
            output::json(self.out, &finding.first)?;
        } else {
            let picture =
                sighting.picture.as_ref().map(|file| self.campaign.out.join(file).display().to_string());
            let picture = picture.unwrap_or_else(|| "cannot be written".to_owned());
            let mut facts = super::run::facts(&finding.first, false);
            facts.push(("timeline", picture));
            output::facts(self.out, &facts)?;
            writeln!(self.out)?;
        }
        self.out.flush()?;
        Ok(())
    }
}

/// Returns the periodic status line.
fn status(state: &State) -> String {
    let memory = runner::peak_memory_bytes()
        .map_or_else(String::new, |bytes| format!(", {}", bytesize::ByteSize(bytes)));
    format!(
        "{} findings, {}, nothing new for {}{memory}",
        state.findings().findings.len(),
        state.summary().coverage.counts(),
        forever::duration(state.seconds - state.news_seconds)
    )
}

fn progress() -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{spinner} {elapsed} {pos} runs, {msg}");
    ProgressBar::no_length().with_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()))
}

/// Returns the command that resumes the campaign.
fn command(campaign: &Campaign, selection: Vec<String>) -> String {
    let mut words: Vec<String> =
        [program(), "fuzz"].map(str::to_owned).into_iter().chain(selection).collect();
    if campaign.first_seed > 0 {
        words.push(format!("--seeds {}..", campaign.first_seed));
    }
    if campaign.shard.1 > 1 {
        words.push(format!("--shard {}/{}", campaign.shard.0 + 1, campaign.shard.1));
    }
    words.extend(campaign.mutant.iter().map(|mutant| format!("--mutant {mutant}")));
    words.push(format!("--forever --resume --out {}", shell_word(&campaign.out.to_string_lossy())));
    words.join(" ") + &campaign.scope().flags()
}
