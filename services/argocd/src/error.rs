//! The reasons why a pass does not complete.

use hanse_controller::StepError;
use hanse_state::objects::ObjectError;

/// A reason why tenant clusters are not registered, which the project's condition reports.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Problem {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

/// Failure of a pass, or of its part for one tenant cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SyncError {
    /// The user can resolve it, or has to wait.
    #[error(transparent)]
    Problem(#[from] Problem),
    /// The store failed, or the lease is lost.
    #[error(transparent)]
    Step(#[from] StepError),
}

impl From<ObjectError> for SyncError {
    fn from(error: ObjectError) -> Self {
        Self::Step(error.into())
    }
}

pub(crate) fn problem(reason: &'static str, message: impl Into<String>) -> Problem {
    let message = message.into();
    Problem { reason, message }
}

pub(crate) fn undecodable(what: &str) -> Problem {
    let message = format!("{what} cannot be decoded; ask an administrator to replace or delete it");
    problem("Undecodable", message)
}

/// Separates the errors that the controller retries from those that it reports.
pub(crate) fn split<T>(result: Result<T, SyncError>) -> Result<Result<T, Problem>, StepError> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(SyncError::Problem(problem)) => Ok(Err(problem)),
        Err(SyncError::Step(error)) => Err(error),
    }
}
