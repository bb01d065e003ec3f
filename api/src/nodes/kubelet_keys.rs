//! The messages with which an agent gives a node the new CA of its tenant cluster
//! (docs/design/keys.md#renewing-what-the-old-keys-signed).
//!
//! The agent opens a relayed connection to [`ADDRESS`], and sends an [`Offer`]. The node responds with a [`Response`].
//! If that is a request for a certificate, the agent sends it as a string, and the node responds once more. Each
//! message is one line of JSON.

use serde::{Deserialize, Serialize};

/// The address at which `hanse node` itself responds. It has no port, so no API server can ask for it.
pub const ADDRESS: &str = "kubelet-keys";
/// Maximum size of a message, in bytes.
pub const MAX_MESSAGE_BYTES: u64 = 16 << 10;

/// The CAs of the tenant cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Offer {
    /// The certificates of the trusted CAs, in PEM. The first one signs.
    pub ca_bundle: String,
}

/// The state of a kubelet that trusts the offered CAs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Response {
    /// Both of its certificates are from the CA that signs.
    Current,
    /// It is requesting a certificate from the API server.
    Waiting,
    /// It needs a client certificate for the key in this certificate signing request, in PEM.
    Request(String),
}
