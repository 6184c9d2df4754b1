//! The offline page of a sweep, with the cumulative distribution of each metric as SVG.

use std::fmt::Write as _;

use eraft_checker::html::{self, escape};

use super::Variant;
use super::row::{METRICS, Metric, Row};
use super::statistics::{HEADER, Sample, rounded};

const PAGE: &str = include_str!("assets/page.html");
const STYLE: &str = include_str!("assets/style.css");

/// The palette of Okabe and Ito, which stays distinct with color blindness. The dashes alternate too, so that a curve does not
/// hide an equal one.
const COLORS: [&str; 7] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#000000"];
const DASHES: [&str; 3] = ["none", "9 4", "3 3"];

/// The plot's area in pixels.
const LEFT: f64 = 64.0;
const TOP: f64 = 16.0;
const WIDTH: f64 = 640.0;
const HEIGHT: f64 = 300.0;
const LEGEND_ROW: f64 = 18.0;
/// More than the mean width of the legend's characters.
const CHARACTER_WIDTH: f64 = 7.5;
/// A curve has at most this many steps, so that the page does not grow with the number of runs.
const STEPS_MAX: usize = 500;
/// Values that span more than this factor get a logarithmic axis.
const LOGARITHMIC_FROM: f64 = 40.0;

/// The horizontal axis.
struct Axis {
    ticks: Vec<f64>,
    is_logarithmic: bool,
}

impl Axis {
    fn covering(low: f64, high: f64, are_whole: bool) -> Self {
        if low > 0.0 && high / low > LOGARITHMIC_FROM {
            let exponents = low.log10().floor() as i32..=high.log10().ceil() as i32;
            return Self {
                ticks: exponents.map(|exponent| 10f64.powi(exponent)).collect(),
                is_logarithmic: true,
            };
        }
        let high = if high > 0.0 { high } else { 1.0 };
        let unit = 10f64.powf((high / 8.0).log10().floor());
        let step = [1.0, 2.0, 5.0]
            .map(|factor| factor * unit)
            .into_iter()
            .find(|step| high / step <= 8.0)
            .unwrap_or(10.0 * unit);
        let step = if are_whole { step.max(1.0) } else { step };
        Self {
            ticks: (0..=(high / step).floor() as u32 + 1).map(|tick| f64::from(tick) * step).collect(),
            is_logarithmic: false,
        }
    }

    /// A logarithmic axis has zero at its left end.
    fn x(&self, value: f64) -> f64 {
        let scaled = |value: f64| if self.is_logarithmic { value.log10() } else { value };
        let first = scaled(self.ticks[0]);
        let last = scaled(self.ticks[self.ticks.len() - 1]);
        LEFT + WIDTH * (scaled(value).max(first) - first) / (last - first)
    }
}

/// The legend's text for a variant. An SVG file is used without the page, and must not show a run that was cut off as an ordinary one.
fn label(variant: &Variant, number: usize, rows: &[Row]) -> String {
    let name = eraft::untrusted::escaped(&variant.name);
    let runs = || rows.iter().filter(|row| row.variant == number);
    match runs().filter(|row| row.warning.is_some()).count() {
        0 => name.to_string(),
        warned => format!("{name} (warnings in {warned} of {} runs)", runs().count()),
    }
}

/// A standalone SVG file with one curve for each variant. Returns `None` if no run has a value.
pub(crate) fn plot(
    metric: &Metric,
    variants: &[Variant],
    samples: &[Sample],
    rows: &[Row],
) -> Option<String> {
    let values = || samples.iter().flat_map(|sample| sample.0.iter().copied());
    let lowest_positive = values().filter(|value| *value > 0.0).reduce(f64::min).unwrap_or_default();
    let are_whole = values().all(|value| value.fract() == 0.0);
    let axis = Axis::covering(lowest_positive, values().reduce(f64::max)?, are_whole);
    let right = LEFT + WIDTH;
    let bottom = TOP + HEIGHT;
    let labels: Vec<String> =
        variants.iter().enumerate().map(|(number, it)| label(it, number, rows)).collect();
    let longest_label = labels.iter().map(|label| label.chars().count()).max().unwrap_or_default();
    let width = (right + 32.0).max(LEFT + 40.0 + CHARACTER_WIDTH * longest_label as f64);
    let height = bottom + 56.0 + LEGEND_ROW * variants.len() as f64;
    let about = escape(metric.about);
    let mut svg = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}" role="img" font-family="sans-serif" font-size="13" text-anchor="middle"><title>{about}</title><rect width="100%" height="100%" fill="#fff"/>"##
    );
    for tick in &axis.ticks {
        let x = axis.x(*tick);
        let label = rounded((tick * 1e6).round() / 1e6);
        let _ = write!(
            svg,
            r##"<path d="M{x:.1} {TOP}V{bottom}" stroke="#ddd"/><text x="{x:.1}" y="{}">{label}</text>"##,
            bottom + 18.0
        );
    }
    for percent in (0..=100).step_by(25) {
        let y = bottom - HEIGHT * f64::from(percent) / 100.0;
        let _ = write!(
            svg,
            r##"<path d="M{LEFT} {y}H{right}" stroke="#ddd"/><text x="{}" y="{}" text-anchor="end">{percent}%</text>"##,
            LEFT - 6.0,
            y + 4.0
        );
    }
    let scale = if axis.is_logarithmic { ", logarithmic scale" } else { "" };
    let _ = write!(svg, r#"<text x="{}" y="{}">{about}{scale}</text>"#, LEFT + WIDTH / 2.0, bottom + 38.0);
    let _ = write!(
        svg,
        r#"<text transform="translate(16 {}) rotate(-90)">runs with at most this value</text>"#,
        TOP + HEIGHT / 2.0
    );
    for (number, (label, Sample(values))) in labels.iter().zip(samples).enumerate() {
        let color = COLORS[number % COLORS.len()];
        let dashes = DASHES[number % DASHES.len()];
        let y = bottom + 58.0 + LEGEND_ROW * number as f64;
        let mut path = format!("M{LEFT} {y}h28");
        if let Some(first) = values.first() {
            let _ = write!(path, "M{:.1} {bottom}", axis.x(*first));
        }
        let steps = values.len().min(STEPS_MAX);
        for count in (1..=steps).map(|step| step * values.len() / steps) {
            let _ = write!(
                path,
                "H{:.1}V{:.1}",
                axis.x(values[count - 1]),
                bottom - HEIGHT * count as f64 / values.len() as f64
            );
        }
        let name = escape(label);
        let _ = write!(
            svg,
            r#"<path d="{path}" fill="none" stroke="{color}" stroke-width="2" stroke-dasharray="{dashes}"/><text x="{}" y="{}" text-anchor="start">{name}</text>"#,
            LEFT + 36.0,
            y + 4.0
        );
    }
    Some(svg + "</svg>\n")
}

/// A link that saves `svg`, and works without a script.
fn download(name: &str, svg: &str) -> String {
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b".-".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    format!(
        r#"<a download="{name}.svg" href="data:image/svg+xml,{}">Export SVG</a>"#,
        svg.bytes().map(encode).collect::<String>()
    )
}

fn table(variants: &[Variant], samples: &[Sample]) -> String {
    let cells = |tag: &str, texts: Vec<&str>| {
        format!(
            "<tr>{}</tr>",
            texts.into_iter().map(|text| format!("<{tag}>{}</{tag}>", escape(text))).collect::<String>()
        )
    };
    let rows = variants.iter().zip(samples).map(|(variant, sample)| {
        cells(
            "td",
            [variant.name.as_str()].into_iter().chain(sample.cells().iter().map(String::as_str)).collect(),
        )
    });
    format!(
        "<table>{}{}</table>",
        cells("th", [&["variant"], &HEADER[..]].concat()),
        rows.collect::<String>()
    )
}

/// The page. The `chosen` metrics come first and are open. `summary` says how the runs have ended.
pub(crate) fn page(
    variants: &[Variant],
    rows: &[Row],
    chosen: &[usize],
    summary: &[(&str, String)],
) -> String {
    let others = (0..METRICS.len()).filter(|metric| !chosen.contains(metric));
    let section = |index: usize| {
        let samples: Vec<Sample> =
            (0..variants.len()).map(|variant| Sample::of(rows, variant, index)).collect();
        let metric = &METRICS[index];
        let svg = plot(metric, variants, &samples, rows)?;
        let open = if chosen.contains(&index) { " open" } else { "" };
        Some(format!(
            "<details{open}><summary><code>{}</code> {}</summary>{svg}<p>{}</p>{}</details>\n",
            metric.name,
            escape(metric.about),
            download(metric.name, &svg),
            table(variants, &samples)
        ))
    };
    let scenario = &variants[0].source.scenario;
    html::fill(PAGE, |name| match name {
        "policy" => html::policy(STYLE, ""),
        "style" => STYLE.to_owned(),
        "name" => escape(&scenario.name),
        "about" => escape(&scenario.about),
        "summary" => {
            summary.iter().map(|(label, text)| format!("<p><b>{label}</b> {}</p>", escape(text))).collect()
        }
        _ => chosen.iter().copied().chain(others.clone()).filter_map(section).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_contains_its_values() {
        for (low, high) in [(0.0, 0.0), (0.0, 0.003), (5.0, 5.0), (0.0, 8.0), (12.0, 15_000.0), (1e9, 3e9)] {
            let axis = Axis::covering(low, high, false);
            let is_inside = |value| (LEFT..=LEFT + WIDTH).contains(&axis.x(value));
            assert!([0.0, low, high].into_iter().all(is_inside) && axis.ticks.len() <= 10, "{low} {high}");
        }
    }

    #[test]
    fn axis_of_counts_has_whole_ticks() {
        assert_eq!(Axis::covering(1.0, 2.0, true).ticks, [0.0, 1.0, 2.0, 3.0]);
    }
}
