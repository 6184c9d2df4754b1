//! Suggests a known name for a misspelled one.

/// The minimum Jaro-Winkler similarity (0 to 1) for suggesting a name.
const SIMILARITY_MIN: f64 = 0.75;
/// The maximum edit distance for a suggestion, or a third of the name's length if that is larger. Jaro-Winkler alone
/// rates any two names with a common prefix as similar.
const EDITS: usize = 2;
/// The score for matching one part of a name, such as `kill` in `node.kill`. It is just below an exact match.
const OF_A_PART: f64 = 0.99;
/// Longer words get no suggestion, because comparing them takes quadratic time.
const TYPO_BYTES_MAX: usize = 256;

/// Returns `, did you mean …?` if a name in `known` is close to `word`, and an empty string otherwise.
pub fn suggestion<'k>(word: &str, known: impl IntoIterator<Item = &'k str>) -> String {
    let nearest = known
        .into_iter()
        .filter_map(|name| Some((similarity(word, name)?, name)))
        .reduce(|best, next| if next.0 > best.0 { next } else { best });
    nearest.map_or_else(String::new, |(_, name)| format!(", did you mean `{name}`?"))
}

/// Scores how likely `word` is a typo of `name`. Returns `None` if they are too different.
fn similarity(word: &str, name: &str) -> Option<f64> {
    if word.len().max(name.len()) > TYPO_BYTES_MAX {
        return None;
    }
    let word = word.to_lowercase();
    let name = name.to_lowercase();
    // `kill` for `node.kill`, and `safety` for `safety_ms`.
    let word = word.trim_matches(['*', '.']);
    let is_end = name.strip_suffix(word).is_some_and(|rest| rest.ends_with(['.', '_']));
    let is_beginning = name.strip_prefix(word).is_some_and(|rest| rest.starts_with('_'));
    if !word.is_empty() && (is_end || is_beginning) {
        return Some(OF_A_PART);
    }
    let similarity = strsim::jaro_winkler(word, &name);
    let is_near = strsim::osa_distance(word, &name) <= EDITS.max(name.chars().count() / 3);
    (similarity >= SIMILARITY_MIN && is_near).then_some(similarity)
}
