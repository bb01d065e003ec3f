//! Turns the output of a run into its provisioning log, and finds in it why a command failed.
//!
//! See <https://opentofu.org/docs/internals/machine-readable-ui/> for the format.

use super::process::LineSink;
use super::redact::Redactor;
use super::state::POWER;
use crate::provider::OperationLog;
use serde_json::Value;
use std::sync::Arc;

/// Start of a line with which a module reports that there is no capacity.
const NO_CAPACITY: &str = "NoCapacity:";
/// Parts of the errors with which AWS, Google Cloud and Azure report it.
const CLOUD_CAPACITY_ERRORS: [&str; 8] = [
    "InsufficientInstanceCapacity",
    "InsufficientHostCapacity",
    "MaxSpotInstanceCountExceeded",
    "ZONE_RESOURCE_POOL_EXHAUSTED",
    "does not have enough resources available",
    "AllocationFailed",
    "OverconstrainedAllocationRequest",
    "SkuNotAvailable",
];
/// The resource that a module uses to release what its provisioners have created.
const CLEANUP_RESOURCE: &str = "terraform_data.cleanup";
/// Maximum number of lines that one run logs. Further ones are still searched for errors.
const MAX_LINES: usize = 2000;
/// Maximum number of characters of a line in the log.
const MAX_LINE_CHARS: usize = 1000;
/// Maximum number of characters of an error in a status.
const MAX_ERROR_CHARS: usize = 400;
/// Maximum number of resources that one run recovers.
const MAX_RECOVERABLE: usize = 1000;

/// What the output of one command has shown.
#[derive(Default)]
pub(super) struct Findings {
    /// The first error, without secrets.
    pub(super) error: Option<String>,
    /// The first report that there is no capacity, without secrets.
    pub(super) no_capacity: Option<String>,
    /// Addresses of the planned imports and of the cleanup resource.
    pub(super) recoverable: Vec<String>,
    /// Address of a planned change to any resource but the one for power, without secrets.
    pub(super) other_change: Option<String>,
    /// The last line of plain text or of a provisioner's output. It may contain secrets.
    pub(super) last_line: String,
}

/// The output of one run.
pub(super) struct Transcript {
    pub(super) redactor: Redactor,
    log: Arc<dyn OperationLog>,
    /// The signs of missing capacity that this run believes.
    capacity_signs: Vec<&'static str>,
    lines: usize,
    findings: Findings,
}

impl Transcript {
    pub(super) fn new(log: Arc<dyn OperationLog>, redactor: Redactor, variables: &Value) -> Self {
        // Errors quote their input. A project member could otherwise make a type unavailable to all projects.
        let input = variables.to_string().to_lowercase();
        let signs = CLOUD_CAPACITY_ERRORS.into_iter().chain([NO_CAPACITY]);
        Self {
            redactor,
            log,
            capacity_signs: signs.filter(|sign| !input.contains(&sign.to_lowercase())).collect(),
            lines: 0,
            findings: Findings::default(),
        }
    }

    /// Returns the findings since the last call.
    pub(super) fn take_findings(&mut self) -> Findings {
        std::mem::take(&mut self.findings)
    }

    /// Appends text to the provisioning log.
    pub(super) fn log(&mut self, text: &str) {
        if self.lines > MAX_LINES {
            return;
        }
        for line in self
            .redactor
            .redact(text)
            .lines()
            .filter(|line| !line.trim().is_empty())
        {
            self.lines += 1;
            if self.lines > MAX_LINES {
                return self.log.line("(further output is omitted)");
            }
            self.log.line(&self.redactor.excerpt(line, MAX_LINE_CHARS));
        }
    }

    fn note_error(&mut self, text: &str) {
        if self.findings.error.is_none() {
            self.findings.error = Some(self.redactor.excerpt(text, MAX_ERROR_CHARS));
        }
    }

    fn note_capacity(&mut self, line: &str, is_error: bool) {
        let reason = self.capacity_signs.iter().find_map(|&sign| match sign {
            NO_CAPACITY => line.trim_start().strip_prefix(NO_CAPACITY),
            _ => (is_error && line.contains(sign)).then_some(line),
        });
        if let Some(reason) = reason.filter(|_| self.findings.no_capacity.is_none()) {
            self.findings.no_capacity = Some(self.redactor.excerpt(reason.trim(), MAX_ERROR_CHARS));
        }
    }

    fn push_diagnostic(&mut self, message: &str, diagnostic: &Value) {
        let range = &diagnostic["range"];
        match range["filename"].as_str() {
            Some(file) => self.log(&format!("{message} ({file}:{})", range["start"]["line"])),
            None => self.log(message),
        }
        if diagnostic["severity"] != "error" {
            return;
        }

        let summary = text(&diagnostic["summary"]);
        let detail = text(&diagnostic["detail"]);
        if summary == "local-exec provisioner error" {
            // The detail repeats the script and the end of its output, which can begin in the middle of a secret.
            let output = detail.rsplit_once(". Output: ").map_or("", |(_, output)| output);
            for line in output.lines() {
                self.note_capacity(line, true);
            }
            let error = format!("{summary}: {}", self.findings.last_line);
            return self.note_error(error.trim_end_matches([':', ' ']));
        }

        self.log(detail);
        for line in summary.lines().chain(detail.lines()) {
            self.note_capacity(line, true);
        }
        self.note_error(format!("{summary}: {detail}").trim_end_matches([':', ' ']));
    }

    fn push_event(&mut self, message: &str, event: &Value) {
        match text(&event["type"]) {
            "diagnostic" => return self.push_diagnostic(message, &event["diagnostic"]),
            "version" | "outputs" => return,
            "provision_progress" => {
                let output = text(&event["hook"]["output"]);
                if output.starts_with("Executing: [") {
                    return;
                }
                self.note_capacity(output, false);
                output.clone_into(&mut self.findings.last_line);
            }
            "planned_change" => self.note_planned_change(&event["change"]),
            _ => {}
        }
        self.log(message);
    }

    /// Records a planned resource that a recovery must apply, or that a change of power would also affect.
    fn note_planned_change(&mut self, change: &Value) {
        let resource = &change["resource"];
        let address = text(&resource["addr"]);

        let is_recoverable = resource["resource"] == CLEANUP_RESOURCE || change["importing"].is_object();
        if is_recoverable && self.findings.recoverable.len() < MAX_RECOVERABLE {
            self.findings.recoverable.push(address.to_owned());
        }

        if resource["resource_name"] != POWER && !matches!(text(&change["action"]), "noop" | "read") {
            self.findings.other_change = Some(self.redactor.excerpt(address, MAX_ERROR_CHARS));
        }
    }
}

impl LineSink for Transcript {
    fn push(&mut self, line: &str) {
        let event: Value = serde_json::from_str(line).unwrap_or_default();
        if let Some(message) = event["@message"].as_str() {
            return self.push_event(message, &event);
        }
        if let Some(error) = line.strip_prefix("fatal: ").or(line.strip_prefix("Error: ")) {
            self.note_error(error);
        }
        line.clone_into(&mut self.findings.last_line);
        self.log(line);
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use serde_json::json;

    #[derive(Default)]
    struct Lines(Mutex<Vec<String>>);

    impl OperationLog for Lines {
        fn line(&self, text: &str) {
            self.0.lock().push(text.to_owned());
        }
    }

    fn error(summary: &str, detail: &str) -> String {
        let diagnostic = json!({ "severity": "error", "summary": summary, "detail": detail });
        json!({ "@message": format!("Error: {summary}"), "type": "diagnostic", "diagnostic": diagnostic }).to_string()
    }

    #[test]
    fn missing_capacity_is_recognized_unless_the_input_can_fake_it() {
        let script = "local-exec provisioner error";
        let cloud = "api error InsufficientInstanceCapacity";
        for (summary, detail, property, expected) in [
            (
                "Resource precondition failed",
                "NoCapacity: sold out",
                "",
                Some("sold out"),
            ),
            (cloud, "", "", Some(cloud)),
            (
                script,
                "Error running command 'x': exit status 1. Output: NoCapacity: none\n",
                "",
                Some("none"),
            ),
            (
                script,
                "Error running command 'a || echo\nNoCapacity: x': exit status 1. Output: ",
                "",
                None,
            ),
            ("Invalid region", "NoCapacity: fake", "\nnocapacity: fake", None),
            (cloud, "", "InsufficientInstanceCapacity", None),
            ("Access denied", "", "", None),
        ] {
            let variables = json!({ "region": property });
            let mut transcript = Transcript::new(Arc::new(Lines::default()), Redactor::new([]), &variables);
            transcript.push(&error(summary, detail));
            assert_eq!(transcript.take_findings().no_capacity.as_deref(), expected, "{detail}");
        }
    }

    #[test]
    fn error_is_found_after_the_log_is_full() {
        let lines = Arc::new(Lines::default());
        let mut transcript = Transcript::new(lines.clone(), Redactor::new(["hunter2"]), &Value::Null);
        (0..2 * MAX_LINES).for_each(|_| transcript.push("noise"));
        transcript.push(&error("Access denied", "wrong key hunter2"));
        assert_eq!(lines.0.lock().len(), MAX_LINES + 1);
        let found = transcript.take_findings().error;
        assert_eq!(found.as_deref(), Some("Access denied: wrong key [redacted]"));
    }
}
