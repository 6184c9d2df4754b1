//! The `inspect` command, which stops a replay at any time to save the files of a host or to run a command on it.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io::{self, IsTerminal, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Args};
use eraft_checker::internal::text;
use eraft_testbed_core::failure::Failure;
use eraft_testbed_core::output;
use eraft_testbed_core::plural::count;
use eraft_testbed_os::stored::Saved;

use crate::execution::prepared::Tree;
use crate::execution::request::{Attachment, Inspection};
use crate::execution::test::Test;
use crate::plan::DURATION_MAX;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action").required(true)))]
pub(super) struct Arguments {
    /// The JSON file that a run wrote.
    pub artifact: PathBuf,
    /// The host. It can be left out if there is only one.
    #[arg(long, value_name = "NAME")]
    host: Option<String>,
    /// The simulated time as in a timeline, such as 2.5, 2.5s or 300ms. The default is the end of the run, or its violation.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Option<Duration>,
    /// Save the host's files into this real directory, which must be new or empty.
    #[arg(long, value_name = "DIRECTORY", group = "action")]
    save: Option<PathBuf>,
    /// The directory on the host that --save copies. The default is /data, or the image's working directory if the host has no /data.
    #[arg(long, value_name = "DIRECTORY", conflicts_with = "run")]
    path: Option<PathBuf>,
    /// Run this shell command on the host, and print its output.
    #[arg(long, value_name = "COMMAND", group = "action")]
    run: Option<String>,
}

fn parse_time(text: &str) -> Result<Duration, &'static str> {
    let (number, unit) =
        text.trim().strip_suffix("ms").map_or((text.trim().trim_end_matches('s'), 1.0), |it| (it, 1e-3));
    let time =
        number.trim().parse::<f64>().ok().and_then(|number| Duration::try_from_secs_f64(number * unit).ok());
    time.filter(|time| *time <= 4 * DURATION_MAX)
        .ok_or("expected seconds such as 2.5, or milliseconds such as 300ms")
}

/// Removes `.` and `..` from an absolute path, without regard to links.
fn normal(path: &Path) -> PathBuf {
    path.components().fold(PathBuf::new(), |mut path, component| {
        match component {
            Component::ParentDir => _ = path.pop(),
            other => path.push(other),
        }
        path
    })
}

/// Returns a relative target that leads to the same file as the `link` below `top`, unless that is outside. It has `..` only at
/// its start, where it passes through real directories, so no chain of such links can leave `top`.
fn inner_target(top: &Path, link: &Path, target: &Path) -> Option<PathBuf> {
    let directory = link.parent()?;
    let (depth, absolute) =
        (directory.strip_prefix(top).ok()?.iter().count(), normal(&directory.join(target)));
    Some(Path::new(&("./".to_owned() + &"../".repeat(depth))).join(absolute.strip_prefix(top).ok()?))
}

/// Writes the files below `top` into an empty directory. Returns the links that were left out, with their targets.
fn write_tree(tree: &Tree, top: &Path, directory: &Path) -> io::Result<Vec<String>> {
    let (path, mut links, mut left_out) =
        (|bytes| Path::new(OsStr::from_bytes(bytes)), Vec::new(), Vec::new());
    for (name, content, permissions) in tree {
        let inner = path(name)
            .strip_prefix(top)
            .ok()
            .filter(|it| it.components().all(|it| matches!(it, Component::Normal(_))));
        let real = directory.join(inner.ok_or_else(|| io::Error::other("a name leads outside"))?);
        let named = |error: io::Error| io::Error::other(format!("{}: {error}", real.display()));
        match content {
            // The owner must be able to fill and to remove a directory.
            Saved::Directory => fs::create_dir_all(&real).and_then(|()| {
                fs::set_permissions(&real, Permissions::from_mode(permissions & 0o777 | 0o700))
            }),
            Saved::File(bytes) => fs::File::create_new(&real).and_then(|mut file| {
                file.write_all(bytes)
                    .and_then(|()| file.set_permissions(Permissions::from_mode(permissions & 0o777)))
            }),
            Saved::Link(target) => {
                match inner_target(top, path(name), path(target)) {
                    Some(target) => links.push((target, real.clone())),
                    None => left_out.push(format!("{} -> {}", path(name).display(), path(target).display())),
                }
                Ok(())
            }
        }
        .map_err(named)?;
    }
    // Links come last, so that nothing is written through one.
    links.into_iter().try_for_each(|(target, link)| symlink(target, link)).map(|()| left_out)
}

pub(super) fn execute(arguments: &Arguments, tests: &[Test], out: &mut impl Write) -> Result<u8, Failure> {
    let (artifact, test) = super::artifacts::read(&arguments.artifact, tests)?;
    let plan = &artifact.case.plan;
    let path = arguments.path.as_ref().map(|path| normal(&Path::new("/data").join(path)));
    let (nodes, is_wanted) =
        (plan.nodes(), |names: Vec<String>| arguments.host.as_ref().is_some_and(|name| names.contains(name)));
    let host = nodes.iter().position(|node| is_wanted(plan.host_names(*node)));
    let host = host.or((nodes.len() == 1 && arguments.host.is_none()).then_some(0));
    let host = host.ok_or_else(|| Failure::usage(format!("choose a --host from {}", plan.names(&nodes))))?;
    if test.config.kind.disks().is_none() {
        return Err(Failure::usage("the nodes of a sans-IO protocol have no files; use `replay --trace`"));
    } else if let Some(directory) = arguments
        .save
        .as_ref()
        .filter(|it| it.exists() && !it.read_dir().is_ok_and(|mut all| all.next().is_none()))
    {
        return Err(Failure::usage(format!(
            "{} is not an empty directory; name a new one",
            directory.display()
        )));
    }
    let at = arguments.at.map(|at| at.as_nanos() as u64);
    let request = Inspection { host, at, command: arguments.run.clone(), path: path.clone() };
    let outcome = test.execute(&artifact.case, &Attachment::Inspection(request))?;
    let note = |text: &str| _ = writeln!(io::stderr(), "{}", text::message(text));
    note(&format!("{} at {:.6} s:", plan.name(nodes[host]), outcome.sim_seconds));
    artifact
        .environment
        .iter()
        .flat_map(|it| it.differences(&[]))
        .for_each(|it| note(&format!("note: {it}")));
    if arguments.run.is_some() && io::stdout().is_terminal() {
        String::from_utf8_lossy(&outcome.attachment)
            .lines()
            .try_for_each(|line| output::line(out, line.replace('\t', "    ")))?;
    } else if arguments.run.is_some() {
        out.write_all(&outcome.attachment)?;
    }
    if let Some(violation) = outcome.violation {
        note(&violation.message);
        return Ok(1);
    }
    let Some(directory) = &arguments.save else { return Ok(0) };
    let tree: Tree =
        postcard::from_bytes(&outcome.attachment).map_err(|error| Failure::internal(error.to_string()))?;
    let Some((top, Saved::Directory, _)) = tree.first() else {
        return Err(Failure::usage(format!(
            "the host has no directory {} of its own; choose another --path",
            path.unwrap_or_else(|| "/data".into()).display()
        )));
    };
    let top = Path::new(OsStr::from_bytes(top));
    let left_out = write_tree(&tree, top, directory)
        .map_err(|error| Failure::usage(format!("cannot save the files: {error}")))?;
    left_out.iter().for_each(|link| note(&format!("note: the link {link} leads outside, and is left out")));
    let files = tree.iter().filter(|(_, content, _)| matches!(content, Saved::File(_))).count();
    if files == 0 {
        note(&format!(
            "note: {} has no files of the host's own; --path names another directory",
            top.display()
        ));
    }
    output::line(
        out,
        format!("saved {} of {} into {}", count(files as u64, "file"), top.display(), directory.display()),
    )?;
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn inner_target_never_climbs_above_the_saved_directory() {
        let (mut rng, top, mut kept) = (Rng::new(1, "links"), Path::new("/data"), 0);
        for _ in 0..5_000 {
            let target: String =
                (0..rng.below(6)).map(|_| rng.pick(&["../", "./", "a/", "/", "data/"])).collect();
            let Some(inner) = inner_target(top, Path::new("/data/a/link"), Path::new(&target)) else {
                continue;
            };
            let rest = inner.strip_prefix("./..").unwrap();
            assert!(rest.components().all(|it| matches!(it, Component::Normal(_))), "{target}");
            assert_eq!(top.join(rest), normal(&Path::new("/data/a").join(&target)));
            kept += 1;
        }
        assert!((500..4_500).contains(&kept), "{kept}");
    }

    #[test]
    fn parse_time_accepts_the_forms_of_a_timeline() {
        for text in ["2.5", "2.5s", " 2.500000 s", "2500ms"] {
            assert_eq!(parse_time(text), Ok(Duration::from_millis(2_500)));
        }
        assert!(["", "-1", "1e99", "NaN", "2 min"].iter().all(|text| parse_time(text).is_err()));
    }
}
