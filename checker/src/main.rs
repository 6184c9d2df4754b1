//! `eraft-check`: checks recorded histories for linearizability, or for the isolation of their transactions.
//!
//! Invariant: standard output contains only verdicts, one for each readable history. Everything else goes to standard
//! error, so that an unreadable history or an internal error is never mistaken for a verdict. The CI formats (`junit`,
//! `github`) also report unreadable files, and label them as such.

mod args;
mod input;
mod output;
mod times;
mod verdict;

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::process::ExitCode;

use eraft_checker::internal::merge::Merged;
use eraft_checker::internal::text::escaped;
use eraft_checker::{AnyHistory, Recording, Report, Verdict, transactions};
use same_file::Handle;

use crate::args::{Args, Command, Generate};
use crate::input::{Input, history_in};
use crate::output::{Checked, Outcome, Refused, print};
use crate::verdict::ByLine;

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
    let is_read_once = args.order_by_line || args.order_by_time && args.clock_error.is_none();
    let inputs: Vec<Input> = args.histories.iter().map(|name| Input::new(name, is_read_once)).collect();
    if let Some(witness) = &args.verify {
        return verify(&inputs[0], witness, args);
    }
    let (mut checked, mut refused) = (Vec::new(), Vec::new());
    // The verdict is printed even if the extra output files cannot be written.
    let mut extras = Ok(());
    if args.order_by_time {
        match verdict::by_time(&inputs.iter().collect::<Vec<_>>(), args) {
            Ok((result, merged)) => {
                extras = write_any_extras(merged.recording(), Some(&merged), &result, args);
                checked.push(result);
            }
            Err(refusal) => refused.push(refusal),
        }
    } else {
        let mut files = Vec::new();
        for input in &inputs {
            match verdict::by_line(input, args) {
                Ok(ByLine { checked, times, recording }) => {
                    if let Some(recording) = recording {
                        extras = write_any_extras(&recording, None, &checked, args);
                    }
                    files.push((input, checked, times));
                }
                Err(message) => refused.push(Refused { file: input.name.clone(), message }),
            }
        }
        if !args.order_by_line {
            verdict::compare_files(&mut files, args);
        }
        checked.extend(files.into_iter().map(|(_, checked, _)| checked));
    }
    let mut codes: Vec<u8> = checked.iter().map(|result| code_of(result.verdict())).collect();
    for message in refused.iter().map(|refusal| &refusal.message).chain(extras.as_ref().err()) {
        note(message);
        codes.push(exit::MALFORMED);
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

fn caption(file: &str, merged: Option<&Merged>) -> eraft_checker::Caption {
    eraft_checker::Caption::from(file).with_files(merged.into_iter().flat_map(Merged::files))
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
        let page = history.picture(report, caption(file, merged), &args.options());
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
        write_file(target, |out| out.write_all(history.picture(report, caption(file, merged)).as_bytes()))?;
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

/// Verifies a witness, and prints the verdict.
fn verify(input: &Input, witness: &Path, args: &Args) -> u8 {
    let checked = match verdict::by_line(input, args) {
        Ok(ByLine { checked, .. }) => checked,
        Err(message) => {
            note(&message);
            return exit::MALFORMED;
        }
    };
    let verdict = match checked.report.verdict() {
        Verdict::Linearizable => format!("linearizable, verified with the witness {}", witness.display()),
        other => other.to_string(),
    };
    println!("{}{}", escaped(&format!("{}: {verdict}", input.name)), checked.explanation());
    code_of(checked.verdict())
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
