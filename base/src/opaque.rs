//! A shared pointer that keeps a large type out of the compiler's proofs of `Send` and `Sync`.

use std::borrow::Borrow;
use std::ops::Deref;
use std::sync::Arc;

/// An `Arc<T>` that is known to be `Send` and `Sync` without a look at the fields of `T`.
///
/// rustc proves these traits field by field. It does not cache the intermediate results in a function with lifetime
/// bounds, which every method of an `#[async_trait]` has. For a type that reaches a whole Raft node, each such method
/// then takes seconds to compile. A trait object ends the proof, at the cost of one indirect call per access.
pub struct Opaque<T>(Arc<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> Opaque<T> {
    /// Moves `value` behind the pointer.
    pub fn new(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T> Clone for Opaque<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Deref for Opaque<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}
