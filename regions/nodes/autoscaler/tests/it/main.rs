//! Tests of the planner and the ledger through their public interface.

mod disruption;
mod failures;
mod gangs;
mod ledger;
mod properties;
mod provisioning;
mod support;
mod topology;
