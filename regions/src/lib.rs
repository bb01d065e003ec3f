//! Hanse's controllers, and the leases that decide which server runs them for each region.
//!
//! - [`view`], [`feed`]: the cache of management objects, and the reflector that keeps it current.
//! - [`lease`], [`coordinator`]: one coordinator per region, elected through a fenced lease.
//! - [`reconciler`], [`driver`]: the reconciler trait, and the controller loop that runs it.
//! - [`controllers`]: the reconcilers, one per file.
//! - [`conditions`]: status conditions of tenant clusters. `tenant_conditions` derives them from the host's
//!   observation, and `events` records their changes as Kubernetes events.
//! - [`reports`], [`observation`]: agents' observations, stored only when they change.
//! - [`deliver`]: delivery of intents to agents.
//! - [`hosts`]: authorization of agents' access to key spaces.
//! - [`enrolment`], [`joining`], [`bootstrap`]: agent certificates, registration of new servers, and the initial
//!   objects.
//! - [`author`]: audit events for changes that a server makes itself.
//! - [`service`]: starts all of the above on one server.

pub mod address;
pub mod author;
pub mod bootstrap;
pub mod conditions;
pub mod controllers;
pub mod coordinator;
pub mod deliver;
pub mod driver;
pub mod enrolment;
pub mod error;
mod events;
pub mod feed;
pub mod hosts;
pub mod joining;
pub mod lease;
pub mod observation;
pub mod reconciler;
pub mod reports;
pub mod scope;
pub mod service;
mod tenant_conditions;
pub mod tenant_pki;
pub mod view;

#[cfg(test)]
mod scenarios;
#[cfg(test)]
mod testing;

pub use coordinator::ControllerStatus;
pub use enrolment::enrol;
pub use hosts::{HostCheckError, Hosts};
pub use reports::Reports;
pub use service::{Regions, RegionsDeps};
