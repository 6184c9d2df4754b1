//! Tests of the codes, the pattern tables and the reference page.

use std::fs;

use super::texts::{CURRENT, PINNED, REWORDED};
use super::*;

#[test]
fn error_code_name_is_its_variant_in_snake_case_and_parses_back() {
    for &code in ErrorCode::ALL {
        let capitalized = |word: &str| word[..1].to_uppercase() + &word[1..];
        assert_eq!(code.as_str().split('_').map(capitalized).collect::<String>(), format!("{code:?}"));
        assert_eq!(code.to_string(), code.as_str().to_lowercase());
        assert_eq!(ErrorCode::from_name(code.as_str()), Some(code));
        assert_eq!(serde_json::to_value(code).unwrap(), code.as_str());
    }
    assert_eq!(ErrorCode::from_name("KeyTooLarge"), None);
}

#[test]
fn patterns_do_not_shadow_each_other() {
    for (pattern, code) in PINNED.iter().chain(CURRENT) {
        assert_eq!(ErrorCode::from_message(&pattern.replace('*', "7")), Some(*code), "{pattern}");
    }
}

#[test]
fn from_message_requires_the_whole_message_to_match() {
    for message in
        ["", ": ", "é: ü", "group 9 is not joined yet", "key \"no group is named\"", "x: no group is named"]
    {
        assert_eq!(ErrorCode::from_message(message), None, "{message}");
    }
}

#[test]
fn from_message_ignores_other_messages_quoted_in_an_address() {
    for (pattern, _) in PINNED.iter().chain(CURRENT) {
        let message = format!("group 1: address 2 is {pattern:?}, it should be HOST:PORT");
        assert_eq!(ErrorCode::from_message(&message), Some(ErrorCode::InvalidAddress), "{message}");
    }
}

#[test]
fn for_display_changes_the_wording_and_keeps_the_code() {
    for (pattern, shown) in REWORDED {
        assert_eq!(pattern.matches('*').count(), shown.matches('*').count(), "{pattern}");
        let (message, shown) = (pattern.replace('*', "7"), shown.replace('*', "7"));
        assert_eq!(for_display(&message), shown);
        let code = ErrorCode::from_message(&message);
        assert!(code.is_some() && code == ErrorCode::from_message(&shown), "{message}");
    }
}

#[test]
fn for_display_keeps_values_and_client_context() {
    assert_eq!(
        for_display(
            "[::1]:80: config 3 is not there; 6 to 8 are kept; the leader is n2, so add its address to the list of nodes"
        ),
        "[::1]:80: config 3 does not exist; configs 6 to 8 are available; the leader is n2, so add its address to the list of nodes"
    );
    assert_eq!(for_display("db1:80: connection refused"), "db1:80: connection refused");
}

/// With `WRITE_DOCS=1`, the test regenerates the table instead of checking it.
#[test]
fn errors_page_lists_every_code() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/ERRORS.md");
    let page = fs::read_to_string(path).unwrap();
    let (introduction, found) = page.split_at(page.find("| Code |").unwrap());
    let mut table = "| Code | Meaning |\n|---|---|\n".to_owned();
    for code in ErrorCode::ALL {
        table += &format!("| `{code}` | {} |\n", code.description());
    }
    if std::env::var_os("WRITE_DOCS").is_some() {
        fs::write(path, format!("{introduction}{table}")).unwrap();
    } else {
        assert_eq!(found, table, "WRITE_DOCS=1 cargo test -p eraft-base errors_page");
    }
}
