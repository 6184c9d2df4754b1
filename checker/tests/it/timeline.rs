//! Tests of the HTML timeline: its content, its size and its escaping. Browser tests check that it renders without
//! errors and responds to input.

use std::io::Read;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use eraft_checker::models::kv::{Kv, KvOp, KvRet, KvState};
use eraft_checker::{Format, Model, Options, Value, Verdict, check, picture, read_history};
use flate2::read::DeflateDecoder;
use serde_json::Value as Json;
use sha2::{Digest, Sha256};

use crate::browser::{browser, document};
use crate::common::Rng;
use crate::common::generate::{Shape, legal, plant_stale_read};

const HOSTILE: &str =
    "</script><img src=x onerror=\"document.title='owned'\"><!-- & 'quoted' @@script@@ \\u003c";

/// The size target for 100,000 operations.
const PAGE_BYTES_MAX: usize = 2_000_000;

fn page(text: &str, title: &str) -> String {
    let options = Options::default();
    let history = read_history(text.as_bytes(), Format::Auto, None).unwrap();
    history.picture(&history.check(&options), title, &options)
}

/// A stale read surrounded by hostile strings, with every field that the timeline displays.
fn hostile() -> String {
    let hostile = serde_json::to_string(HOSTILE).unwrap();
    let lines = [
        r#"{"format":"eraft-history","version":1,"model":"kv"}"#.to_owned(),
        format!(r#"{{"type":"note","lane":{hostile},"text":{hostile},"lasts":true}}"#),
        format!(r#"{{"process":1,"type":"invoke","f":"put","key":{hostile},"value":{hostile},"time":1000}}"#),
        r#"{"process":1,"type":"ok","time":2000}"#.to_owned(),
        format!(
            r#"{{"process":3,"type":"invoke","f":"append","key":{hostile},"value":{hostile},"time":2500}}"#
        ),
        format!(r#"{{"process":1,"type":"invoke","f":"put","key":{hostile},"value":"2","time":3000}}"#),
        r#"{"process":1,"type":"ok","time":4000}"#.to_owned(),
        format!(r#"{{"process":2,"type":"invoke","f":"get","key":{hostile},"time":5000}}"#),
        format!(r#"{{"process":2,"type":"ok","value":{hostile},"time":6000}}"#),
        r#"{"process":2,"type":"invoke","f":"get","key":"b","time":7000}"#.to_owned(),
        r#"{"process":2,"type":"ok","value":null,"time":8000}"#.to_owned(),
    ];
    lines.join("\n")
}

/// Returns the text between `start` and the next `end`.
fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let from = text.find(start).expect(start) + start.len();
    &text[from..from + text[from..].find(end).expect(end)]
}

fn data(page: &str) -> Json {
    serde_json::from_str(between(page, "type=\"application/json\">", "</script>")).unwrap()
}

fn columns(page: &str) -> Json {
    let packed = BASE64.decode(data(page)["columns"].as_str().unwrap()).unwrap();
    let mut json = String::new();
    DeflateDecoder::new(&packed[..]).read_to_string(&mut json).unwrap();
    serde_json::from_str(&json).unwrap()
}

#[test]
#[ignore = "nightly, optimized"]
fn page_escapes_history_content() {
    let page = page(&hostile(), HOSTILE);
    assert!(!page.contains("<img") && !page.contains("<!-- "), "markup from the history");
    for (tag, count) in [("<script", 2), ("</script", 2), ("<style", 1), ("</style", 1), ("<title", 1)] {
        assert_eq!(page.matches(tag).count(), count, "{tag}");
    }
    let json = between(&page, "type=\"application/json\">", "</script>");
    assert!(!json.contains('<'), "a < in the data");
    let data = data(&page);
    assert_eq!(data["verdict"], "violation");
    assert!(data["core"][0]["text"].as_str().unwrap().contains("</script><img"), "nothing is lost either");
}

#[test]
#[ignore = "nightly, optimized"]
fn page_is_self_contained_and_blocks_external_resources() {
    let page = page(&hostile().replace(&serde_json::to_string(HOSTILE).unwrap(), "\"a\""), "a.jsonl");
    let markup = page.replace(between(&page, "type=\"application/json\">", "</script>"), "");
    for outside in
        ["http:", "https:", "src=", "href=", "url(", "import ", "fetch(", "XMLHttpRequest", "innerHTML"]
    {
        assert!(!markup.contains(outside), "{outside}");
    }
    let policy = between(&page, "Content-Security-Policy\" content=\"", "\"").replace("&#x27;", "'");
    assert!(policy.starts_with("default-src 'none';"), "{policy}");
    let digest = |text: &str| format!("'sha256-{}'", BASE64.encode(Sha256::digest(text)));
    let script = &page[page.rfind("<script>").unwrap()..];
    assert!(
        policy.contains(&format!("script-src {};", digest(between(script, "<script>", "</script>")))),
        "{policy}"
    );
    assert!(
        policy.contains(&format!("style-src {};", digest(between(&page, "<style>", "</style>")))),
        "{policy}"
    );
    assert!(!policy.contains("unsafe"), "{policy}");
}

#[test]
#[ignore = "nightly, optimized"]
fn page_marks_the_operations_of_core_and_order() {
    let page = page(&hostile(), "a.jsonl");
    let (data, columns) = (data(&page), columns(&page));
    let operations: Vec<i64> =
        data["core"].as_array().unwrap().iter().map(|member| member["operation"].as_i64().unwrap()).collect();
    assert_eq!((operations[0], data["core"][0]["role"].as_str()), (3, Some("unplaceable")));
    assert!(operations.contains(&2), "the put before it: {operations:?}");
    let guilty = data["partition"].as_u64().unwrap() as usize;
    // The order ends before the return of the read, which is the last of seven events.
    assert_eq!(columns["cuts"][guilty], 6);
    assert_eq!(columns["order_length"].as_array().unwrap().len(), 2);
    assert_eq!(columns["notes"][0]["lane"], HOSTILE);
    assert_eq!(columns["times"].as_array().unwrap()[..3], [0, 1000, 500]);
}

#[test]
#[ignore = "nightly, optimized"]
fn page_identifies_the_violation_in_a_single_line_history() {
    // The same read three times, each on line 1; only the second is stale.
    let text = "[{:process 0, :type :invoke, :f :write, :value 1} {:process 0, :type :ok, :f :write, :value 1} \
        {:process 1, :type :invoke, :f :read} {:process 1, :type :ok, :f :read, :value 1} \
        {:process 0, :type :invoke, :f :write, :value 2} {:process 0, :type :ok, :f :write, :value 2} \
        {:process 1, :type :invoke, :f :read} {:process 1, :type :ok, :f :read, :value 1} \
        {:process 1, :type :invoke, :f :read} {:process 1, :type :ok, :f :read, :value 1}]";
    assert_eq!(data(&page(text, "a.edn"))["core"][0]["operation"], 3);
}

#[test]
#[ignore = "nightly, optimized"]
fn page_of_100_000_operations_is_small_and_deterministic() {
    let mut rng = Rng(1);
    let shape = Shape {
        operations: 100_000,
        clients: 10,
        keys: 100,
        values: 0,
        unknown: 20,
        gets: 50,
        appends: 0,
        deletes: 5,
        cas: 0,
    };
    let mut history = legal(&mut rng, &shape);
    plant_stale_read(&mut rng, &mut history);
    // Use realistic timestamps with irregular gaps.
    let mut time_ns = 1_700_000_000_000_000_000;
    let mut times = Vec::new();
    for _ in 0..2 * shape.operations + 100 {
        time_ns += rng.below(100_000) as u64;
        times.push(time_ns);
    }
    for operation in &mut history.operations {
        operation.invoked.time_ns = Some(times[operation.invoked.event]).into();
        if let eraft_checker::Outcome::Ok { returned, .. } = &mut operation.outcome {
            returned.time_ns = Some(times[returned.event]).into();
        }
    }
    let options = Options::default();
    let report = check(&Kv::new(), &history, &options);
    assert_eq!(report.verdict, Verdict::Violation);
    let draw = || picture(&Kv::new(), &history, &report, "large", &options);
    let page = draw();
    assert!(page.len() < PAGE_BYTES_MAX, "{} bytes", page.len());
    assert_eq!(page, draw());
    assert_eq!(columns(&page)["invoked"].as_array().unwrap().len(), history.operations.len());
}

#[test]
#[ignore = "nightly, optimized"]
fn page_renders_empty_and_undecided_histories() {
    let empty = page("{\"format\":\"eraft-history\",\"version\":1,\"model\":\"kv\"}\n", "empty");
    assert!(empty.contains("<h1>Linearizable</h1>") && empty.contains("contains no operations"));
    let options = Options { steps_max: 1, ..Options::default() };
    let text = hostile();
    let history = read_history(text.as_bytes(), Format::Auto, None).unwrap();
    let undecided = history.picture(&history.check(&options), "undecided", &options);
    assert!(undecided.contains("<h1>Undecided</h1>"));
    // The other key needs one step only.
    assert_eq!(columns(&undecided)["order_length"], serde_json::json!([0, 1]));
    for page in [empty, undecided] {
        let Some(dom) = in_browser(&page, "", "") else { continue };
        assert!(dom.contains("data-ready=\"yes\""), "{dom:.400}");
    }
}

/// A long idle period around a violation does not hide it on either axis.
#[test]
#[ignore = "nightly, optimized"]
fn violation_is_visible_on_every_axis() {
    let mut lines = vec![r#"{"format":"eraft-history","version":1,"model":"register"}"#.to_owned()];
    let mut add = |asked: &str, answered: &str, time: u64| {
        lines.push(format!(r#"{{"process":1,"type":"invoke",{asked},"time":{time}}}"#));
        lines.push(format!(r#"{{"process":1,"type":"ok"{answered},"time":{}}}"#, time + 1_000));
    };
    for number in 0..200 {
        let stale = if number == 150 { number - 2 } else { number };
        add(&format!(r#""f":"write","value":"{number}""#), "", number * 1_000_000_000);
        add(r#""f":"read""#, &format!(r#","value":"{stale}""#), number * 1_000_000_000 + 5_000);
    }
    let page = page(&lines.join("\n"), "quiet");
    for hash in ["#axis=time", "#axis=order", "#axis=time&key=0"] {
        let Some(dom) = in_browser(&page, "", hash) else { return };
        let view: Vec<f64> =
            between(&dom, "data-view=\"", "\"").split(' ').map(|end| end.parse().unwrap()).collect();
        let guilty = if hash.contains("time") { 150_000_005_000.0 } else { 602.0 };
        assert!(view[0] < guilty && guilty < view[1], "{hash}: {view:?}");
        // The violation is also visible when the whole history is shown.
        assert!(view[1] - view[0] < if hash.contains("time") { 5e9 } else { 100.0 }, "{hash}: {view:?}");
    }
}

/// A script that simulates keys and the mouse wheel. The test injects it into a copy of the page without the content
/// security policy.
const DRIVER: &str = r#"<script>
const root = document.documentElement;
const span = () => root.dataset.view.split(' ').map(Number).reduce((left, right) => right - left);
const rest = () => new Promise((done) => setTimeout(done, 300));
const press = async (key) => { document.dispatchEvent(new KeyboardEvent('keydown', { key, bubbles: true })); await rest(); };
(async () => {
  while (root.dataset.ready !== 'yes') await rest();
  await press('0'); const whole = span();
  await press('+'); const closer = span();
  const canvas = document.getElementById('timeline');
  canvas.dispatchEvent(new WheelEvent('wheel', { deltaY: -200, clientX: 500, clientY: 300, bubbles: true, cancelable: true })); await rest();
  const wheel = span();
  const before = root.dataset.view; await press('ArrowRight');
  const moved = before !== root.dataset.view;
  await press('c'); const core = root.dataset.scope;
  await press('h'); const home = root.dataset.scope;
  await press('n');
  const { left, top } = canvas.getBoundingClientRect();
  let tip = '';
  for (let y = 30; y < 200 && !tip; y += 8) for (let x = 110; x < 900 && !tip; x += 8) {
    canvas.dispatchEvent(new PointerEvent('pointermove', { clientX: left + x, clientY: top + y, bubbles: true }));
    const shown = document.getElementById('tip');
    if (!shown.hidden && shown.querySelector('dl')) tip = shown.textContent;
  }
  root.dataset.driven = [closer < whole, wheel < closer, moved, core, home, /state (before|after)|not ordered/.test(tip), document.getElementById('selected').querySelectorAll('dd').length > 2].join(' ');
})();
</script></body>"#;

#[test]
#[ignore = "nightly, optimized"]
fn script_renders_and_responds_to_input() {
    let page = page(&hostile(), HOSTILE);
    let Some(dom) = in_browser(&page, "", "") else { return };
    assert!(dom.contains("data-ready=\"yes\"") && dom.contains("data-scope=\"key\""), "{dom:.400}");
    assert!(!dom.contains("<img") && !dom.contains("owned</title>"), "the history became markup");
    // Expect the key's rows, a button for each core operation, and the stale read selected.
    assert!(dom.contains("data-shown=\"4\"") && dom.contains("data-rows=\"3\""), "{dom:.400}");
    assert!(dom.contains("<button class=\"unplaceable\"") && dom.contains("this result is impossible"));
    assert!(dom.contains("Conflicting operations</h2>"));
    // Expect the operations that wrote and overwrote the stale value.
    let when = between(&dom, "class=\"when\"", "</p>");
    assert!(when.contains("(process 1, line 3)") && when.contains("(process 1, line 6)"), "{when}");

    let dom = in_browser(&page, "", "#all=1&q=get&view=fit&theme=dark").unwrap();
    assert!(dom.contains("data-shown=\"5\"") && dom.contains("data-matches=\"2\""), "{dom:.400}");
    assert!(dom.contains("data-theme=\"dark\"") && dom.contains("data-scope=\"all\""), "{dom:.400}");
    let dom = in_browser(&page, "", "#core=1&axis=time&view=2,4").unwrap();
    assert!(dom.contains("data-scope=\"core\"") && dom.contains("data-shown=\"3\""), "{dom:.400}");
    let dom = in_browser(&page, "", "#key=99&op=x&view=a,b&axis=&q=%").unwrap();
    assert!(dom.contains("data-ready=\"yes\"") && !dom.contains("data-failed"), "{dom:.400}");

    let policy = between(&page, "<meta http-equiv", ">");
    let open = page.replace(&format!("<meta http-equiv{policy}>"), "");
    let driven = in_browser(&open.replace("</body>", ""), DRIVER, "").unwrap();
    assert!(driven.contains("data-driven=\"true true true core key true true\""), "{driven:.500}");
}

/// A script that selects each operation in turn and records its details.
const READER: &str = r#"<script>
(async () => {
  const root = document.documentElement;
  const rest = () => new Promise((done) => setTimeout(done, 150));
  while (root.dataset.ready !== 'yes') await rest();
  const told = [];
  for (let i = 0; i < COUNT; i += 11) {
    location.hash = `#all=1&op=${i}`;
    await rest();
    const panel = document.getElementById('selected');
    const names = [...panel.querySelectorAll('dt')].map((name) => name.textContent);
    const after = panel.querySelectorAll('dd')[names.indexOf('state after')];
    told.push([panel.querySelector('.code').textContent, after ? after.textContent : null]);
  }
  const out = document.createElement('pre');
  out.id = 'told';
  out.textContent = JSON.stringify(told);
  document.body.append(out);
})();
</script></body>"#;

/// Texts are tokenized for compression, and the script must reassemble them exactly.
#[test]
#[ignore = "nightly, optimized"]
fn operation_labels_match_the_model_descriptions() {
    let (mut rng, model) = (Rng(7), Kv::new());
    let values = ["a b", "?", "\"quoted\" \\", " -> ok", "é\n", "", "1", "12", "put \"x\" ?", HOSTILE];
    let mut events = eraft_checker::HistoryBuilder::new();
    let (mut held, mut expected) = (std::collections::BTreeMap::new(), Vec::new());
    // Use enough operations that most values are encoded as back-references.
    for number in 0..1_000 {
        let key = Value::from(values[rng.below(3)]);
        let new = format!("{number} {}", values[rng.below(values.len())]);
        let value = Value::from(if number < 100 { values[rng.below(values.len())] } else { new.as_str() });
        let (op, ret) = match rng.below(3) {
            0 => (KvOp::Get { key: key.clone() }, KvRet::Value(held.get(&key).cloned())),
            1 => {
                held.insert(key.clone(), value.clone());
                (KvOp::Put { key: key.clone(), value }, KvRet::Done)
            }
            _ => {
                let before: Value = held.get(&key).cloned().unwrap_or_else(|| "".into());
                held.insert(key.clone(), before.concat(&value));
                (KvOp::Append { key: key.clone(), value }, KvRet::Done)
            }
        };
        let state = held.get(&key).cloned().map_or(KvState::Missing, KvState::Value);
        expected.push((model.describe(&op, Some(&ret)), Some(model.describe_state(&state))));
        events.invoke(1, op, 0, None).unwrap();
        events.ok(1, ret, None, 0, None).unwrap();
    }
    let history = events.finish();
    let options = Options::default();
    let page = picture(&model, &history, &check(&model, &history, &options), "told", &options);
    let policy = between(&page, "<meta http-equiv", ">");
    let open = page.replace(&format!("<meta http-equiv{policy}>"), "").replace("</body>", "");
    let Some(dom) = in_browser(&open, &READER.replace("COUNT", &expected.len().to_string()), "") else {
        return;
    };
    let told = between(&dom, "<pre id=\"told\">", "</pre>");
    let told =
        told.replace("&lt;", "<").replace("&gt;", ">").replace("&nbsp;", "\u{a0}").replace("&amp;", "&");
    assert_eq!(
        serde_json::from_str::<Vec<(String, Option<String>)>>(&told).unwrap(),
        expected.into_iter().step_by(11).collect::<Vec<_>>()
    );
}

/// The lines of a `kv` history in which each operation takes 1 ms. The first starts `from_ms` after a date in 2027.
fn log(from_ms: u64, operations: &[(u64, String, &str)]) -> String {
    let mut text = "{\"format\":\"eraft-history\",\"version\":1,\"model\":\"kv\"}\n".to_owned();
    for (number, (process, request, result)) in (0..).zip(operations) {
        let time = (1_799_433_096_854 + from_ms + 2 * number) * 1_000_000_u64;
        text += &format!(
            "{{\"process\":{process},\"type\":\"invoke\",\"key\":\"k\",{request},\"time\":{time}}}\n"
        );
        text += &format!("{{\"process\":{process},\"type\":\"ok\"{result},\"time\":{}}}\n", time + 1_000_000);
    }
    text
}

fn get(process: u64, result: &str) -> (u64, String, &str) {
    (process, r#""f":"get""#.to_owned(), result)
}

fn put(process: u64, f: &str, value: &str) -> (u64, String, &'static str) {
    (process, format!(r#""f":"{f}","value":"{value}""#), "")
}

const MISSING: &str = r#","value":null"#;

fn reason(page: &str) -> String {
    between(page, "class=\"reason\">", "</p>").replace("&quot;", "'").replace("&gt;", ">")
}

#[test]
fn page_counts_times_from_the_start_of_the_history() {
    let page = page(&log(0, &[put(1, "put", "1799433096856.000 ms"), get(2, MISSING)]), "a.jsonl");
    let reason = reason(&page);
    assert!(
        reason.contains("lines 2-3, 0.000-1.000 ms") && reason.contains("lines 4-5, 2.000-3.000 ms"),
        "{reason}"
    );
    assert!(reason.contains("'1799433096856.000 ms'"), "a value is no time: {reason}");
    assert_eq!(columns(&page)["times"], serde_json::json!([0, 1_000_000, 1_000_000, 1_000_000]));
}

#[test]
fn reason_counts_times_from_the_start_of_the_history() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("a.jsonl");
    std::fs::write(&file, log(0, &[put(1, "put", "new"), get(2, MISSING)])).unwrap();
    for options in [&[][..], &["--follow"], &["--order-by-time"]] {
        let output = crate::cli::command().args(options).arg(&file).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(
            text.contains("lines 4-5, 2.000-3.000 ms") && !text.contains("1799433"),
            "{options:?} {text}"
        );
    }
}

#[test]
fn page_names_the_file_of_each_process_if_there_are_several() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("a.jsonl"), log(0, &[put(1, "put", "new")])).unwrap();
    std::fs::write(directory.path().join("b.jsonl"), log(9, &[get(1, MISSING)])).unwrap();
    let files = |logs: &[&str]| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_eraft-check"));
        command.current_dir(&directory).args(["--order-by-time", "--html", "page.html"]).args(logs);
        command.output().unwrap();
        columns(&std::fs::read_to_string(directory.path().join("page.html")).unwrap())["files"].clone()
    };
    assert_eq!(files(&["a.jsonl", "b.jsonl"]), serde_json::json!(["a.jsonl", "b.jsonl"]));
    assert_eq!(files(&["a.jsonl"]), serde_json::json!([]));
}

#[test]
#[ignore = "nightly, optimized"]
fn page_opens_with_labels_on_the_impossible_result_and_the_latest_conflict() {
    let mut operations: Vec<_> = (0..20).map(|number| put(1, "put", &format!("session-{number}"))).collect();
    operations.push(get(2, MISSING));
    let options = Options::default();
    let history = read_history(log(0, &operations).as_bytes(), Format::Auto, None).unwrap();
    let mut report = history.check(&options);
    // Evidence that was not minimized has every write, in the order of the history.
    let write = report.core[1].clone();
    report.core.truncate(1);
    report
        .core
        .extend((0..20).map(|number| eraft_checker::Evidence { invoked_event: 2 * number, ..write.clone() }));
    let Some(dom) = in_browser(&history.picture(&report, "a.jsonl", &options), "", "") else { return };
    assert!(between(&dom, "data-labelled=\"", "\"").starts_with("20 19 18"), "{dom:.400}");
    let list = between(&dom, "<ol id=\"list\">", "</ol>");
    assert!(list.split("<li>").nth(2).is_some_and(|second| second.contains("session-19")), "{list}");
}

/// Returns the DOM after the script has run, or `None` if there is no browser.
fn in_browser(page: &str, more: &str, hash: &str) -> Option<String> {
    let browser = browser()?;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("page.html");
    std::fs::write(&file, format!("{page}{more}")).unwrap();
    Some(document(&browser, &file, hash))
}

#[test]
fn browser_search_prefers_chrome_in_any_directory() {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let path = std::env::join_paths(folders.iter().map(|folder| folder.path())).unwrap();
    for (folder, name) in folders.iter().zip(["chromium", "google-chrome"]) {
        let browser = folder.path().join(name);
        std::fs::write(&browser, "").unwrap();
        assert_eq!(crate::browser::find_in(&path), Some(browser));
    }
}
