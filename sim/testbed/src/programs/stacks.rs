//! Recognizes the stack traces that language runtimes print around an error.

/// Whether a line belongs to the stack trace of Node.js, Java, .NET, Ruby or Rust, which follows the error itself.
fn is_frame(line: &str) -> bool {
    let is_indented = line.starts_with(char::is_whitespace);
    (is_indented && ["at ", "from ", "... "].iter().any(|start| line.trim_start().starts_with(start)))
        || ["Node.js v", "note: run with `RUST_BACKTRACE"].iter().any(|start| line.starts_with(start))
}

fn begins_go_stack(line: &str) -> bool {
    line.starts_with("goroutine ") && line.ends_with("]:")
}

/// The file of a place such as `main.go:7`.
fn file_of(place: &str) -> Option<&str> {
    place.rsplit_once(':').filter(|(_, line)| line.parse::<u32>().is_ok()).map(|(file, _)| file)
}

/// Go prints the place of a call below the name of its function.
fn is_go_place(line: &str) -> bool {
    let place = line.split_once(" +0x").map_or(line, |(place, _)| place);
    let is_source = |file: &str| file.starts_with('\t') && [".go", ".s"].iter().any(|it| file.ends_with(it));
    file_of(place).is_some_and(is_source)
}

/// Node.js quotes the statement that has thrown, between its place and a line of carets.
fn is_node_quote(place: &str, carets: &str) -> bool {
    file_of(place).is_some() && carets.contains('^') && carets.trim().trim_matches('^').is_empty()
}

/// Whether a line accompanies an error of Python, Node.js, Rust, Go or a shell, without saying which.
pub(super) fn is_boilerplate(line: &str) -> bool {
    let starts = [
        "Traceback (most recent",
        "During handling of the above",
        "The above exception was",
        "Emitted 'error' event on",
    ];
    starts.iter().any(|start| line.starts_with(start))
        || ["Terminated", "exit status 2"].contains(&line)
        || (line.starts_with("thread '") && line.contains(" panicked at ") && line.ends_with(':'))
}

/// The lines of `text`, without stack frames and the source code that they quote.
pub(super) fn lines_without_frames(text: &str) -> Vec<&str> {
    let mut kept = Vec::new();
    let lines: Vec<&str> = text.lines().collect();
    let mut rest = &lines[..];
    loop {
        rest = match rest {
            [] => return kept,
            [place, _, carets, rest @ ..] if is_node_quote(place, carets) => rest,
            [_, place, rest @ ..] if is_go_place(place) => rest,
            [place, rest @ ..] if place.starts_with("  File \"") => {
                &rest[rest.iter().take_while(|source| source.starts_with("    ")).count()..]
            }
            [line, rest @ ..] => {
                kept.extend((!is_frame(line) && !begins_go_stack(line)).then_some(line));
                rest
            }
        };
    }
}

/// Removes the stack trace at the end of `lines`, so that they end with the error.
pub(super) fn drop_final_trace(lines: &mut Vec<&str>) {
    let go_stacks = lines.iter().position(|line| begins_go_stack(line));
    // Node.js prints the fields of an error between its frames and its version.
    let last_frame = lines.iter().rposition(|line| is_frame(line) && line.starts_with(char::is_whitespace));
    let of_node = last_frame.filter(|_| lines.last().is_some_and(|line| line.starts_with("Node.js v")));
    lines.truncate(go_stacks.or(of_node).unwrap_or(lines.len()));
    while lines.pop_if(|line| is_frame(line)).is_some() {}
}

/// The function in which a Go program has panicked, if `text` shows that.
pub(super) fn go_panic(text: &str) -> Option<&str> {
    let stack = text.lines().skip_while(|line| !(begins_go_stack(line) && line.ends_with("[running]:")));
    let calls = stack.skip(1).filter(|line| !line.starts_with('\t'));
    let mut functions = calls.map_while(|line| Some(line.rsplit_once('(')?.0));
    let is_runtime =
        |name: &str| name == "panic" || name.starts_with("runtime.") || name.starts_with("internal/");
    functions.find(|name| !is_runtime(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GO_STACK: &str = "goroutine 7 [running]:\npanic({0x4, 0x5})\n\t/go/panic.go:1\nmain.(*Store).Put(0xc0)\n\t/src/a.go:4 +0x25\n";

    #[test]
    #[ignore = "slower"]
    fn go_panic_names_the_first_function_outside_the_runtime() {
        assert_eq!(go_panic("panic: nil map\n"), None);
        assert_eq!(go_panic(&format!("panic: nil map\n\n{GO_STACK}")), Some("main.(*Store).Put"));
    }

    #[test]
    fn lines_without_frames_keep_the_reports_around_a_trace() {
        for (text, expected) in [
            (format!("panic: late\n{GO_STACK}k7 is 0\n"), &["panic: late", "k7 is 0"][..]),
            ("goroutine 3 has read 0\nk7 is 0\n".to_owned(), &["goroutine 3 has read 0", "k7 is 0"]),
            ("--- FAIL\n\ta.go:7: k7 is 0\n".to_owned(), &["--- FAIL", "\ta.go:7: k7 is 0"]),
            (
                "k7 is 0\n/data/a.js:3\n  throw error;\n  ^\nError: late\n".to_owned(),
                &["k7 is 0", "Error: late"],
            ),
            (
                "expected: ab\nactual:   ac\n           ^\n".to_owned(),
                &["expected: ab", "actual:   ac", "           ^"],
            ),
            ("  File \"a.py\", line 1\n    check(\n        7)\nValueError\n".to_owned(), &["ValueError"]),
        ] {
            assert_eq!(lines_without_frames(&text), expected);
        }
    }
}
