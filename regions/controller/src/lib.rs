//! The machinery that every controller uses, in the style of client-go and kube-rs. It contains no controller itself.
//!
//! To write a controller, implement [`Reconciler`] and run it with a [`Controller`].
//!
//! - [`reconciler`]: the trait, with a pure `plan` and an effectful `step`, and the fenced commit.
//! - [`controller`]: the loop that runs a reconciler, with a work queue, backoff and resync.
//! - [`cache`]: the state that reconcilers plan from. [`reflector`] keeps it current by list and watch.
//! - [`lease`]: leader election. The holder of the lease of a [`scope`] runs that scope's controllers.
//! - [`limits`]: reads the limits of a project.
//! - [`object_ref`], [`error`]: references to objects, and the error of a step.
//! - [`tenant_pki`], [`secret_cipher`]: the keys of a tenant, and the format of its encrypted Secrets.

pub mod cache;
pub mod controller;
pub mod error;
pub mod lease;
pub mod limits;
pub mod object_ref;
pub mod reconciler;
pub mod reflector;
pub mod scope;
pub mod secret_cipher;
pub mod tenant_pki;

pub use cache::{Cache, CachedObject, KindCache, NoCache, RawObject, SharedCache};
pub use controller::{Controller, ControllerStats, ExitReason, SharedStats};
pub use error::StepError;
pub use object_ref::ObjectRef;
pub use reconciler::{COMMIT_TIMEOUT, Commit, Fence, Plan, PlannedStep, Reconciler, StepCtx, StepOutcome, encode};
pub use scope::Scope;
