//! `eraft-check`: checks recorded histories for linearizability, or for the isolation of their transactions.
//!
//! Invariant: standard output contains only verdicts, one for each readable history. Everything else goes to standard
//! error, so that an unreadable history or an internal error is never mistaken for a verdict. The CI formats (`junit`,
//! `github`) also report unreadable files, and label them as such.

mod args;
mod output;
mod times;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use eraft_checker::internal::merge::{Merge, MergeError, Merged};
use eraft_checker::internal::text::escaped;
use eraft_checker::{AnyHistory, Format, Recording, Report, Verdict, transactions};
use same_file::Handle;

use crate::args::{Args, Command, Generate};
use crate::output::{Checked, Counts, Outcome, Refused, print};
use crate::times::{Backwards, Ordered, excessive_allowance};

/// Exit codes, shared with the project's other commands.
mod exit {
    pub const LINEARIZABLE: u8 = 0;
    pub const VIOLATION: u8 = 1;
    pub const MALFORMED: u8 = 2;
    pub const UNDECIDED: u8 = 5;
    pub const INTERNAL: u8 = 70;
}

fn main() -> ExitCode {
    let mut args = Args::of_process();
    args.histories = args.histories.into_iter().map(history_in).collect();
    let code = panic::catch_unwind(AssertUnwindSafe(|| run(&args))).unwrap_or_else(|_| {
        eprintln!("eraft-check: internal error (see above); the history was not checked");
        exit::INTERNAL
    });
    ExitCode::from(code)
}

/// Checks every file and returns the exit code. A violation takes precedence, because it is certain regardless of other
/// failures. Unreadable files come next, then undecided histories.
fn run(args: &Args) -> u8 {
    match &args.command {
        Some(Command::Generate(generate)) => return write_random(generate),
        Some(Command::Completion { shell }) => {
            let mut script = Vec::new();
            clap_complete::generate(
                *shell,
                &mut Args::command_with_environment(),
                "eraft-check",
                &mut script,
            );
            return write_out("the script", |out| {
                out.write_all(eraft_checker::internal::text::completion_script(&script).as_bytes())
            });
        }
        None => {}
    }
    let single = [&args.html, &args.minimize, &args.witness, &args.verify];
    if args.histories.len() > 1 && !args.order_by_time && single.iter().any(|file| file.is_some()) {
        eprintln!("eraft-check: --html, --minimize, --witness and --verify accept only one history");
        return exit::MALFORMED;
    }
    if let Some(message) = overwritten(args) {
        note(&message);
        return exit::MALFORMED;
    }
    if let Some(witness) = &args.verify {
        return verify(&args.histories[0], witness, args);
    }
    let (mut checked, mut refused) = (Vec::new(), Vec::new());
    let mut codes = Vec::new();
    let files_per_history = if args.order_by_time { args.histories.len() } else { 1 };
    for files in args.histories.chunks(files_per_history) {
        let name = name_of(files);
        match check_history(files, &name, args) {
            Ok((result, extras)) => {
                codes.push(code_of(result.verdict));
                // Print the verdict even if the extra output files cannot be written.
                if let Err(message) = extras {
                    note(&message);
                    codes.push(exit::MALFORMED);
                }
                checked.push(result);
            }
            Err(refusal) => {
                note(&refusal.message);
                codes.push(exit::MALFORMED);
                refused.push(refusal);
            }
        }
    }
    match print(&checked, &refused, args.output()) {
        Ok(()) => {}
        // The pipe was closed early. The exit code still reports the verdict.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
        Err(error) => {
            eprintln!("eraft-check: cannot write the verdicts: {error}");
            return exit::INTERNAL;
        }
    }
    let worst = [exit::VIOLATION, exit::MALFORMED, exit::UNDECIDED];
    worst.into_iter().find(|code| codes.contains(code)).unwrap_or(exit::LINEARIZABLE)
}

/// The file names that are tried in a directory, in order of preference.
const FILE_NAMES: [&str; 6] =
    ["history.edn", "history.edn.gz", "history.jsonl", "history.jsonl.gz", "history.json", "history.json.gz"];

/// Resolves a directory to the history file in it, or in its `latest` subdirectory, where Jepsen links a test's last run.
fn history_in(file: String) -> String {
    let folders = [Path::new(&file).to_owned(), Path::new(&file).join("latest")];
    let mut paths = folders.iter().flat_map(|folder| FILE_NAMES.map(|name| folder.join(name)));
    let found = if folders[0].is_dir() { paths.find(|path| path.is_file()) } else { None };
    found.and_then(|path| path.into_os_string().into_string().ok()).unwrap_or(file)
}

/// The name of the history that consists of `files`.
fn name_of(files: &[String]) -> String {
    match files {
        [first, others @ ..] if others.len() > 2 => format!("{first} + {} more files", others.len()),
        _ => files.join(" + "),
    }
}

/// Checks the history that consists of `files`. Also returns the result of writing the extra output files.
fn check_history(
    files: &[String],
    name: &str,
    args: &Args,
) -> Result<(Checked, Result<(), String>), Refused> {
    let start = Instant::now();
    let refused = |message| Refused { file: name.to_owned(), message };
    let finish = |outcome: Outcome, recording: Option<&Recording>| {
        not_empty(name, args, recording, &outcome).map_err(refused)?;
        let guess = match recording {
            Some(Recording::Operations(_, guess)) => guess.clone(),
            _ => None,
        };
        let verdict = outcome.verdict(args.require_proof);
        Ok(Checked::new(name, outcome, verdict, start.elapsed().as_secs_f64(), guess))
    };
    if args.order_by_time {
        let mut merged = merge_files(files, args)?;
        let outcome = match merged.check(&args.options()) {
            Some(report) => with_remedy(report, args),
            None => check_recording(merged.recording(), name, args).map_err(refused)?,
        };
        let clock_error = args.clock_error.unwrap_or_default();
        let ordered = Ordered::new(&merged, files, clock_error, outcome.processes());
        let mut checked = finish(outcome, Some(merged.recording()))?;
        checked.ordered = Some(ordered);
        if let Some(warning) = merged.length().and_then(|length| excessive_allowance(length, clock_error)) {
            note(&format!("{name}: warning: {warning}"));
            checked.warnings.push(warning);
        }
        let extras = write_any_extras(merged.recording(), Some(&merged), &checked, args);
        return Ok((checked, extras));
    }
    let mut backwards = Backwards::default();
    if args.follow {
        let report = follow_file(name, args, &mut backwards).map_err(refused)?;
        let mut checked = finish(Outcome::Linearizability(report), None)?;
        checked.warnings.extend(backwards.warning(Some(checked.verdict), true));
        return Ok((checked, Ok(())));
    }
    let mut recording = read_recording(name, args).map_err(refused)?;
    recording.each_time(&mut |line, time_ns| {
        backwards.add(line, time_ns);
    });
    let outcome = check_recording(&recording, name, args).map_err(refused)?;
    let mut checked = finish(outcome, Some(&recording))?;
    let depends_on_real_time = match (&recording, &checked.report) {
        (Recording::Transactions(history), Outcome::Isolation(report)) => {
            history.depends_on_real_time(&report.consistency)
        }
        _ => true,
    };
    if let Some(warning) = backwards.warning(Some(checked.verdict), depends_on_real_time) {
        note(&format!("{name}: warning: {warning}"));
        checked.warnings.push(warning);
    }
    let extras = write_any_extras(&recording, None, &checked, args);
    Ok((checked, extras))
}

fn merge_files(files: &[String], args: &Args) -> Result<Merged, Refused> {
    let refused = |error: MergeError| Refused { message: error.to_string(), file: error.file };
    let mut merge = Merge::new(args.source(), args.clock_error.unwrap_or_default());
    let mut seen = BTreeSet::new();
    for file in files {
        // A second copy of each write could explain a stale read.
        if !seen.insert(Path::new(file).canonicalize().unwrap_or_else(|_| file.into())) {
            let message = format!("{file}: the file is given twice; name each log once");
            return Err(Refused { file: file.clone(), message });
        }
        let mut input = open(file).map_err(|message| Refused { file: file.clone(), message })?;
        merge.add(file, &mut input).map_err(refused)?;
    }
    merge.finish(!args.consistency.is_empty()).map_err(refused)
}

fn read_recording(file: &str, args: &Args) -> Result<Recording, String> {
    let (source, mut input) = (args.source(), open(file)?);
    let recording = match args.consistency.is_empty() {
        true => source.recognise_any(&mut input),
        false => source.read_transactions(&mut input).map(|history| Recording::Transactions(history.into())),
    };
    recording.map_err(|malformed| format!("{file}:{malformed}"))
}

fn check_recording(recording: &Recording, file: &str, args: &Args) -> Result<Outcome, String> {
    match recording {
        Recording::Operations(history, _) => Ok(with_remedy(history.check(&args.options()), args)),
        Recording::Transactions(history) => {
            let mut report = history.check(&args.consistency, &args.options());
            if report.is_unproved() {
                report.reason.push_str(&args.remedy(&report.reason));
            }
            Ok(Outcome::Isolation(report))
        }
        _ => Err(format!("{file}: this command cannot check this kind of history")),
    }
}

/// Adds to an undecided report which limit to raise.
fn with_remedy(mut report: Report, args: &Args) -> Outcome {
    if let (Verdict::Undecided, Some(reason)) = (report.verdict, &mut report.reason) {
        reason.push_str(&args.remedy(reason));
    }
    Outcome::Linearizability(report)
}

/// Rejects a history in which no operation completed successfully. Such a history is trivially linearizable, and a broken
/// recorder or an unreachable cluster must not look like a pass. An explicit `--format` accepts it. A history of
/// transactions without invocations is undecided instead, as in Elle.
fn not_empty(
    file: &str,
    args: &Args,
    recording: Option<&Recording>,
    outcome: &Outcome,
) -> Result<(), String> {
    let Counts { operations, unknown, failed, .. } = outcome.counts();
    let has_only_completions =
        matches!(recording, Some(Recording::Transactions(history)) if !history.has_invocations());
    if operations > unknown || has_only_completions {
        return Ok(());
    }
    let problem = match unknown + failed {
        0 => "the history contains no operations".to_owned(),
        _ => format!(
            "no operation succeeded ({failed} failed, {unknown} with unknown outcome), so nothing was checked"
        ),
    };
    if args.format == Format::Auto {
        return Err(format!("{file}: {problem}; if this is expected, specify the format with --format"));
    }
    if unknown + failed > 0 {
        note(&format!("{file}: warning: {problem}"));
    }
    Ok(())
}

/// Writes the requested extra files for either kind of history. `merged` is the source of `recording`, if it was merged.
fn write_any_extras(
    recording: &Recording,
    merged: Option<&Merged>,
    checked: &Checked,
    args: &Args,
) -> Result<(), String> {
    match (recording, checked.for_timeline()) {
        (Recording::Operations(history, _), Outcome::Linearizability(report)) => {
            write_extras(history, merged, &report, &checked.file, args)
        }
        (Recording::Transactions(history), Outcome::Isolation(report)) => {
            write_transaction_extras(history, merged, &report, &checked.file, args)
        }
        _ => Ok(()),
    }
}

/// Writes a minimized history.
fn write_minimized(target: &Path, mut small: Recording, merged: Option<&Merged>) -> Result<(), String> {
    if let Some(merged) = merged {
        merged.sort(&mut small);
    }
    write_file(target, |out| match &small {
        Recording::Operations(history, _) => history.write(out),
        Recording::Transactions(history) => history.write(out),
        _ => Err(io::ErrorKind::Unsupported.into()),
    })
}

/// Writes the requested extra files: the minimized history, the witness and the HTML timeline. A file that does not
/// apply to the verdict is skipped with a note. Reaching a search limit while producing one is an error.
fn write_extras(
    history: &AnyHistory,
    merged: Option<&Merged>,
    report: &Report,
    file: &str,
    args: &Args,
) -> Result<(), String> {
    if let Some(target) = &args.minimize {
        let wanted = report.verdict == Verdict::Violation;
        match wanted.then(|| history.minimize(&args.options())).flatten() {
            Some(small) => write_minimized(target, Recording::Operations(small.into(), None), merged)?,
            None if wanted && merged.is_some() => note(&not_written(target, MERGED_NOT_MINIMIZED)),
            None if wanted => return Err(not_written(target, NOT_MINIMIZED)),
            None => note(&not_written(target, &format!("the verdict for {file} is {}", report.verdict))),
        }
    }
    if let Some(target) = &args.witness {
        let wanted = report.verdict == Verdict::Linearizable;
        let mut witness = Vec::new();
        let found = wanted && history.write_witness(&args.options(), &mut witness).unwrap_or(false);
        match found {
            true => write_file(target, |out| out.write_all(&witness))?,
            false if wanted => {
                return Err(not_written(
                    target,
                    "no linearization was found within the limits; increase \
                 --timeout",
                ));
            }
            false => note(&not_written(target, &format!("the verdict for {file} is {}", report.verdict))),
        }
    }
    if let Some(target) = &args.html {
        let page = history.picture(report, file, &args.options());
        write_file(target, |out| out.write_all(page.as_bytes()))?;
    }
    Ok(())
}

/// Like [`write_extras`], for a history of transactions.
fn write_transaction_extras(
    history: &transactions::History,
    merged: Option<&Merged>,
    report: &transactions::Report,
    file: &str,
    args: &Args,
) -> Result<(), String> {
    if let Some(target) = &args.html {
        write_file(target, |out| out.write_all(history.picture(report, file).as_bytes()))?;
    }
    match &args.minimize {
        Some(target) if report.verdict == transactions::Verdict::Violation => {
            let small = history.minimize(&args.consistency, &args.options());
            let small = small.ok_or_else(|| not_written(target, NOT_MINIMIZED))?;
            write_minimized(target, Recording::Transactions(small.into()), merged)?;
        }
        Some(target) => note(&not_written(target, &format!("the verdict for {file} is {}", report.verdict))),
        None => {}
    }
    let reason =
        "a witness is a linearization, which a history of transactions does not have; omit --witness";
    args.witness.as_ref().map_or(Ok(()), |target| Err(not_written(target, reason)))
}

const NOT_MINIMIZED: &str = "minimization did not finish within the limits; increase --timeout";

const MERGED_NOT_MINIMIZED: &str = "the violation depends on the order within a process of operations that the clocks cannot \
                                    order, or minimization did not finish within --timeout";

/// Returns an error message if an output path is `-`, would overwrite an input history, or is given twice.
fn overwritten(args: &Args) -> Option<String> {
    let written: Vec<&Path> =
        [&args.html, &args.minimize, &args.witness].into_iter().flatten().map(|path| &**path).collect();
    let is_read = |target: &Path, history: &str| match history {
        "-" => target.is_file() && Handle::from_path(target).ok() == Handle::stdin().ok(),
        _ => is_same(target, Path::new(history)),
    };
    written.iter().enumerate().find_map(|(number, target)| {
        let shown = target.display();
        if *target == Path::new("-") {
            return Some(
                "-: expected a file name, because standard output is reserved for the verdict".to_owned(),
            );
        }
        if args.histories.iter().any(|history| is_read(target, history)) {
            return Some(format!(
                "{shown}: refusing to overwrite the input history; choose another output file"
            ));
        }
        let is_twice = written[..number].iter().any(|other| is_same(target, other));
        is_twice.then(|| format!("{shown}: two options name the same output file"))
    })
}

/// Whether two paths refer to the same file, which need not exist yet.
fn is_same(one: &Path, other: &Path) -> bool {
    if one.exists() && other.exists() {
        // Special files such as /dev/null may be written twice, and opening a pipe could block.
        return one.is_file() && other.is_file() && same_file::is_same_file(one, other).unwrap_or(false);
    }
    let place = |path: &Path| {
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
        Some(folder.unwrap_or(Path::new(".")).canonicalize().ok()?.join(path.file_name()?))
    };
    place(one).is_some_and(|one| Some(one) == place(other))
}

fn not_written(target: &Path, reason: &str) -> String {
    format!("{}: not written: {reason}", target.display())
}

/// Prints a diagnostic to standard error, with control characters escaped.
fn note(message: &str) {
    let _ = writeln!(io::stderr(), "eraft-check: {}", escaped(message));
}

fn follow_file(file: &str, args: &Args, backwards: &mut Backwards) -> Result<Report, String> {
    if !matches!(args.format, Format::Auto | Format::Jsonl) {
        return Err(format!("{file}: --follow supports only the JSON Lines format"));
    }
    let mut input = open(file)?;
    if input.fill_buf().is_ok_and(|start| start.starts_with(&[0x1f, 0x8b])) {
        return Err(format!("{file}: --follow cannot read gzip; decompress the file, or omit --follow"));
    }
    // The input may never end, so the warning does not wait for the verdict.
    let mut on_time = |line, time_ns| {
        if backwards.add(line, time_ns)
            && let Some(warning) = backwards.warning(None, true)
        {
            note(&format!("{file}: warning: {warning}"));
        }
    };
    let report = args.source().follow_with_times(&mut input, args.online_options(), &mut on_time);
    report.map_err(|malformed| format!("{file}:{malformed}"))
}

fn open(file: &str) -> Result<Box<dyn BufRead>, String> {
    Ok(match file {
        "-" => Box::new(io::stdin().lock()),
        _ if Path::new(file).is_dir() => {
            return Err(format!(
                "{file}: the directory contains none of {}; specify the history file",
                FILE_NAMES.join(", ")
            ));
        }
        _ => {
            let opened =
                File::open(file).map_err(|error| format!("{file}: cannot open the file: {error}"))?;
            Box::new(BufReader::with_capacity(1 << 16, opened))
        }
    })
}

fn read_file(file: &str, args: &Args) -> Result<AnyHistory, String> {
    let read = args.source().read(&mut *open(file)?);
    read.map_err(|malformed| format!("{file}:{malformed}"))
}

fn write_file(
    target: &Path,
    write: impl FnOnce(&mut BufWriter<File>) -> io::Result<()>,
) -> Result<(), String> {
    let written = eraft_checker::internal::create_private(target).map(BufWriter::new).and_then(|mut out| {
        write(&mut out)?;
        out.flush()
    });
    written.map_err(|error| format!("{}: cannot write the file: {error}", target.display()))
}

/// Verifies a witness. An invalid witness does not prove a violation, so it is reported as malformed input.
fn verify(file: &str, witness: &Path, args: &Args) -> u8 {
    let shown = witness.display();
    let verified = read_file(file, args).and_then(|history| {
        let reader =
            File::open(witness).map_err(|error| format!("{shown}: cannot open the file: {error}"))?;
        history.verify_witness(BufReader::new(reader)).map_err(|flaw| format!("{shown}: {flaw}"))
    });
    match verified {
        Ok(()) => {
            println!("{}", escaped(&format!("{file}: linearizable, verified with the witness {shown}")));
            exit::LINEARIZABLE
        }
        Err(message) => {
            note(&message);
            exit::MALFORMED
        }
    }
}

/// Writes a random history to standard output.
fn write_random(generate: &Generate) -> u8 {
    let shape = generate.shape();
    let history = match generate.of {
        None => eraft_checker::internal::generate::generate(&shape, generate.seed),
        Some(kind) => eraft_checker::internal::generate::generate_model(kind, &shape, generate.seed),
    };
    write_out("the history", |out| history.write(out))
}

fn write_out(what: &str, write: impl FnOnce(&mut BufWriter<io::StdoutLock<'_>>) -> io::Result<()>) -> u8 {
    let mut out = BufWriter::new(io::stdout().lock());
    match write(&mut out).and_then(|()| out.flush()) {
        Ok(()) => exit::LINEARIZABLE,
        // A pipe that was closed early is not an error.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => exit::LINEARIZABLE,
        Err(error) => {
            eprintln!("eraft-check: cannot write {what}: {error}");
            exit::INTERNAL
        }
    }
}

fn code_of(verdict: Verdict) -> u8 {
    match verdict {
        Verdict::Linearizable => exit::LINEARIZABLE,
        Verdict::Violation => exit::VIOLATION,
        Verdict::Undecided => exit::UNDECIDED,
    }
}
