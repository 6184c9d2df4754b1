//! Rules that the compiler does not check: the layering of modules within a crate, and constructs that break replay.
//!
//! Each rule states its reason. The rules ignore comments and test modules.

mod imports;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// One line of code, without its comment.
struct Line {
    file: String,
    number: usize,
    code: String,
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// Collects the files below `directory` that have the extension `wanted`.
fn files_below(directory: &Path, wanted: &str, files: &mut Vec<PathBuf>) {
    let entries = fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("a directory entry").path()).collect();
    paths.sort();
    for path in paths {
        if path.is_dir() {
            if !path.ends_with("target") {
                files_below(&path, wanted, files);
            }
        } else if path.extension().is_some_and(|extension| extension == wanted) {
            files.push(path);
        }
    }
}

fn is_test_only(file: &str) -> bool {
    let is_script_runner = file.starts_with("src/raft/src/script");
    file.ends_with("_tests.rs")
        || file.ends_with("/tests.rs")
        || file.ends_with("/testing.rs")
        || file.contains("/tests/")
        || is_script_runner
}

/// Returns the product code below `directory`, without comments, tests, generated files and the build script.
fn code_below(directory: &str) -> Vec<Line> {
    let mut files = Vec::new();
    files_below(&root().join(directory), "rs", &mut files);
    let mut lines = Vec::new();
    for path in files {
        let file = path.strip_prefix(root()).expect("below the root").to_string_lossy().replace('\\', "/");
        if is_test_only(&file) || file.contains("/generated/") || file == "src/storage/build.rs" {
            continue;
        }
        let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{file}: {error}"));
        // A test module is always the end of its file.
        let product = text.split("\nmod tests {").next().unwrap_or_default();
        for (index, line) in product.lines().enumerate() {
            let code = line.split("//").next().unwrap_or_default().trim_end().to_owned();
            lines.push(Line { file: file.clone(), number: index + 1, code });
        }
    }
    assert!(!lines.is_empty(), "{directory}: no code found, so the rule would hold of nothing");
    lines
}

/// Whether `word` stands in `code` by itself, not as a part of a longer name.
fn mentions(code: &str, word: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    code.match_indices(word).any(|(at, _)| {
        let before = code[..at].chars().next_back();
        let after = code[at + word.len()..].chars().next();
        let bounded_before = !word.starts_with(is_part) || !before.is_some_and(is_part);
        let bounded_after = !word.ends_with(is_part) || !after.is_some_and(is_part);
        bounded_before && bounded_after
    })
}

/// Fails with every line of `lines` that mentions one of `banned`, unless `allowed` says that its file may.
fn ban(lines: &[Line], banned: &[&str], why: &str, allowed: impl Fn(&str) -> bool) {
    let found: Vec<String> = lines
        .iter()
        .filter(|line| !allowed(&line.file))
        .filter_map(|line| {
            let word = banned.iter().find(|word| mentions(&line.code, word))?;
            Some(format!("{}:{}: `{word}`: {}", line.file, line.number, line.code.trim()))
        })
        .collect();
    assert!(found.is_empty(), "{why}\n{}", found.join("\n"));
}

fn nowhere(_: &str) -> bool {
    false
}

/// The top-level modules of a crate, one layer per line. A module may use only the modules listed before it, also within a
/// layer, which rules out dependency cycles.
type Layers = &'static [&'static [&'static str]];

/// The sources of the madsim simulator.
const SIM_CRATES: [&str; 7] = [
    "sim/src",
    "sim/store/cluster/src",
    "sim/store/operators/src",
    "sim/store/oracles/src",
    "sim/store/plan/src",
    "sim/store/pure/src",
    "sim/store/workloads/src",
];

/// The layers of `src/node/src/`.
const NODE_LAYERS: Layers = &[&["observe"], &["replica"], &["service"], &["process"]];

/// The layers of `sim/store/pure/src/`: the records of a run, the invariants, the schedulers and models, and their
/// counterexamples.
const PURE_SIM_LAYERS: Layers = &[
    &["cpu", "coverage", "exemptions", "allowances"],
    &["assumptions", "invocation", "spelling", "places"],
    &["statement", "diagnosis"],
    &["oracles"],
    &["outcome", "scope"],
    &["watchdog"],
    &["reference", "words"],
    &["core", "shards", "transactions", "model"],
    &["scheduler"],
    &["counterexample", "timeline"],
];

/// The layers of `sim/src/`: utilities, the description of a run, its execution and storage,
/// the simulated cluster, the tools that work with many runs, and the commands.
const SIM_LAYERS: Layers = &[
    &["quantiles"],
    &["words", "recorded", "failed_write", "stored"],
    &["artifact", "runner"],
    &["script", "world", "log_lines"],
    &["fuzz", "explain", "shrink", "corpus", "mutants", "forever", "comparison", "recurrence", "sweep"],
    &["cli", "main"],
];

/// The layers of `torture/src/`: a node's environment, the cluster, the execution of a plan, and the commands.
const TORTURE_LAYERS: Layers = &[
    &["shim", "net", "delivery", "judge"],
    &["cluster"],
    &["world", "deletions"],
    &["arena"],
    &["shell"],
    &["cli", "main", "bin"],
];

/// The layers of `checker/src/`: histories and reports, models, the search, a whole check, what builds on checks, files,
/// and the command.
const CHECKER_LAYERS: Layers = &[
    &["private", "sorted", "text", "value", "history", "report"],
    &["model", "models"],
    &["engine", "partition", "evidence", "start"],
    &["check"],
    &["verify", "online", "picture", "recorder", "transactions"],
    &["survey", "read", "generate", "internal"],
    &["args", "input", "times", "output", "verdict", "main"],
];

/// The layers of `sim/testbed/src/`: utilities, the description of a test and its plan, recording and oracles, what the engines
/// share, the engines, search and shrinking, campaigns, and the commands.
const TESTBED_LAYERS: Layers = &[
    &["lock", "rng", "secrets", "spelling"],
    &["plan", "warnings", "description", "compose", "generation", "stored"],
    &["images"],
    &["recording"],
    &["execution", "hosts"],
    TESTBED_ENGINES,
    &["search"],
    &["campaign"],
    &["cli", "main"],
];
const TESTBED_ENGINES: &[&str] = &["protocols", "services", "programs"];

/// The layers of `sim/testbed/os/src/kernel/`: the foundations, the stack of subsystems, the system calls, and the ways in.
const KERNEL_LAYERS: Layers = &[
    &["interface", "container", "layer", "abi", "native"],
    &["waiting", "signals", "descriptors", "files", "network", "processes"],
    &["calls", "supervisor"],
    // The signal handlers of `trap` and `clocks` call `entry`, which the top module boots.
    &["entry", "clocks", "trap", "child", "resolver"],
];

/// The position of a module in `layers`.
fn place_of(layers: Layers, name: &str) -> usize {
    let place = layers.concat().iter().position(|listed| *listed == name);
    place.unwrap_or_else(|| panic!("`{name}` has no layer; give it a place in tests/library/tidy.rs"))
}

/// The path of the module in a file below a `src/`.
fn module_of(file: &str) -> Vec<&str> {
    let (_, below) = file.rsplit_once("src/").expect("a file below src/");
    below.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect()
}

/// Returns the code below `directory` except for `lib.rs`, which may use all layers.
fn layered_code(directory: &str) -> Vec<Line> {
    code_below(directory).into_iter().filter(|line| !line.file.ends_with("src/lib.rs")).collect()
}

/// The modules that a line names from its crate's root, by `crate::` or by enough `super::`, and that come later in `layers`
/// than its own.
fn imports_upwards(layers: Layers, line: &Line) -> Vec<String> {
    let module = module_of(&line.file);
    let code = line.code.replace(&"super::".repeat(module.len()), "crate::");
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    let named =
        code.split("crate::").skip(1).map(|rest| rest.split(|c| !is_part(c)).next().unwrap_or_default());
    named.filter(|name| place_of(layers, name) > place_of(layers, module[0])).map(str::to_owned).collect()
}

/// The manifests of the pure crates already exclude runtimes and random number generators. This rule covers `std`.
#[test]
fn pure_modules_know_no_clock_no_chance_no_disk_no_network_and_no_task() {
    let banned = [
        "async fn",
        ".await",
        "std::time",
        "Instant",
        "SystemTime",
        "std::fs",
        "std::net",
        "std::thread",
        "std::env",
        "std::process",
        "HashMap",
        "HashSet",
        "println!",
    ];
    for directory in ["src/base", "src/messages", "src/raft", "src/machine", "src/etcd/src/mvcc"] {
        ban(&code_below(directory), &banned, "a pure module is a function of its inputs", nowhere);
    }
    // The membership core compares addresses and durations, but has no socket, clock or lock.
    let banned =
        ["async fn", ".await", "Instant", "SystemTime", "Env", "Mutex", "tokio", "tracing", "HashMap"];
    ban(&code_below("src/node/src/replica/membership/core"), &banned, "the membership core is pure", nowhere);
}

#[test]
fn kernel_modules_use_only_lower_layers() {
    let (order, mut found) = (KERNEL_LAYERS.concat(), Vec::new());
    for line in
        code_below("sim/testbed/os/src/kernel").iter().filter(|line| !line.file.ends_with("kernel/mod.rs"))
    {
        let module = &module_of(&line.file)[1..];
        let code = line.code.replace(&"super::".repeat(module.len()), "crate::kernel::");
        let mut later = order[place_of(KERNEL_LAYERS, module[0]) + 1..].iter();
        let is_used = |name: &&&str| {
            let in_list = |rest: &str| rest.starts_with('{') && mentions(rest, name);
            code.split("crate::kernel::").skip(1).any(|rest| rest.starts_with(**name) || in_list(rest))
        };
        found.extend(later.find(is_used).map(|name| format!("{}:{}: {name}", line.file, line.number)));
    }
    assert!(found.is_empty(), "the kernel uses a module that is listed after its own\n{}", found.join("\n"));
}

#[test]
fn no_layer_knows_those_that_rest_on_it() {
    let mut found = Vec::new();
    for (directory, layers) in [
        ("src/node/src", NODE_LAYERS),
        ("sim/store/pure/src", PURE_SIM_LAYERS),
        ("checker/src", CHECKER_LAYERS),
        ("sim/src", SIM_LAYERS),
        ("sim/testbed/src", TESTBED_LAYERS),
        ("torture/src", TORTURE_LAYERS),
    ] {
        for line in layered_code(directory) {
            let shown = |module| format!("{}:{}: {module}: {}", line.file, line.number, line.code.trim());
            found.extend(imports_upwards(layers, &line).into_iter().map(shown));
        }
    }
    assert!(
        found.is_empty(),
        "code uses a module that is listed after its own in tests/library/tidy.rs\n{}",
        found.join("\n")
    );
}

#[test]
fn testbed_engines_are_independent_and_only_the_reader_knows_toml() {
    let lines = code_below("sim/testbed/src");
    for engine in TESTBED_ENGINES {
        let may_use = |file: &str| [*engine, "cli"].contains(&module_of(file)[0]);
        ban(&lines, &[&format!("crate::{engine}")], "only the commands use an engine", may_use);
    }
    let is_reader = |file: &str| file.ends_with("description/test_file.rs");
    ban(&lines, &["toml::"], "the description of a test has no syntax", is_reader);
}

/// Whether a file is compiled for production builds only. Such code may use threads, files, processes and clocks.
fn is_real_only(file: &str) -> bool {
    let prefixes = [
        "src/bin/",
        "src/cli/",
        "src/env/src/resolver.rs",
        "src/env/src/system.rs",
        "src/etcd/",
        "src/node/src/process/",
        "src/ops/src/backup",
        "src/ops/src/import",
        "src/ops/src/recovery",
        "src/storage/src/leveldb",
        "src/tls/",
    ];
    prefixes.iter().any(|prefix| file.starts_with(prefix))
}

#[test]
fn node_code_does_nothing_that_a_seed_does_not_decide() {
    let node = code_below("src");
    let sources = [
        "HashMap",
        "HashSet",
        "thread_rng",
        "rand::random",
        "OsRng",
        "ahash",
        "RandomState",
        "getrandom",
        "sync::watch",
        "watch::channel",
        "futures::select!",
        "futures_util::select!",
        "select_biased!",
        "StreamMap",
        "std::thread",
        "thread::spawn",
        "spawn_blocking",
        "std::fs",
        "std::env",
    ];
    ban(
        &node,
        &sources,
        "it differs from run to run of one seed (docs/internals/DESIGN_SIMULATION.md)",
        is_real_only,
    );
    let clocks = ["tokio::time", "std::time::Instant", "Instant::now", "SystemTime"];
    let may_read_clocks = |file: &str| is_real_only(file) || file == "src/env/src/timers.rs";
    ban(&node, &clocks, "clock faults reach only what goes through src/env/src/timers.rs", may_read_clocks);
}

/// The default target of a log event is its module path, which starts with the name of its crate. Operators' filters, such
/// as `replica=debug`, rely on targets that start with `eraft::`.
#[test]
fn log_events_in_library_crates_name_their_target() {
    let lines = code_below("src");
    let events = ["error", "warn", "info", "debug", "trace"].map(|level| format!("tracing::{level}!("));
    let mut checked = 0;
    for (line, next) in lines.iter().zip(&lines[1..]).filter(|(line, _)| line.file.contains("/src/")) {
        let Some((_, arguments)) = events.iter().find_map(|event| line.code.split_once(event)) else {
            continue;
        };
        let arguments = if arguments.is_empty() { next.code.trim() } else { arguments };
        assert!(
            arguments.starts_with("target:"),
            "{}:{}: add `target: \"eraft::…\"`",
            line.file,
            line.number
        );
        checked += 1;
    }
    assert!(checked > 30, "only {checked} log events were found");
}

#[test]
fn every_select_is_biased() {
    for directory in SIM_CRATES.into_iter().chain(["src", "torture/src"]) {
        let lines = code_below(directory);
        for (at, line) in lines.iter().enumerate().filter(|(_, line)| mentions(&line.code, "select!")) {
            let next = lines[at + 1..].iter().find(|line| !line.code.trim().is_empty());
            let biased = next.is_some_and(|next| next.code.trim() == "biased;");
            assert!(biased, "{}:{}: an unbiased select! differs between runs", line.file, line.number);
        }
    }
}

#[test]
fn nothing_is_left_unfinished() {
    let banned = ["todo!", "unimplemented!", "dbg!", "#[ignore]", "FIXME", "XXX"];
    for directory in SIM_CRATES.into_iter().chain(["src", "sim/testbed", "checker/src", "torture/src"]) {
        ban(&code_below(directory), &banned, "finish it or leave it out", nowhere);
    }
}

/// What replicas write to their logs, in `proto/`.
const IN_THE_LOG: [&str; 3] = ["eraft.raft.v1.Entry", "eraft.kv.v1.Command", "eraft.shardkv.v1.Command"];
/// The same, as every version knows it that may be in a group.
const KNOWN_LOG: &str = "tests/data/log.txt";

/// Returns the messages of `proto/` by their full names, each with its fields.
fn messages() -> BTreeMap<String, Vec<String>> {
    let mut messages = BTreeMap::new();
    for service in ["raft", "kv", "ctrler", "shardkv", "txn"] {
        let text = fs::read_to_string(root().join(format!("proto/{service}.proto"))).expect("a file");
        let mut name = String::new();
        for line in text.lines().map(|line| line.split("//").next().unwrap_or_default()) {
            if let Some(rest) = line.strip_prefix("message ") {
                name = format!("eraft.{service}.v1.{}", rest.split(' ').next().unwrap_or_default());
            } else if line.starts_with('}') {
                name.clear();
            } else if line.contains('=') && !name.is_empty() {
                messages.entry(name.clone()).or_insert_with(Vec::new).push(line.trim().to_owned());
            }
        }
    }
    messages
}

#[test]
fn every_version_knows_what_is_in_the_log() {
    let messages = messages();
    let mut found = BTreeMap::new();
    let mut open: Vec<String> = IN_THE_LOG.map(str::to_owned).to_vec();
    while let Some(name) = open.pop() {
        let fields = messages.get(&name).unwrap_or_else(|| panic!("{name} is in no file"));
        let (package, _) = name.rsplit_once('.').expect("a full name");
        let words = fields.iter().flat_map(|field| field.split(' '));
        let named = words.flat_map(|word| [word.to_owned(), format!("{package}.{word}")]);
        open.extend(named.filter(|word| messages.contains_key(word) && !found.contains_key(word)));
        found.insert(name, fields.clone());
    }
    let found: String =
        found.iter().map(|(name, fields)| format!("{name}\n  {}\n", fields.join("\n  "))).collect();
    let path = root().join(KNOWN_LOG);
    if std::env::var_os("WRITE_DOCS").is_some() {
        fs::write(&path, &found).expect("the file is written");
    }
    let known = fs::read_to_string(&path).expect("the file is there");
    assert!(
        found == known,
        "the messages in the Raft log have changed. A member of an earlier version cannot apply them, so its state would \
         diverge. Add a version to src/node/src/replica/log_version.rs, and propose the new command only if \
         `Handle::all_apply` allows it, as src/node/src/service/machines/txn/mod.rs does. Document the restriction \
         in docs/operate/UPGRADING.md. Then regenerate {KNOWN_LOG} with WRITE_DOCS=1. The log now \
         contains:\n{found}"
    );
}

/// Returns the code blocks of a page, each with its language.
fn code_blocks(page: &str) -> Vec<String> {
    let text = fs::read_to_string(root().join(page)).unwrap_or_else(|error| panic!("{page}: {error}"));
    let blocks: Vec<String> = text.split("\n```").skip(1).step_by(2).map(str::to_owned).collect();
    assert!(!blocks.is_empty(), "{page}: no code block found, so the rule would hold of nothing");
    blocks
}

/// The Rust files that a text names.
fn files_in(text: &str) -> Vec<&str> {
    let words = text.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
    words.filter(|word| word.ends_with(".rs") && !word.contains(['*', ' '])).collect()
}

#[test]
fn pages_name_and_link_to_files_that_exist() {
    let mut files = Vec::new();
    for directory in ["src", "sim", "checker", "torture", "tests", "benches", "examples"] {
        files_below(&root().join(directory), "rs", &mut files);
    }
    let mut pages = manual();
    pages.extend(["README.md", "README_cn.md", "CONTRIBUTING.md"].map(|name| root().join(name)));
    for page in pages {
        let text = fs::read_to_string(&page).expect("a page");
        // The reader of a tutorial creates `tests/sim.rs`.
        for name in files_in(&text).into_iter().filter(|name| *name != "tests/sim.rs") {
            assert!(files.iter().any(|file| file.ends_with(name)), "{}: there is no {name}", page.display());
        }
        let links = text.split("](").skip(1).filter_map(|link| link.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            assert!(link_resolves(&page, link), "{}: {link} leads nowhere", page.display());
        }
    }
}

fn manual() -> Vec<PathBuf> {
    let mut pages = Vec::new();
    for directory in ["docs", "results"] {
        files_below(&root().join(directory), "md", &mut pages);
    }
    assert!(pages.len() > 30, "only {} pages were found", pages.len());
    pages
}

/// Whether the file of a link on `page` exists, and has the link's heading. Anchors are formed as on GitHub.
fn link_resolves(page: &Path, link: &str) -> bool {
    let Some((file, anchor)) = link.split_once('#') else { return page.with_file_name(link).exists() };
    let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    let text = fs::read_to_string(target).unwrap_or_default().to_lowercase();
    let mut headings =
        text.lines().filter(|line| line.starts_with('#')).filter_map(|line| line.split_once(' '));
    let is_dropped = |it: char| !it.is_alphanumeric() && !" -_".contains(it);
    headings.any(|(_, heading)| heading.replace(is_dropped, "").replace(' ', "-") == anchor)
}

#[test]
fn manual_pages_have_distinct_names_and_titles() {
    let (mut names, mut titles) = (BTreeSet::new(), BTreeSet::new());
    for page in manual() {
        let name = page.file_name().expect("a name").to_ascii_lowercase();
        assert!(names.insert(name), "{}: another page has this file name", page.display());
        let title = fs::read_to_string(&page).expect("a page").lines().next().map(str::to_lowercase);
        assert!(titles.insert(title), "{}: another page has this title", page.display());
    }
}

/// Running nodes and installed alert rules of 0.1.2 and later name these places.
#[test]
fn manual_keeps_the_pages_and_headings_that_releases_name() {
    for link in [
        "check/HISTORIES.md",
        "operate/AUTOSCALING.md",
        "operate/DEPLOYMENT.md",
        "operate/ETCD.md",
        "operate/MONITORING.md#missing-targets",
        "operate/MONITORING.md#readiness",
        "operate/OPERATIONS.md#replacing-members",
        "operate/RECOVERY.md",
        "operate/SECURITY.md#renewal",
        "operate/TROUBLESHOOTING.md#a-full-disk",
        "operate/TROUBLESHOOTING.md#a-node-is-down",
        "operate/TROUBLESHOOTING.md#a-node-is-partitioned",
        "operate/TROUBLESHOOTING.md#a-shard-is-not-served",
        "operate/TROUBLESHOOTING.md#a-replaced-disk",
        "operate/TROUBLESHOOTING.md#disk-corruption",
        "operate/TROUBLESHOOTING.md#no-majority",
        "operate/TROUBLESHOOTING.md#recovered-controllers",
        "operate/TROUBLESHOOTING.md#when-old-members-return",
        "operate/TROUBLESHOOTING.md#replicas-that-differ",
        "operate/TROUBLESHOOTING.md#where-to-look",
        "reference/METRICS.md#what-to-look-at",
        "testbed/COMPOSE.md",
        "testbed/FAULTS.md",
        "testbed/SPEED.md",
    ] {
        assert!(link_resolves(&root().join("docs/README.md"), link), "keep docs/{link}");
    }
}

/// A test file that no `main.rs` names is never run.
#[test]
fn every_test_file_is_a_module_of_its_binary() {
    for folder in ["tests/cli", "tests/library", "sim/tests/simulator"] {
        let main = fs::read_to_string(root().join(folder).join("main.rs")).expect("a file");
        for entry in fs::read_dir(root().join(folder)).expect("the folder is there") {
            let path = entry.expect("an entry").path();
            let name = path.file_stem().expect("a name").to_string_lossy();
            let is_named = main.contains(&format!("mod {name};"));
            assert!(is_named || name == "main", "{folder}/main.rs does not name {}", path.display());
        }
    }
}

#[test]
fn chinese_pages_have_the_code_blocks_of_the_english_ones() {
    let pages = [
        "README",
        "docs/operate/BACKUP",
        "docs/operate/DEPLOYMENT",
        "docs/operate/MONITORING",
        "docs/operate/OPERATIONS",
        "docs/operate/QUICKSTART",
        "docs/reference/SETTINGS",
    ];
    let english: BTreeSet<String> =
        pages.iter().flat_map(|page| code_blocks(&format!("{page}.md"))).collect();
    for page in ["README_cn.md", "docs/operate/QUICKSTART_cn.md"] {
        for block in code_blocks(page) {
            assert!(english.contains(&block), "{page}: copy this block from the English page again:{block}");
        }
    }
}

#[test]
fn the_rules_see_what_they_look_for() {
    assert!(mentions("use tokio::sync;", "tokio") && !mentions("let tokios = 1;", "tokio"));
    assert!(mentions("tokio::select! {", "select!") && !mentions("reselect! {", "select!"));
    assert!(mentions("#[ignore = \"later\"]", "#[ignore"));
    for (file, code, upwards) in [
        (
            "src/node/src/service/machines/kv.rs",
            "use crate::replica::Handle; crate::process::{a}",
            &["process"][..],
        ),
        (
            "src/node/src/replica/handle.rs",
            "use super::super::service::Served; use super::Handle;",
            &["service"],
        ),
        ("src/node/src/replica/mod.rs", "use super::service::Served;", &["service"]),
    ] {
        assert_eq!(
            imports_upwards(NODE_LAYERS, &Line { file: file.into(), number: 1, code: code.into() }),
            upwards
        );
    }
    let line = Line { file: "src/a.rs".into(), number: 1, code: "HashMap::new()".into() };
    let caught = std::panic::catch_unwind(|| ban(&[line], &["HashMap"], "why", nowhere));
    assert!(caught.is_err(), "a banned word is found");
}
