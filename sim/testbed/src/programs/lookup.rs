//! Finds programs on the real machine, and chooses the real files that the hosts see.

use std::collections::BTreeSet;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::description::programs::{Invalid, Place};

/// The system's programs and libraries. The rest of `/etc` describes the real machine.
const SYSTEM: [&str; 10] = [
    "/usr",
    "/bin",
    "/sbin",
    "/lib",
    "/lib64",
    "/etc/alternatives",
    "/etc/ld.so.cache",
    "/etc/protocols",
    "/etc/services",
    "/etc/ssl",
];
/// What belongs to a program in `PREFIX/bin`, such as one of a conda or Python environment.
const INSTALLATION: [&str; 7] = ["bin", "conf", "lib", "lib64", "libexec", "share", "pyvenv.cfg"];
/// The directories that must stay writable or simulated.
const SIMULATED: [&str; 7] = ["/", "/data", "/dev", "/etc", "/proc", "/sys", "/tmp"];
const HEAD_BYTES: usize = 256;
/// The first directory of the hosts' `PATH`. It does not exist, so the kernel records each name that is searched.
pub(super) const PATH_PROBE: &str = "/nonexistent/bin";
pub(super) const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The mounts that every host has.
pub(super) fn system_mounts() -> Vec<PathBuf> {
    // Debian's Java links to its settings.
    let settings = entries("/etc".as_ref(), |name| name.starts_with("java-"));
    SYSTEM.map(PathBuf::from).into_iter().chain(settings).collect()
}

/// The settings in `etc` through which PHP loads its extensions. Applications such as phpMyAdmin keep passwords beside them.
pub(super) fn php_settings(etc: &Path) -> BTreeSet<PathBuf> {
    entries(etc, |name| name.strip_prefix("php").is_some_and(|rest| !rest.starts_with(char::is_alphabetic)))
}

fn entries(directory: &Path, is_wanted: impl Fn(&str) -> bool) -> BTreeSet<PathBuf> {
    let all = directory.read_dir().into_iter().flatten().flatten();
    all.filter(|entry| is_wanted(&entry.file_name().to_string_lossy())).map(|entry| entry.path()).collect()
}

pub(super) fn is_of_system(path: &Path) -> bool {
    SYSTEM.iter().any(|directory| path.starts_with(directory))
}

/// Whether a real path exists, and is not one that must stay writable or simulated.
pub(super) fn can_mount(path: &Path) -> bool {
    path.canonicalize().is_ok_and(|path| {
        let is_device = ["/dev", "/proc", "/sys"].iter().any(|it| path.starts_with(it));
        !is_device && SIMULATED.iter().all(|it| path != Path::new(it))
    })
}

/// Returns the absolute paths of the mounts that a test names at `place`. Relative ones begin in `directory`.
pub(super) fn mounts(named: &[PathBuf], place: &Place, directory: &Path) -> Result<Vec<PathBuf>, Invalid> {
    let absolute = |(number, mount): (usize, &PathBuf)| {
        let path = directory.join(without_placeholder(mount));
        let failed = |why: &dyn std::fmt::Display| {
            place.then("mounts").then(number).invalid(format!("cannot mount {}: {why}", path.display()))
        };
        path.canonicalize().map_err(|error| failed(&error))?;
        if !can_mount(&path) {
            return Err(failed(
                &"the hosts have their own; name a file or directory in /etc or /tmp, or use `files`",
            ));
        }
        std::path::absolute(&path).map_err(|error| failed(&error))
    };
    named.iter().enumerate().map(absolute).collect()
}

/// Relative paths already begin in the test's directory.
fn without_placeholder(path: &Path) -> &Path {
    path.strip_prefix("{{directory}}").unwrap_or(path)
}

/// The directories in which programs are looked up, in order.
pub(super) fn directories() -> impl Iterator<Item = PathBuf> {
    let path = format!("{}:{SYSTEM_PATH}", std::env::var("PATH").unwrap_or_default());
    let (all, mut seen) = (std::env::split_paths(&path).collect::<Vec<_>>(), BTreeSet::new());
    // The working directory itself is `/data` on the hosts.
    let absolute = |it: PathBuf| {
        std::path::absolute(&it).ok().filter(|_| it.is_relative() && it.file_name().is_some()).unwrap_or(it)
    };
    // The shims of pyenv and similar tools are scripts that need the user's home directory.
    all.into_iter()
        .map(absolute)
        .filter(move |it| it.is_absolute() && !it.ends_with("shims") && seen.insert(it.clone()))
}

/// If the user's shell finds a shim for `name`, returns it with the program that the hosts get instead.
pub(crate) fn shim(name: &str) -> Option<(PathBuf, Option<PathBuf>)> {
    let path = std::env::var_os("PATH").filter(|_| !name.contains('/'))?;
    let directory = std::env::split_paths(&path).find(|it| it.join(name).is_file())?;
    directory.ends_with("shims").then(|| (directory.join(name), executable(name, &directory)))
}

/// Finds an executable by its name, or by its path relative to `directory`.
pub(super) fn executable(name: &str, directory: &Path) -> Option<PathBuf> {
    let directories = if name.contains('/') { vec![directory.to_owned()] } else { directories().collect() };
    let is_executable =
        |path: &PathBuf| path.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0);
    std::path::absolute(
        directories.into_iter().map(|it| it.join(without_placeholder(name.as_ref()))).find(is_executable)?,
    )
    .ok()
}

/// The mounts that an executable needs, besides those of the system.
pub(super) fn installation(executable: &Path) -> Vec<PathBuf> {
    let mut mounts = vec![executable.to_owned()];
    for path in [executable.to_owned()].into_iter().chain(executable.canonicalize()) {
        let prefix = path.parent().filter(|directory| directory.ends_with("bin")).and_then(Path::parent);
        mounts.extend(prefix.into_iter().flat_map(|prefix| INSTALLATION.map(|name| prefix.join(name))));
    }
    mounts
}

/// Whether a character ends a word of a shell's command line.
pub(super) fn is_separator(character: char) -> bool {
    character.is_whitespace() || ";&|()`\"'".contains(character)
}

/// As much of a file as Linux reads to find its interpreter.
pub(super) fn head(path: &Path) -> Vec<u8> {
    let mut head = Vec::new();
    let _ = std::fs::File::open(path).and_then(|file| file.take(HEAD_BYTES as u64).read_to_end(&mut head));
    head
}

/// The words after the `#!` of a script.
pub(super) fn interpreter(script: &[u8]) -> String {
    let line = script[..script.len().min(HEAD_BYTES)].strip_prefix(b"#!").unwrap_or_default();
    String::from_utf8_lossy(line).lines().next().unwrap_or_default().to_owned()
}

/// The programs that the words of a command line name, by an absolute path or as in the `PATH`.
pub(super) fn named(line: &str) -> Vec<PathBuf> {
    let words: BTreeSet<_> =
        line.split(is_separator).filter(|word| word.starts_with('/') || !word.contains('/')).collect();
    words.into_iter().filter_map(|word| executable(word, Path::new("/"))).collect()
}

/// The other programs that a main program probably runs: the interpreter of a script, and those that the arguments name, as in
/// `sh -c '…'`.
pub(super) fn helpers(program: &Path, arguments: &[String]) -> Vec<PathBuf> {
    let line = interpreter(&head(program));
    let names = arguments.iter().flat_map(|it| it.split(is_separator)).filter(|word| !word.contains('/'));
    let is_system =
        |name: &&str| SYSTEM_PATH.split(':').any(|directory| Path::new(directory).join(name).exists());
    let names = line.split_whitespace().chain(names).filter(|it| it.starts_with('/') || !is_system(it));
    names.filter_map(|name| executable(name, Path::new("/"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn php_settings_are_those_of_the_interpreter_and_not_of_applications() {
        let etc = tempfile::tempdir().unwrap();
        let names = ["php", "php.d", "php.ini", "php83", "phpmyadmin", "perl"];
        let paths = names.map(|name| etc.path().join(name));
        paths.iter().for_each(|path| std::fs::write(path, "").unwrap());
        assert_eq!(Vec::from_iter(php_settings(etc.path())), paths[..4]);
    }
}
