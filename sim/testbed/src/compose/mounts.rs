//! Translates a service's `volumes`, `tmpfs`, `configs` and `secrets`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::keys::{self, refuse};
use super::node::{Error, Map, Node, Position};
use super::notes::Topic;
use super::services::Translator;

/// The options of a mount that concern only the real machine.
const IGNORED_OPTIONS: [&str; 11] = [
    "z",
    "Z",
    "cached",
    "delegated",
    "consistent",
    "shared",
    "slave",
    "private",
    "rshared",
    "rslave",
    "rprivate",
];

enum Mount {
    /// The source as a test file writes it, and whether the mount is read-only.
    Volume(String, bool),
    Memory,
    File(String),
}

/// A real path as the source of a volume in a test file.
pub(super) fn bind_source(path: &Path) -> String {
    Path::new(".").join(path).display().to_string()
}

impl Translator<'_> {
    /// Adds the keys `volumes`, `tmpfs` and `files`. Of several mounts with one target, the last one counts.
    pub fn add_mounts(&mut self, service: &Node, table: &mut Map) -> Result<(), Error> {
        let mut mounts: BTreeMap<PathBuf, (&Position, Mount)> = BTreeMap::new();
        for item in service.sequence("tmpfs")? {
            let (target, options) = item.text()?.split_once(':').unzip();
            options.inspect(|_| self.notes().add(Topic::Ignored, "the options of tmpfs", &item.at));
            mounts.insert(target.unwrap_or(item.text()?).into(), (&item.at, Mount::Memory));
        }
        for item in service.sequence("volumes")? {
            let (target, mount) = if item.text().is_ok() { self.short(item)? } else { self.long(item)? };
            mounts.insert(target.into(), (&item.at, mount));
        }
        for (kind, directory) in [("configs", "/"), ("secrets", "/run/secrets")] {
            for item in service.sequence(kind)? {
                let (target, mount) = self.grant(kind, item)?;
                mounts.insert(Path::new(directory).join(target), (&item.at, mount));
            }
        }
        let (mut volumes, mut memory, mut files) = (Vec::new(), Vec::new(), Map::new());
        for (target, (at, mount)) in mounts {
            let target = target.components().collect::<PathBuf>().display().to_string();
            match mount {
                Mount::Volume(source, is_read_only) => {
                    volumes.push(
                        at.text(format!("{source}:{target}:{}", if is_read_only { "ro" } else { "rw" })),
                    );
                }
                Mount::Memory => memory.push(at.text(target)),
                Mount::File(content) => drop(files.insert(target, at.text(content))),
            }
        }
        let at = &service.at;
        table.extend(
            [("volumes", at.list(volumes)), ("tmpfs", at.list(memory)), ("files", at.map(files))]
                .map(|(key, node)| (key.into(), node)),
        );
        Ok(())
    }

    fn short<'a>(&mut self, item: &'a Node) -> Result<(&'a str, Mount), Error> {
        let (source, target, options) = match item.text()?.split(':').collect::<Vec<_>>()[..] {
            [target] => return Ok((target, Mount::Volume(String::new(), false))),
            [target, mode @ ("ro" | "rw")] => {
                return Ok((target, Mount::Volume(String::new(), mode == "ro")));
            }
            [source, target] if !source.is_empty() => (source, target, "rw"),
            [source, target, options] if !source.is_empty() => (source, target, options),
            _ => return Err(item.expected("SOURCE:TARGET, perhaps followed by :ro")),
        };
        let mut is_read_only = false;
        for option in options.split(',') {
            match option {
                "ro" | "rw" => is_read_only = option == "ro",
                "nocopy" => return Err(refuse(item, "nocopy", "remove the option")),
                _ if IGNORED_OPTIONS.contains(&option) => {
                    self.notes().add(Topic::Ignored, &format!(":{option}"), &item.at)
                }
                _ => {
                    return Err(item
                        .at
                        .error(format!("`{option}` is not an option of a volume; use ro or rw")));
                }
            }
        }
        let source = if source.starts_with(['.', '/', '~']) {
            self.bind(source, item)?
        } else {
            self.named(source, item)?
        };
        Ok((target, Mount::Volume(source, is_read_only)))
    }

    fn long<'a>(&mut self, item: &'a Node) -> Result<(&'a str, Mount), Error> {
        keys::MOUNT.check(item, self.notes())?;
        item.get("volume").map(|options| keys::MOUNT_OPTIONS.check(options, self.notes())).transpose()?;
        let (kind, target) = (item.require("type")?, item.require("target")?.text()?);
        let source = match (kind.text()?, item.get("source")) {
            ("tmpfs", _) => return Ok((target, Mount::Memory)),
            ("volume", None) => String::new(),
            ("volume", Some(source)) => self.named(source.text()?, source)?,
            ("bind", _) => item.require("source").and_then(|source| self.bind(source.text()?, source))?,
            (other, _) => return Err(refuse(kind, &format!("type: {other}"), "use volume, bind or tmpfs")),
        };
        Ok((target, Mount::Volume(source, item.is_set("read_only")?)))
    }

    fn real_path(&mut self, written: &str, node: &Node) -> Result<PathBuf, Error> {
        let Some(rest) = written.strip_prefix('~') else { return Ok(node.at.path(written)) };
        let home = self.loader.context.lookup("HOME", &[], &node.at)?;
        let home = home
            .ok_or_else(|| node.at.error("`~` needs the variable HOME; set it, or write the whole path"))?;
        Ok(node.at.path(format!("{home}/{rest}")))
    }

    fn bind(&mut self, written: &str, node: &Node) -> Result<String, Error> {
        if ["docker.sock", "podman.sock"].iter().any(|socket| written.ends_with(socket)) {
            return Err(refuse(
                node,
                written,
                "the simulation has no container engine, so remove this mount",
            ));
        }
        Ok(bind_source(&self.real_path(written, node)?))
    }

    fn named(&mut self, name: &str, node: &Node) -> Result<String, Error> {
        let Some(definition) = self.definition("volumes", name, node)? else { return Ok(name.to_owned()) };
        keys::VOLUME.check(definition, self.notes())?;
        if let Some(driver) = definition.get("driver").filter(|it| it.text().ok() != Some("local")) {
            return Err(refuse(driver, "volumes.driver", "remove it to get a local volume"));
        }
        let Some(options) = definition.get("driver_opts") else {
            return Ok(definition.get("name").map_or(Ok(name), Node::text)?.to_owned());
        };
        match options.get("o").map_or(Ok(""), Node::text)?.split(',').any(|it| it.ends_with("bind")) {
            true => options.require("device").and_then(|device| self.bind(device.text()?, device)),
            false => {
                Err(refuse(options, "volumes.driver_opts", "remove it, or use the service's key `tmpfs`"))
            }
        }
    }

    /// A config or a secret, with its relative or absolute target.
    fn grant<'a>(&mut self, kind: &str, item: &'a Node) -> Result<(&'a str, Mount), Error> {
        if item.text().is_err() {
            keys::GRANT.check(item, self.notes())?;
        }
        let source = if item.text().is_ok() { item } else { item.require("source")? };
        let target = item.get("target").unwrap_or(source).text()?;
        let definition = self.definition(kind, source.text()?, source)?.unwrap_or(source);
        keys::CONFIG.check(definition, self.notes())?;
        if let Some(content) = definition.get("content") {
            return Ok((target, Mount::File(content.text()?.to_owned())));
        }
        let file = definition.require("file")?;
        let path = self.real_path(file.text()?, file)?;
        let real = self.loader.real(&path);
        real.metadata().map_err(|error| file.at.error(format!("{}: {error}", real.display())))?;
        if kind == "secrets"
            && let Ok(secret) = crate::description::test_file::read(&real)
        {
            self.loader.context.used.insert((source.text()?.to_owned(), secret.trim_end().to_owned()));
        }
        Ok((target, Mount::Volume(bind_source(&path), true)))
    }
}
