//! The limits of a render, and the budget that bounds its time and memory.

/// The result of a step of a render.
pub(crate) type Result<T> = std::result::Result<T, RenderError>;

/// The failure of a step of a render, as a message for the user. Only `fail` and `required` put values in it.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct RenderError(pub(crate) String);

impl<T: Into<String>> From<T> for RenderError {
    fn from(message: T) -> Self {
        Self(message.into())
    }
}

/// Maximum size in bytes of any string, and of all rendered texts of a definition together.
pub(crate) const MAX_TEXT_BYTES: usize = 512 * 1024;
/// Maximum nesting of lists and dictionaries that are printed, compared, merged or parsed.
pub(crate) const MAX_VALUE_DEPTH: usize = 64;
/// Units of work for one render. A unit is about one byte that is read or allocated.
pub(crate) const RENDER_BUDGET: usize = 32 << 20;
/// Units of work for one action, argument or iteration.
pub(crate) const STEP: usize = 128;

/// The remaining units of work. Memory is charged when it is allocated and never refunded.
pub(crate) struct Budget(usize);

impl Budget {
    pub(crate) fn new(units: usize) -> Self {
        Self(units)
    }

    /// Spends `units`. After one failure, every later call fails.
    pub(crate) fn charge(&mut self, units: usize) -> Result<()> {
        self.0 = self.0.saturating_sub(units);
        if self.is_spent() {
            return Err("the template needs too much work; reduce its loops, recursion or data".into());
        }
        Ok(())
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.0 == 0
    }
}

/// Fails if a string of `bytes` bytes would be too long.
pub(crate) fn check_size(bytes: usize) -> Result<()> {
    if bytes > MAX_TEXT_BYTES {
        return Err(format!("the text is longer than {} KiB", MAX_TEXT_BYTES / 1024).into());
    }
    Ok(())
}

/// Appends `more` to `out`, unless the result would be too long.
pub(crate) fn push(out: &mut String, more: &str) -> Result<()> {
    check_size(out.len() + more.len())?;
    out.push_str(more);
    Ok(())
}

/// Returns the depth of the children of a value at `depth`.
pub(crate) fn descend(depth: usize) -> Result<usize> {
    if depth >= MAX_VALUE_DEPTH {
        return Err(format!("a value is nested more than {MAX_VALUE_DEPTH} levels deep").into());
    }
    Ok(depth + 1)
}
