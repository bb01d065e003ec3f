//! Shows the steps that are running: one line for each on a terminal, and a periodic report elsewhere.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between the reports of a step when there is no terminal.
const PLAIN_INTERVAL: Duration = Duration::from_secs(30);
const CURSOR_UP: &str = "\x1b[A";
/// Erases the cursor's line and all lines below it.
const ERASE_DOWN: &str = "\r\x1b[J";

static SCREEN: Mutex<Screen> = Mutex::new(Screen {
    rows: BTreeMap::new(),
    next_id: 0,
    drawn_rows: 0,
});

/// The progress line of a running step. It disappears when it is dropped.
pub(crate) struct Line {
    id: u64,
}

impl Line {
    pub(crate) fn new(name: &str) -> Self {
        static TICKER: Once = Once::new();
        TICKER.call_once(|| drop(thread::spawn(tick)));

        let row = Row {
            name: name.to_owned(),
            status: String::new(),
            started: Instant::now(),
            reported: Instant::now(),
        };

        let mut screen = screen();
        let id = screen.next_id;
        screen.next_id += 1;
        screen.rows.insert(id, row);
        Self { id }
    }

    pub(crate) fn set_status(&self, status: &str) {
        if let Some(row) = screen().rows.get_mut(&self.id) {
            status.clone_into(&mut row.status);
        }
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        let mut screen = screen();
        screen.erase();
        screen.rows.remove(&self.id);
    }
}

/// Prints a message above the progress lines. While several steps run, the next redraw could erase an `eprintln!`.
pub(crate) fn print(message: &str) {
    let mut screen = screen();
    screen.erase();
    eprintln!("{message}");
}

/// Returns true if progress lines are redrawn in place.
pub(crate) fn is_interactive() -> bool {
    std::io::stderr().is_terminal() && std::env::var_os("CI").is_none()
}

/// Formats a duration, such as `0.4 s`, `12 s`, `5 min 41 s`.
pub(crate) fn elapsed(time: Duration) -> String {
    match time.as_secs() {
        0..10 => format!("{:.1} s", time.as_secs_f64()),
        s @ 10..60 => format!("{s} s"),
        s => format!("{} min {:02} s", s / 60, s % 60),
    }
}

/// Returns how far a build is, if `line` is a progress line of Cargo or Ninja.
pub(crate) fn parse_count(line: &str) -> Option<String> {
    parse_cargo_count(line).or_else(|| parse_ninja_count(line))
}

fn parse_cargo_count(line: &str) -> Option<String> {
    let (_bar, rest) = line.strip_prefix("Building [")?.split_once("] ")?;
    let count = rest.split(':').next()?;
    let running = rest.strip_prefix(count)?;
    is_fraction(count).then(|| format!("{count} crates and build scripts{running}"))
}

fn parse_ninja_count(line: &str) -> Option<String> {
    let (count, action) = line.strip_prefix('[')?.split_once("] ")?;
    let is_build = action.starts_with("Building ") || action.starts_with("Linking ");
    (is_build && is_fraction(count)).then(|| format!("{count} files built"))
}

fn is_fraction(text: &str) -> bool {
    text.split_once('/')
        .is_some_and(|(done, total)| done.parse::<u32>().is_ok() && total.parse::<u32>().is_ok())
}

struct Row {
    name: String,
    status: String,
    started: Instant,
    reported: Instant,
}

impl Row {
    fn text(&self) -> String {
        format!("{}: {}: {}", self.name, elapsed(self.started.elapsed()), self.status)
    }
}

struct Screen {
    rows: BTreeMap<u64, Row>,
    next_id: u64,
    /// Number of rows on the terminal. The cursor is at the end of the last one.
    drawn_rows: usize,
}

impl Screen {
    fn erase(&mut self) {
        if self.drawn_rows > 0 {
            eprint!("{}{ERASE_DOWN}", CURSOR_UP.repeat(self.drawn_rows - 1));
            self.drawn_rows = 0;
        }
    }

    fn redraw(&mut self) {
        // A row that wraps would take two lines, of which only one is erased.
        let width = terminal_width() - 1;
        let shorten = |row: &Row| String::from_iter(row.text().chars().take(width));
        let lines = Vec::from_iter(self.rows.values().map(shorten));

        self.erase();
        eprint!("{}", lines.join("\n"));
        self.drawn_rows = lines.len();
    }

    fn report_due_rows(&mut self) {
        for row in self.rows.values_mut() {
            if row.reported.elapsed() >= PLAIN_INTERVAL {
                eprintln!("{}", row.text());
                row.reported += PLAIN_INTERVAL;
            }
        }
    }
}

fn screen() -> MutexGuard<'static, Screen> {
    SCREEN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Updates the output until the process ends.
fn tick() {
    loop {
        thread::sleep(REDRAW_INTERVAL);
        if is_interactive() {
            screen().redraw();
        } else {
            screen().report_due_rows();
        }
    }
}

fn terminal_width() -> usize {
    let columns = std::env::var("COLUMNS").ok().and_then(|text| text.parse().ok());
    columns.filter(|columns| *columns > 20).unwrap_or(80)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_by_magnitude() {
        assert_eq!(elapsed(Duration::from_millis(420)), "0.4 s");
        assert_eq!(elapsed(Duration::from_secs(12)), "12 s");
        assert_eq!(elapsed(Duration::from_secs(341)), "5 min 41 s");
    }

    #[test]
    fn counts_come_only_from_the_progress_lines_of_cargo_and_ninja() {
        for (line, expected) in [
            (
                "Building [=>  ] 12/640: syn, libc(build)",
                Some("12/640 crates and build scripts: syn, libc(build)"),
            ),
            ("Building [    ] 0/640", Some("0/640 crates and build scripts")),
            ("[3/9] Building CXX object unity_2_cxx.cxx.o", Some("3/9 files built")),
            ("[9/9] Linking CXX static library librocksdb.a", Some("9/9 files built")),
            ("[1/3] Starting Hanse", None),
            ("[a/b] Building x", None),
            ("Building [x] images/base", None),
            ("Compiling syn v2.0.0", None),
        ] {
            assert_eq!(parse_count(line).as_deref(), expected, "{line}");
        }
    }
}
