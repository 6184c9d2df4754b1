//! JSON that is not one object a line: an array of them, or objects that are printed over several lines.
//!
//! Invariant: an object has the place at which it begins; forms that are made of it all have the same.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use crate::read::edn::{Datum, Form, Place};
use crate::read::lines::{Line, Malformed, offset};

/// From here on a number with a fraction is one of several that look the same.
const EXACT_MAX: f64 = (1_u64 << 53) as f64;

/// Whether a text begins like JSON: with an object, or an array of them, and a quote behind the brace. EDN has a colon there.
pub(crate) fn recognises(text: &str) -> bool {
    let text = text.trim_start_matches('\u{feff}').trim_start();
    let text = text.strip_prefix('[').map_or(text, str::trim_start);
    text.strip_prefix('{').is_some_and(|rest| rest.trim_start().starts_with('"'))
}

/// The objects of a text that begins on `line`: those of arrays, or one after the other.
pub(crate) fn objects(text: &str, line: usize) -> Result<Vec<Line>, Malformed> {
    let malformed = |at: &str, error: &serde_json::Error| {
        let before = offset(text, at);
        let begins = text[..before].matches('\n').count();
        let column =
            if error.line() == 1 { before - text[..before].rfind('\n').map_or(0, |end| end + 1) } else { 0 };
        let message = error.to_string();
        let message = message.split(" at line ").next().unwrap_or(&message).to_owned();
        Malformed::new(line + begins + error.line() - 1, column + error.column(), message)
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

/// An object as the form that EDN has for it: names are keywords, and accounts and the like numbers.
pub(crate) fn form(object: &Line) -> Result<Form, Malformed> {
    let place = Place { line: object.number, column: object.before + 1 };
    let mut json = serde_json::Deserializer::from_str(&object.text);
    At(place).deserialize(&mut json).map_err(|error| place.malformed(error.to_string()))
}

/// Makes the form at a place.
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
