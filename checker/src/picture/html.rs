//! Building blocks for self-contained HTML pages, shared by all of the project's visualizations.
//!
//! Data is never interpreted as markup: JSON contains no `<`, and text is escaped. Each page's content
//! security policy allows only its own script and style, and no network access.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use flate2::Compression;
use flate2::write::DeflateEncoder;
use serde::Serialize;
use sha2::{Digest, Sha256};

/// The stylesheet shared by all pages. It precedes the page's own stylesheet, which defines the colors.
pub const STYLE: &str = include_str!("assets/base.css");
/// The JavaScript shared by all pages. It is the first part of each page's script.
pub const SCRIPT: &str = include_str!("assets/base.js");

/// Concatenates `parts` into one script with its own scope.
pub fn script(parts: &[&str]) -> String {
    format!("'use strict';\n(() => {{\n{}}})();\n", parts.concat())
}

/// The content security policy of a page with this style and this script, escaped for an attribute.
pub fn policy(style: &str, script: &str) -> String {
    escape(&format!(
        "default-src 'none'; style-src '{}'; script-src '{}'; base-uri 'none'; form-action 'none'",
        digest(style),
        digest(script)
    ))
}

fn digest(text: &str) -> String {
    format!("sha256-{}", BASE64.encode(Sha256::digest(text.as_bytes())))
}

/// Serializes `value` as JSON that is safe to embed in an HTML element.
pub fn json(value: &serde_json::Value) -> String {
    value.to_string().replace('<', "\\u003c")
}

/// Serializes `value` as JSON, compresses it with DEFLATE and encodes it in Base64.
///
/// # Panics
///
/// Panics if the value cannot be serialized as JSON, such as a map with non-string keys.
pub fn compressed(value: &impl Serialize) -> String {
    let json = serde_json::to_vec(value).expect("lists, maps, strings and numbers");
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::best());
    let bytes = encoder.write_all(&json).and_then(|()| encoder.finish());
    BASE64.encode(bytes.expect("memory takes all bytes"))
}

/// Escapes text for use in HTML content or attribute values.
pub fn escape(text: &str) -> String {
    html_escape::encode_quoted_attribute(text).into_owned()
}

/// Replaces each `@@name@@` placeholder with `part(name)`. This takes a single pass, so placeholders in the
/// substituted text are not expanded.
pub fn fill(page: &str, part: impl Fn(&str) -> String) -> String {
    let pieces = page.split("@@").enumerate();
    pieces.map(|(number, piece)| if number % 2 == 0 { piece.to_owned() } else { part(piece) }).collect()
}

/// Returns a forbidden string that `asset` contains, if any: one that could close the enclosing element or
/// turn data into markup or code.
pub fn danger(asset: &str) -> Option<&'static str> {
    ["</", "<!--", "innerHTML", "insertAdjacent", "eval("].into_iter().find(|danger| asset.contains(danger))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_have_no_parts_and_text_is_no_markup() {
        assert_eq!(fill("a @@b@@ c", |name| format!("@@{name}@@<")), "a @@b@@< c");
        assert_eq!(escape("<a href='\"&'>"), "&lt;a href=&#x27;&quot;&amp;&#x27;&gt;");
        assert_eq!(json(&serde_json::json!(["</script>"])), "[\"\\u003c/script>\"]");
        assert_eq!(danger("x.innerHTML = y"), Some("innerHTML"));
        assert_eq!(danger("x.textContent = y"), None);
    }
}
