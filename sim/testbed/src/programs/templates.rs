//! Finds the commands of the Antithesis test composer, in a copied directory or in an image.

use std::path::Path;
use std::sync::Arc;

use super::container::Container;
use super::contents::{Contents, TEMPLATES};
use super::launch::Launch;
use crate::description::commands::{Command, Stage};
use crate::description::programs::{Hosts, Invalid, Place};
use crate::spelling::similar;

const PREFIXES: [(&str, Stage); 7] = [
    ("first_", Stage::OneFirst),
    ("parallel_driver_", Stage::Parallel),
    ("serial_driver_", Stage::Serial),
    ("singleton_driver_", Stage::Singleton),
    ("anytime_", Stage::Anytime),
    ("eventually_", Stage::Eventually),
    ("finally_", Stage::Finally),
];

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// The commands of the table at `place`: those of its `template`, or else those of all templates in its image.
pub(super) fn commands(
    hosts: &Hosts,
    contents: &Arc<Contents>,
    place: &Place,
) -> Result<Vec<(Command, Launch)>, Invalid> {
    let is_copied = contents.template.is_some();
    let copies = contents.copies.iter().filter(|it| it.bytes.is_some());
    let copies = copies.filter(|it| it.path.parent() == contents.template.as_deref());
    let mut files: Vec<_> = copies.map(|it| (it.path.clone(), it.permissions)).collect();
    for container in contents.container.iter().filter(|_| !is_copied) {
        let is_template = |path: &Path| !name_of(path).starts_with("helper_");
        let templates = container.list(TEMPLATES.as_ref()).into_iter().filter(|it| is_template(it));
        let paths = templates.flat_map(|it| container.list(&it));
        files.extend(paths.filter_map(|path| permissions(container, &path).map(|it| (path, it))));
    }
    let (place, mut found) = (place.then(if is_copied { "template" } else { "image" }), Vec::new());
    for (path, permissions) in files {
        let file = name_of(&path);
        let Some(&(_, stage)) = PREFIXES.iter().find(|(prefix, _)| file.starts_with(prefix)) else {
            // Other files are helpers, but a misspelled command would never run.
            let mut starts =
                file.match_indices('_').map(|(at, _)| &file[..=at]).filter(|_| permissions & 0o100 != 0);
            if let Some(prefix) = starts.find_map(|start| similar(start, PREFIXES.map(|(prefix, _)| prefix)))
            {
                return Err(place.invalid(format!(
                    "the template's file {file} would never run; let its name begin with `{prefix}`, or with `helper_` if it is no command"
                )));
            }
            continue;
        };
        let template = path.parent().filter(|_| !is_copied).map(name_of);
        let name = template.as_ref().map_or(file.clone(), |template| format!("{template}/{file}"));
        if permissions & 0o100 == 0 {
            return Err(
                place.invalid(format!("the template's command {name} is not executable; run chmod +x on it"))
            );
        }
        let command = Command { role: hosts.name().to_owned(), stage, name, template };
        found.push((command, Launch::of_file(&path, contents.clone())));
    }
    if is_copied && found.is_empty() {
        let prefixes = PREFIXES.map(|(prefix, _)| prefix).join(", ");
        return Err(place.invalid(format!(
            "the template has no command; name a directory whose files begin with {prefixes}"
        )));
    }
    Ok(found)
}

/// The permissions of a regular file.
fn permissions(container: &Container, path: &Path) -> Option<u32> {
    let (tree, node) = container.find(path)?;
    tree.source(node).map(|_| tree.nodes[node].permissions)
}
