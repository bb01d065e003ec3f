//! `hanse.dev/v1` Webhook: an HTTPS endpoint that receives signed lifecycle events.

use crate::access::grantors::Grantors;
use crate::meta::{Condition, Object, is_default};
use crate::status::Cause;
use crate::time::Timestamp;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// A subscription to the events of one project or, in the platform's namespace, of all projects.
pub type Webhook = Object<WebhookSpec, WebhookStatus>;

/// Condition that is true if the last request succeeded, and unknown before the first one.
pub const DELIVERING: &str = "Delivering";
/// Maximum number of webhooks in one namespace. Each adds an operation to the transaction that causes an event.
pub const MAX_WEBHOOKS: usize = 10;
/// Maximum size of a webhook in bytes, without its status. Every delivery rewrites the object.
pub const MAX_WEBHOOK_BYTES: usize = 48 << 10;
const MAX_URL_BYTES: usize = 2048;
const SECRET_PREFIX: &str = "whsec_";
/// Key lengths that the Standard Webhooks specification allows.
const KEY_BYTES: RangeInclusive<usize> = 24..=64;

/// The receiver of a webhook, and its events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct WebhookSpec {
    /// URL to which events are posted. It must be a public HTTPS URL, unless the operator allows its destination.
    pub url: String,
    /// Types of events to send. If it is empty, all are sent.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<WebhookEventType>,
    /// Signing secret: `whsec_` and 24 to 64 random bytes in base64. During a rotation, give two, separated by a
    /// space. It is stored sealed and never returned. An update that omits it keeps it.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "String")]
    pub secret: SigningSecret,
    /// CA certificates of the receiver, in PEM. By default, the servers' system trust store is used.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub ca_certificates: String,
}

impl WebhookSpec {
    /// Returns true if the webhook receives events of this type.
    pub fn subscribes_to(&self, event: WebhookEventType) -> bool {
        self.events.is_empty() || self.events.contains(&event)
    }
}

/// One or two signing keys, in the format of the Standard Webhooks specification.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SigningSecret(pub String);

impl SigningSecret {
    /// Encodes a random key.
    pub fn from_key(key: &[u8; 32]) -> Self {
        Self(format!("{SECRET_PREFIX}{}", STANDARD.encode(key)))
    }

    /// Returns the keys, or `None` if the secret is malformed.
    pub fn keys(&self) -> Option<Vec<Vec<u8>>> {
        let decode = |text: &str| {
            let key = STANDARD.decode(text.strip_prefix(SECRET_PREFIX)?).ok()?;
            KEY_BYTES.contains(&key.len()).then_some(key)
        };
        let keys: Vec<_> = self.0.split_whitespace().map(decode).collect::<Option<_>>()?;
        matches!(keys.len(), 1 | 2).then_some(keys)
    }
}

impl std::fmt::Debug for SigningSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SigningSecret(..)")
    }
}

/// Type of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum WebhookEventType {
    /// A tenant cluster has become ready.
    #[serde(rename = "tenant.ready")]
    TenantReady,
    /// A tenant cluster has failed and needs manual intervention.
    #[serde(rename = "tenant.failed")]
    TenantFailed,
    /// A tenant cluster got another host because its own was lost.
    #[serde(rename = "tenant.failed_over")]
    TenantFailedOver,
    /// A tenant cluster will be deleted unless it is used.
    #[serde(rename = "tenant.auto_deletion_scheduled")]
    TenantAutoDeletionScheduled,
    /// A tenant cluster will be upgraded to a patch release of Kubernetes, or the time of that has changed.
    #[serde(rename = "tenant.maintenance_scheduled")]
    TenantMaintenanceScheduled,
    /// The planned upgrade of a tenant cluster to a patch release has failed.
    #[serde(rename = "tenant.maintenance_failed")]
    TenantMaintenanceFailed,
    /// A space will be deleted unless it is used.
    #[serde(rename = "space.auto_deletion_scheduled")]
    SpaceAutoDeletionScheduled,
    /// Usage has reached 80% of a project's quota, or of an owner's quota in a project.
    #[serde(rename = "quota.nearly_used")]
    QuotaNearlyUsed,
    /// A snapshot of a tenant cluster has failed.
    #[serde(rename = "snapshot.failed")]
    SnapshotFailed,
}

impl WebhookEventType {
    /// All types.
    pub const ALL: [Self; 9] = [
        Self::TenantReady,
        Self::TenantFailed,
        Self::TenantFailedOver,
        Self::TenantAutoDeletionScheduled,
        Self::TenantMaintenanceScheduled,
        Self::TenantMaintenanceFailed,
        Self::SpaceAutoDeletionScheduled,
        Self::QuotaNearlyUsed,
        Self::SnapshotFailed,
    ];

    /// Returns the name that the API and the payloads use.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::TenantReady => "tenant.ready",
            Self::TenantFailed => "tenant.failed",
            Self::TenantFailedOver => "tenant.failed_over",
            Self::TenantAutoDeletionScheduled => "tenant.auto_deletion_scheduled",
            Self::TenantMaintenanceScheduled => "tenant.maintenance_scheduled",
            Self::TenantMaintenanceFailed => "tenant.maintenance_failed",
            Self::SpaceAutoDeletionScheduled => "space.auto_deletion_scheduled",
            Self::QuotaNearlyUsed => "quota.nearly_used",
            Self::SnapshotFailed => "snapshot.failed",
        }
    }
}

/// Progress of a webhook's deliveries.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct WebhookStatus {
    /// Generation of `spec` that the status was computed for.
    pub observed_generation: i64,
    /// Number of events that wait for delivery.
    pub pending: u64,
    /// Number of events that the receiver has acknowledged, without test events.
    pub delivered: u64,
    /// Number of events that were discarded, because they expired or the backlog was full.
    pub dropped: u64,
    /// Time at which an event was last discarded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_drop_time: Option<Timestamp>,
    /// Number of failed deliveries since the last successful request.
    pub consecutive_failures: u32,
    /// Time of the next retry. New events do not wait for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_retry_time: Option<Timestamp>,
    /// The last request, other than a test.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_attempt: Option<WebhookAttempt>,
    /// Number of the latest request to the subresource `test`.
    #[serde(skip_serializing_if = "is_default")]
    pub requested_test: u64,
    /// Number of the request that `lastTest` was sent for.
    #[serde(skip_serializing_if = "is_default")]
    pub observed_test: u64,
    /// The last test request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_test: Option<WebhookAttempt>,
    /// The condition `Delivering`, which is true if the last request succeeded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
    /// The user or team that set its URL.
    #[serde(skip_serializing_if = "is_default")]
    pub grantors: Grantors,
}

/// One request to a receiver.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct WebhookAttempt {
    /// ID of the event, as in the `webhook-id` header.
    #[serde(rename = "eventID")]
    pub event_id: String,
    /// Type of the event.
    pub event_type: String,
    /// Time at which the request ended.
    pub time: Timestamp,
    /// True if the receiver responded with a 2xx status.
    pub succeeded: bool,
    /// Status of the response, or the reason why there was none.
    pub message: String,
}

/// Validates a webhook and returns all errors. Admission checks the URL's destination and the CA certificates.
pub fn validate(webhook: &Webhook) -> Vec<Cause> {
    let spec = &webhook.spec;
    let mut errors = Vec::new();
    if spec.url.is_empty() {
        errors.push(Cause::invalid(
            "spec.url",
            "Required value: the HTTPS URL of the receiver",
        ));
    } else if spec.url.len() > MAX_URL_BYTES {
        let message = format!("Too long: must have at most {MAX_URL_BYTES} bytes");
        errors.push(Cause::invalid("spec.url", message));
    }

    if spec.secret.keys().is_none() {
        let message = "Invalid value: must be whsec_ and 24 to 64 bytes in base64; generate one with \
                       `echo whsec_$(openssl rand -base64 32)`";
        errors.push(Cause::invalid("spec.secret", message));
    }
    if spec.events.len() > WebhookEventType::ALL.len() {
        errors.push(Cause::invalid("spec.events", "Too many: list each type once"));
    }
    errors
}
