//! Tests of the configuration file.

use super::*;
use crate::cli::Cli;

fn read(text: &str) -> Result<Values, (usize, String)> {
    values(text, &Cli::command())
}

#[test]
fn values_are_written_as_people_write_them() {
    let text =
        "\u{feff}# mine\r\nid = 2\r\ncluster = [\"a:1\", \"b:1\"]\r\nelection_timeout = \"300ms..600ms\"\r\n";
    let values = read(text).unwrap();
    let expected = [("cluster", "a:1,b:1"), ("election-timeout", "300ms..600ms"), ("id", "2")];
    assert_eq!(values, expected.map(|(key, value)| (key.to_owned(), value.to_owned())).into());
    assert_eq!(read("").unwrap(), Values::new());
    assert!(read("data-lost = false").is_ok());
}

#[test]
fn what_is_wrong_is_told_with_its_line_and_a_remedy() {
    for (text, line, told) in [
        ("id = 1\nhartbeat = \"50ms\"", 2, "did you mean `heartbeat`?"),
        ("\nheartbeat = \"50\"", 2, "heartbeat:"),
        ("heartbeat = { ms = 50 }", 1, "a string, a number or a list"),
        ("id = 1\nid = 2", 2, "duplicate key"),
        ("id = 1\ncluster = a:1 # mine", 2, "a string needs quotes: cluster = \"a:1\""),
        ("id = 1\ncluster = \"a:1", 2, "a string needs quotes: cluster = \"a:1\""),
        ("log-level = \"info\"\nlog_level = \"info\"", 2, "twice"),
        ("gid = 1\ndata-lost = true", 2, "pass --data-lost for one start"),
        ("config = \"other.toml\"", 1, "there is no setting"),
    ] {
        let (at, message) = read(text).unwrap_err();
        assert!(at == line && message.contains(told), "{text}: {at}: {message}");
    }
}

#[test]
fn config_errors_quote_an_escaped_excerpt() {
    let long = "x".repeat(100_000);
    for (text, expected) in [
        (format!("db = {}{}", "[".repeat(3000), "]".repeat(3000)), "nested too deeply"),
        (format!("db = {long}"), "quotes: db = \"xxx"),
        (format!("{long} = 1"), "xxx…`"),
        (format!("log-format = \"{long}\""), "xxx…'"),
        (format!("cluster = \"1=a:1,{long}\""), "bytes omitted"),
        (r#""a\u001b\nb" = 1"#.to_owned(), r"`a\u{1b}\nb`"),
        (r#"log-format = "a\nb""#.to_owned(), r"'a\nb'"),
    ] {
        let (_, message) = read(&text).unwrap_err();
        assert!(message.contains(expected) && message.len() < 1200, "{expected}: {message:.300}");
    }
}

#[test]
fn the_file_counts_less_than_the_command_line() {
    let values = read("id = 2\ncluster = \"a:1,b:1\"\nheartbeat = \"70ms\"").unwrap();
    let command = with_values(Cli::command(), &values);
    command.clone().debug_assert();
    let matches = command.try_get_matches_from(["eraft", "serve", "kv", "--heartbeat", "80ms"]).unwrap();
    let node = matches.subcommand_matches("serve").unwrap().subcommand_matches("kv").unwrap();
    assert_eq!((node.get_one::<u64>("id"), node.get_one::<u64>("heartbeat")), (Some(&2), Some(&80)));
}

#[test]
fn an_example_without_its_comment_signs_is_a_file() {
    for service in SERVICES {
        let text = example(&Cli::command(), service);
        let settings = text.lines().filter_map(|line| line.strip_prefix("# "));
        let settings = settings.filter(|line| line.contains(" = \""));
        for line in settings {
            let given: toml::Table = toml::from_str(line).unwrap_or_else(|error| panic!("{line}: {error}"));
            let (key, value) = given.into_iter().next().unwrap();
            let flag = &flags(&Cli::command())[&key];
            // For a flag without a default, the example shows a placeholder.
            if default_of(flag).is_some() {
                assert_eq!(check(flag, value.as_str().unwrap()), Ok(()), "{line}");
            }
        }
    }
}

/// Generates the table in docs/reference/SETTINGS.md.
fn table() -> String {
    let command = Cli::command();
    let mut rows: Vec<(Arg, Vec<&str>)> = Vec::new();
    for service in SERVICES {
        for flag in flags_of(&command, service) {
            match rows.iter_mut().find(|(known, _)| known.get_id() == flag.get_id()) {
                Some((_, services)) => services.push(service),
                None => rows.push((flag, vec![service])),
            }
        }
    }
    let mut table =
        "| setting | default | a change takes effect | description |\n|---|---|---|---|\n".to_owned();
    for (flag, services) in rows {
        let long = flag.get_long().unwrap_or_default();
        let default = default_of(&flag).map_or_else(String::new, |default| format!("`{default}`"));
        let help = flag.get_help().map(ToString::to_string).unwrap_or_default();
        let help = help.split(" [default").next().unwrap_or_default().trim_end_matches('.');
        let help =
            help.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|").replace('<', "\\<");
        let only = if services.len() == SERVICES.len() {
            String::new()
        } else {
            format!(" (`{}`)", services.join("`, `"))
        };
        table += &format!("| `{long}`{only} | {default} | {} | {help} |\n", changes(is_at_once(long)));
    }
    table
}

/// With `WRITE_DOCS=1`, the test regenerates the table instead of checking it.
#[test]
fn the_page_of_settings_has_them_all() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/SETTINGS.md");
    let page = fs::read_to_string(path).unwrap();
    let begin = page.find("| setting |").unwrap();
    let end = begin + page[begin..].find("\n\n").unwrap() + 1;
    let table = table();
    if std::env::var_os("WRITE_DOCS").is_some() {
        fs::write(path, format!("{}{table}{}", &page[..begin], &page[end..])).unwrap();
    } else {
        assert_eq!(&page[begin..end], table, "WRITE_DOCS=1 cargo test --lib the_page_of_settings");
    }
}
