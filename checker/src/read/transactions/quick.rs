//! Parses a transaction event in its usual spelling, on one line, without allocating.
//!
//! Invariant: an event that this parser accepts has the same meaning for the general parsers. It returns `None` for all
//! other input, valid or not.

use crate::models::event::EventType;
use crate::transactions::history::{NIL, NUMBERS};
use crate::transactions::{HistoryBuilder, Workload};

/// The bytes of the names that this parser reads.
static IS_IN_WORD: [bool; 256] = {
    let (mut table, mut byte) = ([false; 256], 0_u8);
    while byte.is_ascii() {
        table[byte as usize] = byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        byte += 1;
    }
    table
};

/// The fields of an event, apart from its operations.
pub(super) struct Head {
    pub(super) kind: EventType,
    pub(super) process: Option<u64>,
    pub(super) time: Option<u64>,
    pub(super) index: Option<u64>,
    pub(super) has_other_fields: bool,
}

/// Parses the event at the start of `text` into the draft of `builder`. Returns its other fields and its length in bytes.
pub(super) fn event<const JSON: bool>(text: &str, builder: &mut HistoryBuilder) -> Option<(Head, usize)> {
    let mut cursor = Cursor::<JSON> { text, at: 0, builder };
    cursor.builder.draft.clear();
    if !JSON && cursor.accept(b'#') {
        cursor.peek().is_ascii_alphabetic().then(|| cursor.word())?;
    }
    let (mut kind, mut process, mut time, mut index, mut name, mut ops) =
        (None, None, None, None, None, None);
    let mut has_other_fields = false;
    cursor.each(b'{', b'}', |cursor| {
        let field = cursor.name()?;
        cursor.separator(b':')?;
        let is_new = match field {
            b"type" => kind.replace(cursor.name()?).is_none(),
            b"f" => name.replace(cursor.name()?).is_none(),
            b"process" => process.replace(cursor.number()?).is_none(),
            b"time" => time.replace(cursor.number()?).is_none(),
            b"index" => index.replace(cursor.number()?).is_none(),
            b"value" => ops.replace(cursor.each(b'[', b']', Cursor::op)?).is_none(),
            _ => {
                has_other_fields |= field != b"error";
                cursor.name().is_some()
            }
        };
        is_new.then_some(())
    })?;
    let kind = match kind? {
        b"invoke" => EventType::Invoke,
        b"ok" => EventType::Ok,
        b"fail" => EventType::Fail,
        b"info" => EventType::Info,
        _ => return None,
    };
    ops.map(|()| (Head { kind, process, time, index, has_other_fields }, cursor.at))
}

struct Cursor<'a, const JSON: bool> {
    text: &'a str,
    at: usize,
    builder: &'a mut HistoryBuilder,
}

impl<'a, const JSON: bool> Cursor<'a, JSON> {
    /// The next byte, or 0 at the end.
    fn peek(&self) -> u8 {
        self.text.as_bytes().get(self.at).copied().unwrap_or(0)
    }

    fn accept(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == byte;
        self.at += usize::from(is_next);
        is_next
    }

    fn blank(&mut self) {
        while self.peek() == b' ' || (!JSON && self.peek() == b',') {
            self.at += 1;
        }
    }

    /// Consumes the text between two items, which in JSON contains `byte`.
    fn separator(&mut self, byte: u8) -> Option<()> {
        self.blank();
        if JSON {
            self.accept(byte).then(|| self.blank())?;
        }
        Some(())
    }

    /// Parses a collection, and calls `item` for each item.
    fn each(&mut self, open: u8, close: u8, mut item: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        self.accept(open).then(|| self.blank())?;
        if self.accept(close) {
            return Some(());
        }
        loop {
            item(self)?;
            self.blank();
            if self.accept(close) {
                return Some(());
            }
            self.separator(b',')?;
        }
    }

    fn is_at_delimiter(&self) -> bool {
        matches!(self.peek(), b' ' | b',' | b']' | b'}')
    }

    #[inline(always)]
    fn word(&mut self) -> &'a [u8] {
        let rest = &self.text.as_bytes()[self.at..];
        let length = rest.iter().position(|byte| !IS_IN_WORD[usize::from(*byte)]).unwrap_or(rest.len());
        self.at += length;
        &rest[..length]
    }

    /// Parses a string in JSON, or a keyword in EDN.
    #[inline(always)]
    fn name(&mut self) -> Option<&'a [u8]> {
        let word = self.accept(if JSON { b'"' } else { b':' }).then(|| self.word())?;
        let is_whole = if JSON { self.accept(b'"') } else { self.is_at_delimiter() };
        (is_whole && !word.is_empty()).then_some(word)
    }

    #[inline(always)]
    fn number(&mut self) -> Option<u64> {
        let digits = self.text.as_bytes()[self.at..].iter().take_while(|byte| byte.is_ascii_digit());
        let (length, number) = digits.fold((0, 0_u64), |(length, number), digit| {
            (length + 1, number.wrapping_mul(10).wrapping_add(u64::from(digit - b'0')))
        });
        // Any 19 digits fit.
        let length_max = if self.peek() == b'0' { 1 } else { 19 };
        self.at += length;
        ((1..=length_max).contains(&length) && self.is_at_delimiter()).then_some(number)
    }

    /// Parses a key or a value.
    #[inline(always)]
    fn token(&mut self) -> Option<u32> {
        let start = self.at;
        if !self.peek().is_ascii_digit() {
            self.name()?;
        } else if let Some(small) = u32::try_from(self.number()?).ok().filter(|number| *number < NUMBERS) {
            return Some(small);
        }
        Some(self.builder.names.token(&self.text[start..self.at]))
    }

    fn op(&mut self) -> Option<()> {
        self.accept(b'[').then(|| self.blank())?;
        let name = self.name()?;
        self.separator(b',')?;
        let key = self.token()?;
        self.separator(b',')?;
        match (name, self.peek()) {
            (b"r", b'[') => {
                let start = self.builder.draft.elements.len();
                self.each(b'[', b']', |cursor| {
                    cursor.token().map(|token| cursor.builder.draft.elements.push(token))
                })?;
                self.builder.draft.read_list(key, start);
            }
            (b"r", b'n') => (self.word() == if JSON { &b"null"[..] } else { b"nil" })
                .then(|| self.builder.draft.read(key, NIL))?,
            _ => match (name, self.token()?) {
                (b"r", value) => self.builder.draft.read(key, value),
                (b"append", value) => self.builder.draft.write(Workload::ListAppend, key, value),
                (b"w", value) => self.builder.draft.write(Workload::RwRegister, key, value),
                _ => return None,
            },
        }
        self.blank();
        self.accept(b']').then_some(())
    }
}
