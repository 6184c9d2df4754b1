//! The files and the environment that all programs of a table share.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

use eraft_testbed_os::clock::DEFAULT_DATE;
use eraft_testbed_os::kernel::{self, Host};
use eraft_testbed_os::stored::Saved;

use super::container::Container;
use super::statements;
use crate::description::programs::{Hosts, Invalid, PLACEHOLDERS, Place};
use crate::execution::prepared;
use crate::hosts::Shared;
use crate::secrets;

/// The limit for the files that are copied to one host.
const COPIED_BYTES_MAX: u64 = 256 << 20;
/// The least that a copy counts towards that limit.
const ENTRY_BYTES: u64 = 4_096;
/// Copies are dated this many seconds before the run, which exceeds their number.
const COPY_AGE: u64 = 86_400;
/// The directory in which Antithesis expects templates.
pub(super) const TEMPLATES: &str = "/opt/antithesis/test/v1";
const STOP_FAULTS: &str = "/run/antithesis/stop-faults";
/// The variables through which the Antithesis SDKs and templates find the testbed.
pub(super) const SDK_ENVIRONMENT: [(&str, &str); 3] = [
    ("ANTITHESIS_SDK_LOCAL_OUTPUT", statements::FILE),
    ("ANTITHESIS_OUTPUT_DIR", "/run/antithesis"),
    ("ANTITHESIS_STOP_FAULTS", STOP_FAULTS),
];

/// Whether a real file or directory has only readable files, and is within the limit.
pub(crate) fn can_copy(path: &Path) -> bool {
    fn remaining(budget: u64, path: &Path) -> Option<u64> {
        let status = path.metadata().ok()?;
        let budget = budget.checked_sub(status.len().max(ENTRY_BYTES))?;
        if status.is_file() {
            return std::fs::File::open(path).is_ok().then_some(budget);
        }
        path.read_dir().ok()?.try_fold(budget, |budget, entry| remaining(budget, &entry.ok()?.path()))
    }
    remaining(COPIED_BYTES_MAX, path).is_some()
}

fn is_within(path: &Path, directory: &Path) -> bool {
    path.canonicalize().is_ok_and(|path| directory.canonicalize().is_ok_and(|it| path.starts_with(it)))
}

/// A file that is copied as it is, or a directory if it has no bytes.
pub(super) struct Copy {
    pub path: PathBuf,
    pub bytes: Option<Vec<u8>>,
    pub permissions: u32,
    modified: SystemTime,
}

#[derive(Default)]
pub(super) struct Contents {
    pub container: Option<Container>,
    /// The working directory of the programs, in which relative paths begin.
    pub directory: PathBuf,
    /// The absolute path of the test's directory on the real machine.
    real_directory: PathBuf,
    /// Whether the table is a service of a Compose file, whose texts have no placeholders.
    is_service: bool,
    pub environment: Vec<(String, String)>,
    /// The files with placeholders.
    files: Vec<(PathBuf, String)>,
    pub copies: Vec<Copy>,
    /// The relative paths at which a symbolic link leads to the mounted real file.
    links: BTreeSet<PathBuf>,
    /// The targets of the copies that are relative symbolic links within their copied directory.
    inner_links: BTreeMap<PathBuf, PathBuf>,
    /// Whether the modification times of the copies have their real order.
    pub keeps_time_order: bool,
    /// The directory of the template on the host.
    pub template: Option<PathBuf>,
    /// The real files that have been copied.
    pub inputs: Vec<PathBuf>,
}

impl Contents {
    /// Returns the function that replaces the placeholders with the values of a host.
    pub fn filler(&self, shared: &Shared, host: Host) -> impl Fn(&String) -> String + use<> {
        let number = host
            .checked_sub(shared.nodes.len())
            .map_or_else(|| shared.plan.number(shared.node(host)), |it| it + 1);
        let values = [
            shared.lane(host),
            number.to_string(),
            kernel::address(host).to_string(),
            self.real_directory.display().to_string(),
        ];
        let placeholders = if self.is_service { &[][..] } else { &PLACEHOLDERS };
        move |text| {
            placeholders.iter().zip(&values).fold(text.clone(), |text, (from, to)| text.replace(from, to))
        }
    }

    /// Reads the image and the real files of the table at `place`. Relative paths begin in `directory`.
    pub fn new(hosts: &Hosts, place: &Place, directory: &Path) -> Result<Self, Invalid> {
        let container = Container::new(hosts, place, directory)?;
        let working = container.as_ref().map_or_else(|| "/data".into(), |it| it.directory.clone());
        // The parent of a bare file name is empty.
        let real_directory = directory.join(".").canonicalize().unwrap_or_else(|_| directory.to_owned());
        let mut environment = hosts.env.clone();
        for (number, name) in hosts.pass_env.iter().enumerate() {
            let value = std::env::var(name).map_err(|_| {
                let message = format!("the variable {name} is not set, or is not UTF-8; the test reads its value at each run, so export it");
                place.then("pass_env").then(number).invalid(message)
            })?;
            secrets::add(name, &value);
            environment.insert(name.clone(), value);
        }
        let mut contents = Self {
            real_directory,
            container,
            directory: working.clone(),
            is_service: hosts.service.is_some(),
            environment: environment.into_iter().collect(),
            files: hosts.files.iter().map(|(path, text)| (working.join(path), text.clone())).collect(),
            ..Self::default()
        };
        let (templates, mut budget) = (Path::new(TEMPLATES), COPIED_BYTES_MAX);
        let copies = hosts
            .copy
            .iter()
            .enumerate()
            .map(|(number, name)| (name, &*working, place.then("copy").then(number)));
        let template = hosts.template.iter().map(|name| (name, templates, place.then("template")));
        for (name, parent, place) in copies.chain(template) {
            let source = directory.join(name);
            let target = source.file_name().map(|name| parent.join(name));
            let target =
                target.ok_or_else(|| place.invalid("end the path with the name of a file or directory"))?;
            contents.template = (parent == templates).then(|| target.clone());
            contents.copy(&source, target, &source, &mut budget).map_err(|error| {
                let hint = if error.kind() == io::ErrorKind::NotFound {
                    "; paths are relative to this file"
                } else {
                    ""
                };
                place.invalid(format!("cannot copy {}: {error}{hint}", source.display()))
            })?;
        }
        Ok(contents)
    }

    /// `top` is the real directory with which the copy has begun.
    fn copy(&mut self, source: &Path, target: PathBuf, top: &Path, budget: &mut u64) -> io::Result<()> {
        let status = source.metadata()?;
        if let Ok(link) = source.read_link()
            && let Some(parent) = source.parent().filter(|_| link.is_relative() && source != top)
            && [source, parent].iter().all(|it| is_within(it, top))
        {
            self.inner_links.insert(target.clone(), link);
        }
        let too_large = || io::Error::other("the copies exceed 256 MiB, so mount large files instead");
        *budget = budget.checked_sub(status.len().max(ENTRY_BYTES)).ok_or_else(too_large)?;
        let bytes = status.is_file().then(|| std::fs::read(source)).transpose()?;
        self.copies.push(Copy {
            path: target.clone(),
            bytes,
            permissions: status.mode() & 0o7777,
            modified: status.modified()?,
        });
        if status.is_file() {
            self.inputs.push(source.to_owned());
            return Ok(());
        }
        let names =
            source.read_dir()?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<BTreeSet<_>>>()?;
        // Each test would otherwise get the results of the earlier ones.
        let mut inputs = names.iter().filter(|name| !source.join(name).ends_with("target/testbed"));
        inputs.try_for_each(|name| self.copy(&source.join(name), target.join(name), top, budget))
    }

    /// Lets commands name the `mounts` below the test's directory by their relative paths, as in the user's shell.
    pub fn link_mounts(&mut self, mounts: &[PathBuf]) {
        let without_dots =
            |mount: &PathBuf| mount.components().filter(|it| *it != Component::CurDir).collect();
        // A directory sorts before the paths below it.
        for mount in mounts.iter().map(without_dots).collect::<BTreeSet<PathBuf>>() {
            let is_below = mount.file_name().is_some()
                && mount.components().all(|it| matches!(it, Component::Normal(_)));
            let is_copied = self.copies.iter().any(|copy| copy.path == self.directory.join(&mount));
            if is_below && !is_copied && !self.links.iter().any(|link| mount.starts_with(link)) {
                self.links.insert(mount);
            }
        }
    }

    /// The bytes of the file that a host has under a path, which may be relative to its working directory.
    pub fn read(&self, path: &str) -> Option<&[u8]> {
        let path = self.directory.join(path);
        let file = self.files.iter().find(|(other, _)| *other == path).map(|(_, text)| text.as_bytes());
        file.or_else(|| self.copies.iter().find(|copy| copy.path == path)?.bytes.as_deref())
    }

    /// Puts the files on the disk of the calling host.
    pub fn install(&self, shared: &Shared, host: Host) {
        kernel::add_sdk_library();
        kernel::follow_report_path(statements::FILE.as_ref());
        if self.container.as_ref().is_some_and(|it| it.lacks_directory()) {
            if self.is_service {
                kernel::add_system_directory(&self.directory);
            } else {
                kernel::add_file(&self.directory, None, 0o755);
            }
        }
        for link in &self.links {
            kernel::add_link(
                &self.directory.join(link),
                self.real_directory.join(link).as_os_str().as_bytes(),
            );
        }
        // The prepared files include what has become of the others.
        let (tree, fill) = (prepared::of(host), self.filler(shared, host));
        let is_needed = |path: &Path| tree.is_none() || !path.starts_with("/data");
        // A crash test keeps the real order, on which `make` relies. A campaign must repeat in another checkout.
        let mut real_times =
            Vec::from_iter(self.copies.iter().filter(|_| self.keeps_time_order).map(|it| it.modified));
        real_times.sort_unstable();
        let oldest = shared.plan.date.unwrap_or(DEFAULT_DATE) - COPY_AGE;
        for copy in self.copies.iter().filter(|copy| is_needed(&copy.path)) {
            let outermost_link =
                copy.path.ancestors().filter_map(|it| self.inner_links.get_key_value(it)).last();
            match outermost_link {
                Some((path, link)) if *path == copy.path => {
                    kernel::add_link(path, link.as_os_str().as_bytes())
                }
                Some(_) => {}
                None => {
                    kernel::add_file(&copy.path, copy.bytes.as_deref(), copy.permissions);
                    kernel::set_modified(
                        &copy.path,
                        oldest + real_times.partition_point(|it| *it < copy.modified) as u64,
                    );
                }
            }
        }
        for (path, text) in self.files.iter().filter(|(path, _)| is_needed(path)) {
            kernel::add_file(
                path,
                Some(fill(text).as_bytes()),
                if text.starts_with("#!") { 0o755 } else { 0o644 },
            );
        }
        for (path, content, permissions) in tree.into_iter().flatten() {
            let path = Path::new(OsStr::from_bytes(path));
            match content {
                Saved::Directory => kernel::add_file(path, None, *permissions),
                Saved::File(bytes) => kernel::add_file(path, Some(bytes), *permissions),
                Saved::Link(target) => kernel::add_link(path, target),
            }
        }
        let script =
            format!("#!/bin/sh\necho \"{{\\\"eraft_stop_faults\\\":\\\"$1\\\"}}\" >>{}\n", statements::FILE);
        kernel::add_file(STOP_FAULTS.as_ref(), Some(script.as_bytes()), 0o755);
    }
}
