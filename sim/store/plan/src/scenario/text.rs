//! Reads and decodes a scenario file.
//!
//! A file is UTF-8, unless its byte order mark says UTF-16. Any other encoding is rejected with a line number.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use encoding_rs_io::DecodeReaderBytesBuilder;
use eraft_base::untrusted::{self, excerpt};
use eraft_sim_pure::invocation::program;

use super::hint::plain;

/// The size limit of a scenario file, enough for tens of thousands of generated faults. The TOML parser needs about a
/// hundred times a file's size in memory.
pub(super) const BYTES_MAX: usize = 4 << 20;

/// Reads a scenario's file. The error names the file, and the line if there is one.
pub fn read(path: &Path) -> Result<String, String> {
    let file = path.display();
    let bytes = File::open(path).and_then(|file| untrusted::read(file, BYTES_MAX));
    let bytes = bytes.map_err(|error| match elsewhere(path) {
        _ if error.kind() == ErrorKind::FileTooLarge => {
            format!("{file}: {error}; check that this is a scenario file")
        }
        _ if path.is_dir() => {
            format!("{file}: a folder; name the files in it: {}", path.join("*.toml").display())
        }
        Some(place) => format!("{file}: {error}; did you mean {}?", place.display()),
        None => format!("{file}: {error}; `{} list` shows the scenarios that there are", program()),
    })?;
    let text =
        decode(&bytes).map_err(|(line, why)| format!("{file}:{line}: {why}; save the file as UTF-8"))?;
    // An empty file is a valid scenario with all defaults, but it is more likely an unsaved file.
    if text.trim_ascii().is_empty() {
        return Err(format!("{file}: the file is empty; `{} new NAME` writes one to begin with", program()));
    }
    if let Some(advice) = advice_for_history(&text) {
        return Err(format!("{file}: {advice}"));
    }
    if text.trim_start().starts_with('{') {
        return Err(format!(
            "{file}: this is JSON, not a scenario; `{} replay` takes an artifact",
            program()
        ));
    }
    Ok(text)
}

/// Says what to do with `text` instead, if it is the history of some clients.
pub fn advice_for_history(text: &str) -> Option<&'static str> {
    let header: serde_json::Value = serde_json::from_str(text.lines().next()?).ok()?;
    (header["format"] == "eraft-history")
        .then_some("this is a history of operations; check it with `eraft-check`")
}

/// Returns `path` with `.toml` appended, for a scenario that was named without its extension.
pub fn with_ending(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".toml");
    PathBuf::from(name)
}

/// Looks for a missing file with `.toml` appended, and relative to each parent directory, where a printed command may
/// have been meant to run.
pub fn elsewhere(path: &Path) -> Option<PathBuf> {
    let whole = with_ending(path);
    if whole.is_file() {
        return Some(whole);
    }
    let folders = std::env::current_dir().ok()?.components().count();
    let above = |up: usize| PathBuf::from("../".repeat(up)).join(path);
    (1..folders).filter(|_| path.is_relative()).map(above).find(|place| place.exists())
}

/// Decodes the file. An error is a line number and a cause.
fn decode(bytes: &[u8]) -> Result<String, (usize, String)> {
    let mut decoded = Vec::new();
    let mut decoder = DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(bytes);
    decoder.read_to_end(&mut decoded).map_err(|error| (1, error.to_string()))?;
    let line_of = |place: usize| decoded[..place].iter().filter(|byte| **byte == b'\n').count() + 1;
    let text = str::from_utf8(&decoded).map_err(|error| {
        let place = error.valid_up_to();
        (line_of(place), format!("the byte 0x{:02x} is not valid UTF-8", decoded[place]))
    })?;
    if let Some(place) = text.find('\0') {
        return Err((
            line_of(place),
            "the text has a NUL byte, as UTF-16 without a byte order mark does".to_owned(),
        ));
    }
    // The decoder replaces malformed UTF-16 instead of reporting it.
    match text.find(char::REPLACEMENT_CHARACTER).filter(|_| str::from_utf8(bytes).is_err()) {
        Some(place) => Err((line_of(place), "the text is not valid UTF-16".to_owned())),
        None => Ok(text.to_owned()),
    }
}

/// Explains a syntax error at `place` that an editor or a copy from a web page may have caused, such as typographic
/// quotes.
pub(super) fn lookalike(text: &str, place: usize) -> Option<&'static str> {
    let line = line_at(text, place)?;
    if line.starts_with("```") {
        return Some("the line is the fence of a code block, which is no part of the file: remove it");
    }
    if text.contains('\r') && !text.contains('\n') {
        return Some("the lines end as on an old Mac: save the file with line ends of Unix or Windows");
    }
    // These characters are valid inside strings.
    let outside: String = line.split('"').step_by(2).collect();
    let found = outside.split('#').next()?.chars().find(|character| !character.is_ascii())?;
    Some(match found {
        '“' | '”' | '„' | '‟' | '«' | '»' | '‘' | '’' | '‚' => {
            "a text stands in straight quotes, \"…\", not in typographic ones"
        }
        found if found.is_whitespace() || found == '\u{feff}' || found == '\u{200b}' => {
            "the line has a space that is none for TOML, as copied from a web page: type it again"
        }
        '\u{ff01}'..='\u{ff5e}' => "the line has full-width characters: type it again in half width",
        _ => return None,
    })
}

/// Suggests the correct syntax if the line at `place` looks like `safety_ms = 5s` or `nodes = 3..5`.
pub(super) fn number(text: &str, place: usize) -> Option<String> {
    let (key, value) = assignment_at(text, place)?;
    let number = plain(key, value, false).filter(|number| number != value)?;
    Some(format!("write `{} = {number}`", excerpt(key)))
}

/// Suggests quotes if the line at `place` looks like `action = node.kill`.
pub(super) fn unquoted(text: &str, place: usize) -> Option<String> {
    let (key, value) = assignment_at(text, place)?;
    let is_word =
        value.starts_with(|it: char| it.is_ascii_alphabetic()) && !value.contains(['"', '\'', '\\']);
    (is_word && value.parse::<toml::Value>().is_err())
        .then(|| format!("write `{} = \"{}\"`", excerpt(key), excerpt(value)))
}

/// Quotes the text at `span`, which the parser's message does not name.
pub(super) fn quoted(text: &str, span: &std::ops::Range<usize>) -> String {
    let found = text.get(span.clone()).map(str::trim).filter(|found| !found.is_empty());
    found.map_or_else(String::new, |found| format!(" at `{}`", excerpt(found)))
}

/// The key and the value in the line at `place`.
fn assignment_at(text: &str, place: usize) -> Option<(&str, &str)> {
    let (key, value) = line_at(text, place)?.split('#').next()?.split_once('=')?;
    Some((key.trim(), value.trim()))
}

fn line_at(text: &str, place: usize) -> Option<&str> {
    let start = text.get(..place)?.rfind('\n').map_or(0, |newline| newline + 1);
    text.get(start..)?.lines().next()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;

    const TEXT: &str = "name = \"café\"\n[cluster]\nnodes = 5\n";

    #[test]
    fn a_file_says_the_same_however_it_was_saved() {
        let units = || "\u{feff}".encode_utf16().chain(TEXT.encode_utf16());
        let little: Vec<u8> = units().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = units().flat_map(u16::to_be_bytes).collect();
        let marked = format!("\u{feff}{TEXT}").into_bytes();
        for bytes in [TEXT.as_bytes().to_vec(), marked, little, big] {
            assert_eq!(decode(&bytes).unwrap(), TEXT);
        }
    }

    #[test]
    fn read_rejects_other_encodings_with_the_line_and_the_cause() {
        let latin = format!("# A\n{TEXT}").chars().map(|character| character as u8).collect();
        let utf16 = |units: &[u16]| units.iter().copied().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        for (bytes, expected) in [
            (latin, ":2: the byte 0xe9 is not valid UTF-8; save the file as UTF-8"),
            (utf16(&[0x23, 0x0a]), ":1: the text has a NUL byte"),
            (utf16(&[0xfeff, 0x23, 0x0a, 0x23, 0xd800, 0x0a]), ":2: the text is not valid UTF-16"),
            (b"{\n}".to_vec(), "`cargo sim replay` takes an artifact"),
            (utf16(&[0xfeff, 0x0a]), ": the file is empty"),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, bytes).unwrap();
            let error = read(file.path()).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn missing_file_error_suggests_similar_paths() {
        // Unit tests run in their crate's directory.
        let said = |path: &str| read(Path::new(path)).unwrap_err();
        assert!(
            said("scenarios/standard.toml").ends_with("; did you mean ../../../scenarios/standard.toml?")
        );
        assert!(said("../../tests/data/short").ends_with("; did you mean ../../tests/data/short.toml?"));
        assert!(said("nowhere.toml").ends_with("`cargo sim list` shows the scenarios that there are"));
        assert!(said("../../tests/data").contains("name the files in it: ../../tests/data/*.toml"));
    }

    #[test]
    fn an_empty_file_is_no_scenario() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(
            read(file.path())
                .unwrap_err()
                .ends_with("the file is empty; `cargo sim new NAME` writes one to begin with")
        );
        std::fs::write(file.path(), "# All defaults.\n").unwrap();
        assert_eq!(read(file.path()).unwrap(), "# All defaults.\n");
    }

    #[test]
    fn what_an_editor_made_of_a_character_is_said() {
        for (text, expected) in [
            ("name = “x”\n", "s.toml:1:8: not TOML: "),
            ("name = “x”\n", "straight quotes"),
            ("[cluster]\nnodes\u{a0}= 3\n", "a space that is none"),
            ("```toml\nname = \"x\"\n```\n", "the fence of a code block"),
            ("name = \"x\"\rabout = \"y\"\r", "as on an old Mac"),
            ("ｎame = \"x\"\n", "full-width"),
            ("[phases]\nsafety_ms = 5s # long\n", "write `safety_ms = 5000`"),
            ("[[faults]]\naction=node.kill\n", "write `action = \"node.kill\"`"),
            ("[cluster]\nnodes = 3..5\n", "write `nodes = [3, 5]`"),
        ] {
            let error = Scenario::parse("s.toml", text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        let other = Scenario::parse("s.toml", "about = \"it’s\" x\n").unwrap_err().to_string();
        assert!(!other.contains("quotes, "), "{other}");
    }

    #[test]
    fn read_rejects_an_oversized_scenario() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "#".repeat(BYTES_MAX + 1);
        std::fs::write(&file, &text).unwrap();
        assert!(read(file.path()).is_err_and(|error| error.contains("size limit of 4 MiB")));
        // An artifact embeds the text of its scenario.
        assert!(Scenario::parse("s.toml", &text).unwrap_err().message.contains("size limit of 4 MiB"));
    }

    #[test]
    fn scenario_errors_quote_an_escaped_excerpt() {
        let long = "x".repeat(100_000);
        for (text, expected) in [
            (format!("{long} = 1"), "xxx…`"),
            (format!("cluster.nodes = \"{long}\""), "xxx…\""),
            (format!("steps = [{{ do = \"{long}\" }}]"), "xxx…`"),
            (format!("steps = [{{ do = \"crash\", nodes = \"{long}\" }}]"), "bytes omitted"),
            (r#""a\u001b\nb" = 1"#.to_owned(), r"a\u{1b}\nb: "),
        ] {
            let error = Scenario::parse("s.toml", &text).unwrap_err().to_string();
            assert!(error.contains(expected) && error.len() < 1500, "{expected}: {error:.300}");
        }
    }
}
