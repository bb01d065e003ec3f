//! The machinery that every controller uses, in the style of client-go and kube-rs. It contains no controller itself.
//!
//! To write a controller, implement [`Reconciler`] and register it with the server's [`Manager`].
//!
//! - [`reconciler`]: the trait, with a pure `plan` and an effectful `step`, and the fenced commit.
//! - [`controller`]: the loop that runs a reconciler, with a work queue, backoff and resync.
//! - [`fair_queue`]: that work queue, which divides the workers among projects.
//! - [`manager`]: collects the caches and controllers of all features.
//! - [`cache`]: the state that reconcilers plan from, made of the parts in [`kind_cache`].
//! - [`reflector`]: watches each kind once, and hands every [`delta`] to all caches.
//! - [`lease`]: leader election. The holder of the lease of a [`scope`] runs that scope's controllers.
//! - [`events`]: records Kubernetes events.
//! - [`limits`]: reads the limits of a project.
//! - [`spool`]: moves records from a regional registry to the management group.
//! - [`uptime`]: the time in which the periods before a purge are measured.
//! - [`object_ref`], [`error`]: references to objects, and the error of a step.
//! - [`tenant_pki`], [`secret_cipher`]: the keys of a tenant, and the format of its encrypted Secrets.

pub mod cache;
pub mod controller;
pub mod delta;
mod erased;
pub mod error;
pub mod events;
pub mod fair_queue;
pub mod kind_cache;
pub mod lease;
pub mod limits;
pub mod manager;
pub mod object_ref;
pub mod reconciler;
pub mod reflector;
pub mod scope;
pub mod secret_cipher;
pub mod spool;
pub mod tenant_pki;
pub mod uptime;

pub use cache::{Cache, Changes, Handlers, NoCache, SharedCache};
pub use controller::ControllerStats;
pub use delta::Delta;
pub use error::StepError;
pub use events::Recorder;
pub use fair_queue::{FairQueue, QueueKey};
pub use kind_cache::{CachedObject, Index, KindCache};
pub use manager::{Controllers, Manager, Regional, Tenure};
pub use object_ref::ObjectRef;
pub use reconciler::{
    COMMIT_TIMEOUT, Commit, Fence, Plan, PlannedStep, Reconciler, StepCtx, StepOutcome, TENANT_RESYNC_INTERVAL, key_of,
    update_or_remove,
};
pub use scope::Scope;
