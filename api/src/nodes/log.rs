//! `hanse.dev/v1` NodeLog: the provisioning log of a claim or an environment.

use crate::meta::{Object, is_default};
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};

/// A provisioning log. It has the namespace of its claim or environment, and that object's UID as its name.
pub type NodeLog = Object<NodeLogSpec, ()>;

/// Maximum size of a log in bytes. The oldest lines are dropped first.
pub const MAX_LOG_BYTES: usize = 64 << 10;
/// Maximum number of characters of a line. The rest is cut off.
pub const MAX_LINE_CHARS: usize = 1000;

/// Contents of a provisioning log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeLogSpec {
    /// The latest lines, oldest first. Each begins with its time.
    #[serde(skip_serializing_if = "is_default")]
    pub lines: Vec<String>,
    /// Number of earlier lines that were dropped.
    #[serde(skip_serializing_if = "is_default")]
    pub dropped: u64,
}

impl NodeLogSpec {
    /// Appends a line. Control characters are replaced, because the log is printed to terminals.
    pub fn append(&mut self, time: Timestamp, text: &str) {
        let characters = text.trim_end().chars().take(MAX_LINE_CHARS);
        let text: String = characters.map(|c| if c.is_control() { ' ' } else { c }).collect();
        self.lines.push(format!("{time} {text}"));
        let mut size: usize = self.lines.iter().map(String::len).sum();
        while size > MAX_LOG_BYTES {
            size -= self.lines.remove(0).len();
            self.dropped += 1;
        }
    }

    /// Returns the log as the subresource `log` serves it.
    pub fn text(&self) -> String {
        let note = (self.dropped > 0).then(|| format!("({} earlier lines were dropped)", self.dropped));
        let lines = note.iter().chain(&self.lines);
        lines.flat_map(|line| [line.as_str(), "\n"]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_keeps_the_latest_lines_without_control_characters() {
        let mut log = NodeLogSpec::default();
        let time = Timestamp::from_millis(0);
        for _ in 0..100 {
            log.append(time, &"x".repeat(5000));
        }
        log.append(time, "\u{1b}[2Jdone\n");
        assert!(log.lines.iter().map(String::len).sum::<usize>() <= MAX_LOG_BYTES);
        assert_eq!(log.dropped + log.lines.len() as u64, 101);
        assert!(log.text().starts_with(&format!("({} earlier lines", log.dropped)));
        assert!(log.text().ends_with("  [2Jdone\n"));
    }
}
