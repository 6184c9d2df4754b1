//! Runs every code block of the page for application developers against `eraft up`, and compares the output with the page.

use std::fs;
use std::path::Path;

use eraft_checker::{Options, check_jsonl};

use crate::support::{Server, addresses, eraft, free_ports, run};
use crate::tools::{go, installed, python, tool};

#[allow(dead_code, reason = "the test does not call `main`")]
#[path = "../../examples/connect.rs"]
mod example;

const PAGE: &str = include_str!("../../docs/develop/APPLICATIONS.md");
const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const EXAMPLE: &str = include_str!("../../examples/connect.rs");

/// Returns the language and the text of each code block.
fn blocks() -> impl Iterator<Item = (&'static str, &'static str)> {
    PAGE.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').expect("a language"))
}

/// Checks that `code` is the whole body of the example's `run` function, and calls that function.
fn run_rust(code: &str, address: &str) {
    let body: String = code.lines().map(|line| format!("    {line}\n")).collect();
    assert!(
        EXAMPLE.contains(&format!("> {{\n{body}    Ok(())\n}}")),
        "examples/connect.rs differs from:\n{code}"
    );
    tokio::runtime::Runtime::new().unwrap().block_on(example::run(address)).unwrap();
}

/// Checks the file of an `eraft-check` command with the library. The page shows the verdict, and may shorten the reason.
fn run_checker(code: &str, expected: &str, home: &Path) {
    for file in code.split_whitespace().skip(1) {
        let report = check_jsonl(&fs::read(home.join(file)).unwrap()[..], None, &Options::default()).unwrap();
        let verdict =
            format!("{file}: {:?}: {} operations", report.verdict, report.operations).to_lowercase();
        let reason = report.reason.unwrap_or_default();
        assert!(expected.contains(&verdict), "{verdict}");
        assert!(expected.contains(reason.split(" (process").next().unwrap()), "{reason}");
    }
}

#[test]
#[ignore = "slow"]
fn application_page_code_blocks_print_the_output_shown() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(9));
    let mut up = eraft();
    up.args(["up", "-o", "json", "--port-base", &port.to_string(), "--data"]).arg(directory.path());
    let _cluster = Server::start(&mut up);
    let address = addresses(port, 1);
    let home = tempfile::tempdir().unwrap();
    let module =
        format!("module page\ngo 1.23\nrequire eraft v0.0.0\nreplace eraft => \"{ROOT}/clients/go\"\n");
    fs::write(home.path().join("go.mod"), module).unwrap();

    let (mut blocks, mut programs) = (blocks(), 0);
    while let Some((language, code)) = blocks.next() {
        programs += 1;
        let code =
            &code.replace(&addresses(5001, 3), &addresses(port, 3)).replace("127.0.0.1:5001", &address);
        let (mut command, needed) = match language {
            "rust" => {
                run_rust(code, &address);
                continue;
            }
            "python" => {
                let mut command = python();
                command.args(["-S", "-c"]).arg(code).env("PYTHONPATH", format!("{ROOT}/clients/python"));
                (command, "python3:http")
            }
            "go" => {
                fs::write(home.path().join("main.go"), code).unwrap();
                let mut command = go();
                command.args(["run", "."]);
                (command, "go")
            }
            "sh" => {
                let mut command = tool("bash");
                command.args(["-euc", code]);
                (command, code.split(' ').next().unwrap())
            }
            other => panic!("cannot run a {other:?} block:\n{code}"),
        };
        let Some(("text", expected)) = blocks.next() else { panic!("no output block follows:\n{code}") };
        if needed == "eraft-check" {
            if installed(&["python3:http"]) {
                run_checker(code, expected, home.path());
            }
        } else if installed(&[needed]) {
            let said = run(command.current_dir(home.path()));
            assert_eq!((said.code, said.text()), (Some(0), expected), "{code}\n{}", said.err);
        }
    }
    assert_eq!(programs, 13, "the number of programs on the page");
}
