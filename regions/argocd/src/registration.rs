//! The stored record of where a project's cluster Secrets are, and of their keys. It outlives the project until the
//! Secrets are removed.

use std::collections::BTreeMap;

use hanse_api::Timestamp;
use hanse_api::access::Grantor;
use hanse_api::kinds::KindName;
use hanse_api::meta::{Object, ObjectMeta};
use hanse_api::resources::KeyReference;
use hanse_api::resources::argocd::ArgoCdSpec;
use hanse_controller::{StepCtx, StepError};
use hanse_runtime::pki::sha256_hex;
use hanse_state::objects::{ObjectKey, Op};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The record of one destination. Its name is [`Destination::id`].
pub(crate) type Registration = Object<RegistrationSpec, ()>;

/// The namespace that receives the cluster Secrets of a project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Destination {
    pub(crate) project: String,
    pub(crate) project_uid: String,
    pub(crate) spec: ArgoCdSpec,
    /// UID of the tenant cluster or connected cluster in which Argo CD runs.
    pub(crate) cluster_uid: String,
}

impl Destination {
    pub(crate) fn id(&self) -> String {
        let parts = [self.project_uid.as_str(), &self.cluster_uid, self.spec.namespace()];
        sha256_hex(parts.join("/").as_bytes()).chars().take(32).collect()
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
    /// Time since which the project no longer names the destination.
    pub(crate) retired: Option<Timestamp>,
}

/// Reads an object and its revision from the local replica. Writes require that revision.
pub(crate) async fn read<T: DeserializeOwned>(ctx: &StepCtx, key: &ObjectKey) -> Result<Option<(T, i64)>, StepError> {
    let Some(stored) = ctx.objects.get_local(key).await? else {
        return Ok(None);
    };
    let object = serde_json::from_slice(&stored.value).map_err(|source| StepError::Json {
        what: format!("{} {}", key.kind.kind, key.name),
        source,
    })?;
    Ok(Some((object, stored.revision)))
}

/// Returns a cluster-scoped object that is not stored yet.
pub(crate) fn new_object<Spec>(ctx: &StepCtx, kind: &KindName, name: String, spec: Spec) -> Object<Spec, ()> {
    Object {
        api_version: kind.api_version(),
        kind: kind.kind.to_owned(),
        metadata: ObjectMeta {
            name,
            uid: ctx.rng.uuid(),
            generation: 1,
            creation_timestamp: Some(ctx.clock.wall()),
            ..ObjectMeta::default()
        },
        spec,
        status: (),
    }
}

/// Returns the operation that stores a cluster-scoped object, whose `revision` is `None` if it is new.
pub(crate) fn put<Spec>(kind: &KindName, object: &Object<Spec, ()>, revision: Option<i64>) -> Result<Op, StepError>
where
    Object<Spec, ()>: Serialize + Clone,
{
    let key = ObjectKey::new(kind, "", &object.metadata.name);
    let value = hanse_controller::encode(object)?;
    Ok(match revision {
        Some(expected) => Op::Update { key, value, expected },
        None => Op::Create { key, value },
    })
}
