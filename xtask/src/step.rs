//! Runs commands as named steps, whose progress and duration the user sees.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};

pub(crate) use crate::progress::elapsed;
use crate::progress::{self, Line};

/// Environment variable that makes compilers and archivers record a fixed time, so that two builds are identical. See
/// <https://reproducible-builds.org/specs/source-date-epoch/>.
pub(crate) const FIXED_TIME: (&str, &str) = ("SOURCE_DATE_EPOCH", "1");

/// Number of output lines shown when a command fails.
const TAIL_LINES: usize = 200;
/// Prefixes of Cargo's progress lines, which are left out of a failure's output.
const PROGRESS_PREFIXES: &[&str] = &["Compiling ", "Checking ", "Downloading ", "Downloaded ", "Fetch ["];
/// Variables that make Cargo write its progress bar to a pipe, as plain text.
const CARGO_PROGRESS: [(&str, &str); 3] = [
    ("CARGO_TERM_PROGRESS_WHEN", "always"),
    ("CARGO_TERM_PROGRESS_WIDTH", "120"),
    ("CARGO_TERM_COLOR", "never"),
];
/// Variables that make rustc's allocator use transparent huge pages, which saves page faults. The name depends on how
/// jemalloc was built.
const HUGE_PAGES: [(&str, &str); 2] = [("MALLOC_CONF", "thp:always"), ("_RJEM_MALLOC_CONF", "thp:always")];

/// Position of the current stage in its task, such as `[2/6] `. It starts every progress line.
static POSITION: Mutex<String> = Mutex::new(String::new());

/// Announces stage `number` of `total`. The steps that follow belong to it.
pub(crate) fn begin_stage(number: usize, total: usize, title: &str) {
    *lock(&POSITION) = format!("[{number}/{total}] ");
    eprintln!("[{number}/{total}] {title}");
}

/// One step of a task. Dropping it without calling [`Step::finish`] reports it as failed.
pub(crate) struct Step {
    name: String,
    started: Instant,
    log: RefCell<Option<PathBuf>>,
    /// `None` once the step has finished.
    line: Option<Line>,
}

impl Step {
    /// Starts a step. `description` tells the user what happens, and may be empty.
    pub(crate) fn start(name: &str, description: &str) -> Self {
        let name = format!("{}{name}", lock(&POSITION));
        let step = Self {
            line: Some(Line::new(&name)),
            name,
            started: Instant::now(),
            log: RefCell::new(None),
        };

        if !description.is_empty() {
            step.report(description);
        }
        step
    }

    /// Writes the output of the step's commands to a new file at `path`.
    pub(crate) fn log_to(&self, path: &Path) -> Result<()> {
        File::create(path).with_context(|| format!("create {}", path.display()))?;
        self.log.replace(Some(path.to_owned()));
        Ok(())
    }

    /// Shows `text` as the step's status.
    pub(crate) fn report(&self, text: &str) {
        self.set_status(text);
        if !progress::is_interactive() {
            progress::print(&format!("{}: {text}", self.name));
        }
    }

    fn set_status(&self, text: &str) {
        if let Some(line) = &self.line {
            line.set_status(text);
        }
    }

    /// Runs a command, and shows how far it is or else its latest line. If it fails, the error contains its last lines.
    pub(crate) fn run(&self, command: &mut Command) -> Result<()> {
        let command_line = command_line(command);
        let (reader, writer) = std::io::pipe().context("create a pipe")?;
        let mut child = command
            .envs(CARGO_PROGRESS)
            .envs(HUGE_PAGES)
            .stdin(Stdio::null())
            .stdout(writer.try_clone().context("create a pipe")?)
            .stderr(writer)
            .spawn()
            .with_context(|| format!("start `{command_line}`"))?;
        // `command` still owns the write ends of the pipe. Close them, or the read below never ends.
        command.stdout(Stdio::null()).stderr(Stdio::null());

        let tail = self.follow(reader)?;
        let status = child.wait().with_context(|| format!("wait for `{command_line}`"))?;
        if status.success() {
            return Ok(());
        }

        let last_lines = Vec::from_iter(tail.iter().map(|line| format!("    {line}"))).join("\n");
        let log = match self.log.borrow().as_deref() {
            Some(path) => format!("\nfull output: {}", path.display()),
            None => String::new(),
        };
        bail!("`{command_line}` failed ({status}); its last lines:\n{last_lines}{log}")
    }

    /// Copies `output` to the log until it ends, and returns its last lines.
    fn follow(&self, output: impl Read) -> Result<VecDeque<String>> {
        let mut log = match self.log.borrow().as_deref() {
            Some(path) => Some(open_log(path)?),
            None => None,
        };
        let mut tail = VecDeque::with_capacity(TAIL_LINES);
        let mut has_count = false;

        for line in BufReader::new(ReturnsAsNewlines(output)).split(b'\n') {
            let line = line.context("read a command's output")?;
            let line = String::from_utf8_lossy(&line).trim_end().to_owned();
            if let Some(log) = &mut log {
                writeln!(log, "{line}").context("write the log")?;
            }

            let text = line.trim();
            if text.is_empty() {
                continue;
            }
            if let Some(count) = progress::parse_count(text) {
                self.set_status(&count);
                has_count = true;
                continue;
            }
            if !has_count {
                self.set_status(text);
            }

            if !PROGRESS_PREFIXES.iter().any(|start| text.starts_with(start)) {
                if tail.len() == TAIL_LINES {
                    tail.pop_front();
                }
                tail.push_back(line);
            }
        }
        Ok(tail)
    }

    /// Reports the step as successful, with its duration.
    pub(crate) fn finish(mut self, result: &str) {
        self.line = None;
        progress::print(&format!(
            "{}: {result} ({})",
            self.name,
            elapsed(self.started.elapsed())
        ));
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        if self.line.take().is_some() {
            progress::print(&format!(
                "{}: FAILED after {}",
                self.name,
                elapsed(self.started.elapsed())
            ));
        }
    }
}

/// A reader that turns carriage returns into newlines, so that each update of a progress bar is a line.
struct ReturnsAsNewlines<R>(R);

impl<R: Read> Read for ReturnsAsNewlines<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let length = self.0.read(buffer)?;
        for byte in &mut buffer[..length] {
            if *byte == b'\r' {
                *byte = b'\n';
            }
        }
        Ok(length)
    }
}

/// Runs a command whose output the user follows. `what` names it in the error.
pub(crate) fn run_visibly(what: &str, command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("start {what}"))?;
    ensure!(status.success(), "{what} failed ({status}); see the output above");
    Ok(())
}

/// Runs a command, and returns its standard output.
pub(crate) fn stdout(command: &mut Command) -> Result<String> {
    let command_line = command_line(command);
    let output = command.output().with_context(|| format!("start `{command_line}`"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`{command_line}` failed: {errors}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns the SHA-256 of a file, in hex.
pub(crate) fn sha256(file: &Path) -> Result<String> {
    let line = stdout(Command::new("sha256sum").arg("--zero").arg(file))?;
    Ok(line.get(..64).context("sha256sum printed no checksum")?.to_owned())
}

fn command_line(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    Vec::from_iter(words.map(|word| word.to_string_lossy())).join(" ")
}

fn open_log(path: &Path) -> Result<File> {
    File::options()
        .create(true)
        .append(true)
        .open(path)
        .with_context(|| format!("open {}", path.display()))
}

fn lock(text: &Mutex<String>) -> std::sync::MutexGuard<'_, String> {
    text.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_bars_are_left_out_of_the_last_lines() {
        let step = Step::start("test", "");
        let output = "  Building [> ] 1/3: a  \r   Compiling b v1\n  Building [=>] 2/3: b  \rerror: no\n";
        assert_eq!(step.follow(output.as_bytes()).unwrap(), ["error: no"]);
        step.finish("ok");
    }

    #[test]
    fn failed_command_shows_its_last_lines() {
        let step = Step::start("test", "");
        let error = step
            .run(Command::new("sh").args(["-c", "echo one; echo two >&2; exit 3"]))
            .unwrap_err()
            .to_string();
        assert!(error.contains("    one\n    two"), "{error}");
        assert!(error.contains("exit status: 3"), "{error}");
        step.finish("ok");
    }
}
