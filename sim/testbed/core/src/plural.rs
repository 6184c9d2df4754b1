//! Formats a count with a singular or plural noun.

/// A number with its noun: `1 node`, `2 nodes`.
pub fn count(number: u64, noun: &str) -> String {
    count_of(number, noun, &format!("{noun}s"))
}

/// As [`count`], for words whose plural is not made with an `s` at the end.
pub fn count_of(number: u64, one: &str, several: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { several })
}
