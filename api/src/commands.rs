//! Commands: subresources that change only the status of their object (docs/design/management-api.md#commands).
//!
//! Each type here is the `spec` of one command's request. If a controller does the work, the command raises a number
//! in the status, and the controller records that number with the result.

use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The parameters of a command.
pub trait Command: Default + Serialize + DeserializeOwned + JsonSchema + Send + 'static {
    /// Name of the subresource.
    const NAME: &'static str;
    /// Description for discovery and the API reference.
    const DESCRIPTION: &'static str;
}

/// Returns the number of a new request. It also exceeds the last one that was carried out, because that record can
/// outlast the request, for example when the data of a lost tenant cluster is recovered.
pub fn next_request(requested: u64, observed: u64) -> u64 {
    requested.max(observed).saturating_add(1)
}

/// Makes the caller the grantor of what another user or team has granted.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TakeOverGrants {
    /// Name of that user or team.
    pub grantor: String,
}

impl Command for TakeOverGrants {
    const NAME: &'static str = "takeovergrants";
    const DESCRIPTION: &'static str = "Makes the caller the grantor of what `spec.grantor` has granted.";
}

/// Ends the service account tokens and client certificates that a tenant cluster has issued.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RevokeCredentials {}

impl Command for RevokeCredentials {
    const NAME: &'static str = "revokecredentials";
    const DESCRIPTION: &'static str = "Makes the gateway reject all service account tokens and client certificates \
        that it has issued so far, by advancing `status.issuedCredentials.notBefore`.";
}

/// Requests a new key for the Secrets of a tenant cluster.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RotateEncryptionKey {}

impl Command for RotateEncryptionKey {
    const NAME: &'static str = "rotateencryptionkey";
    const DESCRIPTION: &'static str = "Requests a new key for its Secrets, by raising `status.requestedKeyRotation`.";
}

/// Requests a new CA, a new key for service account tokens and a new encryption key for a tenant cluster.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RotateCredentials {
    /// Makes the gateway and the public issuer drop the current keys at once.
    pub compromised: bool,
    /// Time for which the current certificates and tokens keep working after new ones can be issued, in seconds.
    pub grace_period_seconds: u64,
    /// The code that confirms the early end of the grace period of the last rotation.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub confirm_loss: String,
}

impl Command for RotateCredentials {
    const NAME: &'static str = "rotatecredentials";
    const DESCRIPTION: &'static str = "Requests a new CA, signing key and encryption key, by raising \
        `status.requestedCredentials.number`. `spec.gracePeriodSeconds` keeps the previous certificates and tokens \
        valid for a while, and `spec.compromised` rejects them at once.";
}

/// Requests another deployment of an app.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Redeploy {}

impl Command for Redeploy {
    const NAME: &'static str = "redeploy";
    const DESCRIPTION: &'static str = "Deploys it again with the same inputs, by raising `status.requestedDeployment`.";
}

/// Requests that the rollout of a template or a Kubernetes version skips the failures that have paused it.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ResumeRollout {}

impl Command for ResumeRollout {
    const NAME: &'static str = "resumerollout";
    const DESCRIPTION: &'static str =
        "Skips the failures that have paused the rollout, by raising `status.requestedResume`.";
}

/// Requests a test of a webhook or a node provider.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Test {}

impl Command for Test {
    const NAME: &'static str = "test";
    const DESCRIPTION: &'static str =
        "Requests a test, by raising `status.requestedTest`. `status.lastTest` gets the result.";
}

/// Withdraws the request to test a node provider.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct DismissTest {}

impl Command for DismissTest {
    const NAME: &'static str = "dismisstest";
    const DESCRIPTION: &'static str = "Withdraws the request for a test, so that its failure no longer counts.";
}

/// Ends the quarantine of machines.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReturnMachines {
    /// UIDs of their last claims.
    #[serde(rename = "claimUIDs")]
    pub claim_uids: Vec<String>,
}

impl Command for ReturnMachines {
    const NAME: &'static str = "returnmachines";
    const DESCRIPTION: &'static str = "Returns the quarantined machines with the `spec.claimUIDs` to service.";
}

/// Lets a node provider release the machines whose claims were lost.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ReleaseUnclaimed {}

impl Command for ReleaseUnclaimed {
    const NAME: &'static str = "releaseunclaimed";
    const DESCRIPTION: &'static str = "Releases the machines whose claims were lost in a recovery. Their data is lost.";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_request_is_never_mistaken_for_an_earlier_one() {
        for (requested, observed, expected) in [(0, 0, 1), (3, 1, 4), (0, 5, 6)] {
            assert_eq!(next_request(requested, observed), expected);
        }
    }
}
