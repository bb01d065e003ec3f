//! Results that depend on one variable, such as the size of a fleet, as tables and line charts.

use super::table;
use anyhow::Result;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The palette of Okabe and Ito, which colour-blind readers can tell apart.
const COLOURS: [&str; 7] = ["#0072b2", "#56b4e9", "#009e73", "#d55e00", "#e69f00", "#cc79a7", "#000"];
/// Height of a chart with its title and labels.
const CHART_HEIGHT: usize = 230;
/// Width of the area between the axes of a chart.
const AREA_WIDTH: f64 = 520.0;
/// Height of that area.
const AREA_HEIGHT: f64 = 150.0;

/// The points of each series, by its name.
type Chart = BTreeMap<String, BTreeMap<usize, f64>>;

/// Charts with the same horizontal axis.
pub(crate) struct Curves {
    /// Unit of that axis, such as `tenants`.
    unit: &'static str,
    /// The charts by title.
    charts: BTreeMap<String, Chart>,
}

impl Curves {
    pub(crate) fn new(unit: &'static str) -> Self {
        let charts = BTreeMap::new();
        Self { unit, charts }
    }

    /// Adds a point to `series` in the chart with `title`, and prints it.
    pub(crate) fn add(&mut self, title: &str, series: &str, x: usize, y: f64) {
        println!("{x} {}: {title}: {series}: {y:.2}", self.unit);
        let chart = self.charts.entry(title.to_owned()).or_default();
        chart.entry(series.to_owned()).or_default().insert(x, y);
    }

    /// Returns the highest value at `x` in the chart with `title`, among the series whose names contain `series`.
    pub(crate) fn highest(&self, title: &str, series: &str, x: usize) -> Option<f64> {
        let matching = self.charts.get(title)?.iter().filter(|(name, _)| name.contains(series));
        let values = matching.filter_map(|(_, points)| points.get(&x).copied());
        values.max_by(f64::total_cmp)
    }

    /// Writes `NAME.md`, which begins with `preface`, and `NAME.svg` to `dir`.
    pub(crate) fn write(&self, dir: &Path, name: &str, preface: &str) -> Result<()> {
        let page = format!("{name}.md");
        let plot = format!("{name}.svg");
        let text = format!("{preface}\n![The tables below as charts]({plot})\n{}", self.markdown());
        table::write(dir, &[(&page, text), (&plot, self.svg())])
    }

    fn markdown(&self) -> String {
        let mut text = String::new();
        for (title, chart) in &self.charts {
            let names = Vec::from_iter(chart.keys().map(String::as_str)).join(" | ");
            let rule = "---|".repeat(chart.len() + 1);
            text += &format!("\n## {title}\n\n| {} | {names} |\n|{rule}\n", self.unit);
            for x in positions(chart) {
                let values = chart.values().map(|points| points.get(&x));
                let cells = values.map(|y| y.map_or_else(|| "-".to_owned(), |y| format!("{y:.2}")));
                text += &format!("| {x} | {} |\n", Vec::from_iter(cells).join(" | "));
            }
        }
        text
    }

    /// Draws the charts that have more than one position, one below the other.
    fn svg(&self) -> String {
        let charts = Vec::from_iter(self.charts.iter().filter(|(_, chart)| positions(chart).len() > 1));
        let mut svg = table::svg_start(charts.len() * CHART_HEIGHT, &format!("Results by {}", self.unit));
        for (index, (title, chart)) in charts.into_iter().enumerate() {
            svg += &format!(
                "<g transform='translate(60 {})'>\n<text y='-16' font-size='14' font-weight='bold'>{title}</text>\n\
                 <text x='{}' y='{}' text-anchor='middle'>{}</text>\n{}</g>\n",
                index * CHART_HEIGHT + 36,
                AREA_WIDTH / 2.0,
                AREA_HEIGHT + 34.0,
                self.unit,
                draw(chart),
            );
        }
        svg + "</svg>\n"
    }
}

fn positions(chart: &Chart) -> BTreeSet<usize> {
    chart.values().flat_map(BTreeMap::keys).copied().collect()
}

/// Draws the axes, which start at zero, the lines and the legend.
fn draw(chart: &Chart) -> String {
    let max_x = positions(chart).into_iter().fold(1, usize::max);
    let highest = chart.values().flat_map(BTreeMap::values).copied().fold(1.0, f64::max);
    let magnitude = 10_f64.powf(highest.log10().floor());
    let max_y = (highest / magnitude).ceil() * magnitude;

    let width = AREA_WIDTH;
    let height = AREA_HEIGHT;
    let left = |x: usize| x as f64 / max_x as f64 * width;
    let top = |y: f64| height - y / max_y * height;

    let mut svg = String::new();
    for y in [0.0, max_y / 2.0, max_y] {
        let top = top(y);
        svg += &format!("<path d='M0 {top}h{width}' stroke='#ccc'/>");
        svg += &format!("<text x='-8' y='{top}' dy='4' text-anchor='end'>{y}</text>\n");
    }

    for x in positions(chart) {
        let left = left(x);
        svg += &format!("<text x='{left:.0}' y='{height}' dy='16' text-anchor='middle'>{x}</text>\n");
    }

    for (index, (name, points)) in chart.iter().enumerate() {
        let colour = COLOURS[index % COLOURS.len()];
        let row = 10 + index * 18;
        let points = Vec::from_iter(points.iter().map(|(x, y)| format!("{:.0},{:.0}", left(*x), top(*y))));
        for point in &points {
            svg += &format!("<circle transform='translate({point})' r='3' fill='{colour}'/>");
        }
        let points = points.join(" ");
        svg += &format!("<polyline points='{points}' fill='none' stroke='{colour}' stroke-width='2'/>\n");
        svg += &format!("<text x='{width}' dx='20' y='{row}' fill='{colour}'>{name}</text>\n");
    }
    svg
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_share_the_rows_and_the_scale_of_their_chart() {
        let mut curves = Curves::new("ms");
        for (series, x, y) in [("a", 100, 20.0), ("a", 0, 0.0), ("b", 50, 32.0)] {
            curves.add("Wake", series, x, y);
        }
        curves.add("Failover", "a", 100, 9.0);
        let text = curves.markdown();
        let svg = curves.svg();
        assert!(text.ends_with("| 0 | 0.00 | - |\n| 50 | - | 32.00 |\n| 100 | 20.00 | - |\n"));
        assert!(svg.contains("'0,150 520,75'") && svg.contains("'260,30'"), "{svg}");
        assert!(text.contains("Failover") && !svg.contains("Failover"));
    }
}
