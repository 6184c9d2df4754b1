//! Asks a container engine for an image that it already has. No engine is asked to pull or build one.

use std::io::{self, ErrorKind};
use std::process::{Command, Stdio};

use super::archive::Archive;
use super::cache::Cache;
use super::digest::Digest;
use super::error::{ImageError, Reason};
use super::name::Name;
use super::{Image, lookup, manifests};

/// Returns the output of a command. An error has the last line of its message.
fn run(command: &mut Command) -> io::Result<String> {
    let output = command.stdin(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(
        message.trim().lines().last().map_or(output.status.to_string(), |it| format!("{it:.300}")),
    ))
}

/// Returns an engine's ID for an image, or a clause that says why there is none.
pub(super) fn inspect(engine: &str, name: &Name) -> Result<Digest, String> {
    match run(Command::new(engine).args(["image", "inspect", "--format", "{{.Id}}", &name.to_string()])) {
        Ok(id) => {
            Digest::parse(&id).ok_or_else(|| format!("{engine} has printed `{id:.100}` instead of an ID"))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Err(format!("{engine} is not installed")),
        Err(error) => Err(format!("{engine}: {error}")),
    }
}

/// Saves and unpacks an image, unless that has been done. An engine's ID is not always the digest of the configuration.
pub(super) fn save(engine: &str, name: &Name, id: &Digest, cache: &Cache) -> Result<Image, ImageError> {
    let (key, source) = (format!("{engine} {id}"), format!("`{engine} save {name}`"));
    if let Some(image) = cache.load(cache.recall(&key).as_ref().unwrap_or(id)) {
        return Ok(image);
    }
    let save = || {
        // An engine in a sandbox may be unable to open a path in the cache.
        let file = cache.temporary_file()?;
        run(Command::new(engine).args(["save", &id.to_string()]).stdout(file.try_clone()?))?;
        let archive = Archive::of_file(file, cache)?;
        Ok((manifests::list(&archive, "")?, archive))
    };
    let (images, archive) = save().map_err(|error| Reason::Unreadable(source.clone(), error))?;
    let (_, image) =
        lookup::choose(&name.to_string(), images.iter().map(|it| (engine.as_ref(), it)).collect())?;
    cache.remember(&key, &image.id);
    cache.add(image, &source, || Ok(archive))
}
