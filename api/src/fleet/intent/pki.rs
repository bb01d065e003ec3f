//! The keys and certificates of a tenant control plane (docs/design/keys.md#the-keys-of-tenants).

use crate::meta::is_default;
use crate::tenants::encryption::EncryptionKeys;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use hanse_meta::KeyPair;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Keys and certificates of a tenant control plane. They are the same on every host that may run it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TenantPki {
    /// The CA that signs.
    pub ca: KeyPair,
    /// Client certificate of the agent's API proxy, allowed to impersonate (O=system:masters).
    pub admin: KeyPair,
    /// Client certificate of kube-controller-manager (CN=system:kube-controller-manager).
    pub controller_manager: KeyPair,
    /// Client certificate of kube-scheduler (CN=system:kube-scheduler).
    pub scheduler: KeyPair,
    /// Client certificate that kube-apiserver presents to kubelets.
    pub kubelet_client: KeyPair,
    /// Signs service account tokens (PKCS#8 PEM private key in `key`, PEM public key in `cert`).
    pub service_account: KeyPair,
    /// Keys with which kube-apiserver encrypts Secrets.
    #[serde(default, skip_serializing_if = "EncryptionKeys::is_empty")]
    pub encryption: EncryptionKeys,
    /// [`Authority::serial`] of `ca` and `service_account`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub serial: u64,
    /// The authority that is trusted during a rotation, and does not sign: first the next one, and then the previous.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<Box<Authority>>,
    /// The certificate of `ca` that the previous CA has signed, followed by those of earlier rotations, in PEM. With
    /// them, a process that loaded its trusted CAs before a rotation still accepts the API server.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cross_certificates: Vec<String>,
    /// Number of times that an authority was added, activated or retired.
    #[serde(default, skip_serializing_if = "is_default")]
    pub changes: u64,
}

/// A CA and a key for service account tokens, which are created and replaced together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Authority {
    /// Number that exceeds those of all earlier authorities. It is odd for every other one that signs.
    pub serial: u64,
    /// The CA.
    pub ca: KeyPair,
    /// The key for tokens, as in [`TenantPki::service_account`].
    pub service_account: KeyPair,
}

impl Authority {
    /// Returns the public key for tokens as a `SubjectPublicKeyInfo` in DER, or `None` if it is malformed.
    pub fn token_key(&self) -> Option<Vec<u8>> {
        let lines = self.service_account.cert.lines();
        let base64: String = lines.filter(|line| !line.starts_with('-')).collect();
        STANDARD.decode(base64).ok()
    }

    /// Returns the `kid` of its tokens, as Kubernetes derives it from the key.
    pub fn token_key_id(&self) -> Option<String> {
        Some(URL_SAFE_NO_PAD.encode(Sha256::digest(self.token_key()?)))
    }
}

impl TenantPki {
    /// Returns the authority that signs.
    pub fn signer(&self) -> Authority {
        Authority {
            serial: self.serial,
            ca: self.ca.clone(),
            service_account: self.service_account.clone(),
        }
    }

    /// Iterates over the authorities that the control plane trusts, beginning with the one that signs.
    pub fn authorities(&self) -> impl Iterator<Item = Authority> + use<> {
        std::iter::once(self.signer()).chain(self.standby.as_deref().cloned())
    }

    /// Returns true if the authority before the one that signs is still trusted.
    pub fn trusts_previous(&self) -> bool {
        self.standby.as_ref().is_some_and(|other| other.serial < self.serial)
    }

    /// Returns the certificates of the trusted CAs, in PEM.
    pub fn ca_bundle(&self) -> String {
        self.authorities().map(|authority| authority.ca.cert).collect()
    }

    /// Returns the public keys that verify tokens, in PEM.
    pub fn token_keys(&self) -> String {
        let keys = self.authorities().map(|authority| authority.service_account.cert);
        keys.collect()
    }

    /// Returns the certificate `leaf` of the CA that signs, followed by the [`Self::cross_certificates`].
    pub fn chain(&self, leaf: &str) -> String {
        format!("{leaf}{}", self.cross_certificates.concat())
    }

    /// Returns true if control planes with these and with the `other` keys each accept what the other signs and writes.
    pub fn is_compatible(&self, other: &Self) -> bool {
        let accepts = |reader: &Self, writer: &Self| reader.authorities().any(|trusted| trusted == writer.signer());
        accepts(self, other) && accepts(other, self) && self.encryption.is_compatible(&other.encryption)
    }

    /// Returns a number that increases with every change of the keys.
    pub const fn generation(&self) -> u64 {
        self.changes + self.encryption.generation
    }

    /// Returns the text by which an agent confirms these keys.
    pub fn version(&self) -> String {
        format!("{}:{}", self.changes, self.encryption.version())
    }
}
