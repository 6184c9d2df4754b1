//! Reads JSON that is not one object per line: arrays of objects, or pretty-printed objects.
//!
//! Invariant: every form inside an object has the position of the object's start.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use crate::read::edn::{Datum, Form, Place};
use crate::read::lines::{Line, Malformed, offset};

/// At or above this magnitude, an `f64` cannot distinguish adjacent integers.
const EXACT_MAX: f64 = (1_u64 << 53) as f64;

/// Whether `text` starts with a JSON object or an array of objects. JSON has a quote after the brace, where EDN has a
/// colon.
pub(crate) fn recognises(text: &str) -> bool {
    let text = text.trim_start();
    let text = text.strip_prefix('[').map_or(text, str::trim_start);
    text.strip_prefix('{').is_some_and(|rest| rest.trim_start().starts_with('"'))
}

/// Locates an error in a JSON text that starts `before` bytes into `line`.
pub(crate) fn syntax_error(line: usize, before: usize, error: &serde_json::Error) -> Malformed {
    let column = if error.line() == 1 { before } else { 0 };
    let message = error.to_string();
    let message = message.split(" at line ").next().unwrap_or(&message);
    Malformed::new(line + error.line() - 1, column + error.column(), message)
}

/// Splits `text`, which starts at `line`, into its objects. Top-level arrays are flattened.
pub(crate) fn objects(text: &str, line: usize) -> Result<Vec<Line>, Malformed> {
    let malformed = |at: &str, error: &serde_json::Error| {
        let before = offset(text, at);
        let begins = text[..before].matches('\n').count();
        syntax_error(line + begins, before - text[..before].rfind('\n').map_or(0, |end| end + 1), error)
    };
    let mut objects = Vec::new();
    // The previous object's line number, its offset, and the offset of its line. Only the text between two objects is
    // searched for line breaks, so an array on one line takes linear time.
    let (mut number, mut at, mut line_start) = (line, 0, 0);
    let mut add = |object: &str| {
        let begins = offset(text, object);
        number += text[at..begins].matches('\n').count();
        line_start = text[at..begins].rfind('\n').map_or(line_start, |end| at + end + 1);
        at = begins;
        let before = begins - line_start;
        objects.push(Line { number, before, text: object.to_owned(), ended: true });
    };
    for value in serde_json::Deserializer::from_str(text).into_iter::<&RawValue>() {
        let value = value.map_err(|error| malformed(text, &error))?.get();
        if value.starts_with('[') {
            let all: Vec<&RawValue> =
                serde_json::from_str(value).map_err(|error| malformed(value, &error))?;
            all.iter().for_each(|object| add(object.get()));
        } else {
            add(value);
        }
    }
    Ok(objects)
}

/// Converts an object to the equivalent EDN form. Field names become keywords, or numbers if they are numeric.
pub(crate) fn form(object: &Line) -> Result<Form, Malformed> {
    let place = Place { line: object.number, column: object.before + 1 };
    let mut json = serde_json::Deserializer::from_str(&object.text);
    At(place).deserialize(&mut json).map_err(|error| place.malformed(error.to_string()))
}

/// A deserializer seed that gives every form the same position.
#[derive(Clone, Copy)]
struct At(Place);

impl At {
    fn form<E>(self, datum: Datum) -> Result<Form, E> {
        Ok(Form { place: self.0, datum })
    }
}

impl<'de> DeserializeSeed<'de> for At {
    type Value = Form;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Form, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for At {
    type Value = Form;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Form, E> {
        self.form(Datum::Nil)
    }

    fn visit_bool<E>(self, truth: bool) -> Result<Form, E> {
        self.form(Datum::Atom(truth.to_string()))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Form, E> {
        self.form(Datum::Atom(number.to_string()))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Form, E> {
        self.form(Datum::Atom(number.to_string()))
    }

    fn visit_f64<E: serde::de::Error>(self, number: f64) -> Result<Form, E> {
        if number.abs() >= EXACT_MAX {
            let message = format!("{number} is too large to be represented exactly; write it as a string");
            return Err(E::custom(message));
        }
        self.form(Datum::Atom(number.to_string()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Form, E> {
        self.form(Datum::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Form, A::Error> {
        let mut forms = Vec::new();
        while let Some(form) = sequence.next_element_seed(self)? {
            forms.push(form);
        }
        self.form(Datum::Vector(forms))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Form, A::Error> {
        let mut forms = Vec::new();
        while let Some(name) = map.next_key::<String>()? {
            let is_number = name.parse::<i64>().is_ok();
            forms.push(self.form(if is_number { Datum::Atom(name) } else { Datum::Keyword(name) })?);
            forms.push(map.next_value_seed(self)?);
        }
        self.form(Datum::Map(forms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_have_the_line_on_which_they_begin() {
        let found = |text: &str| {
            let objects = objects(text, 3).unwrap();
            let place = |object: Line| (object.number, object.before, object.text);
            objects.into_iter().map(place).collect::<Vec<_>>()
        };
        let expected = |before: [usize; 2]| {
            let first = (3, before[0], "{\"a\":1}".to_owned());
            vec![first, (5, 0, "{\n}".to_owned()), (6, before[1], "{}".to_owned())]
        };
        assert_eq!(found("{\"a\":1}\n\n{\n} {}"), expected([0, 2]));
        assert_eq!(found("[{\"a\":1},\n\n{\n}, {}]\n"), expected([1, 3]));
    }

    #[test]
    fn what_is_broken_has_a_place() {
        for (text, place) in
            [("{}\n{\"a\" 1}", (2, 6)), ("[{},\n {]", (2, 3)), ("[{}\n", (2, 0)), ("{} }", (1, 4))]
        {
            let error = objects(text, 1).expect_err(text);
            assert_eq!((error.line, error.column), (place.0, place.1.max(1)), "{text}: {error}");
        }
    }

    #[test]
    fn a_number_is_never_taken_for_another() {
        let read = |text: &str| form(&Line { number: 1, before: 0, text: text.to_owned(), ended: true });
        assert_eq!(read("[1.0, 18446744073709551615]").unwrap(), read("[1, 18446744073709551615]").unwrap());
        assert!(
            read("{\"value\": 18446744073709551616}").unwrap_err().message.contains("write it as a string")
        );
    }
}
