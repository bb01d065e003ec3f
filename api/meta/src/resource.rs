//! The link between a Rust type and its kind, like `kube::Resource`.

use crate::kinds::KindName;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The Rust type of the objects of one kind.
pub trait Resource: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The kind.
    const KIND: KindName;
}
