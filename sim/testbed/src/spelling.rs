//! Suggests the name that a user has probably meant.

/// The number of insertions, deletions, substitutions and transpositions between two words.
pub(crate) fn distance(word: &str, other: &str) -> usize {
    strsim::damerau_levenshtein(word, other)
}

/// The closest of the `known` names, if it differs from `word` by at most one edit in every four characters.
pub(crate) fn similar<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let (edits, name) = known.into_iter().map(|name| (distance(word, name), name)).min()?;
    (edits <= (name.len() / 4).max(1)).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_allows_more_edits_in_a_longer_name() {
        let found = ["rnu", "rat", "envirnmnt", ""].map(|word| similar(word, ["run", "environment"]));
        assert_eq!(found, [Some("run"), None, Some("environment"), None]);
    }
}
