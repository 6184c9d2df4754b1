//! Runs every code block of the page for application developers against `eraft up`, and compares the output with the page.

use crate::support::{Server, addresses, eraft, free_ports, run};
use crate::tools::{installed, python, tool};

#[allow(dead_code, reason = "the test does not call `main`")]
#[path = "../../examples/connect.rs"]
mod example;

const PAGE: &str = include_str!("../../docs/develop/APPLICATIONS.md");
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

#[test]
#[ignore = "slow"]
fn application_page_code_blocks_print_the_output_shown() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(9));
    let mut up = eraft();
    up.args(["up", "-o", "json", "--port-base", &port.to_string(), "--data"]).arg(directory.path());
    let _cluster = Server::start(&mut up);
    let address = addresses(port, 1);

    let (mut blocks, mut programs) = (blocks(), 0);
    while let Some((language, code)) = blocks.next() {
        programs += 1;
        let (mut command, needed) = match language {
            "rust" => {
                run_rust(code, &address);
                continue;
            }
            "python" => {
                let mut command = python();
                command.args(["-S", "-c"]).env("PYTHONPATH", "examples/python");
                (command, "python3:http")
            }
            "sh" => {
                let mut command = tool("bash");
                command.arg("-euc");
                (command, code.split(' ').next().unwrap())
            }
            other => panic!("cannot run a {other:?} block:\n{code}"),
        };
        let Some(("text", expected)) = blocks.next() else { panic!("no output block follows:\n{code}") };
        if installed(&[needed]) {
            command.arg(code.replace("127.0.0.1:5001", &address)).current_dir(env!("CARGO_MANIFEST_DIR"));
            let said = run(&mut command);
            assert_eq!((said.code, said.text()), (Some(0), expected), "{code}\n{}", said.err);
        }
    }
    assert_eq!(programs, 9, "the number of programs on the page");
}
