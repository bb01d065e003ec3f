//! Runs the stages of a task to the end, even after one has failed, and prints a summary.

use std::time::Instant;

use anyhow::{Result, ensure};

use crate::step;

/// A named part of a task that can fail on its own.
pub(crate) struct Stage<'a> {
    name: String,
    action: Box<dyn FnOnce() -> Result<()> + 'a>,
}

impl<'a> Stage<'a> {
    pub(crate) fn new(name: &str, action: impl FnOnce() -> Result<()> + 'a) -> Self {
        Self {
            name: name.to_owned(),
            action: Box::new(action),
        }
    }
}

/// Runs all `stages` in order. The error names those that have failed.
pub(crate) fn run(stages: Vec<Stage<'_>>) -> Result<()> {
    let total = stages.len();
    let began = Instant::now();
    let mut summary = String::new();
    let mut failed = Vec::new();

    for (number, Stage { name, action }) in (1..).zip(stages) {
        step::begin_stage(number, total, &name);
        let started = Instant::now();
        let outcome = action();

        let result = if outcome.is_ok() { "ok" } else { "FAILED" };
        summary += &format!("  {name:<24}{result:<8}{:>12}\n", step::elapsed(started.elapsed()));
        if let Err(error) = outcome {
            eprintln!("error: {error:#}");
            failed.push(name);
        }
    }

    eprintln!("\n{summary}  {:<32}{:>12}\n", "Total", step::elapsed(began.elapsed()));
    ensure!(failed.is_empty(), "these stages failed: {}", failed.join(", "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_after_a_failure_run_and_do_not_hide_it() {
        let fails = |name| Stage::new(name, || anyhow::bail!("no"));
        let passes = || Stage::new("b", || Ok(()));
        let error = run(vec![fails("a"), passes(), fails("c"), passes()]).unwrap_err();
        assert_eq!(error.to_string(), "these stages failed: a, c");
        assert!(run(vec![passes()]).is_ok());
    }
}
