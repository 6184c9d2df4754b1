//! The files and the environment that all programs of a table share.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Mutex;

use eraft_testbed_os::kernel::{self, Host};
use toml::Spanned;

use super::manifest::{Hosts, Invalid};
use crate::prepared::{self, Content};
use crate::service::shared::Shared;
use crate::service::{External, statements};
use crate::system::lock;

const PLACEHOLDERS: [&str; 3] = ["{{host}}", "{{number}}", "{{address}}"];
/// The limit for the files that are copied to one host.
const COPIED_BYTES_MAX: u64 = 256 << 20;
/// The directory in which Antithesis expects templates.
const TEMPLATES: &str = "/opt/antithesis/test/v1";
const STOP_FAULTS: &str = "/run/antithesis/stop-faults";
/// The variables through which the Antithesis SDKs and templates find the testbed.
pub(super) const SDK_ENVIRONMENT: [(&str, &str); 3] = [
    ("ANTITHESIS_SDK_LOCAL_OUTPUT", statements::FILE),
    ("ANTITHESIS_OUTPUT_DIR", "/run/antithesis"),
    ("ANTITHESIS_STOP_FAULTS", STOP_FAULTS),
];

/// A file that is copied as it is, or a directory if it has no bytes.
pub(super) struct Copy {
    pub path: PathBuf,
    pub bytes: Option<Vec<u8>>,
    pub permissions: u32,
}

#[derive(Default)]
pub(super) struct Contents {
    pub environment: Vec<(String, String)>,
    /// The files with placeholders.
    files: Vec<(PathBuf, String)>,
    pub copies: Vec<Copy>,
    /// The directory of the template on the host.
    pub template: Option<PathBuf>,
    /// The hosts that have their files.
    prepared: Mutex<BTreeSet<Host>>,
}

/// Rejects a misspelled placeholder. Other uses of double braces are left alone.
pub(super) fn check_placeholders<T>(text: &str, place: &Spanned<T>) -> Result<String, Invalid> {
    let names = text.split("{{").skip(1).filter_map(|rest| Some(rest.split_once("}}")?.0));
    let words = names.filter(|name| !name.is_empty() && name.chars().all(|it| it.is_ascii_alphabetic()));
    match words.map(|name| format!("{{{{{name}}}}}")).find(|it| !PLACEHOLDERS.contains(&it.as_str())) {
        Some(unknown) => Err(Invalid::at(
            place,
            format!("{unknown} is not a placeholder; use {}", PLACEHOLDERS.join(", ")),
        )),
        None => Ok(text.to_owned()),
    }
}

/// Returns the function that replaces the placeholders with the values of a host.
pub(super) fn filler(shared: &Shared, host: Host) -> impl Fn(&String) -> String + use<> {
    let number = host
        .checked_sub(shared.nodes.len())
        .map_or_else(|| shared.plan.number(shared.node(host)), |it| it + 1);
    let values = [shared.lane(host), number.to_string(), kernel::address(host).to_string()];
    move |text| PLACEHOLDERS.iter().zip(&values).fold(text.clone(), |text, (from, to)| text.replace(from, to))
}

impl Contents {
    /// Relative paths begin in `directory`. Adds the real files to the inputs of `external`.
    pub fn new(hosts: &Hosts, directory: &Path, external: &mut External) -> Result<Self, Invalid> {
        let mut contents = Self::default();
        for (name, value) in &hosts.env {
            contents.environment.push((name.clone(), check_placeholders(value.get_ref(), value)?));
        }
        for (path, text) in &hosts.files {
            if path.file_name().is_none() || path.components().any(|it| it == Component::ParentDir) {
                return Err(Invalid::at(text, format!("{}: name a file, without `..`", path.display())));
            }
            contents.files.push((Path::new("/data").join(path), check_placeholders(text.get_ref(), text)?));
        }
        let mut budget = COPIED_BYTES_MAX;
        let template = hosts.template.iter().map(|name| (name, TEMPLATES));
        for (name, parent) in hosts.copy.iter().map(|name| (name, "/data")).chain(template) {
            let source = directory.join(name.get_ref());
            let target = source.file_name().map(|name| Path::new(parent).join(name));
            let target = target
                .ok_or_else(|| Invalid::at(name, "end the path with the name of a file or directory"))?;
            contents.template = (parent == TEMPLATES).then(|| target.clone());
            contents.copy(&source, target, &mut budget, external).map_err(|error| {
                Invalid::at(
                    name,
                    format!("cannot copy {}: {error}; paths are relative to this file", source.display()),
                )
            })?;
        }
        Ok(contents)
    }

    fn copy(
        &mut self,
        source: &Path,
        target: PathBuf,
        budget: &mut u64,
        external: &mut External,
    ) -> io::Result<()> {
        let status = source.metadata()?;
        let too_large = || io::Error::other("the copies exceed 256 MiB, so name large files under `mounts`");
        *budget = budget.checked_sub(status.len().max(4_096)).ok_or_else(too_large)?;
        let bytes = status.is_file().then(|| std::fs::read(source)).transpose()?;
        self.copies.push(Copy { path: target.clone(), bytes, permissions: status.mode() & 0o7777 });
        if status.is_file() {
            external.inputs.push(source.to_owned());
            return Ok(());
        }
        let names =
            source.read_dir()?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<BTreeSet<_>>>()?;
        names.iter().try_for_each(|name| self.copy(&source.join(name), target.join(name), budget, external))
    }

    /// The bytes of the file that a host has under a path, which may be relative to `/data`.
    pub fn read(&self, path: &str) -> Option<&[u8]> {
        let path = Path::new("/data").join(path);
        let file = self.files.iter().find(|(other, _)| *other == path).map(|(_, text)| text.as_bytes());
        file.or_else(|| self.copies.iter().find(|copy| copy.path == path)?.bytes.as_deref())
    }

    /// Puts the files on the disk of the calling host, unless it has had them before.
    pub fn install(&self, shared: &Shared, host: Host) {
        if !lock(&self.prepared).insert(host) {
            return;
        }
        // The prepared files include what has become of the others.
        let (tree, fill) = (prepared::of(host), filler(shared, host));
        let is_needed = |path: &Path| tree.is_none() || !path.starts_with("/data");
        for copy in self.copies.iter().filter(|copy| is_needed(&copy.path)) {
            kernel::add_file(&copy.path, copy.bytes.as_deref(), copy.permissions);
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
                Content::Directory => kernel::add_file(path, None, *permissions),
                Content::File(bytes) => kernel::add_file(path, Some(bytes), *permissions),
                Content::Link(target) => kernel::add_link(path, target),
            }
        }
        if shared.plan.tests_applications {
            let script = format!(
                "#!/bin/sh\necho \"{{\\\"eraft_stop_faults\\\":\\\"$1\\\"}}\" >>{}\n",
                statements::FILE
            );
            kernel::add_file(STOP_FAULTS.as_ref(), Some(script.as_bytes()), 0o755);
        }
    }
}
