//! A string interner for the timeline's labels.

use std::collections::BTreeMap;

use serde::Serialize;

/// Words by number.
#[derive(Clone, Debug, Default)]
pub struct Words {
    words: Vec<String>,
    places: BTreeMap<String, usize>,
}

impl Words {
    /// The number of `word`, which is taken in if it is new.
    pub fn place(&mut self, word: &str) -> usize {
        if let Some(place) = self.places.get(word) {
            return *place;
        }
        self.words.push(word.to_owned());
        self.places.insert(word.to_owned(), self.words.len() - 1);
        self.words.len() - 1
    }

    /// Edits each word, which keeps its number.
    pub fn edit(&mut self, edit: impl FnMut(&mut String)) {
        self.words.iter_mut().for_each(edit);
        self.places = self.words.iter().cloned().zip(0..).collect();
    }

    /// All of them, by number.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.words.iter().map(String::as_str)
    }

    /// The word of this number.
    pub fn word(&self, place: usize) -> &str {
        self.words.get(place).map_or("", String::as_str)
    }
}

impl Serialize for Words {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.words.serialize(serializer)
    }
}
