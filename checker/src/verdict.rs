//! Reads and checks histories, and withholds a verdict that the input does not support.
//!
//! Invariant: a history passes only if it observes something, and no verdict rests on a guess about the order of the events.
//! Where the input has two plausible readings, both are checked, and the history is undecided if they disagree.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::Instant;

use eraft_checker::internal::merge::{self, Merge, MergeError, Merged};
use eraft_checker::internal::{self, NO_OPERATIONS, Survey, Times};
use eraft_checker::{Format, Malformed, Recording, Report, Verdict, transactions};

use crate::args::Args;
use crate::input::Input;
use crate::output::{Checked, Outcome, Refused};
use crate::times::Ordered;

/// The name of the history that consists of `inputs`.
fn name_of(inputs: &[&Input]) -> String {
    match inputs {
        [first, others @ ..] if others.len() > 2 => format!("{} + {} more files", first.name, others.len()),
        _ => inputs.iter().map(|input| &input.name[..]).collect::<Vec<_>>().join(" + "),
    }
}

/// Completes the result of a check. `unchecked` is [`Survey::unchecked`].
fn conclude(name: &str, mut outcome: Outcome, unchecked: Option<&str>, args: &Args) -> Checked {
    let mut allowed_by = None;
    let allow_empty = args.allow_empty.then_some("--allow-empty");
    match (&mut outcome, unchecked) {
        (Outcome::Linearizability(Report { verdict: Verdict::Linearizable, .. }), Some(reason)) => {
            outcome.withhold(reason.to_owned());
            allowed_by = allow_empty;
        }
        (
            Outcome::Linearizability(Report {
                verdict: Verdict::Undecided, reason: Some(reason), limit, ..
            }),
            _,
        ) => {
            reason.push_str(&args.remedy(*limit));
        }
        (Outcome::Isolation(report), _) if report.is_unproved() => {
            report.reason.push_str(&args.remedy(report.limit));
            allowed_by = (args.allow_unproved && !args.require_proof).then_some("--allow-unproved");
        }
        (Outcome::Isolation(report), _) if report.verdict == transactions::Verdict::Undecided => {
            allowed_by = allow_empty;
        }
        _ => {}
    }
    Checked::new(name, outcome, allowed_by)
}

fn check_recording(recording: &Recording, name: &str, args: &Args) -> Result<Outcome, String> {
    match recording {
        Recording::Operations(history, _) => Ok(Outcome::Linearizability(history.check(&args.options()))),
        Recording::Transactions(history) => {
            Ok(Outcome::Isolation(history.check(&args.consistency, &args.options())))
        }
        _ => Err(format!("{name}: this command cannot check this kind of history")),
    }
}

/// The result for a file that was checked in the order of its lines.
pub struct ByLine {
    pub checked: Checked,
    pub times: Times,
    /// Absent with `--follow`, and for an empty file.
    pub recording: Option<Recording>,
}

/// Checks one file in the order of its lines, provided that its times agree.
pub fn by_line(input: &Input, args: &Args) -> Result<ByLine, String> {
    let start = Instant::now();
    let name = &input.name;
    let read = match args.follow {
        true => follow(input, args)?.map(|(report, survey)| (Outcome::Linearizability(report), survey, None)),
        false => match read(input, args)? {
            Ok((recording, survey)) => {
                Ok((check_or_verify(&recording, name, args)?, survey, Some(recording)))
            }
            Err(malformed) => Err(malformed),
        },
    };
    let (outcome, survey, recording) = match read {
        Ok(read) => read,
        Err(malformed) if malformed.is_empty_input() => {
            let survey = Survey { unchecked: Some(NO_OPERATIONS.to_owned()), ..Survey::default() };
            (Outcome::Linearizability(internal::empty_report()), survey, None)
        }
        Err(malformed) => return Err(format!("{name}:{malformed}")),
    };
    let has_reached_limit = outcome.verdict() == Verdict::Undecided;
    let mut checked = conclude(name, outcome, survey.unchecked.as_deref(), args);
    let uses_order =
        recording.as_ref().is_none_or(|recording| merge::uses_order(recording, &args.consistency));
    if !args.order_by_line
        && uses_order
        && (!has_reached_limit || checked.allowed_by.is_some())
        && let Some(objection) = survey.times.objection(checked.verdict())
    {
        let by_time =
            check_merged(&[input], Merge::tolerant(args.source()), args).map(|(checked, _)| checked);
        let by_time = match by_time {
            Ok(by_time) if by_time.verdict() == checked.verdict() => None,
            Ok(by_time) => Some(by_time.summary()),
            Err(refused) => Some(format!("no verdict ({})", refused.message)),
        };
        if let Some(by_time) = by_time {
            checked.withhold(format!(
                "the verdict depends on the order of the events: {objection}, for example; the order of the lines gives {}, and \
                 the order of the times gives {by_time}; if the times come from one clock, pass --order-by-time; if one \
                 recorder wrote the lines as the events happened, pass --order-by-line",
                checked.summary()
            ));
        }
    }
    checked.finish(start.elapsed(), recording.as_ref());
    Ok(ByLine { checked, times: survey.times, recording })
}

/// The outer error is about the file, and the inner one about its contents.
type Read<T> = Result<Result<(T, Survey), Malformed>, String>;

fn read(input: &Input, args: &Args) -> Read<Recording> {
    let source = args.source();
    let mut reader = input.open()?;
    let recording = match args.consistency.is_empty() {
        true => source.recognise_any(&mut reader),
        false => source.read_transactions(&mut reader).map(|history| Recording::Transactions(history.into())),
    };
    let mut recording = match recording {
        Ok(recording) => recording,
        Err(malformed) => return Ok(Err(malformed)),
    };
    let mut survey = merge::survey(&mut recording);
    if !args.order_by_line
        && survey.times.could_hide_steps()
        && let Ok(mut reader) = input.open()
        && let Some(times) = merge::fractional_times(&source, &mut reader)
    {
        survey.times = times;
    }
    Ok(Ok((recording, survey)))
}

fn follow(input: &Input, args: &Args) -> Read<Report> {
    let name = &input.name;
    if !matches!(args.format, Format::Auto | Format::Jsonl) {
        return Err(format!("{name}: --follow supports only the JSON Lines format"));
    }
    let mut reader = input.open()?;
    if reader.fill_buf().is_ok_and(|start| start.starts_with(&[0x1f, 0x8b])) {
        return Err(format!("{name}: --follow cannot read gzip; decompress the file, or omit --follow"));
    }
    let mut followed = internal::follow(&args.source(), &mut reader, args.online_options());
    // The lines after a violation may belong before it.
    if let Ok((Report { verdict: Verdict::Violation, .. }, survey)) = &mut followed
        && !args.order_by_line
        && survey.times.span().is_some()
    {
        input.read_on(reader);
        if let Some(times) = input.open().ok().and_then(|mut reader| merge::times_of_lines(&mut reader)) {
            survey.times = times;
        }
    }
    Ok(followed)
}

/// With `--verify`, a witness replaces the search. An invalid witness proves no violation, so it is an error.
fn check_or_verify(recording: &Recording, name: &str, args: &Args) -> Result<Outcome, String> {
    let Some(witness) = &args.verify else { return check_recording(recording, name, args) };
    let Recording::Operations(history, _) = recording else {
        return Err(format!("{name}: a history of transactions has no witness; omit --verify"));
    };
    let shown = witness.display();
    let reader = File::open(witness).map_err(|error| format!("{shown}: cannot open the file: {error}"))?;
    history.verify_witness(BufReader::new(reader)).map_err(|flaw| format!("{shown}: {flaw}"))?;
    Ok(Outcome::Linearizability(internal::empty_report()))
}

/// Checks `inputs` as one history, in the order of its times.
pub fn by_time(inputs: &[&Input], args: &Args) -> Result<(Checked, Merged), Refused> {
    let start = Instant::now();
    let clock_error = args.clock_error.unwrap_or_default();
    let (mut checked, merged) = check_merged(inputs, Merge::new(args.source(), clock_error), args)?;
    if checked.verdict() == Verdict::Linearizable && !clock_error.is_zero() && merged.length() <= clock_error
    {
        let (exact, _) = check_merged(inputs, Merge::tolerant(args.source()), args)?;
        if exact.verdict() != Verdict::Linearizable {
            checked.withhold(format!(
                "the whole history lasts {:?}, which is within --clock-error, so its times order nothing; without the \
                 allowance, they give {}; convert the times if they are not in nanoseconds, and otherwise run the test for \
                 longer or lower --clock-error",
                merged.length(),
                exact.summary()
            ));
        }
    }
    checked.finish(start.elapsed(), Some(merged.recording()));
    Ok((checked, merged))
}

fn check_merged(inputs: &[&Input], mut merge: Merge, args: &Args) -> Result<(Checked, Merged), Refused> {
    let mut seen = BTreeSet::new();
    for input in inputs {
        add(&mut merge, input, &mut seen)?.map_err(refusal)?;
    }
    finish_merge(inputs, merge, args)
}

fn refusal(error: MergeError) -> Refused {
    Refused { message: error.to_string(), file: error.file }
}

/// The inner error is about the contents of the file.
fn add(
    merge: &mut Merge,
    input: &Input,
    seen: &mut BTreeSet<PathBuf>,
) -> Result<Result<(), MergeError>, Refused> {
    let name = &input.name;
    let refused = |message| Refused { file: name.clone(), message };
    // A second copy of each write could explain a stale read.
    if !seen.insert(Path::new(name).canonicalize().unwrap_or_else(|_| name.into())) {
        return Err(refused(format!("{name}: the file is given twice; name each log once")));
    }
    Ok(merge.add(name, &mut input.open().map_err(refused)?))
}

fn finish_merge(inputs: &[&Input], merge: Merge, args: &Args) -> Result<(Checked, Merged), Refused> {
    let name = name_of(inputs);
    let gap = merge.gap().filter(|_| !args.same_clock);
    let clock_error = merge.clock_error();
    let empty_file = merge.empty_file().filter(|_| !args.allow_empty).map(str::to_owned);
    let mut merged = merge.finish(!args.consistency.is_empty()).map_err(refusal)?;
    let unchecked = merged.unchecked();
    let outcome = match merged.check(&args.options()) {
        Some(report) => Outcome::Linearizability(report),
        None => check_recording(merged.recording(), &name, args)
            .map_err(|message| Refused { file: name.clone(), message })?,
    };
    let mut checked = conclude(&name, outcome, unchecked.as_deref(), args);
    if let Some(file) = empty_file.filter(|_| checked.verdict() == Verdict::Linearizable) {
        checked.withhold(format!(
            "{file} is empty, so the operations of one worker may be missing; if it had none, pass --allow-empty"
        ));
    }
    if let Some(gap) = gap.filter(|_| merge::uses_order(merged.recording(), &args.consistency)) {
        checked.withhold(format!(
            "the times seem to have different units or origins, because {gap}; convert them to nanoseconds on one clock; if \
             they already are, pass --same-clock"
        ));
    }
    let files = inputs.iter().map(|input| input.name.clone()).collect();
    checked.ordered = Some(Ordered::new(&merged, files, clock_error, checked.report.processes()));
    Ok((checked, merged))
}

/// Withholds the verdicts of files that look like the logs of one run, if they have another verdict as one history.
pub fn compare_files(files: &mut [(&Input, Checked, Times)], args: &Args) {
    let mut remaining: Vec<usize> = (0..files.len()).collect();
    while !remaining.is_empty() {
        let mut group = vec![remaining.remove(0)];
        let mut merge = Merge::tolerant(args.source());
        let mut seen = BTreeSet::new();
        let mut is_started = None;
        let mut too_large = None;
        // A file with another model or format cannot be added, and belongs to another history.
        let mut belongs = |input: &Input| match add(&mut merge, input, &mut seen) {
            Ok(Err(error)) if error.malformed.is_too_large() => {
                too_large = Some(error.file);
                true
            }
            result => matches!(result, Ok(Ok(()))),
        };
        let mut next = 0;
        while let Some(&member) = group.get(next) {
            next += 1;
            let joins = |other: &mut usize| {
                files[member].2.could_share_run_with(&files[*other].2)
                    && *is_started.get_or_insert_with(|| belongs(files[member].0))
                    && belongs(files[*other].0)
            };
            group.extend(remaining.extract_if(.., joins));
        }
        if group.len() == 1 {
            continue;
        }
        if let Some(file) = too_large {
            for member in group {
                files[member].1.withhold(format!(
                    "the files overlap in time, like the logs of one run, but {file} is too large to be merged with the \
                     others; record them as one file; if they come from separate systems, pass --order-by-line"
                ));
            }
            continue;
        }
        let inputs: Vec<&Input> = group.iter().map(|member| files[*member].0).collect();
        let Ok((together, _)) = finish_merge(&inputs, merge, args) else { continue };
        let has = |verdict: &Verdict| group.iter().any(|member| files[*member].1.verdict() == *verdict);
        let worst = [Verdict::Violation, Verdict::Undecided].into_iter().find(has);
        if together.verdict() == worst.unwrap_or(Verdict::Linearizable) {
            continue;
        }
        for member in group {
            let checked = &mut files[member].1;
            checked.withhold(format!(
                "the files {} overlap in time, like the logs of one run; this file alone gives {}, but together they give \
                 {}; to check them as one history, pass --order-by-time; if they come from separate systems, pass \
                 --order-by-line",
                together.file,
                checked.summary(),
                together.summary()
            ));
        }
    }
}
