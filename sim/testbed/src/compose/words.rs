//! Splits a command that is written as one string. Compose has rules of its own for that: there are no comments, a backslash also
//! escapes within double quotes, and a shell's operator cuts the command off.

/// Returns the words, and whether the rest of the line was dropped. Returns `None` for open quotes and bare parentheses.
pub(super) fn split(line: &str) -> Option<(Vec<String>, bool)> {
    let (mut words, mut word, mut characters) = (Vec::new(), None::<String>, line.chars());
    // The character that ends the current quotes or command substitution.
    let (mut closing, mut is_cut) = (None, false);
    while let Some(character) = characters.next() {
        let kept = match (character, closing) {
            ('\\', _) if closing != Some('\'') => Some(match characters.next()? {
                'n' => '\n',
                't' => '\t',
                other => other,
            }),
            (_, Some(end)) if character == end => closing.take().filter(|end| "`)".contains(*end)),
            (_, Some(_)) => Some(character),
            (' ' | '\t' | '\r' | '\n', _) => {
                words.extend(word.take());
                continue;
            }
            ('"' | '\'' | '`', _) => {
                closing = Some(character);
                closing.filter(|it| *it == '`')
            }
            ('(', _) if word.as_ref().is_some_and(|it| it.ends_with('$')) => {
                closing = Some(')');
                Some('(')
            }
            ('(' | ')', _) => return None,
            (';' | '&' | '|' | '<' | '>', _) => {
                word.take_if(|it| character == '>' && it.starts_with(|first: char| first.is_ascii_digit()));
                is_cut = true;
                break;
            }
            _ => Some(character),
        };
        word.get_or_insert_default().extend(kept);
    }
    words.extend(word);
    closing.is_none().then_some((words, is_cut))
}
