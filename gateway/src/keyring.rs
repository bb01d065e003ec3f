//! The interface to the rotation of the installation's keys. The `server` crate implements it.

use async_trait::async_trait;
use hanse_api::fleet::keyring::{KeyringStatus, KeyringStep};
use hanse_base::BoxError;
use hanse_state::objects::{ObjectError, Objects};

/// Error from a [`KeyringService`].
#[derive(Debug, thiserror::Error)]
pub enum KeyringError {
    /// The step is not possible now. The message states the remedy.
    #[error("{0}")]
    Rejected(String),
    /// The store failed. The step may or may not have been taken.
    #[error(transparent)]
    Store(#[from] ObjectError),
    /// The server could not encrypt, decrypt or store the keyring.
    #[error(transparent)]
    Internal(#[from] BoxError),
}

/// Reports and changes the keyring.
#[async_trait]
pub trait KeyringService: Send + Sync + 'static {
    /// Returns the keys, and how far servers, agents and nodes have followed.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no quorum.
    async fn status(&self) -> Result<KeyringStatus, KeyringError>;
    /// Commits `step` through `objects` if the keyring is still at `generation`, so that a repeated request does not
    /// repeat the step. With `force`, it does not wait for agents and nodes, and deletes a key that files need.
    ///
    /// # Errors
    ///
    /// Returns an error if the step is out of order or too early, or if the store fails.
    async fn take_step(
        &self,
        objects: &Objects,
        step: KeyringStep,
        generation: u64,
        force: bool,
    ) -> Result<(), KeyringError>;
}
