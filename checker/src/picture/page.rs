//! The HTML page that embeds the history.

use serde_json::{Value, json};

use crate::picture::data::Columns;
use crate::picture::html::{self, compressed, escape};
use crate::report::{Report, Verdict};

const PAGE: &str = include_str!("assets/page.html");
const STYLE: &str = include_str!("assets/style.css");

/// The script, in the order in which its parts need each other.
const SCRIPT: [&str; 7] = [
    html::SCRIPT,
    include_str!("assets/data.js"),
    include_str!("assets/scene.js"),
    include_str!("assets/draw.js"),
    include_str!("assets/panel.js"),
    include_str!("assets/findings.js"),
    include_str!("assets/main.js"),
];

/// The page, with everything in it.
pub(crate) fn page(title: &str, report: &Report, columns: &Columns) -> String {
    let heading = match report.verdict {
        Verdict::Linearizable => "Linearizable",
        Verdict::Violation => "Not linearizable",
        Verdict::Undecided => "Undecided",
    };
    page_with(title, heading, report, columns, None)
}

/// Like [`page`], with any heading. `isolation` has the findings for a history of transactions.
pub(crate) fn page_with(
    title: &str,
    heading: &str,
    report: &Report,
    columns: &Columns,
    isolation: Option<Value>,
) -> String {
    let (style, script) = ([html::STYLE, STYLE].concat(), html::script(&SCRIPT));
    html::fill(PAGE, |name| match name {
        "policy" => html::policy(&style, &script),
        "title" => escape(title),
        "verdict" => report.verdict.to_string(),
        "heading" => escape(heading),
        "reason" => escape(&reason(report, columns)),
        "version" => env!("CARGO_PKG_VERSION").to_owned(),
        "style" => style.clone(),
        "history" => history(report, columns, isolation.as_ref()),
        "script" => script.clone(),
        other => unreachable!("the page has no part {other}"),
    })
}

fn reason(report: &Report, columns: &Columns) -> String {
    match &columns.reason {
        Some(reason) => reason.clone(),
        None if report.operations == 0 => "The history contains no operations that could have taken effect.".to_owned(),
        None if report.operations == report.unknown => "No operation succeeded, so nothing was checked.".to_owned(),
        None => {
            "Every completed operation has a linearization point between its invocation and its return that is \
             consistent with its result."
                .to_owned()
        }
    }
}

/// Everything that the script needs, as JSON without a `<`.
fn history(report: &Report, columns: &Columns, isolation: Option<&Value>) -> String {
    let core = report.core.iter().zip(&columns.core);
    let core: Vec<_> = core.map(|(evidence, operation)| json!({ "operation": operation, "role": evidence.role, "text": evidence.to_string() })).collect();
    let history = json!({
        "verdict": report.verdict,
        "operations": report.operations,
        "unknown": report.unknown,
        "failed": report.failed,
        "partition": columns.partition,
        "states": report.states,
        "core": core,
        "isolation": isolation,
        "columns": compressed(columns),
    });
    html::json(&history)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_script_cannot_end_its_element() {
        SCRIPT.iter().chain([&html::STYLE, &STYLE]).for_each(|asset| assert_eq!(html::danger(asset), None));
    }
}
