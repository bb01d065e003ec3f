//! The interface between the controllers and a provider.

mod connection_test;

pub use connection_test::ConnectionTest;

use async_trait::async_trait;
use hanse_api::nodes::provider::ProviderNodeType;
use hanse_api::nodes::{NodeClaim, NodeEnvironment};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// A source of machines.
///
/// Every method is idempotent for the UID of its claim or environment. It may be interrupted at any point, and then be
/// called again on another server, so a provider keeps nothing in memory that the second call needs.
/// If the first server is cut off, its call may overlap the second for a few seconds.
#[async_trait]
pub trait NodeProvider: Send + Sync {
    /// Creates the claim's machine, unless it exists, and waits until it is starting.
    ///
    /// # Errors
    ///
    /// After any error, a part of the machine may exist until [`NodeProvider::delete`] succeeds.
    async fn create(&self, request: &MachineRequest, operation: &Operation) -> Result<Machine, ProviderError>;
    /// Releases whatever exists of the machine of the claim with this UID, and waits until it is gone. It needs no
    /// claim, so that it also works for orphans.
    ///
    /// # Errors
    ///
    /// Returns an error if anything may be left.
    async fn delete(&self, claim_uid: &str, operation: &Operation) -> Result<(), ProviderError>;
    /// Returns all machines that this provider has created and not released, including incomplete ones.
    ///
    /// # Errors
    ///
    /// Returns an error rather than a partial list.
    async fn list(&self) -> Result<Vec<Machine>, ProviderError>;
    /// Checks what a claim would need, without creating a machine or writing a record. It may be dropped at any point.
    ///
    /// # Errors
    ///
    /// Returns the error of the first check that fails.
    async fn test(&self, test: &mut ConnectionTest) -> Result<(), ProviderError>;

    /// Switches the machine of the claim with this UID on or off, and waits until it is. The machine keeps its disks. A
    /// reboot is two calls.
    ///
    /// # Errors
    ///
    /// Returns `Invalid`, without a change to the machine, if the provider cannot control its power.
    async fn power(&self, _claim_uid: &str, _on: bool, _: &Operation) -> Result<(), ProviderError> {
        Err(ProviderError::Invalid("the provider has no power control".into()))
    }

    /// Returns true if machines need an environment.
    fn needs_environment(&self) -> bool {
        false
    }
    /// Creates an environment, unless it exists.
    ///
    /// # Errors
    ///
    /// After any error, a part of it may exist until [`NodeProvider::delete_environment`] succeeds.
    async fn create_environment(&self, _: &EnvironmentRequest, _: &Operation) -> Result<(), ProviderError> {
        Ok(())
    }
    /// Releases whatever exists of the environment with this UID. Without a host, its objects in the tenant cluster
    /// are left there.
    ///
    /// # Errors
    ///
    /// Returns an error if anything may be left.
    async fn delete_environment(&self, _uid: &str, _: Option<&TenantHost>, _: &Operation) -> Result<(), ProviderError> {
        Ok(())
    }
}

/// A request for a machine. It has no `Debug`, because it contains a join token.
#[derive(Clone, Default)]
pub struct MachineRequest {
    /// The claim, with its allocation. Its spec comes from a project member, and must never be evaluated as code.
    pub claim: NodeClaim,
    /// Name of the claim's project.
    pub project: String,
    /// UID of that project.
    pub project_uid: String,
    /// Name of the node type within the provider.
    pub node_type: String,
    /// The cloud-init script that joins the machine. For a standalone machine, its SSH keys and user data, if any.
    pub user_data: String,
    /// UID of the machine's environment, if the provider needs one.
    pub environment_uid: Option<String>,
}

impl MachineRequest {
    /// Returns the ID that is common to the machines that may reach each other: the UID of the tenant cluster, or that
    /// of the project for a standalone machine. Unlike a name, it never passes to another customer.
    pub(crate) fn network_id(&self) -> &str {
        match self.claim.status.tenant_uid.as_str() {
            "" => &self.project_uid,
            uid => uid,
        }
    }

    /// Returns the requested type among those that a provider declares.
    pub(crate) fn declared_type<'a>(
        &self,
        types: &'a [ProviderNodeType],
    ) -> Result<&'a ProviderNodeType, ProviderError> {
        let name = &self.node_type;
        types.iter().find(|declared| declared.name == *name).ok_or_else(|| {
            ProviderError::Invalid(format!(
                "the provider has no node type {name:?}; add it to its nodeTypes"
            ))
        })
    }
}

/// A request for an environment.
#[derive(Clone, Debug, Default)]
pub struct EnvironmentRequest {
    /// The environment.
    pub environment: NodeEnvironment,
    /// Name of its project.
    pub project: String,
    /// Its tenant cluster, if it has one that is running.
    pub tenant: Option<TenantHost>,
}

/// The place where a tenant cluster runs.
#[derive(Clone, Debug)]
pub struct TenantHost {
    /// UID of the tenant cluster.
    pub uid: String,
    /// Name of the connected cluster.
    pub cluster: String,
}

/// A machine in a provider's inventory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    /// UID of the claim that it was created for.
    pub claim_uid: String,
    /// The provider's ID. It is empty while the machine is incomplete.
    pub provider_id: String,
    /// Its addresses.
    pub addresses: Vec<String>,
}

/// Error of a provider. Project members see its message, so it never contains credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProviderError {
    /// There is no machine of this type now. Another type may work.
    #[error("the provider has no capacity: {0}")]
    NoCapacity(String),
    /// The provider's configuration or the request is wrong. Retrying does not help until it changes.
    #[error("{0}")]
    Invalid(String),
    /// The operation failed or timed out, and may be retried.
    #[error("{0}")]
    Failed(String),
    /// The operation was cancelled, or this server lost its lease.
    #[error("the operation was cancelled")]
    Cancelled,
}

/// The context of one call to a provider.
#[derive(Clone)]
pub struct Operation {
    /// Asks the call to stop. It then saves what it can, and returns [`ProviderError::Cancelled`].
    pub cancel: CancellationToken,
    /// Receives progress for the provisioning log.
    pub log: Arc<dyn OperationLog>,
}

impl Operation {
    /// Returns `Cancelled` if the operation is cancelled.
    pub(crate) fn check(&self) -> Result<(), ProviderError> {
        if self.cancel.is_cancelled() {
            return Err(ProviderError::Cancelled);
        }
        Ok(())
    }

    /// Runs `future` until the operation is cancelled.
    pub(crate) async fn run<F: Future>(&self, future: F) -> Result<F::Output, ProviderError> {
        self.cancel
            .run_until_cancelled(future)
            .await
            .ok_or(ProviderError::Cancelled)
    }
}

/// A provisioning log, which project members can read.
pub trait OperationLog: Send + Sync {
    /// Appends a line without blocking. The caller has removed all secrets from it.
    fn line(&self, text: &str);
}

/// A value in [`Records`]. It has no `Debug`, because it may contain secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct Record {
    /// The value.
    pub value: Vec<u8>,
    /// Identifies its last write. Revisions have no order.
    pub revision: i64,
}

/// Durable, sealed storage of one provider. Reads are linearizable, and writes are fenced by the coordinator's lease.
///
/// A key consists of at most 100 lowercase letters, digits, dashes and dots. A value has at most 1 MiB.
#[async_trait]
pub trait Records: Send + Sync {
    /// Reads a record.
    ///
    /// # Errors
    ///
    /// Returns an error if the store is unavailable.
    async fn get(&self, key: &str) -> Result<Option<Record>, ProviderError>;
    /// Writes a record if it has the revision `expected`, or is absent if that is `None`. Returns the new revision.
    ///
    /// # Errors
    ///
    /// Returns `Cancelled` if the lease is lost, and `Failed` on a conflict or if the store is unavailable.
    async fn put(&self, key: &str, value: Vec<u8>, expected: Option<i64>) -> Result<i64, ProviderError>;
    /// Deletes a record, if it exists.
    ///
    /// # Errors
    ///
    /// Returns `Cancelled` if the lease is lost, and `Failed` if the store is unavailable.
    async fn delete(&self, key: &str) -> Result<(), ProviderError>;
    /// Returns all records whose keys begin with `prefix`.
    ///
    /// # Errors
    ///
    /// Returns an error if the store is unavailable.
    async fn list(&self, prefix: &str) -> Result<BTreeMap<String, Record>, ProviderError>;
}
