//! The link between a Rust type and its kind, like `kube::Resource`.

use crate::kinds::KindName;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The Rust type of the objects of one kind. The table of kinds in `hanse-api` generates the implementations.
pub trait Resource: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The names of the kind, and its [properties](crate::kinds::Traits).
    const KIND: KindName;
}
