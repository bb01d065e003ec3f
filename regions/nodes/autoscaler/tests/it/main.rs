//! Tests of the planner and the ledger through their public interface.

mod arrivals;
mod disruption;
mod drift;
mod failures;
mod gangs;
mod ledger;
mod properties;
mod provisioning;
mod requests;
mod support;
mod topology;
