//! Terminal output. Results go to standard output, and progress and errors to standard error. Colours are used only on
//! terminals.

pub(crate) mod document;
pub(crate) mod progress;
pub(crate) mod secret;
pub(crate) mod style;
pub(crate) mod table;

use hanse_local::error::{Error, Result};
use serde::Serialize;
use std::io::{BufRead as _, IsTerminal as _, Read as _, Write as _};
use style::Painter;
use table::Table;

/// Maximum length of the confirmation input, in bytes.
const MAX_INPUT_BYTES: u64 = 1024;

/// Output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// Human-readable table
    #[default]
    Table,
    /// Table with additional columns
    Wide,
    /// JSON
    Json,
    /// YAML
    Yaml,
    /// Only the names, as other commands accept them
    Name,
}

/// Output streams of this process and their terminal capabilities.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    /// Colour support of standard output.
    pub(crate) out: Painter,
    /// Colour support of standard error.
    pub(crate) err: Painter,
    /// True if standard error is a terminal, so that progress lines can be redrawn.
    pub(crate) interactive: bool,
}

impl Output {
    /// Detects the capabilities from the environment, honouring <https://no-color.org>.
    pub(crate) fn detect() -> Self {
        let set = |name: &str| std::env::var_os(name).is_some_and(|v| !v.is_empty());
        // The classic console of Windows prints escape sequences as text.
        let is_classic_console = cfg!(windows) && !set("WT_SESSION") && !set("TERM");
        let plain = is_classic_console || set("NO_COLOR") || std::env::var_os("TERM").is_some_and(|t| t == "dumb");

        let out = std::io::stdout().is_terminal();
        let err = std::io::stderr().is_terminal();
        Self {
            out: Painter::new(out && !plain),
            err: Painter::new(err && !plain),
            interactive: err,
        }
    }

    /// Writes `text` to standard output.
    pub(crate) fn print(&self, text: &str) -> Result<()> {
        self.write_bytes(text.as_bytes())
    }

    /// Writes raw bytes, such as a chunk of a log, to standard output.
    pub(crate) fn write_bytes(&self, bytes: &[u8]) -> Result<()> {
        let mut out = std::io::stdout().lock();
        let written = out.write_all(bytes).and_then(|()| out.flush());
        match written {
            // The reader has closed the pipe, as in `hanse list | head`.
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
            Err(error) => Err(Error::failed(format!("cannot write to standard output: {error}"))),
            Ok(()) => Ok(()),
        }
    }

    /// Writes a line to standard output.
    pub(crate) fn line(&self, text: &str) -> Result<()> {
        self.print(&format!("{text}\n"))
    }

    /// Writes an informational message to standard error.
    pub(crate) fn note(&self, text: &str) {
        eprintln!("{text}");
    }

    /// Writes a warning to standard error, even while the line of a step is being redrawn.
    pub(crate) fn warn(&self, text: &str) {
        let start = if self.interactive { "\r" } else { "" };
        eprintln!("{start}{} {text}", self.err.yellow("warning:"));
    }

    /// Shows `warning`, and fails unless the user types the `name` of the affected object on a terminal.
    pub(crate) fn confirm(&self, warning: &str, noun: &str, name: &str) -> Result<()> {
        if !std::io::stdin().is_terminal() {
            return Err(Error::usage(format!("not confirmed: {warning}")).with_hint("pass --yes to confirm"));
        }

        self.note(&format!("{warning}\ntype the name of the {noun} to continue:"));
        let mut input = String::new();
        let read = std::io::stdin().lock().take(MAX_INPUT_BYTES).read_line(&mut input);
        read.map_err(|e| Error::failed(format!("cannot read the confirmation: {e}")))?;

        if input.trim() == name {
            Ok(())
        } else {
            Err(Error::usage("the name does not match; nothing was changed"))
        }
    }

    /// Writes an error and its hint to standard error.
    pub(crate) fn print_error(&self, error: &Error) {
        eprintln!("{} {}", self.err.red("error:"), without_patterns(&error.to_string()));
        let retry_hint = error.kind().retryable().then_some("try again");
        if let Some(hint) = error.hint().or(retry_hint) {
            eprintln!("{} {hint}", self.err.yellow(" hint:"));
        }
    }

    /// Prints `value` as JSON or YAML if requested, and otherwise `text` with a final newline.
    pub(crate) fn show(&self, format: Format, value: &impl Serialize, text: &str) -> Result<()> {
        if self.print_document(format, value)? {
            Ok(())
        } else {
            self.line(text.strip_suffix('\n').unwrap_or(text))
        }
    }

    /// Prints `value` as JSON or YAML if requested, and otherwise `table`.
    pub(crate) fn list(&self, format: Format, value: &impl Serialize, table: &Table) -> Result<()> {
        match (format, table.if_empty) {
            (Format::Table | Format::Wide, Some(note)) if table.rows.is_empty() => self.note(note),
            _ => self.show(format, value, &table.render(self.out))?,
        }
        Ok(())
    }

    /// Prints `value` as JSON or YAML if requested. Returns `false` if the caller should print a table.
    pub(crate) fn print_document(&self, format: Format, value: &impl Serialize) -> Result<bool> {
        if matches!(format, Format::Table | Format::Wide) {
            return Ok(false);
        }

        // Through a `Value`, the writers of JSON and YAML are compiled once, and not for each type of result.
        let value =
            hanse_api::json::encode(value).map_err(|e| Error::failed(format!("cannot write the result: {e}")))?;
        self.print_value(format, &value)
    }

    fn print_value(&self, format: Format, value: &serde_json::Value) -> Result<bool> {
        match format {
            Format::Json => self.print(&document::json(value)?)?,
            Format::Yaml => self.print(&document::yaml(value)?)?,
            Format::Name => self.print(&document::names(value)?)?,
            Format::Table | Format::Wide => return Ok(false),
        }
        Ok(true)
    }
}

/// Removes the regular expression with which Kubernetes' message for an invalid name ends.
fn without_patterns(message: &str) -> String {
    let mut parts = message.split(", regex used for validation is '");
    let first = parts.next().unwrap_or_default();
    let rest = parts.map(|part| part.split_once('\'').map_or(part, |(_, rest)| rest));
    String::from_iter([first].into_iter().chain(rest))
}
