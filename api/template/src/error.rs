//! The errors of this crate.

use hanse_api::Cause;

/// Maximum number of field errors that are reported together.
pub(crate) const MAX_CAUSES: usize = 20;
/// Maximum length in characters of the message or path of a field error.
const MAX_MESSAGE_CHARS: usize = 400;

pub(crate) const PARAMETER_ERROR: &str = "ErrorSyncingParameters";
pub(crate) const RENDER_ERROR: &str = "ErrorRenderingTemplate";

/// A failure to select or render a template.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{message}")]
pub struct TemplateError {
    /// Reason for the `TemplateResolved` condition: `VersionError`, `VersionNotFound`, `ErrorSyncingParameters` or
    /// `ErrorRenderingTemplate`.
    pub reason: &'static str,
    /// Description of all causes, for that condition.
    pub message: String,
    /// Field errors of the tenant cluster, such as `spec.parameters[ha]` or `spec.templateRef.version`.
    pub causes: Vec<Cause>,
}

impl TemplateError {
    pub(crate) fn new(reason: &'static str, causes: Vec<Cause>) -> Self {
        let causes = bounded(causes);
        let describe = |cause: &Cause| format!("{}: {}", cause.field, cause.message);
        let message = causes.iter().map(describe).collect::<Vec<_>>().join("; ");
        Self {
            reason,
            message,
            causes,
        }
    }
}

/// Limits the number and length of field errors, which may contain text that the caller chose.
pub(crate) fn bounded(mut causes: Vec<Cause>) -> Vec<Cause> {
    causes.truncate(MAX_CAUSES);
    for cause in &mut causes {
        for text in [&mut cause.field, &mut cause.message] {
            let end = text.char_indices().nth(MAX_MESSAGE_CHARS).map(|(end, _)| end);
            if let Some(end) = end {
                text.replace_range(end.., "...");
            }
        }
    }
    causes
}
