//! Finds the scripts that a command line runs, and the words in them. The words only suggest what to provide; a run then shows
//! what is [missing](super::missing).

use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};

use super::contents::Contents;
use super::lookup;

/// A larger file is not a script that someone has written.
const SCRIPT_BYTES_MAX: usize = 256 << 10;
/// Each word costs a lookup in every directory of the `PATH`, so no further script is read after this many.
const WORDS_MAX: usize = 20_000;

/// The words of a line, and those of each script that it names, directly or through another one. `read` returns the file that a
/// word names.
pub(crate) fn words(line: &str, read: impl Fn(&str) -> Option<Vec<u8>>) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut pending = vec![line.to_owned()];
    while let Some(text) = pending.pop().filter(|_| found.len() < WORDS_MAX) {
        for word in text.split(|it| lookup::is_separator(it) || "<>=,:[]{}$!".contains(it)) {
            if !word.is_empty() && found.insert(word.to_owned()) {
                let script =
                    read(word).filter(|bytes| bytes.len() <= SCRIPT_BYTES_MAX && !bytes.contains(&0));
                pending.extend(script.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()));
            }
        }
    }
    found
}

/// Reads enough of a real file to tell whether it is a script.
pub(crate) fn read_real(path: &Path) -> Option<Vec<u8>> {
    let file = (path.is_file() && lookup::can_mount(path)).then(|| std::fs::File::open(path).ok())??;
    let mut bytes = Vec::new();
    file.take(SCRIPT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

/// The real programs that a line and its scripts name. The scripts of the system need only the system.
pub(super) fn programs(line: &str, contents: &Contents) -> Vec<PathBuf> {
    let read = |word: &str| match contents.read(word) {
        Some(bytes) => Some(bytes[..bytes.len().min(SCRIPT_BYTES_MAX + 1)].to_vec()),
        None => read_real(&lookup::named(word).pop().filter(|it| !lookup::is_of_system(it))?),
    };
    words(line, read).iter().flat_map(|word| lookup::named(word)).collect()
}

/// On a terminal, a pager would wait for a key, and `nohup` would divert the output.
pub(super) fn suits_terminal(line: &str, contents: &Contents) -> bool {
    let read = |word: &str| contents.read(word).filter(|it| it.len() <= SCRIPT_BYTES_MAX);
    let named = words(line, |word| read(word).map(<[u8]>::to_vec));
    let scripts = named.iter().filter_map(|word| str::from_utf8(read(word)?).ok());
    let lines = scripts.chain([line]).flat_map(str::lines).filter(|it| !it.trim_start().starts_with('#'));
    let is_keyword = |word: &&str| ["{", "do", "else", "exec", "then"].contains(word);
    let mut programs = lines
        .flat_map(|it| it.split([';', '&', '|']))
        .filter_map(|it| it.split_whitespace().find(|word| !is_keyword(word)));
    !programs.any(|name| ["less", "more", "nohup"].contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "slower"]
    fn words_follow_scripts_that_name_each_other_but_no_binary() {
        let read = |word: &str| match word {
            "./a" => Some(b"#!/bin/sh\n./b ${MODE:-x}".to_vec()),
            "./b" => Some(b"run(['tool', './a'])".to_vec()),
            "tool" => Some(b"\0 symbol".to_vec()),
            _ => None,
        };
        assert_eq!(
            Vec::from_iter(words("./a", read)),
            ["#", "-x", "./a", "./b", "/bin/sh", "MODE", "run", "tool"]
        );
    }
}
