//! Regular expressions in Go's syntax, with their cost charged to a budget.

use crate::budget::{Budget, Result, STEP};
use regex::{Regex, RegexBuilder};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Maximum length of a regular expression in bytes.
const MAX_PATTERN_BYTES: usize = 1024;
/// Maximum number of capture groups.
const MAX_GROUPS: usize = 32;
/// Limits on the compiled size in bytes. The smallest one that fits determines the cost of a search, because the
/// library does not report the size.
const SIZE_CLASSES: [usize; 3] = [2 << 10, 16 << 10, 128 << 10];
/// Units of work for one compilation.
const COMPILE_COST: usize = 64 << 10;
/// Units of work for making one character class case-insensitive, which may visit all of Unicode.
const FOLD_COST: usize = 512 << 10;

/// A compiled regular expression.
pub(crate) struct Pattern {
    pub(crate) regex: Regex,
    cost_per_byte: usize,
}

impl Pattern {
    /// Charges for the worst case of one search through `bytes` bytes.
    pub(crate) fn charge(&self, budget: &mut Budget, bytes: usize) -> Result<()> {
        budget.charge(STEP + bytes * self.cost_per_byte)
    }
}

/// The regular expressions of one render. The budget limits their number.
#[derive(Default)]
pub(crate) struct Patterns(BTreeMap<String, Rc<Pattern>>);

impl Patterns {
    /// Compiles `source`, or returns the result of an earlier call.
    pub(crate) fn get(&mut self, budget: &mut Budget, source: &str) -> Result<Rc<Pattern>> {
        if let Some(pattern) = self.0.get(source) {
            return Ok(Rc::clone(pattern));
        }
        let pattern = Rc::new(compile(budget, source)?);
        self.0.insert(source.to_owned(), Rc::clone(&pattern));
        Ok(pattern)
    }
}

fn compile(budget: &mut Budget, source: &str) -> Result<Pattern> {
    if source.len() > MAX_PATTERN_BYTES {
        return Err(format!("the regular expression is longer than {MAX_PATTERN_BYTES} bytes").into());
    }

    let source = with_ascii_classes(source);
    let sets_flag_i = |group: &str| group.chars().take_while(char::is_ascii_alphabetic).any(|c| c == 'i');
    let ignores_case = source.split('?').skip(1).any(sets_flag_i);
    let classes = source.matches('[').count() + source.matches("\\p").count() + source.matches("\\P").count();
    let cost = COMPILE_COST + source.len() * STEP + if ignores_case { classes * FOLD_COST } else { 0 };

    // Larger size limits cost more of the budget, so the smallest one that fits is used.
    for size in SIZE_CLASSES {
        budget.charge(cost + size)?;
        let mut builder = RegexBuilder::new(&source);
        match builder.size_limit(size).dfa_size_limit(64 << 10).nest_limit(32).build() {
            Ok(regex) if regex.captures_len() > MAX_GROUPS + 1 => break,
            Ok(regex) => {
                let cost_per_byte = size / 32 * (1 + regex.captures_len() / 8);
                return Ok(Pattern { regex, cost_per_byte });
            }
            Err(regex::Error::CompiledTooBig(_)) => {}
            Err(error) => {
                // The other lines repeat the expression, which may contain a password.
                let message = error.to_string();
                let reason = message.lines().last().unwrap_or_default().trim_start_matches("error: ");
                return Err(format!("invalid regular expression: {reason}").into());
            }
        }
    }
    Err("the regular expression is too complex".into())
}

/// Rewrites `\d`, `\w`, `\s` and `\b`, which match only ASCII in Go but all of Unicode in the `regex` crate.
fn with_ascii_classes(source: &str) -> String {
    let mut out = String::new();
    let mut chars = source.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        match chars.next() {
            Some('d') => out.push_str("[0-9]"),
            Some('D') => out.push_str("[^0-9]"),
            Some('w') => out.push_str("[0-9A-Za-z_]"),
            Some('W') => out.push_str("[^0-9A-Za-z_]"),
            Some('s') => out.push_str(r"[\t\n\f\r ]"),
            Some('S') => out.push_str(r"[^\t\n\f\r ]"),
            Some('b') => out.push_str(r"(?-u:\b)"),
            Some(literal @ ('<' | '>')) => out.push(literal),
            other => {
                out.push('\\');
                out.extend(other);
            }
        }
    }
    out
}
