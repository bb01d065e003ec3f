//! The stored record of where a project's cluster Secrets are, and of their keys. It outlives the project until the
//! Secrets are removed.

use std::collections::BTreeMap;

use hanse_api::Timestamp;
use hanse_api::access::{Grantor, KeyReference};
use hanse_api::meta::Object;
use hanse_api::services::argocd::ArgoCdSpec;
use hanse_crypto::pki::sha256_hex;
use serde::{Deserialize, Serialize};

/// The record of one destination. Its name is [`Destination::id`].
pub(crate) type Registration = Object<RegistrationSpec, ()>;

/// The namespace that receives the cluster Secrets of a project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Destination {
    pub(crate) project: String,
    pub(crate) project_uid: String,
    /// The [`ArgoCdSpec::location`].
    pub(crate) spec: ArgoCdSpec,
    /// UID of the tenant cluster or connected cluster in which Argo CD runs.
    pub(crate) cluster_uid: String,
}

impl Destination {
    pub(crate) fn id(&self) -> String {
        let parts = [self.project_uid.as_str(), &self.cluster_uid, self.spec.namespace()];
        sha256_hex(parts.join("/").as_bytes()).chars().take(32).collect()
    }

    /// Returns the name of the OIDC client of this Argo CD.
    pub(crate) fn client_id(&self) -> String {
        crate::login::client_id(&self.cluster_uid, self.spec.namespace())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RegistrationSpec {
    pub(crate) destination: Destination,
    /// The user or team that writes the Secrets.
    pub(crate) enabled_by: Grantor,
    /// URL of the installation. Argo CD identifies a cluster by its URL, so it must not change with the lease holder.
    pub(crate) url: String,
    /// The access key of each tenant cluster, by the tenant cluster's name.
    pub(crate) keys: BTreeMap<String, KeyReference>,
    /// True from before the login is first written until it has been removed.
    pub(crate) has_login: bool,
    /// The same for the AppProject.
    pub(crate) has_app_project: bool,
    /// Time since which the project no longer names the destination.
    pub(crate) retired: Option<Timestamp>,
}
