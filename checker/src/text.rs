//! Makes text from a history or a file name safe to print, and repairs the scripts for shell completion.
//!
//! Such text can contain terminal escape sequences, or a line break followed by a GitHub workflow command.

use std::borrow::Cow;

/// The maximum number of characters that [`message`] keeps.
pub const MESSAGE_CHARS_MAX: usize = 1000;

/// Whether `character` can move the cursor, start a new line or reorder the text around it.
fn needs_escape(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces control characters, including line breaks and tabs, with escapes such as `\n` and `\u{1b}`.
pub fn escaped(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return text.into();
    }
    let mut result = String::with_capacity(text.len());
    for character in text.chars() {
        if needs_escape(character) {
            result.extend(character.escape_default());
        } else {
            result.push(character);
        }
    }
    result.into()
}

/// Prepares text for a JUnit report: removes U+FFFE, U+FFFF and all control characters except line feeds, and turns tabs
/// into spaces. On its own, `quick-junit` keeps the first two, which XML forbids, drops tabs, and drops the text that
/// follows an escape character.
pub fn xml_safe(text: &str) -> String {
    let safe = |character| match character {
        '\n' => Some('\n'),
        '\t' => Some(' '),
        '\u{fffe}' | '\u{ffff}' => None,
        other => Some(other).filter(|other| !other.is_control()),
    };
    text.chars().filter_map(safe).collect()
}

/// Escapes an error message and shortens it if it quotes a long piece of input. Both ends are kept, because they say what
/// was found and what was expected.
pub fn message(text: &str) -> String {
    if text.chars().nth(MESSAGE_CHARS_MAX).is_none() {
        return escaped(text).into_owned();
    }
    let head = text.char_indices().nth(MESSAGE_CHARS_MAX / 8).map_or(0, |(at, _)| at);
    let tail = text.char_indices().nth_back(MESSAGE_CHARS_MAX / 3).map_or(head, |(at, _)| at);
    format!("{}[… {} bytes omitted …]{}", escaped(&text[..head]), tail - head, escaped(&text[tail..]))
}

/// Repairs the bash script of clap_complete 4.6 for a command such as `eraft-check`. It spells the hyphen in two ways, and
/// therefore completes nothing after a subcommand.
pub fn completion_script(generated: &[u8]) -> String {
    String::from_utf8_lossy(generated).replace("eraft__subcmd__", "eraft__")
}
