//! Names what programs have looked for in vain although the real machine has it, and how the hosts can get it.
//!
//! The kernel records each failed lookup and each listing, so this works for programs in any language.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Component, Path, PathBuf};

use eraft_testbed_os::kernel::Searches;

use super::installation::Installation;
use super::lookup::{self, PATH_PROBE};
use crate::recording::observer::Observer;
use crate::warnings::{Id, Warning};

/// The beginnings of the paths that describe the real machine, or that libc and interpreters try at each start.
const OF_MACHINE: [&str; 21] = [
    "/etc/gai.conf",
    "/etc/gnutls",
    "/etc/host.conf",
    "/etc/inputrc",
    "/etc/ld.so",
    "/etc/locale",
    "/etc/localtime",
    "/etc/netconfig",
    "/etc/os-release",
    "/etc/perl",
    "/etc/python",
    "/etc/resolv.conf",
    "/etc/selinux",
    "/etc/terminfo",
    "/etc/timezone",
    "/lib32",
    "/libx32",
    "/run/",
    "/tmp/hsperfdata_",
    "/var/cache/",
    "/var/run/",
];
/// Runtimes and tools look for these names at each start, and work without them.
const PROBED: [&str; 9] = [
    ".git",
    ".node_modules",
    ".npmrc",
    ".python-version",
    "node_modules",
    "package.json",
    "pyproject.toml",
    "pyvenv.cfg",
    "tsconfig.json",
];
/// A run names this many missing things of each relevance.
const LISTED_MAX: usize = 5;

/// How likely it is that the test needs a missing thing, from the most likely.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Relevance {
    /// A program, or a file of the user's.
    Wanted,
    /// A file of the user's that is usually [probed](PROBED) for, or that the hosts have under its real path.
    Probed,
    /// Settings in `/etc`, `/var` or the home directory, without which most programs work.
    Optional,
    /// A file that a crash test has created, whereas it would have found the real one in the user's shell.
    Created,
    /// An entry of a directory that was only listed, as Python does to find a module.
    Listed,
    /// A directory that a crash test has created, and that the real home directory has. Most are caches.
    CreatedInHome,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Remedy {
    /// Copying this file or directory.
    Copy(PathBuf),
    /// Mounting this file or directory.
    Mount(PathBuf),
    /// A mount has only its absolute path.
    MountAndRename,
    /// Mounting a program also adds it to the `PATH`.
    MountProgram,
    /// The hosts have another home directory.
    MountInHome,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Missing {
    relevance: Relevance,
    remedy: Remedy,
    real: PathBuf,
}

impl Missing {
    fn fix(&self, is_crash_test: bool) -> String {
        let (path, option, key) = match &self.remedy {
            Remedy::Copy(top) => (top, "--copy", "copy"),
            Remedy::Mount(top) => (top, "--mount", "mounts"),
            _ => (&self.real, "--mount", "mounts"),
        };
        let what = if *path == self.real { "that".to_owned() } else { path.display().to_string() };
        let place = if is_crash_test { format!("with `{option}`") } else { format!("under `{key}`") };
        let rest = match self.remedy {
            Remedy::MountAndRename => ", and use its absolute path",
            Remedy::MountInHome => ", and add `--env HOME`",
            _ => "",
        };
        format!("name {what} {place}{rest}")
    }

    /// The entry of `/data` whose copy would provide it.
    fn top(&self) -> Option<String> {
        let Remedy::Copy(top) = &self.remedy else { return None };
        Some(top.file_name()?.to_str()?.to_owned())
    }

    /// Whether `output` has its name, perhaps without the extension as for a module. Ordinary words often match by chance.
    fn is_named_in(&self, output: &str) -> bool {
        // A program's directory in the home directory has its name after a dot.
        let program = self
            .real
            .file_name()
            .filter(|_| self.remedy == Remedy::MountInHome)
            .and_then(|name| name.to_str()?.strip_prefix('.'));
        let names = [self.real.file_name(), self.real.file_stem(), program.map(OsStr::new)];
        path_parts(output).any(|word| names.contains(&Some(word)))
    }

    /// Whether a failure with this `output` is probably due to its absence. The less relevant it is, the more evidence that takes.
    fn explains(&self, output: &str, has_faults: bool) -> bool {
        let name = self.real.file_name().unwrap_or_default();
        match self.relevance {
            Relevance::Wanted => self.is_named_in(output),
            Relevance::Probed | Relevance::Optional => path_parts(output).any(|part| part == name),
            // The commands have worked with their own file, and a report of its damage names it too.
            Relevance::Created | Relevance::CreatedInHome => !has_faults && self.is_named_in(output),
            // No program has asked for it. A path that ends in its name, as in a stack trace, belongs to another file.
            Relevance::Listed => {
                let is_named = self.real.extension().is_some() && words(output).any(|word| name == word);
                (is_named && !has_faults) || self.is_module_missed_in(output)
            }
        }
    }

    /// Whether `output` has Python's error about the module or package that it would provide.
    fn is_module_missed_in(&self, output: &str) -> bool {
        let name = self.real.file_name().unwrap_or_default().to_string_lossy();
        let (module, suffix) = name.split_once('.').unwrap_or((&name, ""));
        let is_module = matches!(suffix.rsplit('.').next(), Some("" | "py" | "pyc" | "so"));
        let errors = output.split("No module named").skip(1);
        let mut missed = errors.filter_map(|rest| words(rest).next()?.rsplit('.').next());
        is_module && missed.any(|it| it == module)
    }
}

fn words(output: &str) -> impl Iterator<Item = &str> {
    let words = output.split(|it| lookup::is_separator(it) || ":,[]‘’".contains(it));
    words.map(|word| word.trim_end_matches('.')).filter(|word| !word.is_empty())
}

fn path_parts(output: &str) -> impl Iterator<Item = &OsStr> {
    words(output).flat_map(|word| word.split('/')).map(OsStr::new)
}

/// The path whose mount provides a missing `path`. A program's settings in `/etc` include and link to each other, so it needs their
/// whole directory.
fn mount_for(path: &Path) -> PathBuf {
    let is_plain = path.components().all(|it| it != Component::ParentDir);
    match path.ancestors().find(|it| it.parent() == Some("/etc".as_ref())) {
        Some(top) if is_plain => top.to_owned(),
        _ => path.to_owned(),
    }
}

/// Keeps the searches below `directory`, as if that were `/data`.
pub(super) fn as_in_data(searches: Searches, directory: &Path) -> Searches {
    let moved = |path: PathBuf| Some(Path::new("/data").join(path.strip_prefix(directory).ok()?));
    Searches {
        missed: searches.missed.into_iter().filter_map(moved).collect(),
        created: searches.created.into_iter().filter_map(moved).collect(),
        listed: searches.listed.into_iter().filter_map(|(path, names)| Some((moved(path)?, names))).collect(),
    }
}

impl Installation {
    /// Compares the searches of the hosts with the real machine. The caller must not be simulated.
    pub(super) fn missing(&self, searches: &[Searches]) -> BTreeSet<Missing> {
        let missed = searches.iter().flat_map(|it| &it.missed);
        let mut all: BTreeSet<_> = missed.filter_map(|path| self.counterpart(path)).collect();
        if self.test.crash_points.is_some() {
            all.extend(searches.iter().flat_map(|it| &it.missed).find_map(|path| self.in_ancestor(path)));
        }
        for (directory, names) in searches.iter().flat_map(|it| &it.listed) {
            let Ok(relative) = directory.strip_prefix("/data") else { continue };
            let entries = self
                .origins()
                .into_iter()
                .flat_map(|origin| origin.join(relative).read_dir())
                .flatten()
                .flatten();
            let lacking = entries.map(|entry| entry.file_name()).filter(|name| !names.contains(name));
            let found = lacking.filter_map(|name| self.counterpart(&directory.join(name)));
            all.extend(found.map(|it| Missing { relevance: Relevance::Listed, ..it }));
        }
        let is_copied = |path: &PathBuf| {
            let relative = path.strip_prefix("/data").unwrap_or(path).to_string_lossy();
            self.tables.iter().any(|it| it.contents.read(&relative).is_some())
        };
        for path in searches
            .iter()
            .flat_map(|it| &it.created)
            .filter(|path| self.test.crash_points.is_some() && path.starts_with("/data"))
        {
            let Some(it) = self.counterpart(path).filter(|_| !is_copied(path)) else { continue };
            if it.relevance <= Relevance::Probed && it.real.is_file() {
                all.insert(Missing { relevance: Relevance::Created, ..it });
            } else if it.relevance == Relevance::Optional && it.real.is_dir() {
                all.insert(Missing {
                    relevance: Relevance::CreatedInHome,
                    remedy: Remedy::MountInHome,
                    ..it
                });
            }
        }
        all
    }

    /// The real directories that `/data` stands for: that of the test, and those from which it copies.
    fn origins(&self) -> Vec<PathBuf> {
        let parents = self.test.tables().flat_map(|(_, hosts)| &hosts.copy).filter_map(|copy| copy.parent());
        let parents: BTreeSet<&Path> = parents.filter(|it| it.is_relative()).chain([Path::new("")]).collect();
        parents
            .into_iter()
            .filter_map(|parent| self.directory.join(parent).join(".").canonicalize().ok())
            .collect()
    }

    /// A search through the parents of `/data`, as for `.git` or `node_modules`, ends at once in the root.
    fn in_ancestor(&self, path: &Path) -> Option<Missing> {
        let name = path.file_name().filter(|_| path.parent() == Some("/".as_ref()) && !path.exists())?;
        let directory = self.directory.canonicalize().ok().filter(|it| !it.join(name).exists())?;
        let real = directory.ancestors().map(|it| it.join(name)).find(|it| it.exists())?;
        Some(Missing { relevance: Relevance::Optional, remedy: Remedy::Copy(real.clone()), real })
    }

    fn counterpart(&self, path: &Path) -> Option<Missing> {
        if let Ok(name) = path.strip_prefix(PATH_PROBE) {
            return self.other_program(name.to_str()?);
        } else if path.iter().any(|name| name == "__pycache__") {
            return None;
        }
        let Ok(relative) = path.strip_prefix("/data") else {
            let is_of_machine = OF_MACHINE.iter().any(|start| path.to_string_lossy().starts_with(start));
            let is_optional = path.starts_with("/etc") || path.starts_with("/var");
            let relevance = if is_optional { Relevance::Optional } else { Relevance::Wanted };
            return (!is_of_machine && lookup::can_mount(path)).then(|| Missing {
                relevance,
                remedy: Remedy::Mount(mount_for(path)),
                real: path.to_owned(),
            });
        };
        // `/data` is also the hosts' home directory.
        let home = std::env::home_dir()
            .filter(|_| !relative.starts_with(".."))
            .map(|home| (home, Relevance::Optional));
        let mut origins = self.origins().into_iter().map(|origin| (origin, Relevance::Wanted)).chain(home);
        let (origin, relevance) = origins.find(|(origin, _)| origin.join(relative).exists())?;
        let is_probed = relative.iter().any(|name| PROBED.iter().any(|probed| name == *probed))
            || self.all_mounts().any(|mount| origin.join(relative).starts_with(mount));
        let relevance = if is_probed { relevance.max(Relevance::Probed) } else { relevance };
        Some(match relative.components().next()? {
            Component::Normal(top) => {
                Missing { relevance, remedy: Remedy::Copy(origin.join(top)), real: origin.join(relative) }
            }
            _ => Missing {
                relevance,
                remedy: Remedy::MountAndRename,
                real: origin.join(relative).canonicalize().ok()?,
            },
        })
    }

    /// The program that the user's shell runs for `name`, unless a command or a main program finds the same one.
    fn other_program(&self, name: &str) -> Option<Missing> {
        let real = lookup::executable(name, Path::new("/"))?;
        let is_provided =
            |path: &PathBuf| self.all_mounts().any(|mount| path.starts_with(mount)) && path.is_file();
        let finds_it = |launch| {
            let found =
                self.search_path(launch).split(':').map(|it| Path::new(it).join(name)).find(is_provided);
            found.is_some_and(|found| {
                found == real
                    || (lookup::is_of_system(&real) && found.canonicalize().ok() == real.canonicalize().ok())
            })
        };
        (!self.launches().any(finds_it)).then_some(Missing {
            relevance: Relevance::Wanted,
            remedy: Remedy::MountProgram,
            real,
        })
    }
}

/// The warnings about the `missing` things.
fn warnings(missing: &BTreeSet<Missing>, is_crash_test: bool) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for (relevance, id) in [
        (Relevance::Wanted, Id::MissingFile),
        (Relevance::Probed, Id::OptionalFile),
        (Relevance::Optional, Id::OptionalFile),
        (Relevance::Created, Id::CreatedFile),
    ] {
        let mut listed = Vec::from_iter(missing.iter().filter(|it| it.relevance == relevance));
        listed.dedup_by(|next, last| {
            matches!(last.remedy, Remedy::Copy(_) | Remedy::Mount(_)) && next.remedy == last.remedy
        });
        warnings.extend(listed.into_iter().take(LISTED_MAX).map(|it| {
            let (real, fix) = (it.real.display(), it.fix(is_crash_test));
            match it.remedy {
                Remedy::MountProgram => Id::OtherProgram.with(format!(
                    "a search of the PATH has not led to {real}, as it does in your shell; {fix}"
                )),
                _ if id == Id::CreatedFile => id.with(format!(
                    "the commands have begun without the real {real}; to begin with it, {fix}"
                )),
                _ => id.with(format!(
                    "a program has looked for {real}, which exists only outside; if it is needed, {fix}"
                )),
            }
        }));
    }
    warnings
}

/// Warns of the `missing` things, and adds a hint to a failure that one of them explains.
pub(super) fn report(
    missing: &BTreeSet<Missing>,
    output: &str,
    is_crash_test: bool,
    observer: &mut Observer,
) {
    let with = |relevance| missing.iter().filter(move |it| it.relevance == relevance);
    warnings(missing, is_crash_test).into_iter().for_each(|warning| observer.warn(warning));
    if is_crash_test {
        // The testbed's own results are in `target`.
        let is_shown = |name: &&str| !name.starts_with('.') && *name != "target";
        let names = with(Relevance::Listed).filter_map(|it| it.real.file_name()?.to_str()).filter(is_shown);
        let mut names = Vec::from_iter(names);
        names.sort_by_key(|name| !name.contains("test") && !name.contains("spec"));
        names.truncate(LISTED_MAX);
        observer.outcome.crash.unlisted = names.join(", ");
        let named = with(Relevance::Listed).filter(|it| it.is_named_in(output));
        let wanted = with(Relevance::Wanted).chain(with(Relevance::Probed));
        let mut copies: BTreeSet<_> = wanted.chain(named).filter_map(Missing::top).collect();
        // Most created files are outputs, so they are the last explanation for a failure.
        if copies.is_empty() {
            copies = with(Relevance::Created).filter_map(Missing::top).collect();
        }
        observer.outcome.crash.missed_copies = copies;
    }
    let has_faults = observer.outcome.hits.values().any(|hit| !hit.is_idle);
    let cause = missing.iter().find(|it| it.explains(output, has_faults));
    if let Some((violation, it)) = observer.outcome.violation.as_mut().zip(cause) {
        violation.message +=
            &format!("; if it needs the real {}, {}", it.real.display(), it.fix(is_crash_test));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_for_settings_is_their_whole_directory() {
        for (path, mount) in [
            ("/etc/php/8.2/cli/conf.d", "/etc/php"),
            ("/etc/gitconfig", "/etc/gitconfig"),
            ("/etc/app/../other/a", "/etc/app/../other/a"),
            ("/opt/etc/app/a", "/opt/etc/app/a"),
        ] {
            assert_eq!(mount_for(path.as_ref()), Path::new(mount));
        }
    }

    #[test]
    fn missing_file_explains_a_failure_only_with_evidence_that_fits_its_relevance() {
        use Relevance::{Created, Listed, Optional, Probed, Wanted};
        for (relevance, name, output, without_faults, with_faults) in [
            (Listed, "test.toml", "the test has found a wrong balance", false, false),
            (Listed, "old.py", "AssertionError: 'old' != 'new'", false, false),
            (Listed, "data", "data not found", false, false),
            (Listed, "main.py", "File \"/usr/lib/python3/unittest/main.py\", line 3", false, false),
            (Listed, "store.toml", "No module named 'store'", false, false),
            (Listed, "store.py", "No module named 'yaml' | in store", false, false),
            (Listed, "store.py", "ModuleNotFoundError: No module named 'store'", true, true),
            (Listed, "store", "python3: No module named app.store", true, true),
            (Listed, "fast.cpython-311.so", "No module named 'fast'", true, true),
            (Listed, "seed.csv", "seed.csv is not in this directory", true, false),
            (Probed, "package.json", "the package was lost", false, false),
            (Optional, "mime.types", "cannot read /etc/mime.types.", true, true),
            (Created, "ledger", "ledger is corrupt", true, false),
            (Wanted, "helper.js", "Cannot find module './helper'", true, true),
        ] {
            let real = Path::new("/project").join(name);
            let missing = Missing { relevance, remedy: Remedy::Copy(real.clone()), real };
            let found = [false, true].map(|has_faults| missing.explains(output, has_faults));
            assert_eq!(found, [without_faults, with_faults], "{name}: {output}");
        }
    }
}
