//! Reads etcd's configuration file, and translates its keys to flags.
//!
//! This module takes the parser's events instead of using serde-saphyr. A key can hold a scalar or a list, and serde-saphyr then infers the
//! scalar's type and drops its spelling, so `name: 1.10` would become `1.1` and `initial-cluster-token: 0x10` would become `16`.

use std::collections::BTreeMap;
use std::io::Read as _;

use encoding_rs_io::DecodeReaderBytes;
use granit_parser::{Event, Parser, ScalarStyle};

use super::ConfigError;

const BYTES_MAX: u64 = 1 << 20;

/// A key that has a value. The items of a list are separated by commas.
#[derive(Debug)]
pub struct Setting {
    pub flag: String,
    pub value: String,
    /// The file, the line and the key.
    pub place: String,
    pub is_security: bool,
}

pub fn read(path: &str) -> Result<Vec<Setting>, ConfigError> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| DecodeReaderBytes::new(file).take(BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| ConfigError::new("--config-file", format!("cannot read {path:?}: {error}")))?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(ConfigError::new(
            "--config-file",
            format!("{path:?} is larger than 1 MiB; check the path"),
        ));
    }
    // Invalid text becomes U+FFFD, and UTF-16 without a byte order mark has zero bytes.
    let text = String::from_utf8_lossy_owned(bytes);
    match (1..).zip(text.lines()).find(|(_, line)| line.contains([char::REPLACEMENT_CHARACTER, '\0'])) {
        Some((line, _)) => {
            Err(ConfigError::new(format!("{path}:{line}"), "invalid text; save the file as UTF-8"))
        }
        None => parse(path, &text),
    }
}

/// Reads a whole number that may be written as `8_000` or `8.0e+03`, as templates of configuration files produce.
pub fn integer(text: &str) -> Option<i64> {
    /// A larger float may have been rounded.
    const EXACT_MAX: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
    let number: f64 = text.replace('_', "").parse().ok()?;
    (number.fract() == 0.0 && number.abs() < EXACT_MAX).then_some(number as i64)
}

/// The flag for `key` in a section about TLS, or `None` for any other section.
fn security_flag(section: &str, key: &str) -> Option<String> {
    match (section, key) {
        ("client-transport-security", "allowed-cn" | "allowed-hostname") => {
            Some(format!("client-cert-{key}"))
        }
        ("client-transport-security", _) => Some(key.to_owned()),
        ("peer-transport-security", "allowed-cn" | "allowed-hostname") => Some(format!("peer-cert-{key}")),
        ("peer-transport-security", _) => Some(format!("peer-{key}")),
        _ => None,
    }
}

pub(super) fn parse(path: &str, text: &str) -> Result<Vec<Setting>, ConfigError> {
    let mut settings = Vec::new();
    let mut anchors = BTreeMap::new();
    let mut expanded_bytes = 0;
    // The keys of the open mappings. That of the outermost one is empty.
    let mut sections: Vec<String> = Vec::new();
    let mut key: Option<String> = None;
    let mut list: Option<Vec<String>> = None;
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| {
            ConfigError::new(
                format!("{path}:{}", error.marker().line()),
                format!("invalid YAML: {}", error.info()),
            )
        })?;
        let line = format!("{path}:{}", span.start.line());
        let misplaced =
            || ConfigError::new(&line, "expected `KEY: VALUE`, where the value is a text or a list of texts");
        let value = match event {
            Event::MappingStart { .. } if list.is_none() && (key.is_some() || sections.is_empty()) => {
                sections.push(key.take().unwrap_or_default());
                continue;
            }
            Event::MappingEnd { .. } => {
                sections.pop();
                continue;
            }
            Event::SequenceStart { .. } if list.is_none() && key.is_some() => {
                list = Some(Vec::new());
                continue;
            }
            Event::MappingStart { .. } | Event::SequenceStart { .. } => return Err(misplaced()),
            Event::SequenceEnd { .. } => list.take().unwrap_or_default().join(","),
            Event::Scalar { value, style, anchor_id, .. } => {
                let is_null = matches!(style, ScalarStyle::Plain { .. })
                    && ["~", "null", "Null", "NULL"].contains(&&*value);
                let value = if is_null { String::new() } else { value.trim().to_owned() };
                anchors.insert(anchor_id, value.clone());
                value
            }
            Event::Alias { anchor_id, .. } => {
                let value = anchors.get(&anchor_id).filter(|_| expanded_bytes < BYTES_MAX).cloned();
                let value = value.ok_or_else(|| {
                    ConfigError::new(&line, "an alias may stand only for a short text; write the value out")
                })?;
                expanded_bytes += value.len() as u64;
                value
            }
            _ => continue,
        };
        match (&mut list, sections.last()) {
            (Some(items), _) => items.push(value),
            (None, None) if value.is_empty() => {}
            (None, None) => return Err(misplaced()),
            (None, Some(section)) => match key.take() {
                None => key = Some(value),
                Some(_) if value.is_empty() => {}
                Some(key) => {
                    let name = if section.is_empty() { key.clone() } else { format!("{section:.64}.{key}") };
                    let place = format!("{line} ({})", name.escape_debug());
                    let security = security_flag(section, &key);
                    settings.push(Setting {
                        is_security: security.is_some(),
                        flag: security.unwrap_or(name),
                        value,
                        place,
                    });
                }
            },
        }
    }
    Ok(settings)
}
