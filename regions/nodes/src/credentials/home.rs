//! Finds the registry that has the current version of a node's credential.

use super::CredentialError;
use super::enrolment::Records;
use hanse_api::Timestamp;
use hanse_api::fleet::TenantStore;
use hanse_api::fleet::delegation::{Delegation, RegistryHeartbeat, is_reconciled_by};
use hanse_api::name::check_subdomain;
use hanse_api::nodes::NodeClaim;
use hanse_state::Registries;
use hanse_state::objects::{ObjectError, Objects};

/// The best registry that this server has for one claim.
#[derive(Debug)]
pub struct Home {
    /// The registry.
    pub objects: Objects,
    /// False if another registry may have a newer version. This one then neither registers nor revokes a key.
    pub is_current: bool,
    /// True if a region reconciles the claim.
    pub is_delegated: bool,
}

async fn delegation(objects: &Objects, claim: &NodeClaim) -> Result<Option<Delegation>, ObjectError> {
    let stores = objects.api::<TenantStore>().within(claim.namespace()).local();
    let store = stores.get_readable(&claim.spec.v_cluster_ref).await?;
    Ok(store.and_then(|store| store.spec.delegation))
}

impl Home {
    /// Returns the registry for the claim with this UID.
    ///
    /// # Errors
    ///
    /// Returns an error if the UID is invalid, or a local replica cannot be read.
    pub async fn find(
        management: &Objects,
        regional: &Registries,
        uid: &str,
        now: Timestamp,
    ) -> Result<Self, CredentialError> {
        check_subdomain(uid).map_err(|_| CredentialError::InvalidToken)?;
        for (group, objects) in regional.all() {
            if let Some(records) = Records::read(&objects, uid, true).await?
                && is_reconciled_by(delegation(&objects, &records.claim).await?, Some(group))
            {
                return Ok(Self {
                    objects,
                    is_current: true,
                    is_delegated: true,
                });
            }
        }
        let mut home = Self {
            objects: management.clone(),
            is_current: true,
            is_delegated: false,
        };
        let Some(Records { claim, .. }) = Records::read(management, uid, true).await? else {
            let heartbeats = management.api::<RegistryHeartbeat>().local().list().await?;
            home.is_current = heartbeats.iter().all(|one| one.spec.cut_off_since(now).is_none());
            return Ok(home);
        };
        if let Some(Delegation { group, .. }) = delegation(management, &claim).await? {
            (home.is_current, home.is_delegated) = (false, true);
            // If the region has the tenant cluster without the claim, it may have deleted the claim.
            if let Some(objects) = regional.get(group)
                && is_reconciled_by(delegation(&objects, &claim).await?, Some(group))
            {
                home.objects = objects;
            }
        }
        Ok(home)
    }

    /// Returns the registry for a final decision.
    ///
    /// # Errors
    ///
    /// Returns an error that makes the node try another server, unless the registry is current.
    pub fn current(&self) -> Result<&Objects, CredentialError> {
        self.is_current
            .then_some(&self.objects)
            .ok_or(CredentialError::OtherRegion)
    }
}
