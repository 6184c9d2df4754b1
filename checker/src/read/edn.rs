//! A parser for the subset of EDN that history recorders write.
//!
//! Invariants:
//! - An incomplete form is an error, and is never parsed as a shorter form.
//! - Every [`Form`] records its position, for use in later error messages.
//! - Nesting depth is limited, so no input can overflow the stack.

use crate::read::lines::Malformed;

/// The maximum nesting depth, far above what recorders write.
const DEPTH_MAX: usize = 64;

/// The position of a form. Both numbers are 1-based, and the column is in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) line: usize,
    pub(crate) column: usize,
}

impl Place {
    pub(crate) fn malformed(self, message: impl Into<String>) -> Malformed {
        Malformed::new(self.line, self.column, message)
    }
}

/// An EDN value and its position.
#[derive(Clone, Debug)]
pub(crate) struct Form {
    pub(crate) place: Place,
    pub(crate) datum: Datum,
}

/// An EDN value.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Datum {
    Nil,
    /// A string, without its quotes and escapes.
    Text(String),
    /// A keyword, without the colon.
    Keyword(String),
    /// A number, boolean, symbol or character, as written.
    Atom(String),
    Vector(Vec<Form>),
    List(Vec<Form>),
    Set(Vec<Form>),
    /// Alternating keys and values.
    Map(Vec<Form>),
    Tagged(String, Box<Form>),
}

impl PartialEq for Form {
    /// Equality ignores the position.
    fn eq(&self, other: &Form) -> bool {
        self.datum == other.datum
    }
}

/// Parses one form at a time.
#[derive(Clone)]
pub(crate) struct Reader<'a> {
    text: &'a str,
    at: usize,
    line: usize,
    line_start: usize,
    depth: usize,
}

impl<'a> Reader<'a> {
    /// Creates a reader for `text`, which starts at `line`.
    pub(crate) fn new(text: &'a str, line: usize) -> Reader<'a> {
        Reader { text, at: 0, line, line_start: 0, depth: 0 }
    }

    pub(crate) fn place(&self) -> Place {
        Place { line: self.line, column: self.at - self.line_start + 1 }
    }

    /// The text that has not been read yet.
    pub(crate) fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    /// Skips `length` bytes that another parser has read.
    pub(crate) fn skip(&mut self, length: usize) {
        for end in memchr::memchr_iter(b'\n', &self.rest().as_bytes()[..length]) {
            (self.line, self.line_start) = (self.line + 1, self.at + end + 1);
        }
        self.at += length;
    }

    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    fn advance(&mut self) {
        if self.peek() == Some(b'\n') {
            self.line += 1;
            self.line_start = self.at + 1;
        }
        self.at += 1;
    }

    /// Skips whitespace, comments and discarded forms. Returns the next byte, or `None` at the end.
    pub(crate) fn skip_blank(&mut self) -> Result<Option<u8>, Malformed> {
        while let Some(byte) = self.peek() {
            match byte {
                b';' => {
                    while self.peek().is_some_and(|byte| byte != b'\n') {
                        self.advance();
                    }
                }
                b'#' if self.text[self.at..].starts_with("#_") => {
                    let place = self.place();
                    self.at += 2;
                    self.descend(place)?;
                    if self.skip_blank()?.is_none() {
                        return Err(place.malformed("expected a form after the discard marker #_"));
                    }
                    self.form()?;
                    self.depth -= 1;
                }
                b',' => self.advance(),
                _ if byte.is_ascii_whitespace() => self.advance(),
                _ => return Ok(Some(byte)),
            }
        }
        Ok(None)
    }

    /// Consumes `byte` if it is next.
    pub(crate) fn accept(&mut self, byte: u8) -> bool {
        let accepted = self.peek() == Some(byte);
        if accepted {
            self.advance();
        }
        accepted
    }

    fn descend(&mut self, place: Place) -> Result<(), Malformed> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(place.malformed(format!("nested deeper than {DEPTH_MAX} levels")));
        }
        Ok(())
    }

    /// Parses the next form. The end of the input is an error.
    pub(crate) fn form(&mut self) -> Result<Form, Malformed> {
        let next = self.skip_blank()?;
        let place = self.place();
        self.descend(place)?;
        let datum = match next {
            None => return Err(place.malformed("unexpected end of file: expected a form")),
            Some(b'"') => Datum::Text(self.text(place)?),
            Some(b'[') => Datum::Vector(self.sequence(place, b']')?),
            Some(b'(') => Datum::List(self.sequence(place, b')')?),
            Some(b'{') => {
                let forms = self.sequence(place, b'}')?;
                if !forms.len().is_multiple_of(2) {
                    return Err(place.malformed("the map has a key that has no value"));
                }
                Datum::Map(forms)
            }
            Some(b'#') => self.dispatch(place)?,
            Some(byte @ (b']' | b')' | b'}')) => {
                return Err(place.malformed(format!("unmatched closing delimiter {:?}", byte as char)));
            }
            Some(_) => self.token(place)?,
        };
        self.depth -= 1;
        Ok(Form { place, datum })
    }

    /// Consumes the opening delimiter and parses forms up to `end`.
    fn sequence(&mut self, opened: Place, end: u8) -> Result<Vec<Form>, Malformed> {
        self.advance();
        let mut forms = Vec::new();
        loop {
            match self.skip_blank()? {
                Some(byte) if byte == end => {
                    self.advance();
                    return Ok(forms);
                }
                Some(_) => forms.push(self.form()?),
                None => {
                    let Place { line, column } = opened;
                    let message = format!(
                        "unexpected end of file: expected {:?} to close the collection at {line}:{column}",
                        end as char
                    );
                    return Err(self.place().malformed(message));
                }
            }
        }
    }

    fn dispatch(&mut self, place: Place) -> Result<Datum, Malformed> {
        self.advance();
        match self.peek() {
            Some(b'{') => return Ok(Datum::Set(self.sequence(place, b'}')?)),
            // A regular expression.
            Some(b'"') => return Ok(Datum::Text(self.pattern(place)?)),
            // ##Inf, ##-Inf, ##NaN
            Some(b'#') => return Ok(Datum::Atom(format!("#{}", self.word()))),
            _ => {}
        }
        let tag = self.word();
        if tag.is_empty() {
            return Err(place.malformed("expected a set, a tag or #_ after #"));
        }
        let tag = tag.to_owned();
        Ok(Datum::Tagged(tag, Box::new(self.form()?)))
    }

    /// Consumes the text up to the next delimiter.
    fn word(&mut self) -> &'a str {
        let rest = &self.text[self.at..];
        let ends = |c: char| {
            c.is_ascii_whitespace() || matches!(c, ',' | '"' | ';' | '(' | ')' | '[' | ']' | '{' | '}')
        };
        let length = rest.find(ends).unwrap_or(rest.len());
        self.at += length;
        &rest[..length]
    }

    fn token(&mut self, place: Place) -> Result<Datum, Malformed> {
        if self.peek() == Some(b'\\') {
            // A character literal may be a delimiter, such as \( or \,.
            let start = self.at;
            self.at += 1;
            let length = self.text[self.at..].chars().next().map_or(0, char::len_utf8);
            self.at += length;
            self.word();
            return Ok(Datum::Atom(self.text[start..self.at].to_owned()));
        }
        let word = self.word();
        match word {
            "nil" => Ok(Datum::Nil),
            _ => match word.strip_prefix(':') {
                Some("") => {
                    let message = "expected a keyword name after the colon (if this is JSON, write one object per line)";
                    Err(place.malformed(message))
                }
                Some(name) => Ok(Datum::Keyword(name.to_owned())),
                None if word.starts_with(|c: char| c.is_ascii_digit()) && !is_number(word) => {
                    Err(place.malformed(format!("{word:?} is not a number")))
                }
                None => Ok(Datum::Atom(word.to_owned())),
            },
        }
    }

    fn text(&mut self, opened: Place) -> Result<String, Malformed> {
        self.advance();
        let mut text = String::new();
        loop {
            let place = self.place();
            let Some(character) = self.text[self.at..].chars().next() else {
                return Err(opened.malformed("unterminated string"));
            };
            match character {
                '"' => {
                    self.advance();
                    return Ok(text);
                }
                '\\' => {
                    self.advance();
                    text.push(self.escape(place)?);
                }
                '\n' => {
                    self.advance();
                    text.push('\n');
                }
                _ => {
                    self.at += character.len_utf8();
                    text.push(character);
                }
            }
        }
    }

    /// Parses a regular expression. Its escapes belong to the regex syntax, so they are kept unchanged.
    fn pattern(&mut self, opened: Place) -> Result<String, Malformed> {
        self.advance();
        let start = self.at;
        while let Some(byte) = self.peek() {
            match byte {
                b'"' => {
                    let pattern = self.text[start..self.at].to_owned();
                    self.advance();
                    return Ok(pattern);
                }
                b'\\' => {
                    self.advance();
                    self.advance();
                }
                _ => self.advance(),
            }
        }
        Err(opened.malformed("unterminated regular expression"))
    }

    fn escape(&mut self, place: Place) -> Result<char, Malformed> {
        let wrong = || {
            place.malformed("unknown escape, expected \\\" \\\\ \\n \\r \\t \\b \\f or \\u and four digits")
        };
        let letter = self.text[self.at..].chars().next().ok_or_else(wrong)?;
        let character = match letter {
            '"' | '\\' => letter,
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'b' => '\u{8}',
            'f' => '\u{c}',
            'u' => {
                let digits = self.text.get(self.at + 1..self.at + 5).ok_or_else(wrong)?;
                let all_hex = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
                let code = u32::from_str_radix(digits, 16).ok().filter(|_| all_hex).ok_or_else(wrong)?;
                self.at += 4;
                char::from_u32(code).ok_or_else(|| place.malformed("unpaired surrogate in a \\u escape"))?
            }
            _ => return Err(wrong()),
        };
        self.at += 1;
        Ok(character)
    }
}

/// Whether `word` is an integer (hexadecimal, or with optional `N`), a float (with optional `M`) or a ratio.
fn is_number(word: &str) -> bool {
    if let Some(digits) = word.strip_prefix("0x") {
        return !digits.is_empty() && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    }
    let digits = word.trim_end_matches(['N', 'M']);
    let ratio = digits.split_once('/').is_some_and(|(over, under)| {
        [over, under].iter().all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit()))
    });
    word.len() - digits.len() <= 1 && (ratio || digits.parse::<f64>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Form, Malformed> {
        Reader::new(text, 1).form()
    }

    fn atom(text: &str) -> Form {
        Form { place: Place { line: 0, column: 0 }, datum: Datum::Atom(text.to_owned()) }
    }

    #[test]
    fn forms() {
        for (text, datum) in [
            ("nil", Datum::Nil),
            (" ; a comment\n #_ [left out] -12N", Datum::Atom("-12N".to_owned())),
            (r#""a\"\u00e4\n""#, Datum::Text("a\"ä\n".to_owned())),
            (":a/b", Datum::Keyword("a/b".to_owned())),
            ("\\(", Datum::Atom("\\(".to_owned())),
            ("[1, true]", Datum::Vector(vec![atom("1"), atom("true")])),
            ("(1 2)", Datum::List(vec![atom("1"), atom("2")])),
            ("#{1}", Datum::Set(vec![atom("1")])),
            (r#"#"a\"\d""#, Datum::Text(r#"a\"\d"#.to_owned())),
            ("[##Inf 0x1f]", Datum::Vector(vec![atom("##Inf"), atom("0x1f")])),
            ("#a.B{1 2}", Datum::Tagged("a.B".to_owned(), Box::new(read("{1 2}").unwrap()))),
        ] {
            assert_eq!(read(text).map(|form| form.datum), Ok(datum), "{text}");
        }
    }

    #[test]
    fn what_is_not_whole_has_a_place() {
        let (deep, dropped) = ("[".repeat(DEPTH_MAX + 2), "#_".repeat(1_000_000));
        for (text, line, column, message) in [
            ("[1\n 2", 2, 3, "expected ']' to close the collection at 1:1"),
            ("{:a 1 :b}", 1, 1, "a key that has no value"),
            ("\n  \"ab", 2, 3, "unterminated"),
            ("[1 }", 1, 4, "unmatched closing"),
            ("\"a\\q\"", 1, 3, "unknown escape"),
            ("\"\\ud800\"", 1, 2, "surrogate"),
            ("\"\\u+123\"", 1, 2, "unknown escape"),
            ("1x", 1, 1, "not a number"),
            ("0xg", 1, 1, "not a number"),
            ("#\"a\\\"", 1, 1, "unterminated"),
            ("[#_ ]", 1, 5, "unmatched closing"),
            ("#_", 1, 1, "expected a form after"),
            (": a", 1, 1, "expected a keyword name"),
            (deep.as_str(), 1, DEPTH_MAX + 1, "nested deeper"),
            (dropped.as_str(), 1, 2 * DEPTH_MAX + 1, "nested deeper"),
        ] {
            let error = read(text).expect_err(text);
            assert_eq!((error.line, error.column), (line, column), "{text}: {error}");
            assert!(error.message.contains(message), "{text}: {error}");
        }
    }
}
