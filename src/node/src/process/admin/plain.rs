//! The classic Prometheus text format.

use std::collections::BTreeSet;

/// Converts OpenMetrics text to the classic Prometheus format, for scrapers that do not request OpenMetrics. In that
/// format, a counter's metadata lines use the sample name, including the `_total` suffix.
pub(super) fn as_plain_text(text: &str) -> String {
    let counter = |line: &str| {
        let name = line.strip_prefix("# TYPE ")?.strip_suffix(" counter")?;
        Some(name.to_owned())
    };
    let counters: BTreeSet<String> = text.lines().filter_map(counter).collect();
    let mut plain = String::with_capacity(text.len());
    for line in text.lines().filter(|line| !line.starts_with("# UNIT") && *line != "# EOF") {
        let mut words = line.splitn(4, ' ');
        match (words.next(), words.next(), words.next(), words.next()) {
            (Some("#"), Some(what), Some(name), Some(rest)) if counters.contains(name) => {
                plain += &format!("# {what} {name}_total {rest}\n");
            }
            _ => {
                plain += line;
                plain.push('\n');
            }
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_older_format_describes_counters_by_the_names_of_their_samples() {
        let plain =
            as_plain_text("# HELP a_b Of it.\n# TYPE a_b counter\na_b_total 1\n# TYPE c gauge\nc 2\n# EOF\n");
        assert_eq!(
            plain,
            "# HELP a_b_total Of it.\n# TYPE a_b_total counter\na_b_total 1\n# TYPE c gauge\nc 2\n"
        );
    }
}
