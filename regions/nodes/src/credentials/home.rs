//! Finds the registry that has the current version of a node's credential.

use super::CredentialError;
use super::enrolment::{Records, delegation};
use hanse_api::fleet::delegation::{Delegation, HEARTBEATS_TO_CATCH_UP, RegistryHeartbeat, is_reconciled_by};
use hanse_api::name::check_subdomain;
use hanse_base::clock::Clock;
use hanse_state::Registries;
use hanse_state::objects::Objects;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum time to wait for the heartbeats of all regions. It is below the handshake timeout of the tunnel.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(8);
/// Interval at which the local replicas are read meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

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

impl Home {
    /// Returns the registry for the claim with this UID.
    ///
    /// # Errors
    ///
    /// Returns an error if the UID is invalid, or a local replica cannot be read.
    pub async fn find(management: &Objects, regional: &Registries, uid: &str) -> Result<Self, CredentialError> {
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
            home.is_current = heartbeats.is_empty();
            return Ok(home);
        };

        if let Some(Delegation { group, .. }) = delegation(management, &claim).await? {
            home.is_current = false;
            home.is_delegated = true;
            // If the region has the tenant cluster without the claim, it may have deleted the claim.
            if let Some(objects) = regional.get(group)
                && is_reconciled_by(delegation(&objects, &claim).await?, Some(group))
            {
                home.objects = objects;
            }
        }
        Ok(home)
    }

    /// Like [`Self::find`], but waits until an unknown claim has been copied, or cannot be in any region. A recent
    /// heartbeat does not show that, because its region may have created the claim and lost contact since.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Self::find`].
    pub async fn confirm(
        management: &Objects,
        regional: &Registries,
        uid: &str,
        clock: &dyn Clock,
    ) -> Result<Self, CredentialError> {
        let deadline = clock.mono() + CONFIRM_TIMEOUT;
        let mut seen = BTreeMap::<_, BTreeSet<_>>::new();
        loop {
            let heartbeats = management.api::<RegistryHeartbeat>().local().list().await?;
            let mut home = Self::find(management, regional, uid).await?;
            let is_cut_off = heartbeats
                .iter()
                .any(|one| one.spec.cut_off_since(clock.wall()).is_some());
            if home.is_current || home.is_delegated || is_cut_off {
                return Ok(home);
            }

            home.is_current = !heartbeats.is_empty();
            for one in &heartbeats {
                let times = seen.entry(one.key.name.clone()).or_default();
                if !one.spec.incomplete {
                    times.insert(one.spec.synced_at);
                }
                home.is_current &= times.len() >= HEARTBEATS_TO_CATCH_UP;
            }

            if home.is_current || clock.mono() >= deadline {
                return Ok(home);
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the registry in which to check a token. A write to a copy is a request to the region.
    ///
    /// # Errors
    ///
    /// Returns an error that makes the node try another server, if there is no copy, or its quorum is lost.
    pub fn reachable(&self) -> Result<&Objects, CredentialError> {
        if self.is_delegated && self.objects.store().has_leader() {
            return Ok(&self.objects);
        }
        self.current()
    }

    /// Returns `error`, or one that makes the node try another server if another registry may know the token.
    pub fn qualify(&self, error: CredentialError) -> CredentialError {
        match error {
            CredentialError::InvalidToken | CredentialError::Expired(_) if !self.is_current => {
                CredentialError::OtherRegion
            }
            error => error,
        }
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
