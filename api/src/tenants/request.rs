//! The changes of a tenant cluster's operating state that do not come from its own controllers.
//! [`super::home`] carries them out.

use super::sleep_status::{ActivityInfo, SleepType, Wake};
use crate::access::holders::CredentialsChange;
use crate::access::quota::host::HostRequests;
use crate::fleet::requests::Request;
use crate::services::restore::RestoreStatus;
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};

/// A request to the registry that runs a tenant cluster. Its times never order requests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum TenantRequest {
    /// Puts it to sleep.
    Sleep {
        /// Time of the request.
        time: Timestamp,
        /// Kind of the sleep.
        sleep_type: SleepType,
        /// Length of a [`SleepType::ForcedDuration`] in seconds, or 0 if it has no end.
        seconds: u64,
        /// Fingerprint of the loss that the caller has confirmed.
        confirmed_loss: String,
    },
    /// Wakes it.
    Wake(Wake),
    /// Records a request that counts as activity.
    Activity {
        /// Time of that request.
        time: Timestamp,
        /// The request, unless it was a write to the management API.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        info: Option<Box<ActivityInfo>>,
    },
    /// Records the digests of all clients that had a watch open when it was put to sleep.
    Watchers(Vec<String>),
    /// Moves its control plane. A move to its current host only cancels a failback.
    Move {
        /// Name of the connected cluster.
        cluster: String,
        /// Fingerprint of the loss that the caller has confirmed.
        confirmed_loss: String,
    },
    /// Begins a restore.
    Restore {
        /// The restore, in its first phase.
        restore: Box<RestoreStatus>,
        /// Fingerprint of the loss that the caller has confirmed.
        confirmed_loss: String,
    },
    /// Gives it the node pools of its current definition.
    ApplyPools {
        /// Fingerprint of the loss that the caller has confirmed.
        confirmed_loss: String,
    },
    /// Records what its pods request on shared nodes.
    HostRequests(HostRequests),
    /// Changes the holders or the cut-off time of the credentials that it issues.
    Credentials(Box<CredentialsChange>),
}

impl TenantRequest {
    /// Returns the request as it takes effect in a region that has received it at `now`.
    ///
    /// A sleep and a wake begin then. They may have waited for hours, and an earlier time would end a sleep at once, or
    /// hide the activity in between. A cut-off also covers the credentials that the region has issued meanwhile.
    pub fn arrived_at(mut self, now: Timestamp) -> Self {
        if let Self::Sleep { time, .. } | Self::Wake(Wake { time, .. }) = &mut self {
            *time = now;
        }
        if let Self::Credentials(change) = &mut self
            && let Some(cut_off) = &mut change.cut_off
        {
            cut_off.time = cut_off.time.max(now);
        }
        self
    }

    /// Returns the request as it replaces `earlier`, which still waits for the region.
    ///
    /// After one sleep, the tenant cluster already appears to be asleep, so the API does not ask for the confirmation
    /// of the next. That one therefore keeps the confirmation of the first. Changes of credentials add up.
    pub(super) fn renewing(mut self, earlier: &Self) -> Self {
        if let (Self::Credentials(change), Self::Credentials(earlier)) = (&mut self, earlier) {
            **change = std::mem::take(&mut **change).after(earlier);
        }
        if let Self::Sleep { confirmed_loss, .. } = &mut self
            && confirmed_loss.is_empty()
            && let Self::Sleep {
                confirmed_loss: confirmed_earlier,
                ..
            } = earlier
        {
            confirmed_loss.clone_from(confirmed_earlier);
        }
        self
    }
}

impl Request for TenantRequest {
    fn supersedes(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (Self::Sleep { .. }, Self::Wake(_)) | (Self::Wake(_), Self::Sleep { .. } | Self::Watchers(_)) => true,
            _ => std::mem::discriminant(self) == std::mem::discriminant(earlier),
        }
    }
}
