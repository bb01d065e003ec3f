//! The interface to the live status and the membership of the servers. The `server` crate implements it.

use async_trait::async_trait;
use hanse_api::fleet::repair_choice::RepairOffer;
use hanse_api::fleet::storage::ServerStorageStatus;
use hanse_api::fleet::{Server, StoreGroup};
use hanse_api::services::top::{SampleQuery, Samples};
use hanse_state::StoreError;
use hanse_state::objects::Objects;

/// Error from a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipError {
    /// The change was rejected for the given reason.
    Rejected(String),
    /// The store failed. The change may or may not have been applied.
    Store(StoreError),
}

/// Status and membership of the installation's servers.
#[async_trait]
pub trait ClusterStatus: Send + Sync + 'static {
    /// Returns all servers with their status. An unreachable server is listed with `online: false`.
    async fn servers(&self) -> Vec<Server>;
    /// Like [`ClusterStatus::servers`], but may return a recent result again, so that many watches cost as much as one.
    async fn sampled_servers(&self) -> Vec<Server> {
        self.servers().await
    }
    /// Returns true if this server started recently and is waiting for agents that are connected to other servers.
    /// Until then it is not ready, because a load balancer would send it requests for tenants that it cannot reach.
    fn is_awaiting_agents(&self) -> bool;
    /// Returns true while a drill isolates this server's region.
    fn is_isolated(&self) -> bool {
        false
    }
    /// Returns the facts that `hanse doctor` evaluates, or `None` if they are not available.
    async fn diagnostics(&self) -> Option<serde_json::Value> {
        None
    }
    /// Returns true if the server `name` confirms within a few seconds that it has applied `revision` of the management
    /// group.
    async fn confirm_revision(&self, _name: &str, _revision: i64) -> bool {
        false
    }
    /// Asks the server `name` to end its region's autonomy. Returns true if it confirms that within a few seconds.
    async fn end_autonomy(&self, _name: &str) -> bool {
        false
    }
    /// Asks every running server what it has of a regional store group.
    ///
    /// # Errors
    ///
    /// Returns the reason, with a remedy, if a running server does not say.
    async fn repair_offers(&self, _group: &StoreGroup) -> Result<Vec<RepairOffer>, String> {
        Ok(Vec::new())
    }
    /// Asks every server about its part of the built-in storage.
    ///
    /// # Errors
    ///
    /// Returns the reason if this server cannot ask them.
    async fn built_in_storage(&self) -> Result<Vec<ServerStorageStatus>, String> {
        Ok(Vec::new())
    }
    /// Asks every other server what it has counted of the load on some tenant clusters. It takes a few seconds at most.
    async fn load_samples(&self, _query: &SampleQuery) -> Samples {
        Samples::new()
    }
    /// Permanently removes the server with this name and ID, and deletes its object through `objects`. Idempotent.
    ///
    /// # Errors
    ///
    /// Returns an error if the removal is rejected or the store fails.
    async fn remove(&self, objects: &Objects, name: &str, id: u64) -> Result<(), MembershipError>;
    /// Changes the peer address (`host:port`) of the server with this ID.
    ///
    /// # Errors
    ///
    /// Returns an error if the change is rejected or the store fails.
    async fn update_peer_address(&self, id: u64, address: &str) -> Result<(), MembershipError>;
}
