//! What the agent stores about the configurations of one tenant, in its `config.json`.

use crate::error::AgentError;
use crate::files;
use crate::paths::{Slot, TenantDir};
use crate::runtimes::config::Config;
use crate::runtimes::rollout::Rollout;
use serde::{Deserialize, Serialize};

/// The stored state of one tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// Slot of the API server that receives requests.
    pub(super) slot: Slot,
    pub(super) rollout: Rollout<Config>,
}

impl Record {
    /// Reads the stored record. A corrupt file is ignored, because the intent has what last worked.
    pub(super) fn load(dir: &TenantDir) -> Result<Option<Self>, AgentError> {
        let path = dir.configs();
        let parsed = files::read_optional(&path)?.map(|bytes| serde_json::from_slice(&bytes));
        Ok(parsed.transpose().unwrap_or_else(|error| {
            tracing::warn!(path = %path.display(), %error, "ignored a corrupt file");
            None
        }))
    }

    pub(super) fn save(&self, dir: &TenantDir) -> Result<(), AgentError> {
        let text = serde_json::to_vec_pretty(self).map_err(|error| AgentError::Malformed {
            what: "configuration",
            reason: error.to_string(),
        })?;
        files::write_atomic(&dir.configs(), &text)
    }
}
