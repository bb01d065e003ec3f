//! Optional ANSI colours.

/// Applies colours to the text of one output stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Painter {
    enabled: bool,
}

impl Painter {
    /// Creates a painter. If `enabled` is false, text is returned unchanged.
    pub(crate) const fn new(enabled: bool) -> Self {
        Self { enabled }
    }

    fn styled(self, code: &str, text: &str) -> String {
        if self.enabled {
            format!("\u{1b}[{code}m{text}\u{1b}[0m")
        } else {
            text.to_owned()
        }
    }

    /// Style for errors.
    pub(crate) fn red(self, text: &str) -> String {
        self.styled("31", text)
    }

    /// Style for success.
    pub(crate) fn green(self, text: &str) -> String {
        self.styled("32", text)
    }

    /// Style for warnings.
    pub(crate) fn yellow(self, text: &str) -> String {
        self.styled("33", text)
    }

    /// Style for secondary information.
    pub(crate) fn dim(self, text: &str) -> String {
        self.styled("2", text)
    }

    /// Style for headings and commands.
    pub(crate) fn bold(self, text: &str) -> String {
        self.styled("1", text)
    }

    /// Colours a status value according to its meaning.
    pub(crate) fn state(self, padded: &str) -> String {
        match padded.trim_end() {
            "Passed" | "Ready" | "Succeeded" | "Available" | "Initialized" | "Leader" | "True" | "yes" | "running" => {
                self.green(padded)
            }
            "Failed" | "Blocked" | "False" | "no" | "stopped" => self.red(padded),
            "Pending" | "Terminating" | "Candidate" | "Sleeping" | "Unknown" | "Warning" => self.yellow(padded),
            "Provisioning" | "Joining" | "Draining" | "Drained" | "Releasing" | "Degraded" => self.yellow(padded),
            "Rebooting" | "PoweringOff" | "PoweringOn" | "Advice" => self.yellow(padded),
            _ => padded.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disabled_painter_returns_plain_text() {
        assert_eq!(Painter::new(false).red("x"), "x");
        assert_eq!(Painter::new(true).red("x"), "\u{1b}[31mx\u{1b}[0m");
        assert_eq!(Painter::new(true).state("Ready   "), "\u{1b}[32mReady   \u{1b}[0m");
    }
}
