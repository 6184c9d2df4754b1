//! The offline page of a sweep, with its plots and tables.

use eraft_checker::internal::html::{self, escape};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::plots::{Plot, Plots};
use super::row::{METRICS, Row};
use super::statistics::{HEADER, Sample};
use super::{Variant, published};

const PAGE: &str = include_str!("assets/page.html");
const STYLE: &str = include_str!("assets/style.css");

/// A link that saves `svg`, and works without a script.
fn download(name: &str, svg: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-');
    format!(
        r#"<a download="{name}.svg" href="data:image/svg+xml,{}">Export SVG</a>"#,
        utf8_percent_encode(svg, ESCAPED)
    )
}

/// Returns `None` if none of the `plots` has anything to draw.
fn figures(plots: &[Plot]) -> Option<String> {
    let figure =
        |plot: &Plot| plot.svg.as_ref().map(|svg| format!("{svg}<p>{}</p>", download(&plot.name, svg)));
    plots.iter().filter_map(figure).reduce(|all, next| all + &next)
}

fn table(header: &[&str], lines: &[Vec<String>]) -> String {
    let cell = |tag: &str, text: &str| format!("<{tag}>{}</{tag}>", escape(text));
    let header: String = header.iter().map(|text| cell("th", text)).collect();
    let line = |texts: &Vec<String>| {
        format!("<tr>{}</tr>", String::from_iter(texts.iter().map(|it| cell("td", it))))
    };
    format!("<table><tr>{header}</tr>{}</table>", lines.iter().map(line).collect::<String>())
}

fn section(is_open: bool, title: &str, content: &str) -> String {
    format!("<details{}><summary>{title}</summary>{content}</details>\n", if is_open { " open" } else { "" })
}

/// The page. The `chosen` metrics come first and are open. `summary` says how the runs have ended.
pub(crate) fn page(
    variants: &[Variant],
    rows: &[Row],
    plots: &Plots,
    chosen: &[usize],
    summary: &[(&str, String)],
) -> String {
    let of_metric = |index: usize| {
        let line = |(number, variant): (usize, &Variant)| {
            [vec![variant.name.clone()], Sample::of(rows, number, index).cells().to_vec()].concat()
        };
        let lines: Vec<_> = variants.iter().enumerate().map(line).collect();
        let content =
            figures(&plots.of_metrics[index])? + &table(&[&["variant"], &HEADER[..]].concat(), &lines);
        let title = format!("<code>{}</code> {}", METRICS[index].name, escape(METRICS[index].about));
        Some(section(chosen.contains(&index), &title, &content))
    };
    let mut sections = Vec::new();
    let published = published::comparison(variants, rows);
    if !published.is_empty() {
        sections.push(section(true, "<b>Published values</b>", &table(&published::HEADER, &published)));
    }
    // Without a fault, the curves are mostly flat.
    let has_faults = rows.iter().any(|row| row.course.marks.iter().any(|mark| !mark.is_random));
    sections
        .extend(figures(&plots.over_time).map(|content| section(has_faults, "<b>Over time</b>", &content)));
    let others = (0..METRICS.len()).filter(|metric| !chosen.contains(metric));
    sections.extend(chosen.iter().copied().chain(others).filter_map(of_metric));

    let scenario = &variants[0].source.scenario;
    html::fill(PAGE, |name| match name {
        "policy" => html::policy(STYLE, ""),
        "style" => STYLE.to_owned(),
        "name" => escape(&scenario.name),
        "about" => escape(&scenario.about),
        "summary" => {
            summary.iter().map(|(label, text)| format!("<p><b>{label}</b> {}</p>", escape(text))).collect()
        }
        _ => sections.concat(),
    })
}
