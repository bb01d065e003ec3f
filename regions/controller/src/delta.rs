//! One change of a stored object. All caches of a server receive the same [`Delta`], and share what it decodes.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use hanse_api::kinds::{KindName, SPACE_INSTANCES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::meta::{Object, ObjectMeta};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::{SharedConfig, TenantConfig};
use hanse_api::tenants::virtual_cluster_instance::definition;
use hanse_base::cpu_shares;
use serde::de::DeserializeOwned;
use tokio::sync::OnceCell;

use crate::object_ref::ObjectRef;

/// The kinds whose objects have a definition.
pub(crate) const DEFINED_KINDS: [KindName; 2] = [VIRTUAL_CLUSTER_INSTANCES, SPACE_INSTANCES];
/// The field of the metadata that cached tenant clusters lack. No controller reads it, and decoded it takes several
/// KiB. [`crate::StepCtx::commit`] restores it.
pub(crate) const MANAGED_FIELDS: &str = "managedFields";

/// An object that was listed, created, updated or deleted.
pub struct Delta {
    /// Kind of the object.
    pub kind: KindName,
    /// Namespace and name of the object.
    pub key: ObjectRef,
    /// Revision of the change.
    pub revision: i64,
    /// True if the object was deleted.
    pub is_deleted: bool,
    /// The object as JSON, or its last state if it was deleted.
    pub value: Bytes,
    decoded: OnceLock<Box<dyn Any + Send + Sync>>,
    config: OnceCell<SharedConfig>,
}

impl Delta {
    /// Returns the creation or the update of an object.
    pub fn put(kind: KindName, key: ObjectRef, value: impl Into<Bytes>, revision: i64) -> Self {
        Self {
            kind,
            key,
            revision,
            is_deleted: false,
            value: value.into(),
            decoded: OnceLock::new(),
            config: OnceCell::new(),
        }
    }

    /// Returns the deletion of an object whose last state was `value`.
    pub fn delete(kind: KindName, key: ObjectRef, value: impl Into<Bytes>, revision: i64) -> Self {
        Self {
            is_deleted: true,
            ..Self::put(kind, key, value, revision)
        }
    }

    /// Returns the object, or `None` if it was deleted or cannot be decoded. Only the first caller decodes it, provided
    /// that all ask for the same type.
    pub fn object<Spec, Stat>(&self) -> Option<Arc<Object<Spec, Stat>>>
    where
        Object<Spec, Stat>: DeserializeOwned + Send + Sync + 'static,
    {
        if self.is_deleted {
            return None;
        }
        let decode = || {
            let decoded = catch_unwind(AssertUnwindSafe(|| hanse_api::json::from_slice(&self.value))).ok()?;
            let mut object: Object<Spec, Stat> = decoded.inspect_err(|error| self.log_undecodable(error)).ok()?;
            self.prepare_metadata(&mut object.metadata);
            Some(Arc::new(object))
        };
        let shared = self.shared(&|| Box::new(decode()));
        shared.downcast_ref().cloned().unwrap_or_else(decode)
    }

    /// Returns what the first caller has decoded.
    fn shared(&self, decode: &dyn Fn() -> Box<dyn Any + Send + Sync>) -> &(dyn Any + Send + Sync) {
        self.decoded.get_or_init(decode).as_ref()
    }

    fn log_undecodable(&self, error: &hanse_api::json::Error) {
        tracing::error!(
            kind = self.kind.kind, object = %self.key, revision = self.revision, %error,
            "cannot decode a stored object; ignoring it until it is repaired"
        );
    }

    /// Names the object after its key, and drops the metadata that caches do not keep.
    fn prepare_metadata(&self, metadata: &mut ObjectMeta) {
        metadata.name.clone_from(&self.key.name);
        metadata.namespace = Some(self.key.namespace.clone()).filter(|name| !name.is_empty());

        if self.kind == VIRTUAL_CLUSTER_INSTANCES {
            // `remove` would keep the map's allocation.
            let other = std::mem::take(&mut metadata.other).into_iter();
            metadata.other.extend(other.filter(|(name, _)| name != MANAGED_FIELDS));
        }
    }

    /// Returns the configuration of a tenant cluster or a space. The reflector parses it before a cache sees the delta.
    pub fn config(&self) -> SharedConfig {
        self.config.get().cloned().unwrap_or_else(|| {
            let instance: Arc<VirtualClusterInstance> = self.object().unwrap_or_default();
            TenantConfig::shared(definition(&instance))
        })
    }

    /// Parses the object's definition off the async workers, if it has one.
    pub(crate) async fn parse_definition(&self) {
        if DEFINED_KINDS.contains(&self.kind) && !self.is_deleted {
            self.config.get_or_init(|| cpu_shares::force(self.config())).await;
        }
    }
}
