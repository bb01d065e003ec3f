//! Renders benchmark results as Markdown tables and SVG plots.

use super::stats::{Comparison, RunStats};
use anyhow::{Context as _, Result};
use std::path::Path;
use std::process::Command;

/// Describes the machine's CPUs.
pub fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let cpu = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let cpu = cpu.lines().find_map(|line| line.strip_prefix("model name"));
    let cpu = cpu.map_or("unknown", |name| name.trim_start_matches([':', ' ', '\t']));
    format!("{cores} cores ({cpu}), shared by load and servers")
}

/// Returns the first line that `program` prints when run with `args`.
///
/// # Errors
///
/// Returns an error if the program cannot be run.
pub fn version(program: &Path, args: &[&str]) -> Result<String> {
    let output = Command::new(program).args(args).output();
    let output = output.with_context(|| format!("run {}", program.display()))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

/// Renders a table with Hanse / baseline in each cell. The memory columns are omitted if no row has a memory target.
pub fn markdown(lines: &[Comparison]) -> String {
    let memory = lines.iter().any(|line| line.aim.memory.is_some());
    let mut columns = vec![
        "members",
        "workload",
        "per second",
        "ratio",
        "p50 ms",
        "p99 ms",
        "µs of CPU per response",
    ];
    if memory {
        columns.extend(["MiB", "ratio"]);
    }
    columns.extend(["errors", "target"]);

    let mut text = format!("| {} |\n|{}\n", columns.join(" | "), "---|".repeat(columns.len()));
    for line in lines {
        let (ours, theirs, ratio) = line.throughput();
        let pair = |metric: fn(&RunStats) -> f64| {
            let (ours, theirs, _) = line.compare(metric);
            format!("{ours:.1} / {theirs:.1}")
        };
        let rates = if theirs < 100.0 {
            format!("{ours:.1} / {theirs:.1}")
        } else {
            format!("{ours:.0} / {theirs:.0}")
        };

        let mut cells = vec![line.nodes.to_string(), line.title.clone(), rates, format!("{ratio:.2}")];
        cells.extend([pair(|f| f.p50), pair(|f| f.p99), pair(|f| f.server_micros)]);
        if memory {
            let (ours, theirs, ratio) = line.memory();
            cells.extend([format!("{ours:.0} / {theirs:.0}"), format!("{ratio:.2}")]);
        }
        let (ours, theirs) = line.errors();
        cells.extend([format!("{ours} / {theirs}"), line.verdict()]);
        text.push_str(&format!("| {} |\n", cells.join(" | ")));
    }
    text
}

/// One bar of a plot.
#[derive(Clone, Debug)]
pub struct Bar {
    /// Name of the workload.
    pub label: String,
    /// Hanse's value as a multiple of the baseline's.
    pub ratio: f64,
    /// Target ratio.
    pub aim: Option<f64>,
}

/// Returns bars for Hanse's throughput relative to the baseline.
pub fn rates(lines: &[Comparison]) -> Vec<Bar> {
    let bar = |line: &Comparison| {
        let (_ours, _theirs, ratio) = line.throughput();
        Bar {
            label: match line.nodes {
                1 => format!("1 member: {}", line.title),
                nodes => format!("{nodes} members: {}", line.title),
            },
            ratio,
            aim: line.aim.throughput,
        }
    };
    lines.iter().map(bar).collect()
}

/// Returns the start of a plot that is 800 wide, with its background.
pub(super) fn svg_start(height: usize, title: &str) -> String {
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 800 {height}\" font-family=\"sans-serif\" \
         font-size=\"12\" role=\"img\">\n<title>{title}</title>\n<rect width=\"800\" height=\"{height}\" \
         fill=\"#fff\"/>\n"
    )
}

/// Renders a bar chart of throughput ratios. A dashed line marks the baseline, and a tick marks each target. `ours` and
/// `baseline` are the systems' names.
pub fn svg(bars: &[Bar], ours: &str, baseline: &str) -> String {
    const LEFT: usize = 290;
    const WIDTH: f64 = 430.0;
    const ROW: usize = 26;
    const TOP: usize = 46;

    let widest = bars.iter().map(|bar| bar.ratio).filter(|r| r.is_finite());
    let max_ratio = widest.fold(2.0, f64::max) * 1.05;
    let left = LEFT as f64;
    let x = |ratio: f64| left + ratio / max_ratio * WIDTH;
    let height = TOP + bars.len() * ROW + 20;

    let mut svg = svg_start(height, &format!("Throughput of {ours} as a multiple of {baseline}'s"));
    svg.push_str(&format!(
        "<text x=\"10\" y=\"20\" font-size=\"14\" font-weight=\"bold\">Throughput as a multiple of {baseline}'s \
         (tick: target)</text>\n"
    ));

    // Workloads that were not measured get no bar.
    for (n, bar) in bars.iter().enumerate().filter(|(_, bar)| bar.ratio.is_finite()) {
        let y = TOP + n * ROW;
        let ratio = bar.ratio;
        let colour = if ratio >= 1.0 { "#2f7d4f" } else { "#b4552d" };
        svg.push_str(&format!(
            "<text x=\"{}\" y=\"{}\" text-anchor=\"end\">{}</text>\n\
             <rect x=\"{LEFT}\" y=\"{y}\" width=\"{:.1}\" height=\"{}\" fill=\"{colour}\"/>\n\
             <text x=\"{:.1}\" y=\"{}\">{ratio:.2}</text>\n",
            LEFT - 8,
            y + 14,
            bar.label,
            x(ratio) - left,
            ROW - 8,
            x(ratio) + 5.0,
            y + 14,
        ));
        if let Some(aim) = bar.aim {
            svg.push_str(&format!(
                "<line x1=\"{0:.1}\" x2=\"{0:.1}\" y1=\"{1}\" y2=\"{2}\" stroke=\"#222\" stroke-width=\"2\"/>\n",
                x(aim),
                y - 2,
                y + ROW - 6
            ));
        }
    }

    svg.push_str(&format!(
        "<line x1=\"{0:.1}\" x2=\"{0:.1}\" y1=\"{1}\" y2=\"{2}\" stroke=\"#555\" stroke-dasharray=\"4 3\"/>\n\
         <text x=\"{0:.1}\" y=\"{1}\" text-anchor=\"middle\" fill=\"#555\">{baseline}</text>\n</svg>\n",
        x(1.0),
        TOP - 8,
        height - 12
    ));
    svg
}

/// Writes `files` (name and contents) to `dir` and prints their paths.
///
/// # Errors
///
/// Returns an error if the directory or a file cannot be written.
pub fn write(dir: &Path, files: &[(&str, String)]) -> Result<()> {
    std::fs::create_dir_all(dir).with_context(|| format!("make {}", dir.display()))?;
    for (name, text) in files {
        let path = dir.join(name);
        std::fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
        println!("{}", path.display());
    }
    Ok(())
}
