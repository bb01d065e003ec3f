//! The result of reading a source.

use hanse_api::Status;
use hanse_controller::StepError;
use std::collections::BTreeMap;

/// Base64 values by key.
pub(crate) type Values = BTreeMap<String, String>;

/// The reason why a secret keeps its previous values. The project's users can read it, so it quotes no value.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    /// Reason of the condition, in CamelCase.
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Problem {
    pub(crate) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { reason, message }
    }

    pub(crate) fn unreadable(status: &Status) -> Self {
        Self::new("SourceUnreadable", status.message.clone())
    }
}

/// The outer error is a failure of the store, which the controller retries. The inner one is reported on the secret.
pub(crate) type Reading = Result<Result<Values, Problem>, StepError>;
