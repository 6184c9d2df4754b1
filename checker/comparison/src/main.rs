//! Compares the checker of transactions with the crate `adya`. Each checks the same file for strict serializability in a
//! process of its own, and the CPU time and the peak memory include reading and parsing. Needs Linux.
//!
//! The arguments select cases by a part of their names, such as `100000 ` or `EDN`.

use std::error::Error;
use std::fmt::Write;
use std::fs::{self, File};
use std::io::BufReader;
use std::process::Command;
use std::time::Duration;

use adya::r#gen::{GenOpts, Kind};
use adya::sim::SimOpts;
use eraft_checker::transactions::Verdict;
use eraft_checker::{Options, Source};

type Outcome<T> = Result<T, Box<dyn Error>>;

/// The name of a family of histories, its generator, and whether its histories are valid.
type Family = (&'static str, fn(usize) -> String, bool);

const FAMILIES: [Family; 5] = [
    ("lists, JSON", |count| simulated(Kind::ListAppend, count), true),
    ("lists, EDN", |count| as_edn(&simulated(Kind::ListAppend, count)), true),
    ("registers, JSON", |count| simulated(Kind::RwRegister, count), true),
    ("lists, one stale read", stale, false),
    ("lists, one ring", ring, false),
];

/// A history of adya's simulated serializable database, with its default mix of operations and outcomes.
fn simulated(kind: Kind, txns: usize) -> String {
    adya::sim::run(&SimOpts { txns, r#gen: GenOpts { kind, ..GenOpts::default() }, ..SimOpts::default() })
}

fn as_edn(json: &str) -> String {
    let spaced = json.replace("\":", " ").replace("\",", " ").replace("\"}", "}").replace(',', " ");
    spaced.replace('"', ":").replace("null", "nil")
}

fn transaction(text: &mut String, process: usize, ops: &str) {
    for kind in ["invoke", "ok"] {
        let _ = writeln!(text, r#"{{"type":"{kind}","process":{process},"f":"txn","value":[{ops}]}}"#);
    }
}

/// The last transaction misses the first one's append, so real time joins the whole history into one component.
fn stale(count: usize) -> String {
    let mut text = String::new();
    transaction(&mut text, 1 << 30, r#"["append","first",1]"#);
    text += simulated(Kind::ListAppend, count - 2).trim_end();
    text.push('\n');
    transaction(&mut text, (1 << 30) + 1, r#"["r","first",null]"#);
    text
}

/// Each transaction misses the append of the next, so the only G2-item cycle contains all of them.
fn ring(count: usize) -> String {
    let mut text = String::new();
    for key in 0..count {
        transaction(&mut text, key % 5, &format!(r#"["r",{},null],["append",{key},1]"#, (key + 1) % count));
    }
    text
}

/// Checks a file, and prints the verdict, the CPU time in nanoseconds and the peak memory in KiB.
fn check(checker: &str, family: &str, file: &str) -> Outcome<()> {
    let is_valid = if checker == "adya" {
        let history = adya::History::parse(&fs::read_to_string(file)?)?;
        let workload =
            if family.starts_with("lists") { adya::Workload::ListAppend } else { adya::Workload::RwRegister };
        adya::check(&history, workload, &adya::Opts::default()).valid == adya::Valid::True
    } else {
        let history = Source::default().read_transactions(&mut BufReader::new(File::open(file)?))?;
        let report = history.check(&[], &Options::default());
        if report.is_unproved() {
            return Err(report.reason.into());
        }
        report.verdict == Verdict::Valid
    };
    // Both checkers use one thread. Sleeping brings its CPU time up to date.
    std::thread::sleep(Duration::from_millis(1));
    let (times, status) =
        (fs::read_to_string("/proc/self/schedstat")?, fs::read_to_string("/proc/self/status")?);
    let peak =
        status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).ok_or("no peak memory")?;
    println!("{is_valid} {} {peak}", times.split(' ').next().unwrap_or_default());
    Ok(())
}

/// Returns the seconds and the MiB that `checker` needs.
fn measure(checker: &str, (family, _, is_valid): Family, file: &str) -> Outcome<(f64, f64)> {
    let output = Command::new(std::env::current_exe()?).args(["--check", checker, family, file]).output()?;
    match String::from_utf8(output.stdout)?.split_whitespace().collect::<Vec<_>>()[..] {
        [verdict, time, peak] if verdict == is_valid.to_string() => {
            Ok((time.parse::<f64>()? / 1e9, peak.parse::<f64>()? / 1024.0))
        }
        [_, _, _] => Err(format!("{checker} gives the wrong verdict for {family}").into()),
        _ => Err(format!("{checker} fails on {family}: {}", String::from_utf8_lossy(&output.stderr)).into()),
    }
}

fn main() -> Outcome<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let [flag, checker, family, file] = &args[..]
        && flag == "--check"
    {
        return check(checker, family, file);
    }
    let file = std::env::current_exe()?.with_extension("history").display().to_string();
    println!("{:30} {:>19} {:>19} {:>7} {:>7}", "transactions", "adya", "eraft-checker", "speed", "memory");
    for (family, count) in FAMILIES.into_iter().flat_map(|family| [(family, 100_000), (family, 1_000_000)]) {
        let name = format!("{count} {}", family.0);
        if args.is_empty() || args.iter().any(|part| name.contains(part)) {
            fs::write(&file, family.1(count))?;
            let (theirs, ours) = (measure("adya", family, &file)?, measure("eraft", family, &file)?);
            let [adya, eraft] =
                [theirs, ours].map(|(seconds, memory)| format!("{seconds:7.2} s {memory:5.0} MiB"));
            println!("{name:30} {adya} {eraft} {:6.1}x {:6.2}x", theirs.0 / ours.0, ours.1 / theirs.1);
            fs::remove_file(&file)?;
        }
    }
    Ok(())
}
