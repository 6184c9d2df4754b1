//! The axes, marks and legend that all plots share.
//!
//! The SVG is written here rather than with `plotters`, whose files would be worse to use. They have no title or role for screen
//! readers, and no classes by which a paper could restyle faults and intervals. Their size is fixed before anything is drawn, so long
//! names of variants are cut off, and a control character in a name makes the XML invalid.

use std::fmt::Write as _;

use eraft_checker::internal::html::escape;

use crate::sweep::statistics::rounded;

/// The palette of Okabe and Ito, which stays distinct with color blindness. The dashes alternate too, so that a curve does not
/// hide an equal one.
const COLORS: [&str; 7] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#000000"];
const DASHES: [&str; 3] = ["none", "9 4", "3 3"];
pub(super) const GREY: &str = "#555";

/// The usual area of a plot in pixels.
const LEFT: f64 = 72.0;
const TOP: f64 = 16.0;
const WIDTH: f64 = 640.0;
const HEIGHT: f64 = 300.0;
const LINE: f64 = 18.0;
/// The height of a row, if the vertical axis has names.
const ROW: f64 = 32.0;
/// More than the mean width of a character.
const CHARACTER_WIDTH: f64 = 7.5;
/// Values that span more than this factor get a logarithmic axis.
const LOGARITHMIC_FROM: f64 = 40.0;

/// Escapes `raw` for XML, which has no way to write control characters, U+FFFE or U+FFFF.
fn text(raw: &str) -> String {
    let printable = eraft_base::untrusted::escaped(raw);
    escape(&printable.replace('\u{fffe}', "\\u{fffe}").replace('\u{ffff}', "\\u{ffff}"))
}

fn width_of(raw: &str) -> f64 {
    CHARACTER_WIDTH * eraft_base::untrusted::escaped(raw).chars().count() as f64
}

pub(super) fn color(series: usize) -> &'static str {
    COLORS[series % COLORS.len()]
}

/// The labels of an axis have nine decimals, so it spans at least this much.
const RESOLUTION: f64 = 1e-8;

pub(super) struct Axis {
    title: String,
    ticks: Vec<(f64, String)>,
    ends: (f64, f64),
    is_logarithmic: bool,
    has_names: bool,
}

impl Axis {
    fn with_ticks(title: String, values: Vec<f64>, is_logarithmic: bool) -> Self {
        let ends = (values[0], values[values.len() - 1]);
        let label = |value: f64| ((value * 1e9).round() / 1e9).to_string();
        let ticks = values.into_iter().map(|value| (value, label(value))).collect();
        Self { title, ticks, ends, is_logarithmic, has_names: false }
    }

    /// A linear axis that includes `low` and `high`.
    pub fn linear(title: &str, low: f64, high: f64, are_whole: bool) -> Self {
        let span = if high > low { (high - low).max(RESOLUTION) } else { 1.0 };
        let unit = 10f64.powf((span / 8.0).log10().floor());
        let steps = [1.0, 2.0, 5.0].map(|factor| factor * unit);
        let step = steps.into_iter().find(|step| span / step <= 8.0).unwrap_or(10.0 * unit);
        let step = if are_whole { step.max(1.0) } else { step };
        let ticks = (low / step).floor() as i64..=((low + span) / step).ceil() as i64;
        Self::with_ticks(title.to_owned(), ticks.map(|tick| tick as f64 * step).collect(), false)
    }

    /// An axis from zero, or a logarithmic one if `values` are positive and far apart. Returns `None` if there are none.
    pub fn covering(title: &str, values: impl Iterator<Item = f64> + Clone) -> Option<Self> {
        let high = values.clone().reduce(f64::max)?;
        let low = values.clone().fold(high, f64::min);
        if low >= RESOLUTION && high / low > LOGARITHMIC_FROM {
            let exponents = low.log10().floor() as i32..=high.log10().ceil() as i32;
            let ticks = exponents.map(|exponent| 10f64.powi(exponent)).collect();
            return Some(Self::with_ticks(format!("{title}, logarithmic scale"), ticks, true));
        }
        Some(Self::linear(title, 0.0, high, values.clone().all(|value| value.fract() == 0.0)))
    }

    pub fn percent(title: &str) -> Self {
        let ticks = [0.0, 25.0, 50.0, 75.0, 100.0].map(|tick| (tick, format!("{}%", rounded(tick))));
        Self { ticks: ticks.to_vec(), ..Self::linear(title, 0.0, 100.0, true) }.between(0.0, 100.0)
    }

    /// A vertical axis with `names` at 0, 1, …, from the top.
    pub fn of_names(names: Vec<String>) -> Self {
        let ends = (names.len() as f64 - 0.5, -0.5);
        let ticks = (0..).map(f64::from).zip(names).collect();
        Self { title: String::new(), ticks, ends, is_logarithmic: false, has_names: true }
    }

    fn between(self, first: f64, last: f64) -> Self {
        Self { ends: (first, last), ..self }
    }

    /// The position of `value`, from 0 to 1. A logarithmic axis has zero at its start.
    fn share(&self, value: f64) -> f64 {
        let scaled = |value: f64| if self.is_logarithmic { value.log10() } else { value };
        let (first, last) = self.ends;
        ((scaled(value) - scaled(first)) / (scaled(last) - scaled(first))).clamp(0.0, 1.0)
    }
}

/// A point, in the units of the axes.
pub(super) type Point = (f64, f64);

/// A labelled range of the horizontal axis, such as a fault.
pub(super) struct Span {
    pub label: String,
    pub from: f64,
    pub to: f64,
}

pub(super) struct Chart {
    x: Axis,
    y: Axis,
    left: f64,
    top: f64,
    height: f64,
    width: f64,
    legend_lines: usize,
    body: String,
}

impl Chart {
    /// Draws the axes. Each of the `spans` gets a line above the plot.
    pub fn new(x: Axis, y: Axis, spans: &[Span]) -> Self {
        let widest_tick = y.ticks.iter().map(|(_, label)| width_of(label)).fold(0.0, f64::max);
        let left = LEFT.max(widest_tick + if y.has_names { 12.0 } else { 34.0 });
        let height = if y.has_names { ROW * y.ticks.len() as f64 } else { HEIGHT };
        let top = TOP + LINE * spans.len() as f64;
        let width = left + WIDTH + 32.0;
        let mut chart = Self { x, y, left, top, height, width, legend_lines: 0, body: String::new() };
        chart.draw_axes();
        spans.iter().enumerate().for_each(|(line, span)| chart.draw_span(line, span));
        chart
    }

    fn bottom(&self) -> f64 {
        self.top + self.height
    }

    fn pixel(&self, (x, y): Point) -> (f64, f64) {
        (self.left + WIDTH * self.x.share(x), self.bottom() - self.height * self.y.share(y))
    }

    fn draw_axes(&mut self) {
        let Self { left, top, height, .. } = *self;
        let bottom = self.bottom();
        for (value, label) in &self.x.ticks {
            let x = left + WIDTH * self.x.share(*value);
            let _ = write!(
                self.body,
                r##"<path d="M{x:.1} {top}V{bottom}" stroke="#ddd"/><text x="{x:.1}" y="{}">{label}</text>"##,
                bottom + LINE
            );
        }
        for (value, label) in &self.y.ticks {
            let y = bottom - height * self.y.share(*value);
            let _ = write!(
                self.body,
                r##"<path d="M{left} {y:.1}h{WIDTH}" stroke="#ddd"/><text x="{}" y="{:.1}" text-anchor="end">{}</text>"##,
                left - 6.0,
                y + 4.0,
                text(label)
            );
        }
        let _ = write!(
            self.body,
            r#"<text x="{}" y="{}">{}</text><text transform="translate(16 {}) rotate(-90)">{}</text>"#,
            left + WIDTH / 2.0,
            bottom + 38.0,
            text(&self.x.title),
            top + height / 2.0,
            text(&self.y.title)
        );
    }

    fn draw_span(&mut self, line: usize, span: &Span) {
        let [from, to] = [span.from, span.to].map(|value| self.left + WIDTH * self.x.share(value));
        let y = TOP + LINE * line as f64;
        let _ = write!(
            self.body,
            r##"<g class="fault"><rect x="{from:.1}" y="{y}" width="{:.1}" height="{}" fill="#000" opacity="0.08"/><path d="M{from:.1} {y}V{}" stroke="{GREY}"/><text x="{:.1}" y="{}" text-anchor="start">{}</text></g>"##,
            to - from,
            self.bottom() - y,
            self.bottom(),
            from + 4.0,
            y + 13.0,
            text(&span.label)
        );
        self.width = self.width.max(from + 8.0 + width_of(&span.label));
    }

    fn path(&self, points: impl IntoIterator<Item = Point>) -> String {
        let pixels = points.into_iter().map(|point| self.pixel(point));
        let steps: Vec<String> = pixels.map(|(x, y)| format!("{x:.1} {y:.1}")).collect();
        if steps.is_empty() { String::new() } else { format!("M{}", steps.join("L")) }
    }

    /// Adds a line to the legend, and returns the height of its symbol.
    fn legend(&mut self, label: &str) -> f64 {
        let y = self.bottom() + 58.0 + LINE * self.legend_lines as f64;
        self.legend_lines += 1;
        self.width = self.width.max(LEFT + 40.0 + width_of(label));
        let _ = write!(
            self.body,
            r#"<text x="{}" y="{}" text-anchor="start">{}</text>"#,
            LEFT + 36.0,
            y + 4.0,
            text(label)
        );
        y
    }

    /// A line of the legend without a symbol.
    pub fn note(&mut self, note: &str) {
        self.legend(note);
    }

    /// Draws the curve of a series, which may have gaps between its `parts`, with its line in the legend.
    pub fn curve(&mut self, series: usize, label: &str, parts: &[Vec<Point>]) {
        let y = self.legend(label);
        let path: String = parts.iter().map(|part| self.path(part.iter().copied())).collect();
        let _ = write!(
            self.body,
            r#"<path d="M{LEFT} {y}h28{path}" fill="none" stroke="{}" stroke-width="2" stroke-dasharray="{}"/>"#,
            color(series),
            DASHES[series % DASHES.len()]
        );
    }

    /// Draws a thin line, which the legend does not explain.
    pub fn line(&mut self, color: &str, points: impl IntoIterator<Item = Point>) {
        let path = self.path(points);
        let _ = write!(self.body, r#"<path d="{path}" fill="none" stroke="{color}"/>"#);
    }

    pub fn area(&mut self, color: &str, outline: impl IntoIterator<Item = Point>) {
        let path = self.path(outline);
        let _ = write!(self.body, r#"<path d="{path}Z" fill="{color}" opacity="0.15"/>"#);
    }

    /// Draws an estimate, and its interval with a cap at each end.
    pub fn estimate(&mut self, color: &str, point: Point, interval: Option<[Point; 2]>) {
        if let Some(ends) = interval {
            let cap = |(x, y): (f64, f64)| match self.y.has_names {
                true => format!("M{x:.1} {:.1}v10", y - 5.0),
                false => format!("M{:.1} {y:.1}h10", x - 5.0),
            };
            let caps = ends.map(|end| cap(self.pixel(end))).concat();
            let bar = self.path(ends);
            let _ = write!(
                self.body,
                r#"<path class="interval" d="{bar}{caps}" stroke="{color}" stroke-width="1.5"/>"#
            );
        }
        let (x, y) = self.pixel(point);
        let _ = write!(self.body, r#"<circle cx="{x:.1}" cy="{y:.1}" r="3.5" fill="{color}"/>"#);
    }

    fn diamond(&mut self, class: &str, color: &str, (x, y): (f64, f64)) {
        let _ = write!(
            self.body,
            r#"<path class="{class}" d="M{x:.1} {:.1}l7 7l-7 7l-7 -7Z" fill="none" stroke="{color}" stroke-width="2"/>"#,
            y - 7.0
        );
    }

    /// Draws published values, each in its color, and explains them as `what` if there are any.
    pub fn published(&mut self, what: &str, points: &[(&str, Point)]) {
        for (color, point) in points {
            self.diamond("published", color, self.pixel(*point));
        }
        if !points.is_empty() {
            let y = self.legend(&format!("published {what}"));
            self.diamond("legend", GREY, (LEFT + 14.0, y));
        }
    }

    pub fn svg(self, title: &str) -> String {
        let height = self.bottom() + 56.0 + LINE * self.legend_lines as f64;
        let Self { width, body, .. } = self;
        format!(
            r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width:.0} {height}" width="{width:.0}" height="{height}" role="img" font-family="sans-serif" font-size="13" text-anchor="middle"><title>{}</title><rect width="100%" height="100%" fill="#fff"/>{body}</svg>"##,
            text(title)
        ) + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_contains_its_values() {
        for (low, high) in
            [(0.0, 0.0), (0.0, 5e-324), (0.0, 0.003), (5.0, 5.0), (0.0, 8.0), (12.0, 15_000.0), (1e9, 3e9)]
        {
            let axis = Axis::covering("", [low, high].into_iter()).unwrap();
            assert!(axis.ends.0 <= low && high <= axis.ends.1 && axis.ticks.len() <= 10, "{low} {high}");
            assert_eq!(axis.share(0.0), 0.0);
        }
    }

    #[test]
    fn axis_keeps_zero_apart_from_small_values() {
        let axis = Axis::covering("", [0.0, 0.001, 0.1].into_iter()).unwrap();
        assert!(axis.share(0.0) < axis.share(0.001));
    }

    #[test]
    fn axis_of_counts_has_whole_ticks() {
        let axis = Axis::covering("", [1.0, 2.0].into_iter()).unwrap();
        assert_eq!(Vec::from_iter(axis.ticks.iter().map(|(_, label)| label)), ["0", "1", "2"]);
    }

    #[test]
    fn text_has_only_characters_that_xml_allows() {
        assert_eq!(text("<\u{ffff}\u{fffe}\u{1}é"), r"&lt;\u{ffff}\u{fffe}\u{1}é");
    }
}
