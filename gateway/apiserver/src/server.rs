//! The dependencies of the request handlers.

use crate::authorization::AccessControl;
use crate::backend::Backend;
use crate::encoding::cache::EncodeCache;
use crate::hooks::Hooks;
use crate::openapi::OpenApi;
use crate::served_kinds::ServedKinds;
use crate::undecodable::DecodableCache;
use std::sync::Arc;

/// An API server: storage, and the plug-ins that make it serve particular kinds. Cheap to clone.
#[derive(Clone)]
pub struct ApiServer {
    /// Access to the stored objects.
    pub backend: Backend,
    /// Authorizes requests and filters lists.
    pub access: Arc<dyn AccessControl>,
    /// Admission and computed fields.
    pub hooks: Arc<dyn Hooks>,
    /// Caches, which must outlive the request.
    pub caches: Arc<Caches>,
}

/// The caches that all requests to one API server share.
pub struct Caches {
    /// Recently encoded watch events.
    pub(crate) events: EncodeCache,
    pub(crate) decodable: DecodableCache,
    pub(crate) openapi: OpenApi,
}

impl Caches {
    /// Creates empty caches for an API server that serves `served_kinds`.
    pub fn new(served_kinds: &'static ServedKinds) -> Self {
        Self {
            events: EncodeCache::default(),
            decodable: DecodableCache::default(),
            openapi: OpenApi::new(served_kinds),
        }
    }
}
