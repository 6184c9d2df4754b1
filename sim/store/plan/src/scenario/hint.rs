//! Suggestions for error messages about an unknown name, or a number that was written as a string.

pub use eraft_sim_pure::spelling::suggestion;

/// Suggests the name in `known` that is closest to `word`, or lists all names if none is close.
pub(super) fn nearest_or_all(word: &str, known: &[&str]) -> String {
    match suggestion(word, known.iter().copied()) {
        nothing if nothing.is_empty() => format!("; known: {}", known.join(", ")),
        near => near,
    }
}

/// Converts `text` to the syntax that the dotted `key` expects, such as `300` for `0.3 s` or `[3, 5]` for `3..5`. The
/// unit is derived from the key's name.
pub(super) fn plain(key: &str, text: &str, is_whole: bool) -> Option<String> {
    match text.split_once("..") {
        Some((low, high)) => {
            Some(format!("[{}, {}]", number(key, low, is_whole)?, number(key, high, is_whole)?))
        }
        None => number(key, text, is_whole).map(|number| number.to_string()),
    }
}

fn number(key: &str, text: &str, is_whole: bool) -> Option<f64> {
    let text = text.trim().to_lowercase().replace('_', "");
    let is_time = key.contains("_ms") || key == "ms" || key.ends_with(".ms");
    let number = match text.parse::<f64>() {
        Ok(number) => number,
        Err(_) if is_time => humantime::parse_duration(&text).ok()?.as_secs_f64() * 1e3,
        Err(_) if key.contains("bytes") => text.parse::<bytesize::ByteSize>().ok()?.as_u64() as f64,
        Err(_) => text.strip_suffix('%')?.trim_end().parse::<f64>().ok()? / 100.0,
    };
    // Round away floating-point error, so that 29% is 0.29.
    let number = (number * 1e6).round() / 1e6;
    ((0.0..1e15).contains(&number) && (!is_whole || number.fract() == 0.0)).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_probably_meant_is_suggested_and_nothing_else() {
        let names = ["node.kill", "node.crash", "client.crash", "safety_ms", "at", "kv.no_dedup"];
        for (word, meant) in [
            ("Node.Kill", Some("node.kill")),
            ("kill", Some("node.kill")),
            ("*.kill", Some("node.kill")),
            ("crash", Some("node.crash")),
            ("node.crsh", Some("node.crash")),
            ("SAFETY", Some("safety_ms")),
            ("dedup", Some("kv.no_dedup")),
            ("action", None),
            ("kv", None),
            ("", None),
            ("*", None),
        ] {
            let expected = meant.map_or_else(String::new, |name| format!(", did you mean `{name}`?"));
            assert_eq!(suggestion(word, names), expected, "{word}");
        }
        assert_eq!(nearest_or_all("x", &["one", "two"]), "; known: one, two");
    }

    #[test]
    fn numbers_with_units_are_what_their_keys_take() {
        for (key, text, is_whole, expected) in [
            ("faults[0].at_ms", "1s", true, Some("1000")),
            ("steps[0].ms", "1.5 s", true, Some("1500")),
            ("cluster.election_timeout_ms.choices", "300ms", true, Some("300")),
            ("cluster.log_bytes_max", "64 KiB", true, Some("65536")),
            ("cluster.nodes", "3", true, Some("3")),
            ("cluster.nodes", "3..5", true, Some("[3, 5]")),
            ("faults[0].rate", "29%", false, Some("0.29")),
            ("cluster.nodes", "2.5", true, None),
            ("cluster.nodes", "3 s", true, None),
            ("cluster.nodes", "three", true, None),
            ("faults[0].rate", "inf", false, None),
            ("faults[0].at_ms", "1..2..3", true, None),
        ] {
            assert_eq!(plain(key, text, is_whole).as_deref(), expected, "{key} = {text}");
        }
    }
}
